"""Sets messages aside while the system that their handler calls is down, and tells the handler's circuit how runs have ended.

``core/circuit.py`` and ``core/unavailability.py`` decide. Each circuit has two lines: one for keys that were not tried yet,
from which probes are taken first, and one for those that have failed.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple, TypeVar

from bothends.core import circuit as rules
from bothends.core.circuit import Circuit, CircuitState, FailedCall
from bothends.core.consuming import Failure, describe_error
from bothends.core.message_names import TASK_TYPE, message_name
from bothends.core.retry import Retry
from bothends.core.states import KeyState, Outcome
from bothends.core.unavailability import PATIENCE_S, Wait, as_outage, find_unavailability, has_met_outage, wait_in
from bothends.errors import StoreUnavailable
from bothends.handling.transactions.commands import Commands
from bothends.handling.transactions.consumer_view import ConsumerView
from bothends.handling.transactions.delivery import Delivery, Waiting
from bothends.handling.transactions.gates import Gate, LineRoom
from bothends.handling.transactions.replies import EXPIRED
from bothends.stores import outage_rows
from bothends.stores.outage_rows import Circuits
from bothends.stores.steps import Steps
from bothends.telemetry import logs

__all__ = ["OutageFailure", "OutageGate"]

T = TypeVar("T")

_TRIES_MAX = 20
"""Tries to change a circuit that others change meanwhile. They then tell it much the same."""
_LOOK_AGAIN_S = 0.5
_ALL = LineRoom(1_000, 0.05)
_log = logs.get("worker")


class OutageFailure(NamedTuple):
    """A failed run that has found another system unavailable."""

    retry: Retry
    """The policy by which it is judged."""
    wait: Wait
    is_excused: bool
    delay_s: float

    def applied_to(self, judged: Failure, error: BaseException) -> Failure:
        return as_outage(judged, error, self.wait, is_excused=self.is_excused, delay_s=self.delay_s)


class _Change(NamedTuple):
    before: Circuit
    after: Circuit


class OutageGate(Gate):
    """Sends nothing until a run finds a system unavailable, or ``refresh`` finds that another worker's has."""

    prefix = "outage:"

    def __init__(
        self, *, patience_s: float = PATIENCE_S, untried_max_s: float = rules.RETRY_AFTER_MAX_S, sets_aside: bool = True
    ) -> None:
        """The arguments are for simulations, in which no worker is ever away, or a script says what runs."""
        self._sets_aside = sets_aside
        self._patience_s = patience_s
        self._untried_max_s = untried_max_s
        self.circuits: Mapping[str, Circuit] = {}
        """By handler, as they were last read. Any thread may replace the mapping, and none changes it."""
        self._pausing_lines: list[str] = []

    @property
    def is_tripped(self) -> bool:
        return any(circuit.is_tripped for circuit in self.circuits.values())

    # Before a transaction

    def is_active(self) -> bool:
        return bool(self.circuits)

    def expects_wait(self, delivery: Delivery) -> bool:
        circuit = self.circuits.get(message_name(delivery.message))
        return circuit is not None and circuit.is_tripped

    def set_aside(self, config: ConsumerView, deliveries: Sequence[Delivery]) -> Commands[None]:
        if deliveries[0].stored is not None or any(map(self.expects_wait, deliveries)):
            yield from self._read_circuits(config)
        for delivery in deliveries:
            handler = message_name(delivery.message)
            circuit = delivery.circuit = self.circuits.get(handler)
            delivery.calls = None
            if circuit is None or not circuit.is_tripped or delivery.handler is EXPIRED or not self._sets_aside:
                continue
            if delivery.stored is None or not (yield from self._may_pass(config, delivery, circuit, deliveries[0])):
                is_tried = has_met_outage(delivery.history)
                delivery.waiting = Waiting(
                    self._lines_of(handler)[is_tried],
                    "" if is_tried else f"waits for {circuit.system}, which is unavailable",
                    last=is_tried and not _was_woken(delivery),
                )

    def _may_pass(self, config: ConsumerView, delivery: Delivery, circuit: Circuit, first: Delivery) -> Steps[bool]:
        """Returns whether a parked message may run although its circuit has tripped. It may become the probe."""
        if circuit.state is CircuitState.RESUMING:
            return True
        if delivery is not first:
            return False
        name = outage_rows.digest_of(delivery.queue)
        if circuit.probe == name:
            return True
        if not _was_woken(delivery) or (
            yield from outage_rows.is_probe_running(config.store.admin, config.number, circuit.probe)
        ):
            return False

        def claim(present: Circuit, now_s: float) -> Circuit:
            return rules.with_probe(present, name, now_s) if present == circuit and present.is_due(now_s) else present

        delivery.circuit = (yield from self._change_circuit(config, message_name(delivery.message), claim)).after
        return delivery.circuit.probe == name

    # After a transaction

    def note_failure(self, config: ConsumerView, delivery: Delivery, error: BaseException) -> Steps[OutageFailure | None]:
        """Alone, after the failed run of one message. Returns None unless it has found another system unavailable."""
        retry = config.retry_of(delivery.handler)
        if config.consumer.at_most_once or (found := find_unavailability(retry, error, delivery.hide)) is None:
            return None
        redrives = 0 if delivery.stored is None else delivery.stored.redrives
        wait = wait_in(delivery.history, at=config.now(), redrives=redrives, untried_max_s=self._untried_max_s)
        failed = FailedCall(
            key=outage_rows.digest_of(delivery.ordering_key),
            system=found.system,
            call="" if delivery.calls is None else delivery.calls.failed,
            retry_after_s=found.retry_after_s,
            is_costly=bool(delivery.unknown),
            last_mark=wait.mark,
        )
        delivery.calls = None
        jitter = config.random()
        excused_delay_s = max(wait.delay_s(jitter), found.retry_after_s)
        charged_delay_s = max(retry.delay_s(delivery.attempts + 1, jitter), found.retry_after_s)
        seen = delivery.circuit

        def is_excused(present: Circuit) -> bool:
            blame = rules.weigh_failure(seen, present, failed, wait.doubts)
            return wait.waited_s < self._patience_s and not blame.spends_attempt

        def fail(present: Circuit, now_s: float) -> Circuit:
            was_probe = seen is not None and seen.state is CircuitState.OPEN
            delay_s = excused_delay_s if is_excused(present) else charged_delay_s
            if rules.is_suspect(seen, present, failed):
                return rules.after_suspect_failure(present, now_s, delay_s=delay_s)
            return rules.after_failure(present, failed, now_s, was_probe=was_probe, delay_s=delay_s)

        before = (yield from _as_bookkeeping(self._change_circuit(config, message_name(delivery.message), fail))).before
        return OutageFailure(
            replace(retry, permanent=()),
            wait.marked(before.mark, rules.weigh_failure(seen, before, failed, wait.doubts).doubts),
            is_excused(before),
            excused_delay_s if is_excused(before) else charged_delay_s,
        )

    def note_successes(self, config: ConsumerView, part: Sequence[Delivery]) -> Steps[None]:
        """Alone. Tells each circuit if a run of this transaction has shown its system to work, and that is news."""
        for delivery in part:
            handler = message_name(delivery.message)
            circuit = self.circuits.get(handler)
            if circuit is not None and _shows_that_system_works(delivery, circuit):
                yield from _as_bookkeeping(self._note_success(config, handler, circuit, delivery.circuit))
            elif circuit is not None and circuit.probe and delivery.outcome not in (None, Outcome.PARKED, Outcome.DEAD):
                yield from _as_bookkeeping(self._note_silent_run(config, handler, circuit, delivery))
            delivery.calls = None

    def _note_success(self, config: ConsumerView, handler: str, known: Circuit, seen: Circuit | None) -> Steps[None]:
        def succeed(present: Circuit, now_s: float) -> Circuit:
            return rules.after_success(present, seen, now_s) if present.call == known.call else present

        if succeed(known, known.next_s) != known:
            yield from self._change_circuit(config, handler, succeed)

    def _note_silent_run(self, config: ConsumerView, handler: str, known: Circuit, delivery: Delivery) -> Steps[None]:
        key = outage_rows.digest_of(delivery.queue)
        if known.probe == key:
            yield from self._change_circuit(
                config, handler, lambda present, now_s: rules.after_silent_probe(present, key, now_s)
            )

    # Regular work

    def refresh(self, config: ConsumerView) -> Steps[None]:
        """Alone. Reads the circuits. Closes those for which nothing waits, and deletes them some time later."""
        found = yield from self._read_circuits(config)
        ending = {
            handler: circuit
            for handler, circuit in found.by_handler.items()
            if circuit.is_idle(found.now_s) or (circuit.state is CircuitState.RESUMING and circuit.is_due(found.now_s))
        }
        if not ending or (yield from outage_rows.has_due_retry(config.store.admin, config.number)):
            return
        lines = yield from config.store.inbox.first_turns(
            config.number, [one for name in ending for one in self._lines_of(name)]
        )
        for handler, circuit in ending.items():
            if not lines.keys().isdisjoint(self._lines_of(handler)):
                continue
            if not circuit.is_tripped:
                yield from outage_rows.delete(config.store.admin, config.number, handler, found.versions[handler])
            elif not (yield from outage_rows.is_probe_running(config.store.admin, config.number, circuit.probe)):
                yield from self._write_circuit(config, found, handler, circuit.closed(found.now_s))

    def find_room(self, config: ConsumerView, lines: Sequence[str]) -> Steps[dict[str, LineRoom]]:
        found = yield from self._read_circuits(config)
        rooms = dict.fromkeys(lines, _ALL)
        for handler, circuit in found.by_handler.items():
            if circuit.is_tripped and (own := [line for line in self._lines_of(handler) if line in rooms]):
                again_s = _LOOK_AGAIN_S if circuit.is_due(found.now_s) else circuit.next_s - found.now_s
                rooms |= dict.fromkeys(own, LineRoom(0, again_s))
                rooms[own[0]] = LineRoom((yield from self._count_keys_to_wake(config, found, handler)), again_s)
        return rooms

    def _count_keys_to_wake(self, config: ConsumerView, found: Circuits, handler: str) -> Steps[int]:
        """Returns one for a probe that is due. The keys of a step are woken by the worker that has stored it."""
        circuit = found.by_handler[handler]
        if not circuit.is_due(found.now_s):
            return 0
        if circuit.state is CircuitState.OPEN:
            return 0 if (yield from outage_rows.is_probe_running(config.store.admin, config.number, circuit.probe)) else 1
        stepped = rules.after_step(circuit, found.now_s)
        return stepped.pace if stepped != circuit and (yield from self._write_circuit(config, found, handler, stepped)) else 0

    def pausing_lines(self) -> Collection[str]:
        return self._pausing_lines

    def _lines_of(self, handler: str) -> tuple[str, str]:
        """Returns the line of the keys that were not tried, and that of the others."""
        return f"{self.prefix}untried:{handler}", f"{self.prefix}tried:{handler}"

    # The table

    def _read_circuits(self, config: ConsumerView) -> Steps[Circuits]:
        found = yield from outage_rows.read(config.store.admin, config.number)
        self._remember_circuits(config, found.by_handler)
        return found

    def _remember_circuits(self, config: ConsumerView, circuits: Mapping[str, Circuit]) -> None:
        """The lines of a handler that a release has removed pause nothing, since no new message joins them."""
        handlers = config.consumer.handlers
        self.circuits = circuits
        self._pausing_lines = [
            line
            for handler, circuit in circuits.items()
            if circuit.is_tripped and (handler in handlers or TASK_TYPE in handlers)
            for line in self._lines_of(handler)
        ]

    def _change_circuit(
        self, config: ConsumerView, handler: str, decide: Callable[[Circuit, float], Circuit]
    ) -> Steps[_Change]:
        """Stores what ``decide`` makes of the present circuit and the time."""
        for _ in range(_TRIES_MAX):
            found = yield from self._read_circuits(config)
            before = found.by_handler.get(handler) or Circuit.new(found.now_s)
            after = decide(before, found.now_s)
            if after == before or (yield from self._write_circuit(config, found, handler, after)):
                return _Change(before, after)
        return _Change(before, before)

    def _write_circuit(self, config: ConsumerView, found: Circuits, handler: str, circuit: Circuit) -> Steps[bool]:
        """Returns False if the circuit has changed since it was ``found``. So one worker logs each change."""
        if not (yield from outage_rows.write(config.store.admin, config.number, handler, circuit, found.versions.get(handler))):
            return False
        self._remember_circuits(config, {**self.circuits, handler: circuit})
        before = found.by_handler.get(handler)
        about = {"consumer": config.prefix + config.consumer.name, "handler": handler, "system": circuit.system}
        if circuit.is_tripped and not (before and before.is_tripped):
            _log.warning("system_unavailable", **about, effect="its messages wait at no attempt, and one at a time is tried")
        elif before and before.is_tripped and not circuit.is_tripped:
            _log.info("system_wait_ended", **about, seconds=round(found.now_s - circuit.since_s))
        return True


def _was_woken(delivery: Delivery) -> bool:
    """Returns whether a message comes from a line, and not from the delay after a failure."""
    return delivery.stored is not None and delivery.stored.reason == KeyState.WAITING.value


def _shows_that_system_works(delivery: Delivery, circuit: Circuit) -> bool:
    if circuit.call == rules.ANY_CALL:
        return delivery.outcome is Outcome.PROCESSED and delivery.calls is not None and bool(delivery.calls.answered)
    if circuit.call:
        return delivery.calls is not None and circuit.call in delivery.calls.answered
    return delivery.outcome is Outcome.PROCESSED and delivery.handler is not EXPIRED


def _as_bookkeeping(steps: Steps[T]) -> Steps[T]:
    """Any error of these statements is an outage of the database, and costs no message an attempt."""
    try:
        return (yield from steps)
    except Exception as error:
        raise StoreUnavailable(f"the table outages cannot be used: {describe_error(error)}") from error
