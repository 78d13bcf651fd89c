"""Parks messages while the system that their handler calls is down, and reports the outcomes of runs to their circuit.

``stores/outages/circuit.py`` and ``features/outages/unavailability.py`` have the rules. Each circuit has two wait queues: one
for keys that have not been tried, from which probes are taken first, and one for keys that have failed.

Other workers may keep calling the system for a second after a circuit has opened. Until it opens, failing messages and the
later messages of their keys count towards ``parked_max``.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from bothends.core.consuming import DeliveryOutcome, FailureDecision, KeyBlockReason
from bothends.core.error_texts import describe_error
from bothends.core.message_names import message_name
from bothends.core.retry import Retry
from bothends.engine.handling.transactions.commands import Commands
from bothends.engine.handling.transactions.consumer_view import ConsumerRuntimeView
from bothends.engine.handling.transactions.delivery import Delivery, ParkInWaitQueueDecision, needs_run
from bothends.engine.handling.transactions.gates import FailureGate, ParkedKeyReleaseQuota
from bothends.errors import StoreUnavailable
from bothends.features.limits.uses import find_circuit_use
from bothends.features.outages.unavailability import MessageOutageWait, as_outage, find_unavailability, last_wait, wait_in
from bothends.service import Consumer
from bothends.stores.outages import circuit as rules
from bothends.stores.outages import outage_rows
from bothends.stores.outages.circuit import CircuitBreakerRecord, CircuitState, OutageFailedRun
from bothends.stores.outages.outage_rows import CircuitBreakersSnapshot, digest_of
from bothends.stores.rows import OrderingKey
from bothends.stores.steps import Steps
from bothends.telemetry import logs

_TRIES_MAX = 20
"""The number of tries to update a circuit that other workers are updating at the same time. Giving up is harmless, because they
report much the same."""
_SOON_S, _LATER_S = 0.05, 0.5
_ALL = ParkedKeyReleaseQuota(1_000, _SOON_S)
_REMEMBERED_MAX = 10_000
_log = logs.get("worker")


class OutageFailure(NamedTuple):
    """Describes a run that failed because another system was unavailable: how long its message has waited, whether the failure
    is excused from using a retry, and the delay until the next run."""

    retry: Retry
    """The retry policy that applies to the failure."""
    wait: MessageOutageWait
    is_excused: bool
    delay_s: float

    def applied_to(self, judged: FailureDecision, error: BaseException) -> FailureDecision:
        return as_outage(judged, error, self.wait, is_excused=self.is_excused, delay_s=self.delay_s)


class OutageGate(FailureGate):
    """The gate that parks messages while their circuit is open, because the system that their handler calls is down. Sends no
    statement while the consumer has no circuit. Threads share the attributes without a lock, because a lost update only causes
    extra calls."""

    prefix = "outage:"

    def __init__(
        self, *, patience_max_s: float = math.inf, untried_max_s: float = rules.RETRY_AFTER_MAX_S, sets_aside: bool = True
    ) -> None:
        """Creates the gate. The arguments are only for simulations, in which no worker is ever absent, or a script decides what
        runs."""
        self._sets_aside = sets_aside
        self._patience_max_s = patience_max_s
        self._untried_max_s = untried_max_s
        self._has_circuits = False
        self._open_names: set[str] = set()
        """The circuits that were open when they were last read."""
        self._consumer: Consumer  # set in ``_read``

    # Before a transaction

    def is_active(self) -> bool:
        return self._has_circuits

    def expects_wait(self, delivery: Delivery) -> bool:
        return bool(self._open_names) and not self._open_names.isdisjoint(_name_circuits(self._consumer, delivery))

    def set_aside(self, config: ConsumerRuntimeView, deliveries: Sequence[Delivery]) -> Commands[None]:
        wanted = {name for delivery in deliveries for name in _name_circuits(config.consumer, delivery)}
        circuits = yield from self._read(config, wanted)
        for delivery in deliveries:
            names = _name_circuits(config.consumer, delivery)
            delivery.circuits = {name: circuits.by_name[name] for name in names if name in circuits.by_name}
            name, circuit = _find_open_circuit(delivery)
            if circuit is None or not (self._sets_aside and delivery.is_runnable and _is_held(name, circuits, delivery)):
                continue
            if not (delivery is deliveries[0] and (yield from _may_probe(config, circuit, delivery, circuits.now_s))):
                is_tried = last_wait(delivery.history) is not None
                delivery.waiting = ParkInWaitQueueDecision(
                    _wait_queues_of(name)[is_tried],
                    "" if is_tried else f"waits for {circuit.system}, which is unavailable",
                    last=is_tried and not _was_woken(delivery),
                )

    def confirm(self, config: ConsumerRuntimeView, part: Sequence[Delivery], marker: int) -> Commands[Sequence[Delivery]]:
        """If the first message's circuit is open, tries to make its key the probe, and returns no messages if that fails. This
        happens only after the limits have let the key pass, so that a key that is over its limit cannot delay the probe."""
        head = part[0]
        name, seen = _find_open_circuit(head)
        if seen is None or not (self._sets_aside and needs_run(head)) or seen.probe == digest_of(head.queue):
            return part
        circuits = yield from self._read(config, [name])
        if not _is_held(name, circuits, head):
            return part
        claimed = rules.with_probe(seen, digest_of(head.queue), circuits.now_s)
        is_probe = circuits.by_name[name] == seen and (yield from self._write(config, circuits, name, claimed))
        return part if is_probe else ()

    # After a transaction

    def note_failure(
        self, config: ConsumerRuntimeView, delivery: Delivery, error: BaseException
    ) -> Steps[OutageFailure | None]:
        """Reports a message's failed run to its circuits, if the error shows that another system is unavailable, and returns
        how to treat the failure. Returns None for any other error. Runs outside a transaction."""
        retry, at = config.retry_of(delivery.handler), config.now()
        if config.consumer.at_most_once or (unavailability := find_unavailability(retry, error, delivery.hide, at=at)) is None:
            return None
        redrives = 0 if delivery.stored is None else delivery.stored.redrives
        wait = wait_in(delivery.history, at=at, redrives=redrives, untried_max_s=self._untried_max_s)
        is_excused = wait.waited_s < min(retry.patience_s, self._patience_max_s)
        jitter = config.random()
        is_open = _find_open_circuit(delivery)[1] is not None
        delay_s = wait.delay_s(jitter, is_open=is_open) if is_excused else retry.delay_s(delivery.attempts + 1, jitter)
        delay_s = max(delay_s, unavailability.retry_after_s)
        key = digest_of(delivery.queue)
        failed = OutageFailedRun(key, unavailability.system, unavailability.retry_after_s, is_costly=bool(delivery.unknown))
        own_circuit, *shared = _name_circuits(config.consumer, delivery)
        # A message without a ``by`` value has no circuit but the shared one.
        failed = failed._replace(is_one_of_many=not shared and _has_shared_circuit(config.consumer, delivery))
        yield from _as_bookkeeping(self._store_failure(config, own_circuit, failed, delay_s))
        # The handler's shared circuit counts ``by`` values instead of keys, so that a single tenant cannot open it.
        for name in shared:
            is_probe = _find_open_circuit(delivery)[0] == name
            counted = failed if is_probe else failed._replace(key=digest_of(OrderingKey("", True, own_circuit.encode())))
            yield from _as_bookkeeping(self._store_failure(config, name, counted._replace(is_one_of_many=True), delay_s))
        return OutageFailure(replace(retry, permanent=()), wait, is_excused, delay_s)

    def find_by_value(self, config: ConsumerRuntimeView, delivery: Delivery) -> str | None:
        return None if delivery.handler is None else rules.split_circuit_name(_name_circuits(config.consumer, delivery)[0])[1]

    def _store_failure(self, config: ConsumerRuntimeView, name: str, failed: OutageFailedRun, delay_s: float) -> Steps[None]:
        has_untried = bool((yield from config.store.inbox.first_turns(config.number, _wait_queues_of(name)[:1])))
        yield from self._change(
            config,
            name,
            lambda circuit, now_s: rules.after_failure(circuit, failed, now_s, delay_s=delay_s, has_untried=has_untried),
        )

    def note_successes(self, config: ConsumerRuntimeView, part: Sequence[Delivery]) -> Steps[None]:
        """Reports the successful runs of a transaction to each of their circuits that has counted failures. Runs outside a
        transaction."""
        successes = {
            name: (seen, bool(delivery.answered))
            for delivery in part
            if delivery.circuits and delivery.outcome is DeliveryOutcome.PROCESSED
            for name, seen in delivery.circuits.items()
        }
        for name, (seen, was_answered) in successes.items():
            if seen.keys or seen.is_open:
                succeed = partial(rules.after_success, began_open=seen.is_open, was_answered=was_answered)
                yield from _as_bookkeeping(self._change(config, name, succeed))

    # Regular work

    def refresh(self, config: ConsumerRuntimeView) -> Steps[None]:
        """Closes the circuits that no key is waiting for, and deletes them some time later. Runs outside a transaction."""
        circuits = yield from outage_rows.read_unused(config.store.admin, config.number)
        for name, circuit in circuits.by_name.items():
            if circuit.is_tripped:
                yield from self._write(config, circuits, name, circuit.closed(circuits.now_s)._replace(keys=()))
            else:
                yield from outage_rows.delete(config.store.admin, config.number, name, circuits.versions[name])
        self._has_circuits = bool((yield from outage_rows.read(config.store.admin, config.number, most=1)).by_name)
        if not self._has_circuits:
            self._open_names.clear()

    def find_room(self, config: ConsumerRuntimeView, lines: Sequence[str]) -> Steps[dict[str, ParkedKeyReleaseQuota]]:
        circuits = yield from self._read(config, {line.split(":", 2)[-1] for line in lines})
        has_probes = any(circuit.probe and circuit.is_due(circuits.now_s) for circuit in circuits.by_name.values())
        leased = (yield from outage_rows.read_leased_keys(config.store.admin, config.number)) if has_probes else set()
        capacities = dict.fromkeys(lines, _ALL)
        for name, circuit in circuits.by_name.items():
            untried, tried = _wait_queues_of(name)
            is_released = circuit.is_open and not circuit.holds_untried(name, circuits.now_s)
            held = [line for line in ((tried,) if is_released else (untried, tried)) if line in capacities]
            if not (circuit.is_tripped and held):
                continue
            is_due = circuit.is_due(circuits.now_s)
            capacities |= dict.fromkeys(held, ParkedKeyReleaseQuota(0, _LATER_S if is_due else circuit.next_s - circuits.now_s))
            if is_due and circuit.probe not in leased:
                first = held[0]
                capacities[first] = yield from self._find_keys_to_wake(config, circuits, name, from_both_ends=first == untried)
        return capacities

    def _find_keys_to_wake(
        self, config: ConsumerRuntimeView, circuits: CircuitBreakersSnapshot, name: str, *, from_both_ends: bool
    ) -> Steps[ParkedKeyReleaseQuota]:
        """Returns how many keys to wake for a circuit's probe, or for its next step of resuming. Untried keys are taken from
        both ends of their wait queue, so that one tenant's burst cannot hide that the others work. Only the worker that stores
        a step wakes its keys."""
        circuit = circuits.by_name[name]
        if circuit.is_open:
            newest = int(from_both_ends and circuit.probes % 2 == 0)
            return ParkedKeyReleaseQuota(1 - newest, _SOON_S, newest)
        stepped = rules.after_step(circuit, circuits.now_s)
        keys = stepped.pace if (yield from self._write(config, circuits, name, stepped)) else 0
        newest = keys // 2 if from_both_ends else 0
        return ParkedKeyReleaseQuota(keys - newest, _LATER_S, newest)

    # The table

    def _read(self, config: ConsumerRuntimeView, names: Collection[str]) -> Steps[CircuitBreakersSnapshot]:
        circuits = yield from outage_rows.read(config.store.admin, config.number, names)
        self._consumer = config.consumer
        self._has_circuits |= bool(circuits.by_name)
        if len(self._open_names) >= _REMEMBERED_MAX:
            self._open_names.clear()
        self._open_names.difference_update(names)
        self._open_names.update(name for name, circuit in circuits.by_name.items() if circuit.is_open)
        return circuits

    def _change(
        self, config: ConsumerRuntimeView, name: str, decide: Callable[[CircuitBreakerRecord, float], CircuitBreakerRecord]
    ) -> Steps[None]:
        """Updates a circuit to ``decide(circuit, now_s)``, and tries again if another worker has changed it in between."""
        for _ in range(_TRIES_MAX):
            circuits = yield from self._read(config, [name])
            before = circuits.by_name.get(name) or CircuitBreakerRecord.new(circuits.now_s)
            after = decide(before, circuits.now_s)
            if after == before or (yield from self._write(config, circuits, name, after)):
                return

    def _write(
        self, config: ConsumerRuntimeView, circuits: CircuitBreakersSnapshot, name: str, circuit: CircuitBreakerRecord
    ) -> Steps[bool]:
        """Stores a circuit and logs a change of its state. Returns False, without storing it, if it has changed since
        ``circuits`` was read. So only one worker logs each change."""
        if not (yield from outage_rows.write(config.store.admin, config.number, name, circuit, circuits.versions.get(name))):
            return False
        self._has_circuits = True
        handler, value = rules.split_circuit_name(name)
        fields = {"consumer": config.prefix + config.consumer.name, "handler": handler, "system": circuit.system}
        fields |= {} if value is None else {"value": value}
        previous_state = circuits.by_name[name].state if name in circuits.by_name else CircuitState.CLOSED
        if circuit.is_tripped and previous_state is CircuitState.CLOSED:
            _log.warning("system_unavailable", **fields, effect="its messages wait without using a retry")
        elif previous_state is not CircuitState.CLOSED and not circuit.is_tripped:
            _log.info("system_wait_ended", **fields, seconds=round(circuits.now_s - circuit.since_s))
        return True


def _name_circuits(consumer: Consumer, delivery: Delivery) -> Sequence[str]:
    """Returns the names of a message's circuits. The first is its own. If a limit has provided the ``by`` value, the handler's
    circuit follows, because all tenants of a limit may share one provider."""
    if not delivery.circuit_names:
        assert delivery.handler is not None
        handler = message_name(delivery.message)
        own_circuit = rules.circuit_name(handler, find_circuit_use(consumer, delivery))
        is_alone = own_circuit == handler or not _has_shared_circuit(consumer, delivery)
        delivery.circuit_names = (own_circuit,) if is_alone else (own_circuit, handler)
    return delivery.circuit_names


def _has_shared_circuit(consumer: Consumer, delivery: Delivery) -> bool:
    """Returns whether the circuit of the message's handler covers all values of a limit's ``by``."""
    handler = delivery.handler
    assert handler is not None
    limits = (*handler.limits, *consumer.limits)
    return (handler.retry or consumer.retry).by is None and any(limit.by is not None for limit in limits)


def _find_open_circuit(delivery: Delivery) -> tuple[str, CircuitBreakerRecord | None]:
    """Returns the first of the message's circuits that was open before its run."""
    return next(((name, circuit) for name, circuit in (delivery.circuits or {}).items() if circuit.is_open), ("", None))


def _wait_queues_of(name: str) -> tuple[str, str]:
    """Returns the names of a circuit's two wait queues: for keys that have not been tried, and for keys that have failed."""
    untried, tried = outage_rows.LINE_PREFIXES
    return untried + name, tried + name


def _is_held(name: str, circuits: CircuitBreakersSnapshot, delivery: Delivery) -> bool:
    """Returns whether the message may run only as the probe."""
    circuit = circuits.by_name.get(name)
    if circuit is None or not circuit.is_open:
        return False
    return circuit.holds_untried(name, circuits.now_s) or last_wait(delivery.history) is not None


def _may_probe(config: ConsumerRuntimeView, circuit: CircuitBreakerRecord, delivery: Delivery, now_s: float) -> Steps[bool]:
    """Returns whether this message may run as the probe of an open circuit. Only a parked key can be the probe, because its
    lease shows other workers whether it is still running."""
    if delivery.stored is None:
        return False
    if circuit.probe == digest_of(delivery.queue):
        return True
    if not (_was_woken(delivery) and circuit.is_due(now_s)):
        return False
    admin = config.store.admin
    return not circuit.probe or circuit.probe not in (yield from outage_rows.read_leased_keys(admin, config.number))


def _was_woken(delivery: Delivery) -> bool:
    """Returns whether a message was woken from a wait queue, as opposed to being retried after a failure's delay."""
    return delivery.stored is not None and delivery.stored.reason == KeyBlockReason.WAITING.value


def _as_bookkeeping[T](steps: Steps[T]) -> Steps[T]:
    """Executes statements on the circuits' table, and raises any error as StoreUnavailable, which does not use a message's
    retry."""
    try:
        return (yield from steps)
    except Exception as error:
        raise StoreUnavailable(f"the table outages cannot be used: {describe_error(error)}") from error
