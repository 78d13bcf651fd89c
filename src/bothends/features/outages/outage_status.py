"""Reports the unavailable external systems for which a consumer's handlers wait."""

from __future__ import annotations

from collections.abc import Iterator
from operator import itemgetter

from bothends.admin.hooks import ConsumerHealthProblem
from bothends.admin.status_types import ConsumerNumbers, OutageStatus
from bothends.core.display import rounded
from bothends.stores.contract import AdminSteps
from bothends.stores.outages import outage_rows
from bothends.stores.outages.circuit import CircuitState, split_circuit_name
from bothends.stores.steps import Steps

_BLIP_S = 60.0
"""Seconds for which a few keys may find a system unavailable before that is a finding."""
_STATES = {CircuitState.OPEN: "probing", CircuitState.RESUMING: "resuming", CircuitState.CLOSED: "retrying"}
"""The status name of each circuit state, ordered from worst to best."""
_VALUES_MAX = 5


def read(admin: AdminSteps, consumer: int) -> Steps[list[OutageStatus]]:
    """Returns one entry for each handler that has a tripped circuit, has failed since its last success, or has a message that
    keeps failing while others succeed. The entry describes the handler's worst circuit."""
    circuits = yield from outage_rows.read(admin, consumer)
    waited_s = (yield from outage_rows.read_failing_keys(admin, consumer, _BLIP_S)) if circuits.by_name else {}
    outages: dict[str, OutageStatus] = {}
    ranks = list(_STATES)
    for name, circuit in sorted(circuits.by_name.items(), key=lambda pair: (ranks.index(pair[1].state), pair[1].since_s)):
        handler, value = split_circuit_name(name)
        if circuit.is_tripped or circuit.keys or handler in waited_s:
            first: OutageStatus = {
                "name": handler,
                "system": circuit.system,
                "state": _STATES[circuit.state],
                "age_s": rounded(max(waited_s.get(handler, 0.0), circuits.now_s - circuit.since_s)),
                "next_try_s": rounded(max(0.0, circuit.next_s - circuits.now_s)),
                "values": [],
            }
            values = outages.setdefault(handler, first)["values"]
            if value is not None and len(values) < _VALUES_MAX:
                values.append(value)
    return sorted(outages.values(), key=itemgetter("name"))


def sentence(outage: OutageStatus) -> str:
    """Describes an outage in one sentence: which handler waits for which system, and for how long."""
    for_values = f" (for {', '.join(map(repr, outage['values']))})" if outage["values"] else ""
    began = f"{outage['name']}{for_values} has waited {outage['age_s']:,.0f} s for {outage['system']!r}"
    if outage["state"] == "resuming":
        return f"{began}, which answers again; more and more of its messages run"
    if outage["next_try_s"] == 0:
        return f"{began}, which is unavailable; a try is running, or waits for a worker"
    return f"{began}, which is unavailable; the next try is in {outage['next_try_s']:,.0f} s"


def problems(consumer: ConsumerNumbers) -> Iterator[ConsumerHealthProblem]:
    """Yields a problem for each outage for which the consumer's messages wait. A circuit can stay open after its messages were
    withdrawn, dropped or cancelled; it is not reported then."""
    name = consumer["consumer"]
    for outage in consumer["outages"] if consumer["parked"] or consumer["waiting"] else ():
        if outage["state"] != "retrying" or outage["age_s"] >= _BLIP_S:
            fix = f"see whether that system is up; `bothends keys list --consumer {name}` shows what waits"
            fix += f". `bothends consumers resume {name}` tries at once" if outage["state"] == "probing" else ""
            yield ConsumerHealthProblem(sentence(outage), fix, "system_unavailable", outage["age_s"], outage["name"])
