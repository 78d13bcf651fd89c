"""Locks, deadlocks and serialization failures: retried at no cost. And how many statements an event may cost."""

from __future__ import annotations

import threading
from dataclasses import replace
from typing import Any

import psycopg
import pytest

from bothends import Retry
from bothends.engine.handling.running.runner import SyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.commands import CallHandlerCommand, Released
from bothends.errors import StoreUnavailable
from bothends.stores.connection import Connection
from bothends.stores.steps import Sql, SqlResult
from tests.engine.worker.conftest import Booked, Desk, Placed, go_on
from tests.engine.worker.working import join, session_is_over
from tests.waiting import HANG_S, until

only_postgresql = pytest.mark.parametrize(
    "store", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))], indirect=True
)


class Counting:
    """A connection that counts what is sent over it."""

    def __init__(self, inner: Connection) -> None:
        self.inner = inner
        self.sent: list[str] = []

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    def execute(self, statement: Sql) -> SqlResult:
        self.sent.append(statement.text)
        return self.inner.execute(statement)

    def begin_with(self, first: Sql) -> SqlResult:
        self.sent += ["begin", first.text]
        return self.inner.begin_with(first)

    def commit_with(self, gate: Sql) -> None:
        self.sent += [gate.text, "commit"]
        self.inner.commit_with(gate)

    def commit(self) -> None:
        self.sent.append("commit")
        self.inner.commit()


def test_a_full_batch_costs_less_than_a_fifth_of_a_statement_per_event(desk: Desk) -> None:
    desk.declare(lambda event, ctx: ctx.emit(Booked(event.order)))
    runner = desk.runner()
    runner.connect()
    assert runner.connection is not None
    counting = Counting(runner.connection)
    runner.attached = replace(runner.attached, connection=counting)
    assert set(desk.deliver(*(desk.record(str(n), f"k{n}") for n in range(100)), runner=runner)) == {"processed"}
    assert len(counting.sent) / 100 <= 0.2, counting.sent
    if desk.store.dialect.name == "postgresql":
        assert len(counting.sent) <= 7, counting.sent  # mark, begin, admit, look up, emit, gate, commit
    runner.close()


@only_postgresql
def test_a_batch_that_meets_a_lock_goes_on_one_by_one_and_counts_nothing(desk: Desk) -> None:
    name = desk.service.name
    desk.sql("insert into stock values (:a, 1), (:b, 1)", a=f"{name}-a", b=f"{name}-b")
    desk.declare(
        lambda event, ctx: ctx.connection.execute(
            "update stock set amount = amount - 1 where sku = %s", (f"{name}-{event.order}",)
        ),
        retry=Retry(attempts=1),
    )
    other = psycopg.connect(desk.store.url)
    other.execute("update stock set amount = amount where sku = %s", (f"{name}-b",))
    runner = desk.runner()
    batch = FetchedBatchProcessor(runner.config, desk.read(desk.record("1", "a"), desk.record("2", "b")))
    met = threading.Event()
    original = batch.blame.handle_lock_conflict

    def contention(part: Any, contended: Any) -> Any:
        met.set()
        return original(part, contended)

    batch.blame.handle_lock_conflict = contention  # type: ignore[method-assign]
    thread = threading.Thread(target=runner.drive, args=(batch.commands(),))
    thread.start()
    assert met.wait(HANG_S)
    other.rollback()
    join(thread)
    other.close()
    runner.close()
    assert batch.blame.contended
    assert [d.outcome.value for d in batch.deliveries if d.outcome] == ["processed", "processed"]
    assert desk.sql("select amount from stock where sku in (:a, :b)", a=f"{name}-a", b=f"{name}-b") == [(0,), (0,)]


@pytest.mark.slow
@only_postgresql
@pytest.mark.parametrize("sqlstate", ["40001", "40P01"])
def test_serialization_failures_and_deadlocks_cost_no_attempt_within_a_bound(desk: Desk, sqlstate: str) -> None:
    left = [5]
    seen: list[int] = []

    def handler(event: Placed, ctx: Any) -> None:
        seen.append(ctx.attempt)
        desk.note(ctx)
        if left[0]:
            left[0] -= 1
            ctx.connection.execute(f"do $$ begin raise exception using errcode = '{sqlstate}'; end $$")

    desk.declare(handler, retry=Retry(attempts=3))
    assert desk.deliver(desk.record("1", "a"), desk.record("2", "b")) == ["processed", "processed"]
    assert set(seen) == {1}
    assert sorted(desk.effects()) == ["1", "2"]
    left[0] = 10_000
    assert desk.deliver(desk.record("3", "c")) == ["parked"]  # after the bound it is a failure like any other
    assert desk.rows("id, attempts", "parked") == [("3", 1)]


@only_postgresql
def test_a_serialization_failure_at_commit_runs_the_whole_again(desk: Desk) -> None:
    table = f"late_{desk.service.name.replace('-', '_')}"
    desk.sql(f"create table {table} (n int)")
    desk.sql(f"create sequence {table}_left")
    desk.sql(
        f"create function {table}_fail() returns trigger language plpgsql as $$ begin "
        f"if nextval('{table}_left') <= 5 then raise exception using errcode = '40001'; end if; return null; end $$"
    )
    desk.sql(
        f"create constraint trigger late after insert on {table} deferrable initially deferred for each row "
        f"execute function {table}_fail()"
    )

    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        ctx.connection.execute(f"insert into {table} values (1)")

    desk.declare(handler, retry=Retry(attempts=1))
    assert desk.deliver(desk.record("1")) == ["processed"]
    assert desk.attempts() == [("1", 1)]
    assert desk.sql(f"select count(*) from {table}") == [(1,)]


@only_postgresql
def test_when_the_first_of_two_copies_rolls_back_the_second_is_handled(desk: Desk) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx))
    record = desk.record("1")
    first, second = desk.runner(), desk.runner()
    first.connect()
    commands = FetchedBatchProcessor(first.config, desk.read(record)).commands()
    command = next(commands)
    while not isinstance(command, CallHandlerCommand):  # its inbox row is written, not committed
        command = commands.send(first.perform(command))
    outcome: list[list[str]] = []
    thread = threading.Thread(target=lambda: outcome.append(desk_deliver(desk, record, second)))
    thread.start()
    pid = first.connection.driver.info.backend_pid
    until(lambda: desk.sql("select pid from pg_stat_activity where :pid = any(pg_blocking_pids(pid))", pid=pid))
    first.close()
    join(thread)
    second.close()
    assert outcome == [["processed"]]
    assert desk.effects() == ["1"]


def desk_deliver(desk: Desk, record: Any, runner: SyncHandlerRunner) -> list[str]:
    deliveries = desk.read(record)
    runner.drive(FetchedBatchProcessor(runner.config, deliveries).commands())
    return [d.outcome.value if d.outcome else "open" for d in deliveries]


@only_postgresql
def test_a_connection_that_is_ended_in_a_handler_charges_nobody_and_the_batch_goes_on(desk: Desk) -> None:
    kills = [1]

    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        if kills[0] and ctx.message.id == "2":
            kills[0] -= 1
            desk.sql("select pg_terminate_backend(:pid)", pid=ctx.connection.info.backend_pid)
            ctx.connection.execute("select 1")

    desk.declare(handler, retry=Retry(attempts=1))
    runner = desk.runner()
    batch = FetchedBatchProcessor(runner.config, desk.read(*(desk.record(str(n), f"k{n}") for n in range(4))))
    with pytest.raises(StoreUnavailable):
        runner.drive(batch.commands())
    runner.drive(batch.commands())
    runner.close()
    assert [d.outcome.value for d in batch.deliveries if d.outcome] == ["processed"] * 4
    assert sorted(desk.effects()) == ["0", "1", "2", "3"]
    assert {attempt for _, attempt in desk.attempts()} == {1}
    assert desk.rows("id", "runs") == []


@only_postgresql
@pytest.mark.parametrize(("times", "parked"), [(1, []), (2, [("1", 1, "handler_timeout")])], ids=["once", "twice"])
def test_a_transaction_that_the_server_ended_for_silence_counts_as_a_timeout_the_second_time(
    desk: Desk,
    times: int,
    parked: list[Any],
) -> None:
    """The first time the server's clock may have jumped."""
    silent = [times]

    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        if silent[0]:
            silent[0] -= 1
            ctx.connection.execute("set local idle_in_transaction_session_timeout = '50ms'")
            until(lambda: session_is_over(desk, ctx.connection.info.backend_pid))
            ctx.connection.execute("select 1")

    desk.declare(handler)
    runner = desk.runner()
    batch = FetchedBatchProcessor(runner.config, desk.read(desk.record("1")))
    for _ in range(times):
        with pytest.raises(StoreUnavailable):
            runner.drive(batch.commands())
    runner.drive(batch.commands())
    runner.close()
    assert desk.rows("id, attempts, reason", "parked") == parked
    assert desk.attempts() == ([] if parked else [("1", 1)])


@only_postgresql
def test_a_transaction_ended_for_silence_counts_as_a_timeout_if_the_handler_asked_nothing_more(desk: Desk) -> None:
    """The gate and COMMIT meet it, in a pipeline: the server says why, and ends the connection."""

    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        # Within a function, where it does not show: else the worker would meet it when it puts the handler's settings back.
        ctx.connection.execute("select be_impatient()")
        until(lambda: session_is_over(desk, ctx.connection.info.backend_pid))

    function = "function be_impatient() returns void language sql as 'set local idle_in_transaction_session_timeout = 50'"
    desk.connection.execute(Sql(f"create or replace {function}", rows=False))
    desk.declare(handler, retry=Retry(attempts=1))
    runner = desk.runner()
    batch = FetchedBatchProcessor(runner.config, desk.read(desk.record("1")))
    for _ in range(2):
        with pytest.raises(StoreUnavailable):
            runner.drive(batch.commands())
    runner.drive(batch.commands())
    runner.close()
    assert desk.rows("message_id, reason", "dead_letters") == [("1", "handler_timeout")]


def test_a_fence_releases_before_the_commit(desk: Desk) -> None:
    given_up = [False]

    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        given_up[0] = True

    desk.declare(handler)
    runner = desk.runner(fence=lambda: given_up[0])
    batch = FetchedBatchProcessor(runner.config, desk.read(desk.record("1")))
    with pytest.raises(Released):
        runner.drive(batch.commands())
    runner.close()
    assert desk.effects() == []
    assert batch.deliveries[0].outcome is None
    assert desk.rows("id", "runs") == []


def test_a_worker_whose_marker_was_taken_commits_nothing(desk: Desk) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)

    desk.declare(handler)
    runner = desk.runner()
    runner.connect()
    commands = FetchedBatchProcessor(runner.config, desk.read(desk.record("1"))).commands()
    command = next(commands)
    answer = runner.perform(command)
    while not isinstance(answer, SqlResult) or not answer.rows:
        command = commands.send(answer)
        answer = runner.perform(command)
    command = commands.send(answer)
    desk.sql(f"delete from {desk.table('runs')} where consumer = :c returning id", c=desk.config.number)
    with pytest.raises(Released):
        go_on(commands, command, runner)
    runner.close()
    assert desk.effects() == []


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_a_file_that_stays_locked_is_nobodys_fault(desk: Desk) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx), retry=Retry(attempts=1))
    runner = desk.runner()
    runner.connect()
    assert runner.connection is not None
    runner.connection.execute(Sql("pragma busy_timeout = 0"))
    batch = FetchedBatchProcessor(runner.config, desk.read(desk.record("1")))
    desk.connection.begin()
    for _ in range(2):
        with pytest.raises(StoreUnavailable):
            runner.drive(batch.commands())
    desk.connection.rollback()
    runner.drive(batch.commands())
    runner.close()
    assert desk.attempts() == [("1", 1)]


def test_one_message_and_two_consumers(desk: Desk) -> None:
    other = Desk(desk.store)
    desk.declare(lambda event, ctx: desk.note(ctx))
    failing = [True]

    def handler(event: Placed, ctx: Any) -> None:
        if failing[0]:
            raise ValueError
        other.note(ctx)

    other.declare(handler)
    record = desk.record("1")
    assert (desk.deliver(record), other.deliver(record)) == (["processed"], ["parked"])
    assert (desk.deliver(record), other.deliver(record)) == (["duplicate"], ["duplicate"])
    failing[0] = False
    assert other.retry_keys() == [("1", "processed")]
    assert (desk.effects(), other.effects()) == (["1"], ["1"])
    other.close()
