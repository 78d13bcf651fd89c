"""Decides, for one handler, whether the system that it calls is down: a circuit breaker that all workers share (ADR 72).

    CLOSED ── five keys fail, none succeeds between ──▶ OPEN ── a probe succeeds ──▶ RESUMING ── 2, 4 ... 64 keys ──▶ CLOSED
                                                         ▲───────────── failures return ─────────────┘

While it is not closed, messages are *set aside*: parked without a run. A *probe* is the one key that may run while it is open.
Only failures leave it tripped: if runs show nothing either way, it resumes slowly all the same.
A *suspect* is a message that fails again after another run has succeeded. That failure neither trips nor reopens the circuit.

No clock tells whether a run began after a failure. Each failure gets a *mark*, the next value of ``serial``. A run reads
``serial`` before it begins, and its success raises ``proven`` to that value. Times are Unix seconds of the database's clock.
"""

from __future__ import annotations

import enum
from typing import NamedTuple

from bothends.core.backoff import Backoff

__all__ = [
    "ANY_CALL",
    "DOUBTS",
    "PACE_MAX",
    "RETRY_AFTER_MAX_S",
    "TRIP_KEYS",
    "Blame",
    "Circuit",
    "CircuitState",
    "FailedCall",
    "after_failure",
    "after_silent_probe",
    "after_step",
    "after_success",
    "after_suspect_failure",
    "is_suspect",
    "weigh_failure",
    "with_probe",
]

TRIP_KEYS = 5
"""Different keys that must fail, with no success between, before the circuit opens."""
PACE_MAX = 64
"""Most keys of one step while resuming. After it the circuit closes."""
RETRY_AFTER_MAX_S = 3_600.0
ANY_CALL = "*"
"""Stands for the name of a ``ctx.once`` if keys have failed in different ones. Such a name may never come again."""
DOUBTS = 1
"""Failures as a suspect that cost a message no attempt, since each may be the first sign of another outage."""
_DOUBTS_IN_COMPANY = 3
"""The same after the message has failed together with other keys, which makes a flapping system likelier."""
_SUSPECTS_MAX = 32
"""Failures since the last success after which nobody is a suspect. This bounds the calls if the system is down again."""
_SUSPECT_STEPS_MAX = 3
"""The same while resuming, in steps."""
_SILENT_PROBES_MAX = 5
"""Probes in a row that may end without a word on the system before the circuit resumes without proof."""
_PROBE_PAUSES = Backoff(1.0, 20.0)
_COSTLY_PROBE_PAUSES = Backoff(30.0, 900.0)
_STEP_S = 1.0
"""Least seconds between two probes, and between two steps while resuming."""
_SILENT_STEP_S = 10.0
"""Seconds after which the next step follows although no key of the last one has succeeded, since runs may be slow."""
_IDLE_S = 60.0
"""Seconds after which a circuit ends if no message has come back to it."""


class CircuitState(enum.Enum):
    """The values of ``outages.state``."""

    CLOSED = "closed"
    OPEN = "open"
    RESUMING = "resuming"


class FailedCall(NamedTuple):
    """A run that has failed because another system is unavailable."""

    key: str
    """A digest of the message's key, or of its id if it has none."""
    system: str
    call: str = ""
    """The name of the ``ctx.once`` that has failed; empty if none has."""
    retry_after_s: float = 0.0
    is_costly: bool = False
    """Whether it has left an unknown outcome for a person to resolve. So may each probe, which must then be rare."""
    last_mark: int = 0
    """The mark of the message's last failure; zero if this is its first."""


class Blame(NamedTuple):
    """What a failure means for its message."""

    spends_attempt: bool
    doubts: int
    """Those that remain for its next failure: see ``DOUBTS``."""


class Circuit(NamedTuple):
    """The state of one handler. It exists only from a failure until shortly after the last failed message has come back."""

    serial: int
    since_s: float
    """When the present failures began."""
    next_s: float
    """When the next probe or step is due. If it is closed: when the last failed message is."""
    state: CircuitState = CircuitState.CLOSED
    proven: int = 0
    system: str = ""
    call: str = ""
    """If not empty, only a run that has got an answer to this ``ctx.once`` is a success."""
    keys: tuple[str, ...] = ()
    """The keys that have failed since the last success, up to ``TRIP_KEYS``."""
    probes: int = 0
    """Probes that have failed in a row. While resuming it is above zero until a run has succeeded."""
    probe: str = ""
    """The digest of the key that may run while it is open."""
    pace: int = 0
    """The keys of the latest step while resuming. While it is open: the silent probes in a row."""

    @classmethod
    def new(cls, now_s: float) -> Circuit:
        """Returns a closed circuit. Its serial is the time in microseconds, and so above the marks of earlier circuits."""
        return cls(int(now_s * 1_000_000), now_s, now_s)

    @property
    def mark(self) -> int:
        """The mark of a failure that has happened before this state was read."""
        return self.serial + 1

    @property
    def is_tripped(self) -> bool:
        return self.state is not CircuitState.CLOSED

    @property
    def awaits_success(self) -> bool:
        """Whether it has tripped, and no run has shown since that the system works."""
        return self.state is CircuitState.OPEN or self.probes > 0

    def is_due(self, now_s: float) -> bool:
        """Returns whether a probe or a step may begin. No pause is that long, unless the clock was set back."""
        return not now_s < self.next_s <= now_s + RETRY_AFTER_MAX_S + _STEP_S

    def is_idle(self, now_s: float) -> bool:
        """Returns whether every message that has failed should have come back by now."""
        return now_s >= self.next_s + _IDLE_S

    def closed(self, now_s: float) -> Circuit:
        return self._replace(state=CircuitState.CLOSED, serial=self.mark, next_s=now_s, keys=(), probes=0, probe="", pace=0)


def is_suspect(seen: Circuit | None, present: Circuit, failed: FailedCall) -> bool:
    """Returns whether a failure may be the message's own: since its last one, another run has begun and succeeded. ``seen``
    was read before its run, ``present`` after it."""
    unproven_max = _SUSPECT_STEPS_MAX if present.is_tripped else _SUSPECTS_MAX
    return (
        seen is not None
        and 0 < failed.last_mark <= seen.proven
        and seen.call in (failed.call, ANY_CALL)
        and not (failed.is_costly or present.awaits_success)
        and present.serial - present.proven <= unproven_max
    )


def weigh_failure(seen: Circuit | None, present: Circuit, failed: FailedCall, doubts: int) -> Blame:
    """Returns whether a message is to blame for its failure. It is if it is a suspect, no other key has failed since that
    success, and earlier failures of this kind have removed its ``doubts``."""
    if is_suspect(seen, present, failed) and present.call == failed.call and not present.keys:
        return Blame(doubts <= 0, max(doubts - 1, 0))
    has_company = present.is_tripped or any(key != failed.key for key in present.keys)
    return Blame(False, _DOUBTS_IN_COMPANY if has_company else doubts)


def after_suspect_failure(circuit: Circuit, now_s: float, *, delay_s: float) -> Circuit:
    """Returns the state after the failed run of a suspect, which says nothing about the system."""
    if circuit.is_tripped:
        return circuit
    return circuit._replace(serial=circuit.mark, next_s=max(circuit.next_s, now_s + delay_s))


def after_failure(circuit: Circuit, failed: FailedCall, now_s: float, *, was_probe: bool, delay_s: float) -> Circuit:
    """Returns the state after a failed run, whose message comes back in ``delay_s`` seconds."""
    if circuit.state is CircuitState.OPEN and not was_probe:  # it began before the circuit opened
        return circuit
    keys = circuit.keys if failed.key in circuit.keys else (*circuit.keys, failed.key)[:TRIP_KEYS]
    names_differ = len(keys) > 1 and "" != failed.call != circuit.call != ""
    call = ANY_CALL if names_differ else failed.call
    noted = circuit._replace(
        keys=keys,
        system=failed.system,
        call=call,
        proven=circuit.proven if call == circuit.call else 0,
        since_s=circuit.since_s if circuit.keys or circuit.is_tripped else now_s,
    )
    if circuit.awaits_success:
        return _opened(noted, failed, now_s, probes=circuit.probes + 1)
    if circuit.state is CircuitState.RESUMING:  # one poisoned key among many must not end it
        return _opened(noted, failed, now_s, probes=0) if len(keys) >= min(circuit.pace, TRIP_KEYS) else noted
    if len(keys) >= TRIP_KEYS:
        return _opened(noted, failed, now_s, probes=0)
    return noted._replace(serial=circuit.mark, next_s=max(circuit.next_s, now_s + delay_s))


def _opened(circuit: Circuit, failed: FailedCall, now_s: float, *, probes: int) -> Circuit:
    pauses = _COSTLY_PROBE_PAUSES if failed.is_costly else _PROBE_PAUSES
    next_s = now_s + max(pauses.after(probes + 1), failed.retry_after_s)
    return circuit._replace(
        state=CircuitState.OPEN, serial=circuit.mark, proven=0, next_s=next_s, probes=probes, probe="", pace=0
    )


def after_success(circuit: Circuit, seen: Circuit | None, now_s: float) -> Circuit:
    """Returns the state after a run that shows the system to work. ``seen`` was read before it began."""
    proven = circuit.proven if seen is None else max(circuit.proven, seen.serial)
    if circuit.state is not CircuitState.OPEN:
        return circuit._replace(proven=proven, keys=(), probes=0)
    if seen is None or seen.state is not CircuitState.OPEN:  # it began before the circuit opened
        return circuit
    return circuit._replace(state=CircuitState.RESUMING, proven=proven, next_s=now_s, keys=(), probes=0, probe="", pace=1)


def after_silent_probe(circuit: Circuit, key: str, now_s: float) -> Circuit:
    """Returns the state after a message of ``key`` was handled without a word on the system, as an expired request is. Such
    messages may come faster than probes take them."""
    if circuit.state is not CircuitState.OPEN or circuit.probe != key:
        return circuit
    if circuit.pace + 1 < _SILENT_PROBES_MAX:
        return circuit._replace(probe="", pace=circuit.pace + 1)
    return circuit._replace(state=CircuitState.RESUMING, next_s=now_s, probes=max(circuit.probes, 1), probe="", pace=1)


def with_probe(circuit: Circuit, key: str, now_s: float) -> Circuit:
    """Returns an open circuit in which ``key`` may run. If that key proves nothing, the next one follows soon."""
    return circuit._replace(serial=circuit.mark, probe=key, next_s=now_s + _STEP_S)


def after_step(circuit: Circuit, now_s: float) -> Circuit:
    """Returns a resuming circuit whose ``pace`` keys may run now, a closed one, or the same if no step is due."""
    if not circuit.is_due(now_s if circuit.proven >= circuit.serial else now_s - _SILENT_STEP_S):
        return circuit
    pace = 2 * circuit.pace
    return (
        circuit.closed(now_s) if pace > PACE_MAX else circuit._replace(serial=circuit.mark, pace=pace, next_s=now_s + _STEP_S)
    )
