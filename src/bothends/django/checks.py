"""System checks: of the settings at each start, and of the servers with ``manage.py check --deploy --database ALIAS``."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from typing import Any

from django.core import checks
from django.db import connections, router

from bothends.config.resolving import resolve
from bothends.django.conf import configured, project_service
from bothends.errors import ConfigError, hint
from bothends.stores.django_connections import may_fail_on_locks

__all__ = ["of_servers", "of_settings"]

_LEVELS = {"error": checks.ERROR, "warning": checks.WARNING, "unknown": checks.INFO}
_OUTAGE_S = 3 * 86_400
"""As in ``bothends doctor``."""


def of_settings(**_: Any) -> list[checks.CheckMessage]:
    alias = configured().alias
    connection = connections[alias]
    found: list[checks.CheckMessage] = []
    if may_fail_on_locks(connection):
        found.append(
            checks.Error(
                f"Transactions on {alias!r} fail with 'database is locked' while a relay or worker writes.",
                hint=f"Set DATABASES[{alias!r}]['OPTIONS'] = {{'transaction_mode': 'IMMEDIATE'}}.",
                id="bothends.E001",
            )
        )
    if getattr(connection.settings_dict["OPTIONS"].get("isolation_level"), "name", "READ_COMMITTED") != "READ_COMMITTED":
        found.append(
            checks.Warning(
                f"Handlers run in READ COMMITTED, not in the isolation_level of {alias!r}.",
                hint="Lock the rows that a handler reads and then changes, with select_for_update().",
                id="bothends.W001",
            )
        )
    if not router.allow_migrate(alias, "bothends"):
        found.append(
            checks.Warning(
                f"A database router keeps `migrate` from creating and upgrading the tables of bothends in {alias!r}.",
                hint="Let allow_migrate accept the app 'bothends', and run `manage.py bothends schema apply` once.",
                id="bothends.W003",
            )
        )
    try:
        origin = resolve(project_service()).origins["database_url"]
    except ConfigError as error:
        return [*found, checks.Error(str(error), id="bothends.E002")]
    if not origin.startswith("Service("):
        found.append(
            checks.Warning(
                f"Relays and handlers use the database of {origin}, and views use {alias!r}.",
                hint=f"Remove {origin}, unless it is another way to the same database.",
                id="bothends.W002",
            )
        )
    return found


def of_servers(databases: Sequence[str] | None = None, **_: Any) -> list[checks.CheckMessage]:
    """Returns the findings of ``bothends doctor``. The id of each is ``bothends.`` and its rule."""
    if configured().alias not in (databases or ()):
        return []
    from bothends.admin.console import Console
    from bothends.admin.doctor import examine
    from bothends.app import observed

    with closing(Console(observed(project_service()))) as console:
        examined = examine(console, None, _OUTAGE_S)
    return [
        checks.CheckMessage(_LEVELS[risk.level], risk.what, hint(risk.fix), where, f"bothends.{risk.rule}")
        for where, risks in examined.items()
        for risk in risks
    ]
