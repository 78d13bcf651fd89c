"""Tests of parked messages, the versions of entities, dead letters with their counts by cause, and redrive jobs. Part of
``StoreConformance``."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest

from bothends.admin import causes, dead_letters
from bothends.engine.repairs import redrive, redrive_jobs
from bothends.engine.repairs.dead_letters import DeadLetterFilter, discard, edit
from bothends.stores.common.sequences import JOB, VersionedEntityKey
from bothends.stores.faults import DatabaseErrorKind, fault_of
from bothends.stores.inbox_types import HEADS_BYTES_MAX, NewInboxEntry
from bothends.stores.rows import BlockedKey, OrderingKey, ParkedOrDeadMessage
from bothends.stores.steps import Steps
from bothends.testing.clock import table
from bothends.testing.conformance.bench import KEY, LEASE_S, OTHER, StoreConformanceBase, Work, concerns, message, waiting
from bothends.testing.conformance.operators import ACTOR, NAME

Workers = Callable[[], Work]


def position_of(parked: ParkedOrDeadMessage) -> int:
    assert parked.position is not None
    return parked.position


class ParkedMessageConformance(StoreConformanceBase):
    """Tests of parking, retries and dead letters."""

    # Parking

    def test_a_parked_message_makes_its_key_wait_and_no_other(self, work: Work, consumer: int) -> None:
        """Fails: a later message overtakes a failed one of its key, or other keys stop."""
        self.park(work, consumer, message("m1"), delay_s=300)
        assert self.state(work, consumer, "m1") == "k"
        with work.transaction():
            assert work.do(work.store.inbox.blocked(consumer, [KEY, OTHER])) == {KEY: "retrying"}

    def test_the_check_with_a_start_marker_lets_only_a_new_message_pass(self, work: Work, consumer: int) -> None:
        """Fails: a handler with effects runs for a duplicate, or overtakes a failed message of its key."""
        inbox = work.store.inbox
        self.park(work, consumer, message("m1"), delay_s=300)
        for id, key in (("m1", OTHER), ("m2", KEY)):
            marker, may_run = work.do(inbox.mark_start_and_check(consumer, "w1", ("shop", id), key, call=""))
            assert not may_run
            (run,) = work.do(inbox.markers(consumer, "w2"))
            assert (run.id, json.loads(run.messages), run.alone) == (marker, [["shop", id]], False)
            work.do(inbox.unmark_start([marker]))

    def test_a_key_of_bytes_and_a_message_without_key_are_two_queues(self, work: Work, consumer: int) -> None:
        """Fails: a message without a key holds up a key that looks like its id."""
        keyed = OrderingKey("orders", True, b"m1")
        alone = OrderingKey("orders", False, b"m1")
        self.park(work, consumer, message("m1", queue=alone))
        with work.transaction():
            assert work.do(work.store.inbox.blocked(consumer, [keyed, alone])) == {alone: "retrying"}

    def test_a_queue_stands_in_the_order_of_parking_byte_for_byte(self, work: Work, consumer: int) -> None:
        """Fails: parked messages run out of order, or their content changes."""
        messages = [
            message("m3", body=bytes(range(256)), attempts=2, history='[{"attempt":1}]', reason="transient"),
            message("m1", body=None),
            message("m2", body=b"", record_key=None),
        ]
        self.park(work, consumer, messages[0])
        self.park(work, consumer, *messages[1:])
        heads = work.do(work.store.inbox.heads(consumer, KEY, 10))
        positions = [position_of(head) for head in heads]
        assert positions == sorted(positions)
        for head, original in zip(heads, messages, strict=True):
            same = (
                "queue",
                "source",
                "id",
                "type",
                "hash",
                "partition",
                "offset",
                "timestamp_ms",
                "record_key",
                "body",
                "headers",
                "attempts",
                "history",
                "reason",
            )
            assert [getattr(head, name) for name in same] == [getattr(original, name) for name in same]
            assert head.record() == original.record()
        assert len(work.do(work.store.inbox.heads(consumer, KEY, 2))) == 2

    def test_a_key_is_leased_when_it_is_due_and_to_one_worker(self, work: Work, workers: Workers, consumer: int) -> None:
        """Fails: two workers run the same parked message, or one before its time."""
        self.park(work, consumer, message("m1"), delay_s=300)
        assert self.lease(work, consumer) == []
        self.forward(work, 301)
        (held,) = self.lease(work, consumer)
        assert held.key == KEY
        assert self.lease(workers(), consumer, "d2") == []

    def test_an_expired_lease_is_taken_over_and_fences_its_former_holder(
        self, work: Work, workers: Workers, consumer: int
    ) -> None:
        """Fails: the keys of a dead worker wait for ever, or a worker that wakes up commits beside its successor."""
        self.park(work, consumer, message("m1"))
        (first,) = self.lease(work, consumer)
        other = workers()
        self.forward(other, LEASE_S + 1)
        (second,) = self.lease(other, consumer, "d2")
        assert second.epoch > first.epoch
        with work.transaction():
            assert not work.do(work.store.inbox.hold(consumer, first))
            assert work.do(work.store.inbox.hold(consumer, second))

    def test_a_renewed_lease_stays(self, work: Work, workers: Workers, consumer: int) -> None:
        """Fails: a message whose handler is slow runs twice side by side."""
        self.park(work, consumer, message("m1"))
        (held,) = self.lease(work, consumer)
        self.forward(work, LEASE_S * 0.6)
        work.do(work.store.inbox.renew(consumer, [held], lease_s=LEASE_S))
        self.forward(work, LEASE_S * 0.6)
        assert self.lease(workers(), consumer, "d2") == []

    def test_a_lease_that_is_given_up_is_free_at_once(self, work: Work, workers: Workers, consumer: int) -> None:
        """Fails: parked messages wait for a lease to run out whenever a worker ends."""
        self.park(work, consumer, message("m1"))
        (held,) = self.lease(work, consumer)
        work.do(work.store.inbox.give_up(consumer, held))
        assert len(self.lease(workers(), consumer, "d2")) == 1

    def test_a_retry_takes_the_head_and_frees_the_key_only_when_empty(self, work: Work, consumer: int) -> None:
        """Fails: new messages of a key overtake parked ones, or the key waits for ever."""
        inbox = work.store.inbox
        self.park(work, consumer, message("m1"), message("m2"))
        (held,) = self.lease(work, consumer)
        for id, free in (("m1", False), ("m2", True)):
            (head, *_) = work.do(inbox.heads(consumer, KEY, 1))
            assert head.id == id
            with work.transaction():
                assert work.do(inbox.take(consumer, [("shop", id)])) == {("shop", id)}
                assert work.do(inbox.hold(consumer, held))
                work.do(inbox.remove(consumer, KEY, [position_of(head)], redriven=[]))
                assert work.do(inbox.free(consumer, KEY)) is free
            assert self.state(work, consumer, id) == "p"
        with work.transaction():
            assert work.do(inbox.blocked(consumer, [KEY])) == {}
        assert (work.count("parked"), work.count("blocked_keys")) == (0, 0)

    def test_a_processed_message_is_not_taken_again(self, work: Work, consumer: int) -> None:
        """Fails: a parked message that was handled meanwhile runs again."""
        self.process(work, consumer, "m1")
        with work.transaction():
            assert work.do(work.store.inbox.take(consumer, [("shop", "m1"), ("shop", "m9")])) == set()

    def test_a_failed_head_is_written_down_and_due_later(self, work: Work, consumer: int) -> None:
        """Fails: a failing message is tried without a pause, or for ever, since its attempts are not counted."""
        inbox = work.store.inbox
        self.park(work, consumer, message("m1"), message("m2"))
        (held,) = self.lease(work, consumer)
        (head,) = work.do(inbox.heads(consumer, KEY, 1))
        with work.transaction():
            assert work.do(inbox.hold(consumer, held))
            work.do(inbox.postpone(consumer, head._replace(attempts=2, reason="transient", error="E", history="[1]")))
            work.do(inbox.reset(consumer, held, state="retrying", delay_s=300))
        (after, behind) = work.do(inbox.heads(consumer, KEY, 2))
        assert (after.id, after.attempts, after.reason, after.error, after.history) == ("m1", 2, "transient", "E", "[1]")
        assert (behind.id, behind.attempts) == ("m2", 0)
        assert self.lease(work, consumer) == []
        self.forward(work, 301)
        assert len(self.lease(work, consumer)) == 1

    def test_a_held_key_is_never_due(self, work: Work, consumer: int) -> None:
        """Fails: a key that waits for an operator is unblocked without one."""
        self.park(work, consumer, message("m1"), state="held")
        self.forward(work, 1_000_000)
        assert self.lease(work, consumer) == []

    def test_a_new_worker_wakes_keys_that_wait_for_a_schema(self, work: Work, consumer: int) -> None:
        """Fails: messages with a newer schema version stay parked after the workers were upgraded."""
        self.park(work, consumer, message("m1"), state="schema", delay_s=86_400)
        self.park(work, consumer, message("m2", queue=OTHER), state="held")
        work.do(work.store.inbox.wake_schema(consumer))
        assert [held.key for held in self.lease(work, consumer)] == [KEY]

    def test_leases_are_bounded(self, work: Work, consumer: int) -> None:
        """Fails: one worker takes all keys that are due, and the others have nothing to do."""
        self.park(work, consumer, *(message(f"m{n}", queue=OrderingKey("orders", True, b"%d" % n)) for n in range(5)))
        assert len(self.lease(work, consumer, most=3)) == 3
        assert len(self.lease(work, consumer, most=3)) == 2

    @concerns(many_writers=True)
    def test_a_key_is_not_freed_while_a_message_gets_behind_it(self, work: Work, workers: Workers, consumer: int) -> None:
        """Fails: a message is parked just as its key is unblocked, so the message never runs."""
        inbox = work.store.inbox
        other = workers()
        self.park(work, consumer, message("m1"))
        (lease,) = self.lease(work, consumer)
        (head,) = work.do(inbox.heads(consumer, KEY, 1))

        def retry() -> bool:
            with self.admitting(other, consumer, lock_timeout_ms=None):
                other.do(inbox.take(consumer, [("shop", "m1")]))
                assert other.do(inbox.hold(consumer, lease))
                other.do(inbox.remove(consumer, KEY, [position_of(head)], redriven=[]))
                return bool(other.do(inbox.free(consumer, KEY)))

        work.connection.begin()
        admitted = work.do(inbox.admit(consumer, [NewInboxEntry("shop", "m2", b"h")], lock_timeout_ms=None, lease_s=LEASE_S))
        assert work.do(inbox.blocked(consumer, [KEY])) == {KEY: "retrying"}
        with waiting(other, retry) as freed:
            work.do(inbox.park(consumer, [message("m2")], []))
            work.do(inbox.check_commit(None, admitted.transaction, last=True))
            work.connection.commit()
        assert freed.result() is False
        assert [parked.id for parked in work.do(inbox.heads(consumer, KEY, 10))] == ["m2"]

    def test_a_former_lease_changes_nothing(self, work: Work, workers: Workers, consumer: int) -> None:
        """Fails: a worker that was presumed dead wakes up and ends its successor's lease, so a third worker runs the same
        message at the same time."""
        inbox = work.store.inbox
        successor = workers()
        self.park(work, consumer, message("m1"))
        (former,) = self.lease(work, consumer)
        self.forward(work, LEASE_S + 1)
        (lease,) = self.lease(successor, consumer, "d2")
        work.do(inbox.give_up(consumer, former))
        work.transact(inbox.reset(consumer, former, state="held", delay_s=0.0))
        work.do(inbox.renew(consumer, [former], lease_s=LEASE_S))
        assert self.lease(workers(), consumer, "d3") == []
        with successor.transaction():
            assert successor.do(inbox.hold(consumer, lease))
            assert successor.do(inbox.blocked(consumer, [KEY])) == {KEY: "retrying"}

    def test_what_is_parked_is_measured(self, work: Work, consumer: int) -> None:
        """Fails: a consumer whose every message fails fills the database."""
        inbox = work.store.inbox
        assert work.do(inbox.measure(consumer, 10)) == (0, 0, False)
        self.park(work, consumer, message("m1", body=bytes(1_000)), message("m2", body=None))
        size = work.do(inbox.measure(consumer, 10))
        assert size.messages == 2
        assert 1_000 < size.bytes < 1_100
        assert work.do(inbox.measure(consumer, 1)).messages == 1
        work.do(inbox.set_full(consumer, True))
        assert work.do(inbox.measure(consumer, 10)).full

    def test_large_parked_messages_are_read_a_few_at_a_time(self, work: Work, consumer: int) -> None:
        """Fails: parked messages fill the worker's memory. A read must stop after the message that exceeds
        ``HEADS_BYTES_MAX``."""
        body = bytes(HEADS_BYTES_MAX // 2 + 1)
        self.park(work, consumer, *(message(id, body=body) for id in ("m1", "m2", "m3")))
        assert [head.id for head in work.do(work.store.inbox.heads(consumer, KEY, 10))] == ["m1", "m2"]

    # Dead letters

    def test_a_dead_letter_keeps_everything(self, work: Work, consumer: int) -> None:
        """Fails: an operator cannot see or redrive a dead letter with its exact original bytes."""
        inbox = work.store.inbox
        failed = message("m1", body=b"\x00\xff", attempts=3, reason="permanent", error="E", fingerprint="f", history="[1]")
        with self.admitting(work, consumer, "m1"):
            work.do(inbox.dead_letter(consumer, "team", [failed]))
        assert self.state(work, consumer, "m1") == "d"
        columns = "owner, state, reason, fingerprint, error, source, message_id, type, topic, attempts, history"
        rows = work.rows(f"select {columns} from {table(work.store, 'dead_letters')}")
        assert rows == [("team", "open", "permanent", "f", "E", "shop", "m1", "order.created", "orders", 3, "[1]")]
        ((body, headers),) = work.rows(f"select body, headers from {table(work.store, 'dead_letters')}")
        assert (bytes(body), bytes(headers)) == (b"\x00\xff", failed.headers)

    def test_an_undecodable_record_is_dead_once_per_position(self, work: Work, consumer: int) -> None:
        """Fails: each delivery of one unreadable record makes another dead letter."""
        strange = message("x", source="", offset=5, reason="undecodable")._replace(id="")
        for _ in range(2):
            work.transact(work.store.inbox.dead_letter(consumer, "", [strange]))
        work.transact(work.store.inbox.dead_letter(consumer, "", [strange._replace(offset=6)]))
        assert work.count("dead_letters") == 2

    def test_a_conflict_leaves_what_was_processed_alone(self, work: Work, consumer: int) -> None:
        """Fails: a second message with an id that is already used makes the first message count as dead, so it runs again."""
        self.process(work, consumer, "m1")
        for _ in range(2):
            work.transact(work.store.inbox.dead_letter(consumer, "", [message("m1", body=b"other", reason="conflict")]))
        assert self.state(work, consumer, "m1") == "p"
        assert work.count("dead_letters") == 1

    def test_a_redriven_message_that_dies_again_is_the_same_dead_letter(self, work: Work, consumer: int) -> None:
        """Fails: each redrive of one bad message creates another dead letter."""
        inbox = work.store.inbox
        with self.admitting(work, consumer, "m1"):
            work.do(inbox.dead_letter(consumer, "", [message("m1", reason="permanent", attempts=5)]))
        ((number,),) = work.rows(f"select id from {table(work.store, 'dead_letters')}")
        with work.transaction():
            again = message("m1", reason="again", attempts=1, redrives=1, dead_letter=number)
            work.do(inbox.dead_letter(consumer, "", [again]))
        rows = work.rows(f"select id, state, reason, attempts, redrives from {table(work.store, 'dead_letters')}")
        assert rows == [(number, "open", "again", 1, 1)]

    def test_a_redrive_that_succeeds_closes_its_dead_letter(self, work: Work, consumer: int) -> None:
        """Fails: repaired messages stay on the list of dead letters."""
        inbox = work.store.inbox
        with self.admitting(work, consumer, "m1"):
            work.do(inbox.dead_letter(consumer, "", [message("m1", reason="permanent")]))
        ((number,),) = work.rows(f"select id from {table(work.store, 'dead_letters')}")
        with work.transaction():
            work.do(inbox.park(consumer, [message("m1", dead_letter=number, redrives=1)], [BlockedKey(KEY, "retrying", 0.0)]))
        assert self.state(work, consumer, "m1") == "k"
        (held,) = self.lease(work, consumer)
        (head,) = work.do(inbox.heads(consumer, KEY, 1))
        with work.transaction():
            work.do(inbox.take(consumer, [("shop", "m1")]))
            work.do(inbox.hold(consumer, held))
            work.do(inbox.remove(consumer, KEY, [position_of(head)], redriven=[number]))
            work.do(inbox.free(consumer, KEY))
        assert work.rows(f"select state from {table(work.store, 'dead_letters')}") == [("done",)]


class EntityVersionConformance(StoreConformanceBase):
    """Tests of the steps behind ``@event(sequence=...)``."""

    def test_a_stored_version_wakes_only_the_next_one(self, work: Work, consumer: int) -> None:
        """Fails: an old version of an entity is applied, or a message goes on waiting although its gap is closed."""
        sequences = work.store.sequences
        inbox = work.store.inbox
        entity = VersionedEntityKey("orders", "7")
        version = 2**60
        keys = [entity.gap_key(version + ahead, ("shop", "m1")) for ahead in (1, 2)]
        with work.transaction():
            assert work.do(sequences.lock(consumer, [entity, entity])) == {entity: 0}
            work.do(inbox.park(consumer, (), [BlockedKey(key, "gap", 3600.0) for key in keys]))
            work.do(sequences.advance(consumer, {entity: version}))
        assert work.do(sequences.lock(consumer, [entity])) == {entity: version}
        assert work.do(inbox.blocked(consumer, keys)) == {keys[0]: "retrying", keys[1]: "gap"}

    def test_a_jobs_schedule_counts_until_another_release_plans_a_run(self, work: Work, consumer: int) -> None:
        """Fails: a changed schedule is applied to the past."""
        sequences = work.store.sequences
        with work.transaction():
            work.do(sequences.lock(consumer, [JOB]))
            work.do(sequences.advance_job(consumer, 60, "every 60"))
            work.do(sequences.advance_job(consumer, 60, "every 5"))
        assert work.do(sequences.job(consumer))[:2] == (60, "every 5")
        work.transact(sequences.advance(consumer, {JOB: 120}))
        assert work.do(sequences.job(consumer))[:2] == (120, None)


def _die(work: Work, consumer: int, cause: str, *ids: str, **more: Any) -> Steps[None]:
    return work.store.inbox.dead_letter(consumer, "team", [message(id, reason="x", fingerprint=cause, **more) for id in ids])


def _counts(work: Work) -> dict[str, tuple[int, int]]:
    """Returns, for each cause, the number of open dead letters and the number created in the last day."""
    return {cause["fingerprint"]: (cause["count"], sum(cause["trend"])) for cause in work.do(causes.causes(work.store.admin))}


class DeadLetterCauseConformance(StoreConformanceBase):
    """Tests of ``dead_counts``, ``dead_holds`` and the tables of redrive jobs."""

    def test_counts_follow_every_change_of_a_dead_letter(self, work: Work, consumer: int) -> None:
        """Fails: the dashboard, metrics and alerts report dead letters that are gone, or miss some."""
        admin = work.store.admin
        work.transact(_die(work, consumer, "a", "m1", "m2", "m3", "m4"))
        first, second, third, _ = (letter.id for letter in work.do(dead_letters.letters(admin, DeadLetterFilter())))
        work.transact(edit(admin, first, b"[]", ACTOR))
        assert _counts(work) == {"a": (4, 4)}
        work.transact(redrive.redrive(admin, first, ACTOR))
        work.transact(discard(admin, second, ACTOR))
        assert _counts(work) == {"a": (2, 4)}
        work.transact(_die(work, consumer, "b", "m1", dead_letter=first))
        work.rows(f"delete from {table(work.store, 'dead_letters')} where id in ({second}, {third})")
        work.connection.begin()
        work.do(_die(work, consumer, "a", "m5"))
        work.connection.rollback()
        assert _counts(work) == {"a": (1, 4), "b": (1, 1)}

    @concerns(many_writers=True)
    def test_workers_do_not_wait_for_each_others_counts(self, workers: Workers, consumer: int) -> None:
        """Fails: when many messages fail, workers wait for each other's handlers, or deadlock."""
        first = workers()
        second = workers()
        first.transact(_die(first, consumer, "a", "m"))
        with first.transaction(), second.transaction():
            for n, (work, cause) in enumerate([(first, "a"), (second, "b"), (first, "b"), (second, "a")]):
                work.do(work.store.admin.give_way(5.0, 60.0))
                work.do(_die(work, consumer, cause, f"m{n}"))
        assert _counts(first) == {"a": (3, 3), "b": (2, 2)}
        first.transact(_die(first, consumer, "a", "last"))
        rows = first.rows(f"select letters from {table(first.store, 'dead_counts')} where hour = 0 and fingerprint = 'a'")
        assert rows == [(4,)]

    @concerns(many_writers=True)
    def test_a_transaction_gives_way(self, workers: Workers) -> None:
        """Fails: a redrive job that waits for one handler keeps the keys of its whole batch locked."""
        first = workers()
        second = workers()
        with first.transaction():
            first.do(first.store.admin.lock("taken"))
            second.connection.begin()
            second.do(second.store.admin.give_way(0.01, 60.0))
            with pytest.raises(Exception) as caught:
                second.do(second.store.admin.lock("taken"))
        assert fault_of(caught.value) is DatabaseErrorKind.CONTENTION

    def test_a_cause_is_put_on_hold(self, work: Work, consumer: int) -> None:
        """Fails: a dead-letter cause keeps raising alerts while it is on hold, or stays silent after the hold is released."""
        admin = work.store.admin
        work.transact(_die(work, consumer, "a", "m1"))
        work.transact(causes.hold(admin, NAME, "a", causes.until_of("1d"), ACTOR))
        assert work.do(causes.of_consumer(admin, consumer))["dead_on_hold"] == 1
        assert [work.transact(causes.release(admin, NAME, "a", ACTOR)) for _ in range(2)] == [True, False]
        assert work.do(causes.of_consumer(admin, consumer))["dead_on_hold"] == 0

    def test_a_job_redrives_what_was_seen_once(self, work: Work, consumer: int) -> None:
        """Fails: pressing the redrive button twice starts two jobs, or a job includes dead letters newer than those the
        operator saw."""
        admin = work.store.admin
        work.transact(_die(work, consumer, "a", "m1", "m2"))
        wanted = DeadLetterFilter(seen=work.do(dead_letters.seen_now(admin)))
        work.transact(_die(work, consumer, "a", "m3"))
        (number,) = {work.transact(redrive_jobs.start(admin, wanted, ACTOR)) for _ in range(2)}
        assert work.do(redrive_jobs.due(admin)) == [number]
        assert work.transact(redrive_jobs.take_over(admin, number))
        progress = redrive_jobs.advance(work.connection, admin, number)
        assert (progress["total"], progress["waiting"], progress["consumers"]) == (2, 2, [NAME])
        assert [head.id for head in work.do(work.store.inbox.heads(consumer, KEY, 10))] == ["m1", "m2"]
