"""A circuit breaker that all workers share. It saves calls to a system that is down, and never decides about a retry (ADR 72).

    CLOSED ── five keys fail, none succeeds between ──▶ OPEN ── a run succeeds ──▶ RESUMING ── 2, 4 ... 64 keys ──▶ CLOSED
                                                         ▲────────── five keys fail ──────────┘

While a circuit is open, its messages are parked without a run. A *probe* is the one key that may run meanwhile. While it
resumes, new messages run as usual, and the parked keys are woken in growing steps.
Times are Unix seconds of the database's clock.
"""

from __future__ import annotations

import enum
import re
from typing import NamedTuple

from bothends.core.backoff import Backoff
from bothends.core.limits import AppliedLimit

TRIP_KEYS = 5
"""Different keys that must fail, with no success between, before the circuit opens."""
PACE_MAX = 64
"""The most keys that are woken in one step while a circuit resumes. After that step the circuit closes."""
RETRY_AFTER_MAX_S = 3_600.0
HOLD_S = 900.0
"""Seconds for which an open circuit that is not split by ``by`` holds back messages that have not been tried. They may be meant
for a host that works, and probes alone might never reach them among a flood of failing messages."""
IDLE_S = 60.0
"""Seconds after which a circuit is deleted if no message waits for it."""
_PROBE_PAUSES = Backoff(1.0, 20.0)
_COSTLY_PROBE_PAUSES = Backoff(30.0, 900.0)
_STEP_S = 1.0
"""The minimum seconds between two probes, and between two steps while resuming."""
_WITH_VALUE = re.compile(r"(.*?) #([0-9a-f]{32}):(.*)")


def circuit_name(handler: str, use: AppliedLimit | None) -> str:
    """Returns the name of a handler's circuit, or of its circuit for one value of ``by``."""
    return handler if use is None else f"{handler} #{use.digest}:{use.label}"


def split_circuit_name(name: str) -> tuple[str, str | None]:
    """Splits a circuit's name into the handler's name and the ``by`` value as operators may see it (None if it has no
    value)."""
    match = _WITH_VALUE.fullmatch(name)
    return (name, None) if match is None else (match[1], match[3] or f"#{match[2][:8]}")


class CircuitState(enum.Enum):
    """The values of ``outages.state``."""

    CLOSED = "closed"
    OPEN = "open"
    RESUMING = "resuming"


class OutageFailedRun(NamedTuple):
    """A run that has failed because another system is unavailable."""

    key: str
    """A digest of the message's key, or of its id if it has none."""
    system: str
    retry_after_s: float = 0.0
    is_costly: bool = False
    """Whether the run left an unknown outcome for a person to resolve. Any further call may do the same."""
    is_one_of_many: bool = False
    """Whether the circuit also covers other values of ``by``, to which ``retry_after_s`` does not apply."""


class CircuitBreakerRecord(NamedTuple):
    """The state of one handler's circuit breaker. It exists only from a failure until shortly after the last failed message has
    been retried."""

    held_since_s: float
    """When the circuit began to hold back messages that have not been tried. See ``HOLD_S``."""
    since_s: float
    """When the present failures began."""
    next_s: float
    """When the next probe or step is due. If the circuit is closed: when the last failed message is due."""
    state: CircuitState = CircuitState.CLOSED
    system: str = ""
    is_costly: bool = False
    """Whether the latest failure left an unknown outcome. Probes are then rare, and only an answered ``ctx.once`` call counts
    as a success."""
    keys: tuple[str, ...] = ()
    """The keys that have failed since the last success, up to ``TRIP_KEYS``."""
    probes: int = 0
    """Probes that have failed in a row."""
    probe: str = ""
    """The digest of the key that may run while the circuit is open."""
    pace: int = 0
    """The number of keys in the latest step while resuming."""

    @classmethod
    def new(cls, now_s: float) -> CircuitBreakerRecord:
        return cls(now_s, now_s, now_s)

    @property
    def is_open(self) -> bool:
        return self.state is CircuitState.OPEN

    @property
    def is_tripped(self) -> bool:
        return self.state is not CircuitState.CLOSED

    def is_due(self, now_s: float) -> bool:
        """Returns whether the next probe or resume step may begin. A due time further ahead than the longest possible pause
        means that the clock was set back, so it counts as due too."""
        return not now_s < self.next_s <= now_s + RETRY_AFTER_MAX_S + _STEP_S

    def holds_untried(self, name: str, now_s: float) -> bool:
        """Returns whether this circuit, whose name is ``name``, currently holds back messages that have never run."""
        has_value = split_circuit_name(name)[1] is not None
        return self.is_open and (has_value or self.is_costly or now_s < self.held_since_s + HOLD_S)

    def closed(self, now_s: float) -> CircuitBreakerRecord:
        return self._replace(state=CircuitState.CLOSED, next_s=now_s, probes=0, probe="", pace=0)


def after_failure(
    circuit: CircuitBreakerRecord, failed: OutageFailedRun, now_s: float, *, delay_s: float, has_untried: bool
) -> CircuitBreakerRecord:
    """Returns the circuit's state after a failed run, whose message is retried in ``delay_s`` seconds. ``has_untried`` says
    whether messages that the circuit held back earlier still wait for their first run."""
    was_probe = circuit.is_open and circuit.probe == failed.key
    if circuit.is_open and not was_probe and (circuit.is_costly or not failed.is_costly):
        return circuit
    updated = circuit._replace(
        keys=circuit.keys if failed.key in circuit.keys else (*circuit.keys, failed.key)[:TRIP_KEYS],
        system=failed.system,
        is_costly=failed.is_costly,
        since_s=circuit.since_s if circuit.keys or circuit.is_tripped else now_s,
    )
    if not circuit.is_open and len(updated.keys) < TRIP_KEYS:
        return updated if circuit.is_tripped else updated._replace(next_s=max(circuit.next_s, now_s + delay_s))
    probes = circuit.probes + 1 if circuit.is_open else 0
    pause_s = (_COSTLY_PROBE_PAUSES if failed.is_costly else _PROBE_PAUSES).after(probes + 1)
    retry_after_s = 0.0 if failed.is_one_of_many else failed.retry_after_s
    # One tenant may only have used up its quota. Growing pauses would make the others wait behind each of its messages.
    if failed.is_one_of_many and failed.retry_after_s and not failed.is_costly:
        pause_s = _STEP_S
    hold_from_s = now_s + max(0.0, retry_after_s - HOLD_S)
    return updated._replace(
        state=CircuitState.OPEN,
        held_since_s=circuit.held_since_s if circuit.is_open or has_untried else hold_from_s,
        next_s=now_s + max(pause_s, retry_after_s),
        probes=probes,
        probe="",
        pace=0,
    )


def after_success(circuit: CircuitBreakerRecord, now_s: float, *, began_open: bool, was_answered: bool) -> CircuitBreakerRecord:
    """Returns the circuit's state after a successful run. ``began_open`` says whether the circuit was open when the run began,
    and ``was_answered`` whether one of the run's ``ctx.once`` calls got an answer."""
    if circuit.is_open and not began_open:
        return circuit
    # No outside call was answered, so this run does not show that the system is back. The next probe need not wait.
    if circuit.is_costly and not was_answered:
        return circuit._replace(next_s=now_s, probe="") if circuit.is_open and circuit.probe else circuit
    if not circuit.is_open:
        return circuit._replace(keys=(), is_costly=False)
    return circuit._replace(state=CircuitState.RESUMING, next_s=now_s, is_costly=False, keys=(), probes=0, probe="", pace=1)


def with_probe(circuit: CircuitBreakerRecord, key: str, now_s: float) -> CircuitBreakerRecord:
    """Returns the open circuit with ``key`` as its probe, the only key that may run. If that run ends with an unrelated error,
    the next probe follows soon."""
    return circuit._replace(probe=key, next_s=now_s + _STEP_S)


def after_step(circuit: CircuitBreakerRecord, now_s: float) -> CircuitBreakerRecord:
    """Returns a resuming circuit after its next step, which doubles ``pace``, the number of keys that may be woken now. Closes
    the circuit once ``pace`` would exceed ``PACE_MAX``."""
    pace = 2 * max(circuit.pace, 1)
    return circuit.closed(now_s) if pace > PACE_MAX else circuit._replace(pace=pace, next_s=now_s + _STEP_S)
