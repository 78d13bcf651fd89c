"""Retries the messages of one key that waits, in their order.

The worker has a lease with an epoch on the key. It runs the first message alone, and those behind it in batches. At the end of
each transaction it locks the key's row and checks the epoch; a message that arrives meanwhile waits for that lock and then
parks behind the others, or finds the key free.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import takewhile

from bothends.core.consuming import Failure, describe_error, fingerprint_of_reason
from bothends.core.states import InboxState, KeyState, Outcome
from bothends.handling.transactions.bookkeeping import execute_bookkeeping
from bothends.handling.transactions.commands import Commands, Control, Released, Superseded, begin_with
from bothends.handling.transactions.consumer_config import ConsumerConfig
from bothends.handling.transactions.delivery import DecodeResult, Delivery, Waiting, problem_failure, read_stored
from bothends.handling.transactions.pending_writes import PendingWrites
from bothends.handling.transactions.reused_ids import find_reused_ids
from bothends.handling.transactions.sequences import find_out_of_sequence
from bothends.handling.transactions.start_marker import StartMarker
from bothends.handling.transactions.transaction import HandlerTransaction
from bothends.handling.transactions.verdict import Contended
from bothends.handling.transactions.writer_schemas import fetch_schemas
from bothends.stores.inbox_types import Entry, Lease
from bothends.stores.rows import StoredMessage

__all__ = ["RETRIED_MAX", "KeyRetry"]

RETRIED_MAX = 1_000
"""Messages of one key that are run before other keys get their turn."""
_KEY_TIME_FACTOR = 20
"""Longest time for one key, in multiples of a transaction's time. Other keys and a stop have to wait no longer than that."""
_WOKEN_FETCH = 4
"""Messages that are read at first of a key that was woken. Most often a gate lets only one of them pass."""


@dataclass(slots=True)
class _KeyWrites(PendingWrites):
    """The pending writes of a key's retry, with what the transaction changes in the parked messages of the key."""

    removed: list[int] = field(default_factory=list)
    redriven: list[int] = field(default_factory=list)
    """Dead letters from which messages were redriven that are done now."""
    postponed: StoredMessage | None = None
    state: KeyState | None = None
    delay_s: float = 0.0
    waiting: Waiting | None = None


class KeyRetry(HandlerTransaction):
    """Retries one key until its time is used up. ``commands()`` yields the commands. After ``StoreUnavailable`` it may be
    called again, for a new connection."""

    writes_class = _KeyWrites

    def __init__(self, config: ConsumerConfig, lease: Lease) -> None:
        super().__init__(config, StartMarker(config))
        self.lease = lease
        self.done: list[Delivery] = []
        """The messages that were settled, with their outcomes."""
        self._unsettled: list[Delivery] = []
        self._finished = False
        self._is_in_line = lease.state == KeyState.WAITING.value

    @property
    def deliveries(self) -> Sequence[Delivery]:
        """The messages that were read and are not settled yet."""
        return self._unsettled

    def commands(self) -> Commands[None]:
        try:
            batch_sizer = self.config.batch_sizer
            until_s = batch_sizer.clock() + _KEY_TIME_FACTOR * batch_sizer.transaction_s
            while not self._finished and len(self.done) < RETRIED_MAX:
                if not self._unsettled:
                    yield from execute_bookkeeping(self._fetch_parked_messages())
                    if not self._unsettled:
                        break
                yield from fetch_schemas(self.config.registry, self._unsettled)
                settled = len(self.done)
                if part := (yield from self._select_next_messages()):
                    yield from self._try_transaction(part)
                if len(self.done) > settled and batch_sizer.clock() > until_s:  # else a failed run's charge is not stored yet
                    break
            yield from execute_bookkeeping(self._release_marker_and_lease())
        except Released:
            yield Control.ROLLBACK
            yield from self.marker.delete()
            yield from self.inbox.give_up(self.config.number, self.lease)
            raise
        except Exception:  # on SQLite the connection stays open, and the next try goes on with it
            yield Control.ROLLBACK
            raise

    def _fetch_parked_messages(self) -> Commands[None]:
        most = min(self.config.consumer.batch_max, RETRIED_MAX)
        if self.lease.state == KeyState.WAITING.value:
            most = min(most, _WOKEN_FETCH + 2 * len(self.done))
        if self._is_in_line:
            yield from self.inbox.leave_line(self.config.number, self.lease)
            self._is_in_line = False
        messages = yield from self.inbox.heads(self.config.number, self.lease.key, most)
        self._unsettled = [read_stored(self.config.consumer, stored) for stored in messages]
        if not messages:
            yield from self._free_empty_key()

    def _free_empty_key(self) -> Commands[None]:
        is_leased = yield from begin_with(self.inbox.hold(self.config.number, self.lease))
        freed = is_leased and (yield from self.inbox.free(self.config.number, self.lease.key))
        yield Control.COMMIT
        self._finished = freed or not is_leased

    def _release_marker_and_lease(self) -> Commands[None]:
        yield from self.marker.delete()
        if not self._finished:
            yield from self.inbox.give_up(self.config.number, self.lease)
            self._finished = True

    def _select_next_messages(self) -> Commands[Sequence[Delivery]]:
        """Returns the messages of the next transaction. One that has to wait gets its own, once it is the first."""
        fitting = self.config.batch_sizer.select_fitting(self._select_for_transaction(self._unsettled))
        part = yield from self._select_through_gates(fitting[:1] if fitting[0].waiting else fitting, list)
        passing = list(takewhile(lambda delivery: delivery.waiting is None, part))
        for delivery in fitting[1:]:
            if not delivery.begun:
                delivery.waiting = None  # it asks again when its turn comes
        return passing or part[:1]

    def _needs_own_transaction(self, delivery: Delivery) -> bool:
        """Returns False only for messages that have just waited behind the first one, after it has succeeded."""
        stored = delivery.stored
        assert stored is not None
        return bool(
            not self.done
            or delivery.decoded is not DecodeResult.RUN
            or delivery.failure is not None
            or stored.attempts
            or stored.dead_letter is not None
            or delivery.sequence is not None
        )

    def _handle_and_commit(self, part: Sequence[Delivery]) -> Commands[None]:
        yield Control.FENCE
        # One that must not run may block the key, so it is settled alone. A gate may have found that only now.
        part = list(takewhile(lambda delivery: delivery.is_runnable, part)) or part[:1]
        if self.config.consumer.at_most_once and part[0].is_runnable:
            yield from execute_bookkeeping(self._count_crash_in_advance(part[0]))
        settled = _KeyWrites()
        transaction, taken = yield from execute_bookkeeping(self._begin_and_take_parked(part))
        runs: list[Delivery] = []
        for delivery in part:
            if delivery not in taken:
                yield from execute_bookkeeping(self._settle_duplicate_or_conflict(delivery, settled))
            elif not delivery.is_runnable:
                self._settle_unrunnable(delivery, settled)
            elif delivery.sequence is None or (
                yield from execute_bookkeeping(self._settle_unless_in_sequence(delivery, settled))
            ):
                runs.append(delivery)
        left = settled.given_back = yield from self.calls.call_all(runs, settled, self._record_success, self._passage)
        if left and self.config.consumer.inbox:
            yield from self.calls.execute_afterwards(
                self.inbox.put_back(self.config.number, [delivery.name for delivery in left])
            )
        yield from self._write_and_commit(part, settled, transaction)

    def _count_crash_in_advance(self, delivery: Delivery) -> Commands[None]:
        """Does for a parked message what the early acknowledgement does for a record: whoever reads it next does not run it."""
        assert delivery.stored is not None
        if not (yield from begin_with(self.inbox.hold(self.config.number, self.lease))):
            raise Released("another worker has the key")
        yield from self.inbox.postpone(self.config.number, delivery.stored._replace(crashes=1))
        yield Control.COMMIT

    def _begin_and_take_parked(self, part: Sequence[Delivery]) -> Commands[tuple[str, set[Delivery]]]:
        """Begins the transaction, and takes the messages that are still parked; any other one was settled meanwhile.
        Returns the transaction's id and the messages that it took. A message gets an inbox row now if it had no id when it was
        stored, or if its consumer had no inbox. One with a reused id is taken only if it was redriven, and then without
        the row."""
        config = self.config
        running = [d for d in part if d.is_runnable or (d.decoded is DecodeResult.IGNORE and d.failure is None)]
        nameless = [Entry(*d.name, d.hash) for d in running if config.consumer.inbox and not _was_stored_with_id(d)]
        admit = partial(
            self.inbox.admit, config.number, lock_timeout_ms=self._choose_lock_timeout_ms(part), lease_s=config.silent_s
        )
        admitted = yield from begin_with(admit(nameless))
        if not config.consumer.inbox:
            return admitted.transaction, set(part)
        reused = yield from find_reused_ids(config, [d for d in running if _was_stored_with_id(d)])
        names = set(admitted.fresh)
        if known := [d for d in running if _was_stored_with_id(d) and d not in reused]:
            names |= yield from self.inbox.take(config.number, [d.name for d in known])
            if others := [Entry(*d.name, d.hash) for d in known if d.name not in names]:
                names |= (yield from admit(others)).fresh
        # One row admits one message, and it may have been parked twice without an inbox.
        first = {d.name: d for d in reversed(running) if d.name in names and d not in reused}
        return admitted.transaction, set(part).difference(running).union(
            first.values(), filter(_list_redriven_dead_letters, reused)
        )

    def _settle_unless_in_sequence(self, delivery: Delivery, settled: _KeyWrites) -> Commands[bool]:
        """Returns whether the version of a message that was taken may be applied to its entity. If not, settles it."""
        misplaced = (yield from find_out_of_sequence(self.config, [delivery])).get(delivery)
        if misplaced is None:
            return True
        if misplaced.stored is None:
            settled.redriven += _list_redriven_dead_letters(delivery)
        elif self.config.consumer.inbox:
            undo = self.inbox.put_back if _was_stored_with_id(delivery) else self.inbox.take_out
            yield from undo(self.config.number, [delivery.name])
        if misplaced.outcome is Outcome.PARKED and misplaced.stored is not None and misplaced.stored.queue == self.lease.key:
            settled.postponed = misplaced.stored
            settled.state = KeyState.GAP
            settled.delay_s = misplaced.wait_s
            settled.outcomes.append((delivery, Outcome.PARKED))
        else:
            settled.set_aside(delivery, misplaced)
            settled.removed.append(_get_parked_position(delivery))
        return False

    def _settle_duplicate_or_conflict(self, delivery: Delivery, settled: _KeyWrites) -> Commands[None]:
        """Settles a message whose id the inbox has. Only one with the same content is a duplicate."""
        settled.removed.append(_get_parked_position(delivery))
        known = yield from self.inbox.known(self.config.number, [delivery.name])
        # ``inbox.add`` may store none
        hashes = {row.hash for row in known.values() if row.hash or not _was_stored_with_id(delivery)}
        if delivery.hash and hashes - {delivery.hash}:
            error = f"the inbox has the id {delivery.name[1]!r} with another content"
            if _was_stored_with_id(delivery):  # it was parked without an inbox
                assert delivery.stored is not None
                outcome = Outcome.CONFLICT
                reason = "conflict"
                fingerprint = fingerprint_of_reason(reason, delivery.stored.type)
            else:
                outcome = Outcome.DEAD
                reason = "no_id"
                fingerprint = fingerprint_of_reason("no_id")
                error += ": give this message another id"
            self._park_or_dead_letter(delivery, outcome, settled, reason=reason, fingerprint=fingerprint, error=error)
            return
        settled.redriven += _list_redriven_dead_letters(delivery)
        settled.outcomes.append((delivery, Outcome.DUPLICATE))

    def _settle_unrunnable(self, delivery: Delivery, settled: _KeyWrites) -> None:
        """Settles a message that must not run. Sets the key's state if the messages behind it have to wait."""
        if delivery.waiting is not None:
            self._postpone_in_line(delivery, delivery.waiting, settled)
        elif delivery.decoded is DecodeResult.IGNORE and delivery.failure is None:
            settled.outcomes.append((delivery, Outcome.IGNORED))
            settled.removed.append(_get_parked_position(delivery))
            settled.redriven += _list_redriven_dead_letters(delivery)
        elif delivery.decoded is DecodeResult.NEWER and delivery.failure is None:
            self._postpone_newer_version(delivery, settled)
        elif delivery.decoded is DecodeResult.BROKEN:
            self._record_failure(delivery, problem_failure(delivery, hold=self.config.retry.then == "hold"), settled)
        else:
            assert delivery.failure is not None
            self._record_failure(delivery, delivery.failure, settled)

    def _record_success(self, deliveries: Sequence[Delivery], settled: _KeyWrites) -> None:
        super()._record_success(deliveries, settled)
        for delivery in deliveries:
            settled.removed.append(_get_parked_position(delivery))
            settled.redriven += _list_redriven_dead_letters(delivery)

    def _postpone_in_line(self, delivery: Delivery, waiting: Waiting, settled: _KeyWrites) -> None:
        assert delivery.stored is not None
        error = waiting.error or delivery.stored.error
        stored = delivery.to_stored(reason=KeyState.WAITING.value, error=error, fingerprint="")
        settled.postponed = None if stored == delivery.stored else stored
        settled.state = KeyState.WAITING
        settled.waiting = waiting
        settled.outcomes.append((delivery, Outcome.PARKED))

    def _postpone_newer_version(self, delivery: Delivery, settled: _KeyWrites) -> None:
        stored = delivery.stored
        assert stored is not None
        patience_s = self.config.consumer.schema_patience.total_seconds()
        waited_s = 0.0 if stored.reason == KeyState.WAITING.value else stored.parked_s  # a limit or an outage does not count
        if waited_s >= patience_s:
            self._record_failure(delivery, problem_failure(delivery, hold=self.config.retry.then == "hold"), settled)
            return
        problem = describe_error(delivery.problem or Exception(), delivery.hide)
        settled.postponed = delivery.to_stored(reason="schema", error=problem, fingerprint="")
        settled.state = KeyState.SCHEMA
        settled.delay_s = patience_s - waited_s
        settled.outcomes.append((delivery, Outcome.PARKED))

    def _record_failure(self, delivery: Delivery, failure: Failure, settled: _KeyWrites) -> None:
        why = {"reason": failure.reason, "error": failure.error, "fingerprint": failure.fingerprint}
        if failure.fate == "retry":
            settled.postponed = delivery.to_stored(**why)
            settled.state = KeyState.RETRYING
            settled.delay_s = failure.delay_s
            settled.outcomes.append((delivery, Outcome.PARKED))
            return
        self._park_or_dead_letter(delivery, Outcome.DEAD, settled, **why)
        settled.removed.append(_get_parked_position(delivery))
        if failure.hold and delivery.queue.keyed:
            settled.state = KeyState.HELD

    def _write_and_commit(self, part: Sequence[Delivery], settled: _KeyWrites, transaction: str | None) -> Commands[None]:
        """Updates the key's row, then commits."""
        settled.check_outcomes(part)
        yield from self.calls.execute_afterwards(settled.write(self.config))
        freed = yield from self.calls.execute_afterwards(self._update_key_state(settled))
        yield from self._check_and_commit(transaction, last=True)
        for delivery, outcome in settled.outcomes:
            delivery.outcome = outcome
            self.done.append(delivery)
        gone = {id(d) for d, _ in settled.outcomes}
        self._unsettled = [d for d in self._unsettled if id(d) not in gone]
        # Only after the commit: if that fails, the work is done again.
        self._finished = freed or settled.state is not None

    def _update_key_state(self, settled: _KeyWrites) -> Commands[bool]:
        """Updates the parked messages and the key's row. Returns whether the key is free once this transaction is
        committed."""
        number = self.config.number
        key = self.lease.key
        if not (yield from self.inbox.hold(number, self.lease)):
            raise Released("another worker has the key")
        if settled.removed:
            yield from self.inbox.remove(number, key, settled.removed, redriven=settled.redriven)
        if not self.config.consumer.inbox:  # an earlier release may have left inbox rows, which parking has opened
            done = [
                d for d, outcome in settled.outcomes if outcome not in (Outcome.PARKED, Outcome.DEAD) and _was_stored_with_id(d)
            ]
            reused = yield from find_reused_ids(self.config, done)
            if names := [d.name for d in done if d not in reused]:
                yield from self.inbox.take(number, names)
        if settled.state is KeyState.SCHEMA:
            yield from self.inbox.begin_schema_patience(number, key)
        if settled.postponed is not None:
            yield from self.inbox.postpone(number, settled.postponed)
        if settled.waiting is not None:
            line, _, last = settled.waiting
            yield from self.inbox.return_to_line(number, self.lease, line, last=last, bands=self.config.consumer.bands)
        elif settled.state is not None:
            yield from self.inbox.reset(number, self.lease, state=settled.state.value, delay_s=settled.delay_s)
        elif len(settled.removed) >= len(self._unsettled):
            return bool((yield from self.inbox.free(number, key)))
        return False

    def _must_not_run(self, delivery: Delivery) -> Commands[bool]:
        if not self.config.consumer.inbox:
            return False
        if _was_stored_with_id(delivery) and (yield from find_reused_ids(self.config, [delivery])):
            return not _list_redriven_dead_letters(delivery)
        known = yield from self.inbox.known(self.config.number, [delivery.name])
        state = known[delivery.name].state if delivery.name in known else None
        return state is not None and (state != InboxState.PARKED.value or not _was_stored_with_id(delivery))

    def _begin_for_one_message(self, delivery: Delivery) -> Commands[str | None]:
        transaction, taken = yield from self._begin_and_take_parked([delivery])
        if delivery not in taken:
            raise Superseded
        return transaction

    def _settle_without_handler(self, delivery: Delivery) -> Commands[None]:
        settled = _KeyWrites()
        transaction, taken = yield from execute_bookkeeping(self._begin_and_take_parked([delivery]))
        if delivery not in taken:
            yield from execute_bookkeeping(self._settle_duplicate_or_conflict(delivery, settled))
        elif (yield from execute_bookkeeping(self._settle_unless_in_sequence(delivery, settled))):
            raise Contended(Superseded("it is parked again"))
        yield from self._write_and_commit([delivery], settled, transaction)


def _get_parked_position(delivery: Delivery) -> int:
    assert delivery.stored is not None
    assert delivery.stored.position is not None
    return delivery.stored.position


def _list_redriven_dead_letters(delivery: Delivery) -> list[int]:
    """Returns the dead letter from which the message was redriven, if there is one."""
    assert delivery.stored is not None
    return [] if delivery.stored.dead_letter is None else [delivery.stored.dead_letter]


def _was_stored_with_id(delivery: Delivery) -> bool:
    """Returns whether the message had an id when it was stored, and so has an inbox row if its consumer had an inbox."""
    assert delivery.stored is not None
    return bool(delivery.stored.id)
