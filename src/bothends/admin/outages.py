"""Tells for which other systems a consumer's handlers wait."""

from __future__ import annotations

from collections.abc import Iterator
from operator import itemgetter

from bothends.admin.hooks import Problem
from bothends.admin.status_types import ConsumerNumbers, OutageStatus
from bothends.core.circuit import CircuitState, split_circuit_name
from bothends.core.display import rounded
from bothends.stores import outage_rows
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import Steps

__all__ = ["problems", "read", "sentence"]

_BLIP_S = 60.0
"""Seconds for which a few keys may find a system unavailable before that is a finding."""
_STATES = {CircuitState.OPEN: "probing", CircuitState.RESUMING: "resuming", CircuitState.CLOSED: "retrying"}
"""The worst first."""
_VALUES_MAX = 5


def read(admin: AdminSteps, consumer: int) -> Steps[list[OutageStatus]]:
    """Returns one entry for each handler that has a tripped circuit, has failed since its last success, or has a message that
    keeps failing beside successes. The entry describes the handler's worst circuit."""
    found = yield from outage_rows.read(admin, consumer)
    waited_s = (yield from outage_rows.read_failing_keys(admin, consumer, _BLIP_S)) if found.by_name else {}
    outages: dict[str, OutageStatus] = {}
    ranks = list(_STATES)
    for name, circuit in sorted(found.by_name.items(), key=lambda one: (ranks.index(one[1].state), one[1].since_s)):
        handler, value = split_circuit_name(name)
        if circuit.is_tripped or circuit.keys or handler in waited_s:
            first: OutageStatus = {
                "name": handler,
                "system": circuit.system,
                "state": _STATES[circuit.state],
                "age_s": rounded(max(waited_s.get(handler, 0.0), found.now_s - circuit.since_s)),
                "next_try_s": rounded(max(0.0, circuit.next_s - found.now_s)),
                "values": [],
            }
            values = outages.setdefault(handler, first)["values"]
            if value is not None and len(values) < _VALUES_MAX:
                values.append(value)
    return sorted(outages.values(), key=itemgetter("name"))


def sentence(outage: OutageStatus) -> str:
    """Says who waits for what, and since when."""
    whose = f" (for {', '.join(map(repr, outage['values']))})" if outage["values"] else ""
    began = f"{outage['name']}{whose} has waited {outage['age_s']:,.0f} s for {outage['system']!r}"
    if outage["state"] == "resuming":
        return f"{began}, which answers again; more and more of its messages run"
    if outage["next_try_s"] == 0:
        return f"{began}, which is unavailable; a try is running, or waits for a worker"
    return f"{began}, which is unavailable; the next try is in {outage['next_try_s']:,.0f} s"


def problems(consumer: ConsumerNumbers) -> Iterator[Problem]:
    """A circuit outlasts its messages if they are withdrawn, dropped or cancelled. It is no finding then."""
    name = consumer["consumer"]
    for one in consumer["outages"] if consumer["parked"] or consumer["waiting"] else ():
        if one["state"] != "retrying" or one["age_s"] >= _BLIP_S:
            fix = f"see whether that system is up; `bothends keys list --consumer {name}` shows what waits"
            fix += f". `bothends consumers resume {name}` tries at once" if one["state"] == "probing" else ""
            yield Problem(sentence(one), fix, "system_unavailable", one["age_s"], one["name"])
