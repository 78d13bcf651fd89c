"""Causes: counted without reading the dead letters, quiet while on hold. Pages, and the time limit of a question."""

import re
from typing import Any

import pytest

from bothends.admin import causes, consumers, dead_letters, health, purge
from bothends.admin.console import AdminDatabase
from bothends.admin.status import consumer_status
from bothends.engine.repairs import redrive_jobs
from bothends.engine.repairs.audit import AuditActor, audit
from bothends.engine.repairs.dead_letters import DeadLetterFilter, discard
from bothends.engine.repairs.errors import OperatorTargetNotFound, TooSlow
from bothends.errors import ConfigError
from bothends.stores.consumers import LOST_TOPIC
from bothends.stores.operations import dead_letter_rows
from bothends.stores.schema import apply
from bothends.stores.steps import Sql, SqlResult, Steps, run
from tests.admin.shelf import Shelf

ANNA, STOCK = AuditActor("anna", "the supplier mends it"), "inventory.stock"


def status(shelf: Shelf) -> Any:
    return shelf.run(consumer_status(shelf.admin))[0]


def test_the_migration_counts_what_is_there(shelf: Shelf) -> None:
    for round_ in (1, 2):
        apply(shelf.store, 4)
        shelf.letter(f"old{round_}", age_s=3 * 86_400)
        shelf.letter(f"new{round_}", age_s=5 * 3600)
        shelf.run(discard(shelf.admin, shelf.letter(f"gone{round_}", fingerprint="gone"), ANNA))
        apply(shelf.store)
        [cause] = shelf.run(causes.causes(shelf.admin))
        assert (cause["count"], sum(cause["trend"]), sum(cause["trend"][-7:-5])) == (2 * round_, round_, round_)
        assert cause["oldest_age_s"] > 86_400 > cause["newest_age_s"]
    assert [one["count"] for one in shelf.run(causes.causes(shelf.admin, DeadLetterFilter(older_than_s=86_400)))] == [2]


@pytest.mark.slow
def test_a_truncate_by_hand_is_counted(pg_shelf: Shelf) -> None:
    pg_shelf.letter("m1")
    pg_shelf.sql("truncate {s}.dead_letters")
    pg_shelf.letter("m2")
    assert status(pg_shelf)["dead"] == 1


def test_a_cause_on_hold_is_quiet_and_counted_until_its_date(shelf: Shelf) -> None:
    shelf.letter("m1", fingerprint="known", age_s=90_000 * 3)
    until = causes.until_of("3d")
    for _ in range(2):
        shelf.run(causes.hold(shelf.admin, STOCK, "known", until, ANNA))
    assert shelf.audits() == [("anna", "dead hold", "cause known", ANNA.reason)]
    shelf.letter("m2", fingerprint="known")
    assert (status(shelf)["dead"], health.of_consumer(status(shelf))) == (2, [])
    assert shelf.run(causes.causes(shelf.admin))[0]["hold"]["note"] == ANNA.reason
    shelf.letter("m3", fingerprint="new")
    [finding] = health.of_consumer(status(shelf))
    assert (finding.what, (finding.since_s or 0) < 90_000) == ("1 dead letter of 1 cause", True)
    shelf.sql("update {s}.dead_holds set until = until - 4 * 86400")
    assert shelf.run(causes.causes(shelf.admin))[0]["hold"] is None
    purged = purge.PurgeStatistics()
    for _ in range(2):
        assert health.of_consumer(status(shelf))[0].what == "3 dead letters of 2 causes"
        purge.purge_history(shelf.connection, shelf.admin, 86_400, purged=purged)
    assert +purged.rows == {"holds": 1, "trends": 1}


def test_holds_that_are_refused(shelf: Shelf) -> None:
    shelf.letter(fingerprint="known")
    for until, actor in (("3d", AuditActor("anna")), ("0001-01-01", ANNA), ("400d", ANNA), ("soon", ANNA)):
        with pytest.raises(ConfigError, match="hold"):
            shelf.run(causes.hold(shelf.admin, STOCK, "known", causes.until_of(until), actor))
    with pytest.raises(OperatorTargetNotFound):
        shelf.run(causes.hold(shelf.admin, STOCK, "kn", causes.until_of("1h"), ANNA))


def test_findings_tell_since_when_and_whose(shelf: Shelf) -> None:
    shelf.letter(age_s=3 * 3600)
    shelf.block()
    shelf.run(consumers.set_paused(shelf.admin, STOCK, True, ANNA))
    shelf.sql("update {s}.blocked_keys set since = {ago:age_s}", age_s=2 * 3600)
    shelf.sql("update {s}.audit set at = {ago:age_s}", age_s=3600)
    found = health.of_consumer(status(shelf))
    assert {one.kind: round((one.since_s or 0) / 3600) for one in found} == {"dead_letters": 3, "held_keys": 2, "paused": 1}
    assert {one.owner for one in found} == {"team-stock"}
    assert found[-1].what == "the consumer is paused, by anna: the supplier mends it"


def test_the_audit_rows_of_a_large_redrive_hide_no_finding(shelf: Shelf) -> None:
    shelf.consumer()
    shelf.run(audit(shelf.admin, ANNA, LOST_TOPIC, STOCK, {"topic": "orders.events"}))
    shelf.many_letters(1_001)
    shelf.sql("insert into {s}.audit (by, verb, target) select 'anna', 'dead redrive', message_id from {s}.dead_letters")
    assert "topic_lost" in [one.kind for one in health.of_consumer(status(shelf))]


def test_pages_miss_nothing_while_letters_are_closed(shelf: Shelf) -> None:
    numbers = [shelf.letter(f"m{n}") for n in range(4)]
    shelf.sql("update {s}.dead_letters set position = 1")
    first = shelf.run(dead_letters.letters(shelf.admin, DeadLetterFilter(), limit=2))
    shelf.run(discard(shelf.admin, numbers[1], ANNA))
    assert [
        one.id for one in first + shelf.run(dead_letters.letters(shelf.admin, DeadLetterFilter(), after=first[-1].cursor))
    ] == numbers
    for steps in (
        dead_letters.letters(shelf.admin, DeadLetterFilter(), after="1_x"),
        dead_letters.letters(shelf.admin, DeadLetterFilter(seen="' or 1")),
    ):
        with pytest.raises(ConfigError, match="load the list again"):
            shelf.run(steps)


class Meter:
    """Executes statements, and notes the most work for one: rows on PostgreSQL, instructions on SQLite."""

    def __init__(self, shelf: Shelf) -> None:
        self.shelf, self.most = shelf, (0, "")

    def execute(self, statement: Sql, /) -> SqlResult:
        connection, work = self.shelf.connection, [0]
        if self.shelf.store.dialect.name == "sqlite":
            connection.driver.set_progress_handler(lambda: work.append(work[-1] + 100), 100)
        else:
            connection.begin()
            plan = connection.execute(Sql(f"explain analyze {statement.text}", statement.params)).rows
            connection.rollback()
            work += map(int, re.findall(r"(?:actual time=\S+ rows=|Filter: |loops=)(\d+)", str(plan)))
        result = connection.execute(statement)
        self.most = max(self.most, (max(work), statement.text))
        return result


@pytest.mark.slow
def test_no_question_reads_all_dead_letters(shelf: Shelf) -> None:
    big, small, admin = "b" * 16, "5" * 16, shelf.admin
    shelf.many_letters(20_000, big)
    shelf.many_letters(3, small)
    if shelf.store.dialect.name == "postgresql":
        shelf.sql("analyze {s}.dead_letters, {s}.consumers")
    meter = Meter(shelf)
    assert [one["count"] for one in run(causes.causes(admin, DeadLetterFilter(prefixes=["inventory."])), meter)] == [20_000, 3]
    assert run(consumer_status(admin), meter)[0]["dead"] == 20_003
    seen = run(dead_letters.seen_now(admin), meter)
    for wanted in (
        DeadLetterFilter(),
        DeadLetterFilter(prefixes=["inventory."]),
        DeadLetterFilter(consumer=STOCK),
        DeadLetterFilter(ids=[19_000]),
        DeadLetterFilter(consumer=STOCK, fingerprint=big, seen=seen),
        DeadLetterFilter(consumer=STOCK, fingerprint=small),
    ):
        for after in (None, "15000_15000"):
            letter = run(dead_letters.letters(admin, wanted, limit=20, after=after), meter)[0]
        run(redrive_jobs.start(admin, wanted, ANNA, most=20), meter)
        run(dead_letter_rows.holding(admin, letter.queue), meter)
        run(dead_letters.show(admin, letter.id), meter)
        assert meter.most[0] < 4_000, wanted


def test_a_question_that_takes_too_long_is_cancelled(shelf: Shelf) -> None:
    def endless() -> Steps[None]:
        yield Sql("with recursive n (i) as (select 1 union all select i from n) select count(*) from n")

    def change() -> Steps[None]:
        yield shelf.admin.change("delete from {s}.dead_letters")
        yield from endless()

    shelf.letter()
    database = AdminDatabase("inventory", shelf.store, shelf.connection, limit_s=0.05)
    with pytest.raises(TooSlow, match=r"within 0\.05 s"):
        database.ask(endless())
    with pytest.raises(TooSlow):
        database.transact(change)
    assert status(shelf)["dead"] == 1
