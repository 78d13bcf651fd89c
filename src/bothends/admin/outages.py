"""Tells for which other systems a consumer's handlers wait."""

from __future__ import annotations

from collections.abc import Iterator

from bothends.admin.hooks import Problem
from bothends.admin.status_types import ConsumerNumbers, OutageStatus
from bothends.core.circuit import CircuitState
from bothends.core.display import rounded
from bothends.stores import outage_rows
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import Steps

__all__ = ["is_tripped", "problems", "read", "sentence"]

_BLIP_S = 60.0
"""Seconds for which a few keys may find a system unavailable before that is a finding."""
_STATES = {CircuitState.CLOSED: "retrying", CircuitState.OPEN: "probing", CircuitState.RESUMING: "resuming"}


def read(admin: AdminSteps, consumer: int) -> Steps[list[OutageStatus]]:
    """Returns the handlers of which no run has succeeded since one has found a system unavailable, and those that resume."""
    found = yield from outage_rows.read(admin, consumer)
    return [
        {
            "name": handler,
            "system": circuit.system,
            "state": _STATES[CircuitState.OPEN if circuit.awaits_success else circuit.state],
            "age_s": rounded(max(0.0, found.now_s - circuit.since_s)),
            "next_try_s": rounded(max(0.0, circuit.next_s - found.now_s)),
        }
        for handler, circuit in found.by_handler.items()
        if circuit.is_tripped or circuit.keys
    ]


def is_tripped(consumer: ConsumerNumbers) -> bool:
    """Returns whether messages are set aside without a run, so that fetching may have paused."""
    return any(one["state"] != "retrying" for one in consumer["outages"])


def sentence(outage: OutageStatus) -> str:
    """Says who waits for what, and since when."""
    began = f"{outage['name']} has waited {outage['age_s']:,.0f} s for {outage['system']!r}"
    if outage["state"] == "resuming":
        return f"{began}, which answers again; more and more of its messages run"
    if outage["next_try_s"] == 0:
        return f"{began}, which is unavailable; a try is running, or waits for a worker"
    return f"{began}, which is unavailable; the next try is in {outage['next_try_s']:,.0f} s"


def problems(consumer: ConsumerNumbers) -> Iterator[Problem]:
    name = consumer["consumer"]
    for one in consumer["outages"]:
        if one["state"] != "retrying" or one["age_s"] >= _BLIP_S:
            fix = f"see whether that system is up; `bothends keys list --consumer {name}` shows what waits, at no attempt"
            fix += f". `bothends consumers resume {name}` tries at once" if one["state"] == "probing" else ""
            yield Problem(sentence(one), fix, "system_unavailable", one["age_s"], one["name"])
