"""Retries the parked messages of one key, in their order.

The worker holds a lease with an epoch on the key. It runs the first message alone, and those behind it in batches. At the end
of each transaction it locks the key's row and checks the epoch. A message that arrives meanwhile waits for that lock, and is
then parked behind the others, or finds the key free.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import takewhile

from bothends.core.consuming import DeliveryOutcome, FailureDecision, InboxMessageState, KeyBlockReason, fingerprint_of_reason
from bothends.engine.handling.transactions.commands import Commands, ControlCommand, NotBegun, Released, Superseded, begin_with
from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
from bothends.engine.handling.transactions.delivery import (
    DecodeStatus,
    Delivery,
    ParkInWaitQueueDecision,
    problem_failure,
    read_stored,
)
from bothends.engine.handling.transactions.newer_workers import mark_handled_elsewhere, wait_for_newer_worker
from bothends.engine.handling.transactions.pending_writes import PendingOutcomeWrites
from bothends.engine.handling.transactions.sequences import find_out_of_sequence
from bothends.engine.handling.transactions.start_marker import StartMarker
from bothends.engine.handling.transactions.transaction import MessageProcessorBase
from bothends.engine.handling.transactions.verdict import Contended, execute_bookkeeping
from bothends.engine.handling.transactions.writer_schemas import fetch_schemas
from bothends.stores.coverage import note_dropped
from bothends.stores.inbox_types import BlockedKeyLease, NewInboxEntry
from bothends.stores.message_names import is_parked, reopen_inbox_row
from bothends.stores.rows import ParkedOrDeadMessage
from bothends.stores.steps import Steps

RETRIED_MAX = 1_000
"""The maximum number of messages of one key that run before other keys get their turn."""
_KEY_TIME_FACTOR = 20
"""Longest time for one key, in multiples of a transaction's time. Other keys and a stop have to wait no longer than that."""
_WOKEN_FETCH = 4
"""The number of messages that are read at first for a key that was woken from a wait queue. Usually a gate lets only one of
them pass."""


@dataclass(slots=True)
class _KeyRetryWrites(PendingOutcomeWrites):
    """The pending writes of a key's retry, including the changes to the key's parked messages and state."""

    removed: list[int] = field(default_factory=list)
    redriven: list[int] = field(default_factory=list)
    """The ids of the dead letters whose redriven messages are now done."""
    postponed: ParkedOrDeadMessage | None = None
    state: KeyBlockReason | None = None
    delay_s: float = 0.0
    waiting: ParkInWaitQueueDecision | None = None


class ParkedKeyRetrier(MessageProcessorBase):
    """Runs the parked messages of one leased key in order, until none is left, one must wait again, or time is up.
    ``commands()`` yields the commands. After ``StoreUnavailable`` it may be called again, for a new connection."""

    writes_class = _KeyRetryWrites

    def __init__(self, config: ConsumerRuntime, lease: BlockedKeyLease) -> None:
        super().__init__(config, StartMarker(config))
        self.lease = lease
        self.done: list[Delivery] = []
        """The messages that were settled, with their outcomes."""
        self._unsettled: list[Delivery] = []
        self._finished = False
        self._is_in_line = lease.state == KeyBlockReason.WAITING.value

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
                settled_before = len(self.done)
                if part := (yield from self._select_next_messages()):
                    yield from self._try_transaction(part)
                # Stop for lack of time only after a commit. After a rollback, a failed attempt may not be stored yet, and would
                # be forgotten.
                if len(self.done) > settled_before and batch_sizer.clock() > until_s:
                    break
            yield from execute_bookkeeping(self._release_marker_and_lease())
        except Released:
            yield ControlCommand.ROLLBACK
            yield from self.marker.delete()
            # Release the lease, so that another worker can retry the key without waiting for it to expire.
            yield from self.inbox.give_up(self.config.number, self.lease)
            raise
        # On SQLite the connection stays open and the next try reuses it, so no transaction may be left open.
        except Exception:
            yield ControlCommand.ROLLBACK
            raise

    def _fetch_parked_messages(self) -> Commands[None]:
        most = min(self.config.consumer.batch_max, RETRIED_MAX)
        if self.lease.state == KeyBlockReason.WAITING.value:
            # A gate probably lets only a few of these messages pass. Read few at first, and more as they succeed.
            most = min(most, _WOKEN_FETCH + 2 * len(self.done))
        if self._is_in_line:
            yield from self.inbox.leave_line(self.config.number, self.lease)
            self._is_in_line = False
        messages = yield from self.inbox.heads(self.config.number, self.lease.key, most)
        deliveries = [read_stored(self.config.consumer, stored) for stored in messages]
        yield from mark_handled_elsewhere(self.config, deliveries)
        self._unsettled = deliveries
        if not messages:
            yield from self._free_empty_key()

    def _free_empty_key(self) -> Commands[None]:
        is_leased = yield from begin_with(self.inbox.hold(self.config.number, self.lease))
        freed = is_leased and (yield from self.inbox.free(self.config.number, self.lease.key))
        yield ControlCommand.COMMIT
        self._finished = freed or not is_leased

    def _release_marker_and_lease(self) -> Commands[None]:
        yield from self.marker.delete()
        if not self._finished:
            yield from self.inbox.give_up(self.config.number, self.lease)
            self._finished = True

    def _select_next_messages(self) -> Commands[Sequence[Delivery]]:
        """Returns the messages of the next transaction. A message that has to wait gets a transaction of its own, once it is
        the first of the key."""
        fitting = self.config.batch_sizer.select_fitting(self._select_for_transaction(self._unsettled))
        part = yield from self._select_through_gates(fitting[:1] if fitting[0].waiting else fitting, list)
        passing = list(takewhile(lambda delivery: delivery.waiting is None, part))
        for delivery in fitting[1:]:
            if not delivery.begun:
                delivery.waiting = None  # it passes the gates again when it is the first
        return passing or part[:1]

    def _needs_own_transaction(self, delivery: Delivery) -> bool:
        """Returns whether a parked message must run in a transaction of its own. That is so for all except those that have only
        waited behind the key's first message, after that one has succeeded."""
        stored = delivery.stored
        assert stored is not None
        return bool(
            not self.done
            or delivery.decoded is not DecodeStatus.RUN
            or delivery.failure is not None
            or stored.attempts
            or stored.dead_letter is not None
            or delivery.sequence is not None
        )

    def _handle_and_commit(self, part: Sequence[Delivery]) -> Commands[None]:
        yield ControlCommand.FENCE
        # A message that must not run may block the key, so it is settled in a transaction of its own. A gate may have marked it
        # only after ``part`` was selected.
        part = list(takewhile(lambda delivery: delivery.is_runnable, part)) or part[:1]
        if self.config.policy.may_repeat_runs or not part[0].is_runnable:
            yield from self._run_and_commit(part)
            return
        yield from execute_bookkeeping(self._store_crashes(part[0], 1))
        try:
            yield from self._run_and_commit(part)
        except NotBegun:
            yield ControlCommand.ROLLBACK
            yield from execute_bookkeeping(self._store_crashes(part[0], 0))
            raise

    def _run_and_commit(self, part: Sequence[Delivery]) -> Commands[None]:
        writes = _KeyRetryWrites()
        transaction, taken = yield from execute_bookkeeping(self._begin_and_take_parked(part))
        runs: list[Delivery] = []
        for delivery in part:
            if delivery not in taken:
                yield from execute_bookkeeping(self._settle_duplicate_or_conflict(delivery, writes))
            elif not delivery.is_runnable:
                self._settle_unrunnable(delivery, writes)
                if delivery.handler is None and delivery.decoded is DecodeStatus.IGNORE:
                    yield from execute_bookkeeping(self._record_ignored(delivery))
            elif delivery.sequence is None or (
                yield from execute_bookkeeping(self._settle_unless_in_sequence(delivery, writes))
            ):
                runs.append(delivery)
        remaining = writes.given_back = yield from self.calls.call_all(runs, writes, self._record_success, self._gate_check)
        # These messages were marked as processed in the inbox, but have not run. Set them back to parked before the commit, or
        # they would later be dropped as duplicates.
        if remaining and self.config.consumer.inbox:
            names = [delivery.name for delivery in remaining]
            yield from self.calls.execute_afterwards(self.inbox.put_back(self.config.number, names))
        yield from self._write_and_commit(part, writes, transaction)

    def _record_ignored(self, delivery: Delivery) -> Commands[None]:
        """Treats a parked message whose handler was removed like any ignored message: its type is reported, and it keeps no
        inbox row, so that a reset can still deliver it."""
        assert delivery.message is not None
        yield from self.inbox.ignored(self.config.number, {delivery.message.type: 0.0})
        yield from self.inbox.take_out(self.config.number, [delivery.name])
        yield from note_dropped(self.config.store.admin, self.config.number, [delivery.name])

    def _store_crashes(self, delivery: Delivery, crashes: int) -> Commands[None]:
        """Commits a crash count for a parked message before a run that must not repeat. If this run is interrupted, the next
        worker sees that count and does not run the message again. It is the counterpart of acknowledging a record before it
        runs. The count is taken back if the handler is not called after all."""
        assert delivery.stored is not None
        if not (yield from begin_with(self.inbox.hold(self.config.number, self.lease))):
            raise Released("another worker holds the key's lease")
        yield from self.inbox.postpone(self.config.number, delivery.stored._replace(crashes=crashes))
        yield ControlCommand.COMMIT

    def _begin_and_take_parked(self, part: Sequence[Delivery]) -> Commands[tuple[str, set[Delivery]]]:
        """Begins the transaction, and marks the messages that are still parked as processed in the inbox. Any other message was
        settled in the meantime. Returns the transaction's id and the messages that it took.

        A message gets its inbox row now if it had no id when it was stored, or if its consumer had no inbox then. A message
        whose id was reused is taken only if it was redriven, and then without the row.
        """
        config = self.config
        running = [d for d in part if d.is_runnable or (d.decoded is DecodeStatus.IGNORE and d.failure is None)]
        nameless = [NewInboxEntry(*d.name, d.hash) for d in running if config.consumer.inbox and not _was_stored_with_id(d)]
        timeout_ms = self._choose_lock_timeout_ms(part)
        admit = partial(self.inbox.admit, config.number, lock_timeout_ms=timeout_ms, lease_s=config.silent_s)
        admitted = yield from begin_with(admit(nameless))
        if not config.consumer.inbox:
            return admitted.transaction, set(part)
        reused = yield from find_reused_ids(config, [d for d in running if _was_stored_with_id(d)])
        names = set(admitted.fresh)
        if known := [d for d in running if _was_stored_with_id(d) and d not in reused]:
            names |= yield from self.inbox.take(config.number, [d.name for d in known])
            if others := [NewInboxEntry(*d.name, d.hash) for d in known if d.name not in names]:
                names |= (yield from admit(others)).fresh
        # Take only the first message of each id. One inbox row admits one message, but the same message may have been parked
        # twice while there was no inbox.
        first = {d.name: d for d in reversed(running) if d.name in names and d not in reused}
        taken = set(part).difference(running).union(first.values(), filter(_list_redriven_dead_letters, reused))
        return admitted.transaction, taken

    def _settle_unless_in_sequence(self, delivery: Delivery, writes: _KeyRetryWrites) -> Commands[bool]:
        """Returns whether a message's version may be applied to its entity now. If not, ignores, parks or dead-letters the
        message."""
        misplaced = (yield from find_out_of_sequence(self.config, [delivery])).get(delivery)
        if misplaced is None:
            return True
        stored = misplaced.stored
        if stored is None:
            writes.redriven += _list_redriven_dead_letters(delivery)
        elif self.config.consumer.inbox:
            # The message stays unhandled, so undo the inbox change that marked it as processed.
            undo = self.inbox.put_back if _was_stored_with_id(delivery) else self.inbox.take_out
            yield from undo(self.config.number, [delivery.name])
        if misplaced.outcome is DeliveryOutcome.PARKED and stored is not None and stored.queue == self.lease.key:
            writes.postponed = stored
            writes.state = KeyBlockReason.GAP
            writes.delay_s = misplaced.wait_s
            writes.outcomes.append((delivery, DeliveryOutcome.PARKED))
        else:
            writes.set_aside(delivery, misplaced)
            writes.removed.append(_get_parked_position(delivery))
        return False

    def _settle_duplicate_or_conflict(self, delivery: Delivery, writes: _KeyRetryWrites) -> Commands[None]:
        """Settles a parked message whose id is already in the inbox: as a duplicate if the content is the same, and otherwise
        as a conflict or a dead letter."""
        writes.removed.append(_get_parked_position(delivery))
        known = yield from self.inbox.known(self.config.number, [delivery.name])
        # A row that ``inbox.add`` has written may have no hash.
        hashes = {row.hash for row in known.values() if row.hash or not _was_stored_with_id(delivery)}
        if delivery.hash and hashes - {delivery.hash}:
            error = f"the inbox has the id {delivery.name[1]!r} with different content"
            if _was_stored_with_id(delivery):  # it was parked without an inbox
                assert delivery.stored is not None
                outcome = DeliveryOutcome.CONFLICT
                reason = "conflict"
                fingerprint = fingerprint_of_reason(reason, delivery.stored.type)
            else:
                outcome = DeliveryOutcome.DEAD
                reason = "no_id"
                fingerprint = fingerprint_of_reason("no_id")
                error += ": give this message another id"
            self._park_or_dead_letter(delivery, outcome, writes, reason=reason, fingerprint=fingerprint, error=error)
            return
        writes.redriven += _list_redriven_dead_letters(delivery)
        writes.outcomes.append((delivery, DeliveryOutcome.DUPLICATE))

    def _settle_unrunnable(self, delivery: Delivery, writes: _KeyRetryWrites) -> None:
        """Settles a message that must not run. Sets the key's state if the messages behind it have to wait."""
        if delivery.waiting is not None:
            self._postpone_in_line(delivery, delivery.waiting, writes)
        elif delivery.decoded is DecodeStatus.IGNORE and delivery.failure is None:
            writes.outcomes.append((delivery, DeliveryOutcome.IGNORED))
            writes.removed.append(_get_parked_position(delivery))
            writes.redriven += _list_redriven_dead_letters(delivery)
        elif delivery.decoded is DecodeStatus.NEWER and delivery.failure is None:
            self._postpone_for_newer_worker(delivery, writes)
        elif delivery.decoded is DecodeStatus.BROKEN:
            self._record_failure(delivery, problem_failure(delivery, hold=self.config.holds_undecoded(delivery)), writes)
        else:
            assert delivery.failure is not None
            self._record_failure(delivery, delivery.failure, writes)

    def _record_success(self, deliveries: Sequence[Delivery], writes: _KeyRetryWrites) -> None:
        super()._record_success(deliveries, writes)
        for delivery in deliveries:
            writes.removed.append(_get_parked_position(delivery))
            writes.redriven += _list_redriven_dead_letters(delivery)

    def _postpone_in_line(self, delivery: Delivery, waiting: ParkInWaitQueueDecision, writes: _KeyRetryWrites) -> None:
        assert delivery.stored is not None
        error = waiting.error or delivery.stored.error
        stored = delivery.to_stored(reason=KeyBlockReason.WAITING.value, error=error, fingerprint="")
        writes.postponed = None if stored == delivery.stored else stored
        writes.state = KeyBlockReason.WAITING
        writes.waiting = waiting
        writes.outcomes.append((delivery, DeliveryOutcome.PARKED))

    def _postpone_for_newer_worker(self, delivery: Delivery, writes: _KeyRetryWrites) -> None:
        reason, error, wait_s = wait_for_newer_worker(self.config, delivery)
        if wait_s <= 0:
            self._record_failure(delivery, problem_failure(delivery, hold=self.config.holds_undecoded(delivery)), writes)
            return
        writes.postponed = delivery.to_stored(reason=reason, error=error, fingerprint="")
        writes.state = KeyBlockReason.SCHEMA
        writes.delay_s = wait_s
        writes.outcomes.append((delivery, DeliveryOutcome.PARKED))

    def _record_failure(self, delivery: Delivery, failure: FailureDecision, writes: _KeyRetryWrites) -> None:
        details = {"reason": failure.reason, "error": failure.error, "fingerprint": failure.fingerprint}
        if failure.fate == "retry":
            writes.postponed = delivery.to_stored(**details)
            writes.state = KeyBlockReason.RETRYING
            writes.delay_s = failure.delay_s
            writes.outcomes.append((delivery, DeliveryOutcome.PARKED))
            return
        self._park_or_dead_letter(delivery, DeliveryOutcome.DEAD, writes, **details)
        writes.removed.append(_get_parked_position(delivery))
        if failure.hold and delivery.queue.keyed:
            writes.state = KeyBlockReason.HELD

    def _write_and_commit(self, part: Sequence[Delivery], writes: _KeyRetryWrites, transaction: str | None) -> Commands[None]:
        """Writes what is pending, updates the key's row, commits, and sets the outcomes."""
        yield from self._write_outcomes(part, writes)
        freed = yield from self.calls.execute_afterwards(self._update_key_state(writes))
        yield from self._check_and_commit(transaction, last=True)
        for delivery, outcome in writes.outcomes:
            delivery.outcome = outcome
            self.done.append(delivery)
        settled_ids = {id(d) for d, _ in writes.outcomes}
        self._unsettled = [d for d in self._unsettled if id(d) not in settled_ids]
        # Set this only after the commit. If the commit fails, the retry must continue with the same messages.
        self._finished = freed or writes.state is not None

    def _update_key_state(self, writes: _KeyRetryWrites) -> Commands[bool]:
        """Updates the parked messages and the key's row. Returns whether the key is free once this transaction is
        committed."""
        number = self.config.number
        key = self.lease.key
        # Lock the key's row and check the lease. If it has expired and another worker has taken the key, that worker may be
        # running the same messages, so this transaction must not commit.
        if not (yield from self.inbox.hold(number, self.lease)):
            raise Released("another worker holds the key's lease")
        if writes.removed:
            yield from self.inbox.remove(number, key, writes.removed, redriven=writes.redriven)
        # An earlier release with an inbox may have left rows, which parking has set to parked. Mark them as processed.
        if not self.config.consumer.inbox:
            done = [
                d
                for d, outcome in writes.outcomes
                if outcome not in (DeliveryOutcome.PARKED, DeliveryOutcome.DEAD) and _was_stored_with_id(d)
            ]
            reused = yield from find_reused_ids(self.config, done)
            if names := [d.name for d in done if d not in reused]:
                yield from self.inbox.take(number, names)
        if writes.state is KeyBlockReason.SCHEMA:
            yield from self.inbox.begin_schema_patience(number, key)
        if writes.postponed is not None:
            yield from self.inbox.postpone(number, writes.postponed)
        if writes.waiting is not None:
            wait_queue, _, last = writes.waiting
            yield from self.inbox.return_to_line(number, self.lease, wait_queue, last=last, bands=self.config.consumer.bands)
        elif writes.state is not None:
            yield from self.inbox.reset(number, self.lease, state=writes.state.value, delay_s=writes.delay_s)
        # All messages that were read are gone. ``free`` reports whether the key is really empty: more may be parked than were
        # read, or have arrived since.
        elif len(writes.removed) >= len(self._unsettled):
            return bool((yield from self.inbox.free(number, key)))
        return False

    def _must_not_run(self, delivery: Delivery) -> Commands[bool]:
        if not self.config.consumer.inbox:
            return False
        read_inbox = partial(self.inbox.known, self.config.number, [delivery.name])
        known = yield from read_inbox()
        if _was_stored_with_id(delivery) and known.get(delivery.name) != (InboxMessageState.PARKED.value, delivery.hash):
            if (yield from find_reused_ids(self.config, [delivery])):
                return not _list_redriven_dead_letters(delivery)
            known = yield from read_inbox()  # that check may have set the row back to parked
        state = known[delivery.name].state if delivery.name in known else None
        return state is not None and (state != InboxMessageState.PARKED.value or not _was_stored_with_id(delivery))

    def _begin_for_one_message(self, delivery: Delivery) -> Commands[str | None]:
        transaction, taken = yield from self._begin_and_take_parked([delivery])
        if delivery not in taken:
            raise Superseded
        return transaction

    def _settle_without_handler(self, delivery: Delivery) -> Commands[None]:
        writes = _KeyRetryWrites()
        transaction, taken = yield from execute_bookkeeping(self._begin_and_take_parked([delivery]))
        if delivery not in taken:
            yield from execute_bookkeeping(self._settle_duplicate_or_conflict(delivery, writes))
        elif (yield from execute_bookkeeping(self._settle_unless_in_sequence(delivery, writes))):
            # The message was not to run at the earlier check, but may now. Roll back and try again.
            raise Contended(Superseded("it is parked again"))
        yield from self._write_and_commit([delivery], writes, transaction)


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


def find_reused_ids(config: ConsumerRuntime, parked: Sequence[Delivery]) -> Steps[set[Delivery]]:
    """Returns the messages whose inbox row belongs to a different message with the same id that is still parked. For the other
    messages, sets the row back to parked if a different message with their id has marked it as dead.

    An id is reused if a message with other content arrived under it while the inbox was turned off. Inbox rows are found by id
    alone, so if the other message settled the row, the parked one would be dropped as a duplicate.
    """
    reused: set[Delivery] = set()
    admin = config.store.admin
    rows = (yield from config.store.inbox.known(config.number, [delivery.name for delivery in parked])) if parked else {}
    for delivery in parked:
        row = rows.get(delivery.name)
        if row is None or row.state == InboxMessageState.PROCESSED.value or not (row.hash and delivery.hash):
            continue
        if row.hash != delivery.hash:
            if (yield from is_parked(admin, config.number, delivery.name, row.hash)):
                reused.add(delivery)
        elif row.state != InboxMessageState.PARKED.value:
            yield from reopen_inbox_row(admin, config.number, delivery.name, row.hash)
    return reused
