"""Tells which processes run a relay."""

from __future__ import annotations

from bothends.stores.dialect import AdminSteps
from bothends.stores.steps import Steps


def relay_processes(admin: AdminSteps) -> Steps[list[str]]:
    """Returns the processes of at most 1,000 relays whose lease has not run out."""
    result = yield admin.sql("select process from {s}.relays where lease_until > {now} limit 1000")
    return [process for (process,) in result.rows]
