"""A message that fails, or waits for a lock, does not make the other messages of its transaction run again."""

import asyncio
import sqlite3
import threading
from collections import Counter
from contextlib import nullcontext, suppress
from datetime import timedelta
from itertools import batched

import psycopg
import pytest
from sqlalchemy import text
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import sessionmaker

from bothends import Permanent
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.batch_sizer import SINGLY_S, SUBTRANSACTIONS_MAX
from bothends.errors import StoreUnavailable
from tests.engine.worker.conftest import Booked, Placed
from tests.engine.worker.test_contention import only_postgresql
from tests.engine.worker.test_sessions import Stock, deliver_async
from tests.engine.worker.working import join, move_loop_clock
from tests.waiting import until

slow = pytest.mark.slow

RUNS = ["a1", "b1", "c1", "c1", "d1"]
"""The failed message runs again alone, and only then uses an attempt."""
VIOLATION = "insert into stock values ('never', null)"


def records(desk):
    """The key of ``c1`` is ``c``."""
    return [desk.record(id, id[0]) for id in ("a1", "b1", "c1", "d1", "c2")]


def insert(desk, id):
    return f"insert into log (consumer, id) values ('{desk.service.name}', '{id}')"


def emitted(desk):
    rows = desk.sql(f"select key from {desk.table('outbox')} where source = :s order by seq", s=desk.service.name)
    return [bytes(key).decode() for (key,) in rows]


def assert_only_c_has_failed(desk, outcomes, runs):
    assert runs == RUNS
    assert [outcome == "processed" for outcome in outcomes[:4]] == [True, True, False, True]
    assert desk.effects() == ["a1", "b1", "d1"]
    assert emitted(desk) == ["a", "b", "d"]
    assert desk.sql("select sku from stock where sku = 'never'") == []


def deliver_with_failing_c(desk, fail):
    runs = []

    def handler(event, ctx):
        runs.append(ctx.message.id)
        if ctx.message.id == "c1":
            return fail(desk, ctx)
        desk.note(ctx)
        return ctx.emit(Booked(event.order))

    desk.service.session_factory = sessionmaker()
    assert_only_c_has_failed(desk, desk.declare(handler).deliver(*records(desk)[:4]), runs)


def then_raise(use):
    def fail(desk, ctx):
        use(desk, ctx)
        raise ValueError

    return fail


def swallow_a_violation(desk, ctx):
    with suppress(psycopg.IntegrityError):
        ctx.connection.execute(VIOLATION)


def emit_in_a_savepoint(desk, ctx):
    """The savepoint makes the worker write the events of the earlier messages."""
    ctx.connection.execute("savepoint mine")
    ctx.emit(Booked("never"))
    ctx.connection.execute("release mine")


def leave_rows_unread(desk, ctx):
    raise ValueError(ctx.connection.execute(f"{insert(desk, 'x')}, ('', 'y') returning 1"))


def copy(desk, ctx):
    with ctx.connection.cursor().copy("copy log (consumer, id) from stdin") as rows:
        rows.write_row((desk.service.name, "never"))


def in_a_block(block):
    def use(desk, ctx):
        with getattr(ctx.connection, block)():
            desk.note(ctx)

    return use


FAILURES = {
    "raises at once": then_raise(lambda desk, ctx: None),
    "raises after a write": then_raise(lambda desk, ctx: desk.note(ctx)),
    "syntax error": lambda desk, ctx: ctx.connection.execute("inzert"),
    "parameter of an unknown type": lambda desk, ctx: ctx.connection.execute("select %s, ?", [object()]),
    "unread result": leave_rows_unread,
    "executemany": then_raise(lambda desk, ctx: ctx.connection.cursor().executemany(insert(desk, "x"), [(), ()])),
    "emit": then_raise(lambda desk, ctx: ctx.emit(Booked("never"))),
    "emit in a savepoint": then_raise(emit_in_a_savepoint),
    "timer": then_raise(lambda desk, ctx: ctx.timers.set(Booked("never"), name="never", after=timedelta(days=1))),
    "unflushed object": then_raise(lambda desk, ctx: ctx.session.add(Stock(sku="never", amount=1))),
    "failed flush": lambda desk, ctx: ctx.session.add(Stock(sku="never", amount=None)),
    "session": lambda desk, ctx: ctx.session.execute(text(VIOLATION)),
    "rollback": lambda desk, ctx: (desk.note(ctx), ctx.connection.rollback()),
    "commit": lambda desk, ctx: (desk.note(ctx), ctx.connection.commit()),
    "temporary table": then_raise(lambda desk, ctx: ctx.connection.execute("create temp table scratch (n int)")),
}
POSTGRESQL_FAILURES = {
    "swallowed error": swallow_a_violation,
    "several statements": lambda desk, ctx: ctx.connection.execute(f"{insert(desk, 'x')}; {VIOLATION}"),
    "prepared at once": lambda desk, ctx: ctx.connection.execute("select from missing", prepare=True),
    "too many parameters": lambda desk, ctx: ctx.connection.execute(f"select {', '.join(['%s'] * 70_000)}", [1] * 70_000),
    "empty statement": then_raise(lambda desk, ctx: ctx.connection.execute("").close()),
    "own cursor class": lambda desk, ctx: psycopg.ClientCursor(ctx.connection).execute(VIOLATION),
    "copy": then_raise(copy),
    "transaction block": then_raise(in_a_block("transaction")),
    "pipeline block": then_raise(in_a_block("pipeline")),
    "setting": lambda desk, ctx: ctx.connection.execute("set search_path = nowhere").execute(VIOLATION),
}


def test_a_violated_constraint_repeats_no_other_message(desk):
    deliver_with_failing_c(desk, lambda desk, ctx: ctx.connection.execute(VIOLATION))


@slow
@pytest.mark.parametrize("failure", FAILURES)
def test_no_failure_repeats_another_message_or_leaves_anything(desk, failure):
    deliver_with_failing_c(desk, FAILURES[failure])


@slow
@only_postgresql
@pytest.mark.parametrize("failure", POSTGRESQL_FAILURES)
def test_the_savepoint_precedes_every_way_to_send_a_statement(desk, failure):
    deliver_with_failing_c(desk, POSTGRESQL_FAILURES[failure])


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_a_write_to_a_blob_is_undone(desk):
    desk.sql("insert into stock values (:sku, x'00')", sku=desk.service.name)
    [(row,)] = desk.sql("select rowid from stock where sku = :sku", sku=desk.service.name)

    def write(desk, ctx):
        with ctx.connection.blobopen("stock", "amount", row) as blob:
            blob.write(b"x")

    deliver_with_failing_c(desk, then_raise(write))
    assert desk.sql("select amount from stock where rowid = :row", row=row) == [(b"\0",)]


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
@pytest.mark.parametrize("goes_on", [False, True])
def test_a_write_on_a_cursor_that_the_connection_has_not_made_is_undone(desk, goes_on):
    def write(desk, ctx):
        sqlite3.Cursor(ctx.connection).execute(insert(desk, "x"))
        if goes_on:
            desk.note(ctx)

    deliver_with_failing_c(desk, then_raise(write))


@slow
@pytest.mark.parametrize("failure", ["violation", "flush", "timeout"])
async def test_a_failing_coroutine_repeats_no_other_message(desk, failure):
    runs = []

    async def handler(event, ctx):
        runs.append(ctx.message.id)
        await ctx.connection.execute(insert(desk, ctx.message.id))
        ctx.emit(Booked(event.order))
        if event.order != "c":
            return
        if failure == "violation":
            await ctx.connection.execute(VIOLATION)
        elif failure == "flush":
            ctx.session.add(Stock(sku="never", amount=None))
        else:
            move_loop_clock(desk.consumer.timeout_s + 1)
            await asyncio.Event().wait()

    desk.service.session_factory = async_sessionmaker()
    desk.declare(handler)
    assert_only_c_has_failed(desk, await deliver_async(desk, *records(desk)[:4]), runs)


@slow
def test_a_pipelined_handler_that_fails_before_its_first_statement_repeats_no_other_message(desk):
    runs = []

    def handler(event, ctx):
        runs.append(ctx.message.id)
        ctx.emit(Booked(event.order))
        if event.order == "c":
            raise ValueError
        desk.note(ctx)

    desk.consumer.handle(Placed, pipeline=True)(handler)
    assert_only_c_has_failed(desk, desk.deliver(*records(desk)), runs)
    assert desk.rows("id, attempts", "parked") == [("c1", 1), ("c2", 0)]


@slow
@pytest.mark.parametrize("ending", ["rollback to first", "release first"])
def test_a_run_that_destroys_its_savepoint_loses_no_other_message(desk, ending):
    def handler(event, ctx):
        if event.order == "a":
            ctx.connection.execute("savepoint first")
        desk.note(ctx)
        if event.order == "c":
            ctx.connection.execute(ending)
            raise ValueError

    assert desk.declare(handler).deliver(*records(desk)) == ["processed", "processed", "parked", "processed", "parked"]
    assert desk.effects() == ["a1", "b1", "d1"]


@slow
def test_a_run_that_destroys_its_savepoint_and_succeeds_does_not_harm_the_next(desk):
    runs = []

    def handler(event, ctx):
        runs.append(ctx.message.id)
        if event.order == "a":
            ctx.connection.execute("savepoint first")
        desk.note(ctx)
        if event.order == "b":
            ctx.connection.execute("release first")
        if event.order == "c":
            raise ValueError
        ctx.emit(Booked(event.order))

    assert_only_c_has_failed(desk, desk.declare(handler).deliver(*records(desk)[:4]), runs)


@slow
@only_postgresql
def test_a_copy_through_execute_is_refused(desk):
    def handler(event, ctx):
        desk.note(ctx) if event.order == "a" else ctx.connection.execute("copy log to stdout")

    runner = desk.declare(handler).runner()
    batch = FetchedBatchProcessor(desk.config, desk.read(*records(desk)[:2]))
    for _ in ("after the first message", "alone"):  # only a new connection ends a COPY
        with pytest.raises(StoreUnavailable, match="the connection is closed"):
            runner.drive(batch.commands())
    runner.drive(batch.commands())
    runner.close()
    assert desk.effects() == ["a1"]
    assert "use copy()" in desk.rows("error", "parked")[0][0]


def deliver_while_locked(desk, lock):
    """Delivers four messages while another transaction has a lock, until the worker has waited for it for 100 ms."""
    waits = """select 1 from pg_stat_activity where :pid = any(pg_blocking_pids(pid))
        and clock_timestamp() > query_start + interval '100 ms'"""
    outcomes = []
    with psycopg.connect(desk.store.url) as other:
        other.execute(lock)
        thread = threading.Thread(target=lambda: outcomes.extend(desk.deliver(*batch)))
        batch, _ = records(desk)[:4], desk.config
        thread.start()
        until(lambda: desk.sql(waits, pid=other.info.backend_pid))
    join(thread)
    assert outcomes == ["processed"] * 4
    assert desk.attempts() == [("a1", 1), ("b1", 1), ("c1", 1), ("d1", 1)]


@slow
@only_postgresql
@pytest.mark.parametrize("locked", ["a", "c"])
def test_a_wait_for_a_lock_repeats_only_the_message_that_waited(desk, locked):
    runs = []

    def handler(event, ctx):
        runs.append(event.order)
        desk.note(ctx)
        ctx.connection.execute("select pg_advisory_xact_lock(hashtext(%s))", [event.order])

    deliver_while_locked(desk.declare(handler), f"select pg_advisory_xact_lock(hashtext('{locked}'))")
    assert runs == sorted(["a", "b", "c", "d", locked])


@slow
@only_postgresql
def test_the_last_statements_of_a_transaction_wait_for_a_lock(desk):
    runs = []
    desk.declare(lambda event, ctx: (runs.append(event.order), desk.note(ctx), ctx.emit(Booked(event.order))))
    deliver_while_locked(desk, f"lock table {desk.table('outbox')} in share mode")
    assert runs == ["a", "b", "c", "d"]


@slow
@only_postgresql
@pytest.mark.parametrize("own", ["none", "sql", "block"])
def test_a_transaction_has_no_more_savepoints_than_postgresql_keeps_in_memory(desk, own):
    def handler(event, ctx):
        if own == "sql":
            ctx.connection.execute("savepoint mine")
        with ctx.connection.transaction() if own == "block" else nullcontext():
            desk.note(ctx)
        transactions[ctx.connection.execute("select pg_current_xact_id()").fetchone()] += 1

    desk.declare(handler)
    transactions = Counter()
    for batch in "ab":  # the first batch ends a transaction early, and the second is divided in advance
        assert set(desk.deliver(*(desk.record(f"{batch}{n}", f"k{n}") for n in range(100)))) == {"processed"}
    fitting = SUBTRANSACTIONS_MAX if own == "none" else SUBTRANSACTIONS_MAX // 2
    assert list(transactions.values()) == [len(part) for part in batched(range(100), fitting, strict=False)] * 2
    assert len(desk.effects()) == len(desk.rows("id", "inbox")) == 200


@slow
@only_postgresql
def test_after_a_failure_at_commit_each_message_gets_its_own_transaction_for_a_while(desk):
    desk.sql("create table lines (sku text references stock deferrable initially deferred)")
    runs = []

    def handler(event, ctx):
        runs.append(event.order)
        ctx.connection.execute("insert into lines values (nullif(%s, 'good'))", [event.order])

    def runs_of_the_good_one(id):
        runs.clear()
        assert desk.deliver(desk.record(f"good-{id}", "good"), desk.record(id, id)) == ["processed", "parked"]
        return runs.count("good")

    desk.declare(handler).config.batch_sizer.clock = lambda: now_s
    now_s = 0.0
    assert runs_of_the_good_one("first") == 2
    now_s += SINGLY_S - 1
    assert runs_of_the_good_one("second") == 1
    now_s += SINGLY_S - 1
    assert runs_of_the_good_one("third") == 1, "each new failure starts the time again"
    now_s += SINGLY_S - 1
    assert len(desk.retry_keys()) == 3
    now_s += 1
    assert runs_of_the_good_one("fourth") == 2, "but a retry does not"


@slow
def test_a_message_that_misses_an_uncommitted_write_on_another_connection_is_not_charged(desk):
    runs = []

    def handler(event, ctx):
        runs.append(ctx.message.id)
        if runs == ["a1"]:
            raise ValueError
        if runs[-1] == "a3" and "a2" not in desk.effects():
            raise Permanent("a2 is missing")
        desk.note(ctx)

    desk.declare(handler).deliver(*(desk.record(f"a{number}", "a") for number in (1, 2, 3, 4)))
    desk.retry_keys()
    assert runs == ["a1", "a1", "a2", "a3", "a3", "a4"]
    assert desk.attempts() == [("a1", 2), ("a2", 1), ("a3", 1), ("a4", 1)]


@only_postgresql
@pytest.mark.parametrize("pipeline", [False, True])
@pytest.mark.parametrize("goes_on", [False, True])
def test_a_write_directly_through_libpq_is_undone(desk, goes_on, pipeline):
    def handler(event, ctx):
        if ctx.message.id != "c1":
            return desk.note(ctx)
        ctx.connection.pgconn.exec_(insert(desk, "never").encode())
        if goes_on:
            desk.note(ctx)
        raise ValueError

    desk.consumer.handle(Placed, pipeline=pipeline)(handler)
    outcomes = desk.deliver(*records(desk)[:4])
    assert [outcome == "processed" for outcome in outcomes] == [True, True, False, True]
    assert desk.effects() == ["a1", "b1", "d1"]


@only_postgresql
def test_a_write_through_libpq_after_a_statement_that_was_never_sent_is_undone(desk):
    def handler(event, ctx):
        if ctx.message.id != "c1":
            return desk.note(ctx)
        with suppress(psycopg.ProgrammingError):
            ctx.connection.execute("select %s", [object()])
        ctx.connection.pgconn.exec_(insert(desk, "never").encode())
        raise ValueError

    desk.declare(handler).deliver(*records(desk)[:4])
    assert desk.effects() == ["a1", "b1", "d1"]
