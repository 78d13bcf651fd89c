"""Tests that a store keeps the counts of dead letters by cause, and can run redrive jobs. Part of ``StoreConformance``."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from bothends.admin import causes, dead_letters
from bothends.engine.repairs import redrive, redrive_jobs
from bothends.engine.repairs.dead_letters import DeadLetterFilter, discard, edit
from bothends.stores.faults import StoreFault, fault_of
from bothends.stores.steps import Steps
from bothends.testing.clock import table
from bothends.testing.conformance.bench import KEY, StoreConformanceBase, StoreTestConnection, concerns, message
from bothends.testing.conformance.operators import ACTOR, NAME


def _die(work: StoreTestConnection, consumer: int, cause: str, *ids: str, **more: Any) -> Steps[None]:
    return work.store.inbox.dead_letter(consumer, "team", [message(id, reason="x", fingerprint=cause, **more) for id in ids])


def _counts(work: StoreTestConnection) -> dict[str, tuple[int, int]]:
    """Returns, for each cause, the number of open dead letters and the number created in the last day."""
    return {cause["fingerprint"]: (cause["count"], sum(cause["trend"])) for cause in work.do(causes.causes(work.store.admin))}


class DeadLetterCauseConformance(StoreConformanceBase):
    """Tests of ``dead_counts``, ``dead_holds`` and the tables of redrive jobs."""

    def test_counts_follow_every_change_of_a_dead_letter(self, work: StoreTestConnection, consumer: int) -> None:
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
    def test_workers_do_not_wait_for_each_others_counts(
        self, workers: Callable[[], StoreTestConnection], consumer: int
    ) -> None:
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
        assert first.rows(f"select letters from {table(first.store, 'dead_counts')} where hour = 0 and fingerprint = 'a'") == [
            (4,)
        ]

    @concerns(many_writers=True)
    def test_a_transaction_gives_way(self, workers: Callable[[], StoreTestConnection]) -> None:
        """Fails: a redrive job that waits for one handler keeps the keys of its whole batch locked."""
        first = workers()
        second = workers()
        with first.transaction():
            first.do(first.store.admin.lock("taken"))
            second.connection.begin()
            second.do(second.store.admin.give_way(0.01, 60.0))
            with pytest.raises(Exception) as caught:
                second.do(second.store.admin.lock("taken"))
        assert fault_of(caught.value) is StoreFault.CONTENTION

    def test_a_cause_is_put_on_hold(self, work: StoreTestConnection, consumer: int) -> None:
        """Fails: a dead-letter cause keeps raising alerts while it is on hold, or stays silent after the hold is released."""
        admin = work.store.admin
        work.transact(_die(work, consumer, "a", "m1"))
        work.transact(causes.hold(admin, NAME, "a", causes.until_of("1d"), ACTOR))
        assert work.do(causes.of_consumer(admin, consumer))["dead_on_hold"] == 1
        assert [work.transact(causes.release(admin, NAME, "a", ACTOR)) for _ in range(2)] == [True, False]
        assert work.do(causes.of_consumer(admin, consumer))["dead_on_hold"] == 0

    def test_a_job_redrives_what_was_seen_once(self, work: StoreTestConnection, consumer: int) -> None:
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
