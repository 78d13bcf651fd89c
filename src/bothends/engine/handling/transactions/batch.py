"""Handles a batch of new messages in one transaction, or in as few as its failures allow.

The whole batch runs in one transaction. When a handler fails, its run is rolled back to a savepoint, and the runs before it are
committed. The failed message then runs alone. A failure uses a retry only if its run was the first of its transaction, so no
message pays for what another one did.

A batch handler gets several messages in one call. If that call fails, each message runs in a call of its own, which shows the
one that is at fault.

    start marker ─▶ BEGIN ─▶ inbox rows ─▶ keys that wait? ─▶ handlers ─▶ park, dead-letter, emit ─▶ commit check ─▶ COMMIT
"""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from itertools import dropwhile

from bothends.base.events import queue_of
from bothends.core.consuming import DeliveryOutcome, FailureDecision, KeyBlockReason, fingerprint_of_reason
from bothends.engine.handling.transactions.commands import Commands, ControlCommand, Released, Superseded, begin_with
from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
from bothends.engine.handling.transactions.crash_suspects import Name
from bothends.engine.handling.transactions.dead_letter_topic import redrive_republished
from bothends.engine.handling.transactions.delivery import DecodeStatus, Delivery, problem_failure
from bothends.engine.handling.transactions.handler_calls import compute_deadline_s, may_call_user_code
from bothends.engine.handling.transactions.newer_workers import WAITS_FOR_HANDLER, mark_handled_elsewhere, wait_for_newer_worker
from bothends.engine.handling.transactions.old_copies import (
    find_reason_to_refuse,
    mark_former_types,
    mark_recovered,
    mark_skipped_copies,
    record_probes,
)
from bothends.engine.handling.transactions.pending_writes import PendingOutcomeWrites
from bothends.engine.handling.transactions.sequences import find_out_of_sequence
from bothends.engine.handling.transactions.start_marker import BatchStartMarker
from bothends.engine.handling.transactions.transaction import MessageProcessorBase
from bothends.engine.handling.transactions.verdict import Contended, execute_bookkeeping
from bothends.engine.handling.transactions.writer_schemas import fetch_schemas
from bothends.errors import Undecodable
from bothends.stores.coverage import answered
from bothends.stores.inbox_types import InboxEntryState, NewInboxEntry
from bothends.stores.rows import BlockedKey, OrderingKey


class FetchedBatchProcessor(MessageProcessorBase):
    """Handles newly fetched messages in one or more transactions, in the order of their partitions. ``commands()`` yields the
    commands and sets the outcomes. After ``StoreUnavailable`` it may be called again for a new connection, and continues where
    it stopped."""

    marker: BatchStartMarker

    def __init__(self, config: ConsumerRuntime, deliveries: Sequence[Delivery], duplicates: Container[Name] = ()) -> None:
        super().__init__(config, BatchStartMarker(config, deliveries, duplicates))
        self.deliveries = deliveries
        # Do this before ``mark_recovered``. It skips marked records, and a record that is marked as recovered may well be a
        # first delivery.
        if config.former_types:
            mark_former_types(config, deliveries)
        if config.recovered:
            mark_recovered(config, deliveries)
        self._has_old_copies = any([delivery.resent is not None for delivery in deliveries])
        self._has_unknown_types = any([delivery.handler is None for delivery in deliveries])
        self._is_out_of_time = False
        """Whether a transaction has taken longer than it should. The remaining messages are then given back to the slot, which
        builds smaller batches."""

    def commands(self) -> Commands[None]:
        try:
            yield from fetch_schemas(self.config.registry, self.deliveries)
            if self._has_unknown_types:
                yield from execute_bookkeeping(mark_handled_elsewhere(self.config, self.deliveries))
            if self._has_old_copies:
                mark_skipped_copies(self.config, self.deliveries)
            until_s = compute_deadline_s(self.config)
            # Each iteration is one transaction. After a rollback its messages still have no outcome, so they are selected
            # again, as ``self.blame`` has arranged: in a smaller part, alone, or with a failure to store.
            while not self._is_out_of_time and (pending := [d for d in self.deliveries if d.outcome is None]):
                if self._gate_check is not None and self._has_waited_too_long(pending, until_s):
                    break
                if not (part := (yield from self._select_through_gates(pending, self._select_for_transaction))):
                    continue
                yield from self._try_transaction(part)
                if part[0].effects and part[0].outcome is not None and self.config.batch_sizer.clock() > until_s:
                    # Each such message has its own transaction, and the rest have not been tried, so they can be given back.
                    break
            if self.marker.id is not None:
                yield from execute_bookkeeping(self.marker.delete())
        except Released:
            yield ControlCommand.ROLLBACK
            # The messages are given back, and no crash has happened. Delete the start marker, or their next worker would wait
            # for it or treat them as crash suspects.
            yield from self.marker.delete()
            raise
        # On SQLite the connection stays open and the next try reuses it, so no transaction may be left open.
        except Exception:
            yield ControlCommand.ROLLBACK
            raise

    def _has_waited_too_long(self, pending: Sequence[Delivery], until_s: float) -> bool:
        """Returns whether the remaining messages should be given back untried, because the gates let only a few pass at a time
        and the batch's time is up."""
        is_untried = not any(delivery.begun for delivery in pending) and pending[0].is_runnable
        return is_untried and len(pending) < len(self.deliveries) and self.config.batch_sizer.clock() > until_s

    def _is_last_of_start_marker(self, part: Sequence[Delivery]) -> bool:
        """Returns whether this transaction may delete the start marker, because none of its messages is left to run."""
        if self._suspect is not None or self._is_out_of_time or len(part) == len(self.deliveries):
            return True
        return not self.marker.is_needed_after(part)

    def _check_may_commit(self) -> Commands[None]:
        """Raises Released if this worker must not commit.

        A run may commit after losing its partition only because the next owner will read its message again. That is not so if
        the topic was deleted and recreated, which the next owner would have recorded as a new topic id.
        """
        if (yield ControlCommand.FENCE) or self.config.on_queues:
            return
        ids = yield from self.inbox.topic_ids(self.config.number)
        for topic, log in {(delivery.record.origin.topic, delivery.record.log) for delivery in self.deliveries}:
            if log and queue_of(topic) is None and ids.get(topic, log) != log:
                raise Released("its topic was deleted and created again")
        # Ask again, because the answer may have changed during the query.
        yield ControlCommand.FENCE

    def _handle_and_commit(self, part: Sequence[Delivery]) -> Commands[None]:
        yield ControlCommand.FENCE
        writes = PendingOutcomeWrites()
        # The inbox rows are written before any handler runs. A concurrent transaction with the same message then waits for this
        # one, and finds a duplicate if it commits.
        beginning = self._begin_and_deduplicate(part, writes, needs_marker=any(map(may_call_user_code, part)))
        transaction, fresh, waiting = yield from execute_bookkeeping(beginning)
        settled = dict(writes.outcomes)
        runs = [d for d in part if d not in settled and not self._settle_if_not_runnable(d, waiting, writes)]
        if self.config.consumer.sequenced:
            runs = yield from execute_bookkeeping(self._settle_out_of_sequence(runs, writes))
        remaining = yield from self.calls.call_all(runs, writes, self._record_success, self._gate_check)
        if remaining:
            yield from self.calls.execute_afterwards(self._postpone_unhandled(part, remaining, fresh, writes))
        yield from self._write_and_commit(part, writes, transaction)

    def _settle_out_of_sequence(self, runs: Sequence[Delivery], writes: PendingOutcomeWrites) -> Commands[list[Delivery]]:
        """Settles the messages whose version is too old or too new for their entity. Returns the others."""
        out_of_sequence = yield from find_out_of_sequence(self.config, runs)
        for delivery, misplaced in out_of_sequence.items():
            writes.set_aside(delivery, misplaced)
        return [delivery for delivery in runs if delivery not in out_of_sequence]

    def _write_and_commit(
        self, part: Sequence[Delivery], writes: PendingOutcomeWrites, transaction: str | None
    ) -> Commands[None]:
        yield from self._write_outcomes(part, writes)
        yield from self._check_and_commit(transaction, last=self._is_last_of_start_marker(part))
        # Set the outcomes only after COMMIT has been answered. A message with an outcome is acknowledged, and would be lost if
        # the commit had failed.
        for delivery, outcome in writes.outcomes:
            delivery.outcome = outcome

    def _postpone_unhandled(
        self, part: Sequence[Delivery], remaining: Sequence[Delivery], fresh: set[Name], writes: PendingOutcomeWrites
    ) -> Commands[None]:
        """Ends a transaction early. The messages in ``remaining``, and those after them, go to the next transaction, or are
        given back if time is up. Their inbox rows are deleted before COMMIT, because the rows would mark the messages as
        done."""
        writes.given_back = _select_to_give_back(part, remaining, dict(writes.outcomes))
        given_back_ids = set(map(id, writes.given_back))
        writes.outcomes = [row for row in writes.outcomes if id(row[0]) not in given_back_ids]
        writes.blocks = [row for row in writes.blocks if id(row[0]) not in given_back_ids]
        writes.stored = [row for row in writes.stored if id(row[0]) not in given_back_ids]
        writes.lines = [row for row in writes.lines if id(row[0]) not in given_back_ids]
        names = [name for name, owner in _find_inbox_row_owners(part).items() if name in fresh and id(owner) in given_back_ids]
        if names and self.config.consumer.inbox:
            yield from self.inbox.take_out(self.config.number, sorted(names))
        self._is_out_of_time = self.calls.late_failure is None and not self.calls.has_enough_savepoints

    def _begin_and_deduplicate(
        self, part: Sequence[Delivery], writes: PendingOutcomeWrites, *, needs_marker: bool = False
    ) -> Commands[tuple[str | None, set[Name], dict[OrderingKey, str]]]:
        """Begins the transaction and adds the inbox rows. Returns the transaction's id (None if there are only duplicates),
        the names of new messages, and the keys that wait. Adds the outcomes of duplicates to ``writes``."""
        config = self.config
        first = _find_inbox_row_owners(part)
        entries = [NewInboxEntry(*name, d.hash) for name, d in first.items()] if config.consumer.inbox else []
        timeout_ms = self._choose_lock_timeout_ms(part)
        admit = self.inbox.admit(config.number, entries, lock_timeout_ms=timeout_ms, lease_s=config.silent_s)
        began_s = config.batch_sizer.clock()
        admitted = yield from self.marker.write_and_begin(admit) if needs_marker else begin_with(admit)
        if needs_marker and config.store.dialect.has_server:
            config.batch_sizer.record_round_trip(config.batch_sizer.clock() - began_s)
        fresh: set[tuple[str, str]] = set(admitted.fresh) if config.consumer.inbox else set(first)
        if len(fresh) == len(part) and admitted.waiting == frozenset() and not self._has_old_copies:
            return admitted.transaction, fresh, {}  # all are new, and no key waits
        hashes = {name: d.hash for name, d in first.items() if name in fresh}
        redriven_keys: set[OrderingKey] = set()
        # Some ids are already in the inbox. Read their hashes, to distinguish a duplicate from a different event with the same
        # id.
        if len(fresh) < len(first):
            known = yield from self.inbox.known(config.number, [name for name in first if name not in fresh])
            hashes |= {name: row.hash for name, row in known.items()}
            redriven_keys = yield from self._redrive_republished(part, known, writes)
        self._settle_duplicates(part, first, fresh, hashes, writes)
        if self._has_old_copies:
            yield from self._dead_letter_refused_copies(part, fresh, writes)
        # Without an inbox, messages that share an id all run, and they may have different keys.
        candidates = first.values() if config.consumer.inbox else [d for d in part if d.message is not None]
        keys = {key for d in candidates if d.name in fresh and (key := d.queue).keyed}
        waiting: dict[OrderingKey, str] = {}
        if admitted.waiting is not None:
            # Only the keys that were found waiting, or that a redrive above has just parked, can be blocked.
            keys &= admitted.waiting | redriven_keys
        if keys:
            waiting = yield from self.inbox.blocked(config.number, sorted(keys))
        return admitted.transaction if fresh else None, fresh, waiting

    def _redrive_republished(
        self, part: Sequence[Delivery], known: dict[Name, InboxEntryState], writes: PendingOutcomeWrites
    ) -> Commands[set[OrderingKey]]:
        """Redrives the dead letters whose copy was published again. Returns the keys of the messages that are now parked for
        another run."""
        keys: set[OrderingKey] = set()
        for delivery in part:
            if delivery.decoded is not DecodeStatus.IGNORE and delivery.name in known:
                outcome = yield from redrive_republished(self.config, delivery, known[delivery.name])
                if outcome is not None:
                    writes.outcomes.append((delivery, outcome))
                if outcome is DeliveryOutcome.PARKED:
                    keys.add(delivery.queue)
        return keys

    def _settle_duplicates(
        self,
        part: Sequence[Delivery],
        first: dict[Name, Delivery],
        fresh: set[Name],
        hashes: dict[Name, bytes],
        writes: PendingOutcomeWrites,
    ) -> None:
        settled = {id(delivery) for delivery, _ in writes.outcomes}
        for delivery in part:
            name = delivery.name
            if id(delivery) in settled:
                continue
            if delivery.decoded is DecodeStatus.IGNORE:
                writes.outcomes.append((delivery, DeliveryOutcome.IGNORED))
            elif not self.config.consumer.inbox or delivery.message is None:
                continue  # without an inbox, or without an id, duplicates cannot be found
            elif name not in fresh or first[name] is not delivery:
                if (hashes.get(name) or delivery.hash) == delivery.hash:  # ``inbox.add`` without a body stores no hash
                    writes.outcomes.append((delivery, DeliveryOutcome.DUPLICATE))
                else:
                    error = "the inbox has this id with different content"
                    fingerprint = fingerprint_of_reason("conflict", delivery.message.type)
                    self._park_or_dead_letter(
                        delivery, DeliveryOutcome.CONFLICT, writes, reason="conflict", error=error, fingerprint=fingerprint
                    )

    def _dead_letter_refused_copies(
        self, part: Sequence[Delivery], fresh: set[Name], writes: PendingOutcomeWrites
    ) -> Commands[None]:
        """Turns resent events that must not run into dead letters. These do not hold their key, whose later events have already
        arrived."""
        yield from record_probes(self.config, part, fresh)
        settled = {id(delivery) for delivery, _ in writes.outcomes}
        copies = [d for d in part if d.resent is not None and id(d) not in settled and d.message is not None]
        record = (yield from answered(self.config.store.admin, self.config.number)) if copies else None
        for delivery in copies:
            if delivery.message is not None and (
                refusal := (yield from find_reason_to_refuse(self.config, delivery, part, fresh, record))
            ):
                reason, error = refusal
                delivery.problem = Undecodable(error, reason=reason)  # for the log
                fingerprint = fingerprint_of_reason(reason, delivery.message.type)
                self._park_or_dead_letter(
                    delivery, DeliveryOutcome.DEAD, writes, reason=reason, error=error, fingerprint=fingerprint
                )

    def _settle_if_not_runnable(
        self, delivery: Delivery, waiting: dict[OrderingKey, str], writes: PendingOutcomeWrites
    ) -> bool:
        """Parks or dead-letters a new message that must not run. Returns False if it is to run. Must be called for all
        messages, in their order, before the first one runs: a message that fails here makes later ones of its key wait."""
        if waiting and delivery.message is not None and delivery.queue in waiting:
            self._park_behind(delivery, waiting[delivery.queue], writes)
        elif delivery.is_runnable:
            return False
        elif delivery.waiting is not None:
            self._park_message(delivery, writes, reason=KeyBlockReason.WAITING.value, error=delivery.waiting.error)
            waiting[delivery.queue] = KeyBlockReason.WAITING.value
            writes.lines.append((delivery, delivery.waiting.line))
        elif delivery.decoded is DecodeStatus.NEWER:
            self._park_for_newer_worker(delivery, waiting, writes)
        elif delivery.decoded is DecodeStatus.BROKEN:
            self._record_failure(
                delivery, problem_failure(delivery, hold=self.config.holds_undecoded(delivery)), waiting, writes
            )
        else:
            assert delivery.failure is not None
            self._record_failure(delivery, delivery.failure, waiting, writes)
        return True

    def _park_behind(self, delivery: Delivery, state: str, writes: PendingOutcomeWrites) -> None:
        """Parks a message because its key is blocked. If the key is only in a wait queue, the message is recorded as waiting
        too, instead of as being behind a failure."""
        reason = state if state == KeyBlockReason.WAITING.value else "behind"
        self._park_message(delivery, writes, reason=reason, error="" if delivery.handler_wait_s is None else WAITS_FOR_HANDLER)

    def _park_message(self, delivery: Delivery, writes: PendingOutcomeWrites, *, reason: str, error: str = "") -> None:
        self._park_or_dead_letter(delivery, DeliveryOutcome.PARKED, writes, reason=reason, error=error)

    def _park_for_newer_worker(self, delivery: Delivery, waiting: dict[OrderingKey, str], writes: PendingOutcomeWrites) -> None:
        reason, error, wait_s = wait_for_newer_worker(self.config, delivery)
        self._block_key(delivery, KeyBlockReason.SCHEMA, wait_s, waiting, writes)
        self._park_message(delivery, writes, reason=reason, error=error)

    def _record_failure(
        self, delivery: Delivery, failure: FailureDecision, waiting: dict[OrderingKey, str], writes: PendingOutcomeWrites
    ) -> None:
        retried = failure.fate == "retry"
        outcome = DeliveryOutcome.PARKED if retried else DeliveryOutcome.DEAD
        self._park_or_dead_letter(
            delivery, outcome, writes, reason=failure.reason, error=failure.error, fingerprint=failure.fingerprint
        )
        if retried:
            self._block_key(delivery, KeyBlockReason.RETRYING, failure.delay_s, waiting, writes)
        elif failure.hold and delivery.queue.keyed:
            self._block_key(delivery, KeyBlockReason.HELD, 0.0, waiting, writes)

    def _block_key(
        self,
        delivery: Delivery,
        state: KeyBlockReason,
        delay_s: float,
        waiting: dict[OrderingKey, str],
        writes: PendingOutcomeWrites,
    ) -> None:
        """Makes later messages of the key wait."""
        waiting[delivery.queue] = state.value
        writes.blocks.append((delivery, BlockedKey(delivery.queue, state.value, delay_s)))

    def _is_first_run(self, delivery: Delivery) -> Commands[bool]:
        if delivery.resent is not None:  # an old copy must pass further checks
            return False
        return (yield from self.config.store.effects.is_first_run(self.config.number, delivery.name, delivery.queue))

    def _must_not_run(self, delivery: Delivery) -> Commands[bool]:
        number = self.config.number
        if self.config.consumer.inbox and (yield from self.inbox.known(number, [delivery.name])):
            return True
        if (yield from find_reason_to_refuse(self.config, delivery, [delivery], ())):
            return True
        return delivery.queue.keyed and bool((yield from self.inbox.blocked(number, [delivery.queue])))

    def _begin_for_one_message(self, delivery: Delivery) -> Commands[str | None]:
        writes = PendingOutcomeWrites()
        transaction, fresh, waiting = yield from self._begin_and_deduplicate([delivery], writes)
        if delivery.name not in fresh or waiting or writes.outcomes:
            raise Superseded
        return transaction

    def _settle_without_handler(self, delivery: Delivery) -> Commands[None]:
        """Settles a message that must not run now: a duplicate, a conflict, one whose key waits, one out of sequence,
        or a resent one."""
        yield ControlCommand.FENCE
        writes = PendingOutcomeWrites()
        transaction, fresh, waiting = yield from execute_bookkeeping(self._begin_and_deduplicate([delivery], writes))
        if delivery.name in fresh and not writes.outcomes:
            if delivery.queue in waiting:
                self._park_behind(delivery, waiting[delivery.queue], writes)
            elif (yield from execute_bookkeeping(self._settle_out_of_sequence([delivery], writes))):
                # The message had to wait at the earlier check, but may run now. Roll back and try again, since committing would
                # leave an inbox row for a message that never ran.
                raise Contended(Superseded("the key was unblocked concurrently"))
        yield from self._write_and_commit([delivery], writes, transaction)


def _find_inbox_row_owners(part: Sequence[Delivery]) -> dict[Name, Delivery]:
    """Returns, for each (source, id), the message that its inbox row stands for: the first one that is not ignored."""
    owners: dict[Name, Delivery] = {}
    for delivery in part:
        if delivery.message is not None and delivery.decoded is not DecodeStatus.IGNORE:
            owners.setdefault(delivery.name, delivery)
    return owners


def _select_to_give_back(
    part: Sequence[Delivery], remaining: Sequence[Delivery], outcomes: Mapping[Delivery, DeliveryOutcome]
) -> list[Delivery]:
    """Returns the messages to give back when a transaction ends early: those from the first of ``remaining`` on that have not
    run. A batch handler may have run later ones.

    A dead letter stays dead if a later message of its key has run. Otherwise its next reader might find nothing wrong with it,
    and run it after its successor.
    """
    unrun = set(remaining)
    rest = list(dropwhile(lambda delivery: delivery not in unrun, part))
    last_runs = {d.ordering_key: index for index, d in enumerate(rest) if outcomes.get(d) is DeliveryOutcome.PROCESSED}
    return [
        delivery
        for index, delivery in enumerate(rest)
        if outcomes.get(delivery) is not DeliveryOutcome.PROCESSED
        and not (outcomes.get(delivery) is DeliveryOutcome.DEAD and index < last_runs.get(delivery.ordering_key, -1))
    ]
