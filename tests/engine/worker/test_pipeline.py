"""``pipeline=True`` saves round trips and changes nothing else: each handler has the same outcomes and rows without it."""

import asyncio
import contextlib
import gc
from collections.abc import Callable, Iterator
from typing import Any

import psycopg
import pytest
from sqlalchemy import text
from sqlalchemy.orm import sessionmaker

from bothends import ConfigError, Retry, Service
from bothends.brokers import open_broker
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.batch_sizer import BatchSizer
from bothends.engine.handling.transactions.commands import ControlCommand, Released
from bothends.stores import Store
from bothends.stores.postgresql.pipeline import QueuedWriteDummyCursor
from tests.engine.worker.conftest import TOPIC, Booked, Desk, Placed
from tests.engine.worker.working import move_loop_clock, publish, working
from tests.waiting import HANG_S, until

NOTE = "insert into log (consumer, id, attempt) values (%s, %s, %s)"
DIVIDE = "insert into log (consumer, id, attempt) values (%s, %s, 1 / %s)"
SLEEP = "insert into log (consumer, id, attempt) select %s, %s, 1 from pg_sleep(%s)"
IDS = [f"m{n}" for n in range(12)]
BAD = "m7"


@pytest.fixture
def pg(pg_store: Store) -> Iterator[Desk]:
    with contextlib.closing(Desk(pg_store)) as desk:
        yield desk


def declare(desk: Desk, handler: Callable[..., Any], *, pipeline: bool = True, **options: Any) -> None:
    desk.service.consumers.clear()
    desk.consumer = desk.service.consumer("stock", **{"retry": Retry(attempts=1)} | options)
    desk.consumer.handle(Placed, pipeline=pipeline)(handler)


def deliver(desk: Desk, ids: list[str] = IDS, **options: Any) -> list[str]:
    return desk.deliver(*[desk.record(id, id) for id in ids], **options)


@pytest.fixture
def trips(monkeypatch: pytest.MonkeyPatch) -> list[None]:
    gc.collect()  # the pipelines that earlier tests have abandoned wait once more when they are collected
    counted: list[None] = []
    plain = psycopg.Connection.wait
    monkeypatch.setattr(psycopg.Connection, "wait", lambda *given, **named: (counted.append(None), plain(*given, **named))[1])
    return counted


@pytest.mark.slow
@pytest.mark.parametrize(("pipeline", "writes_max", "expected"), [(False, 1000, 104), (True, 1000, 3), (True, 40, 7)])
def test_the_round_trips_of_a_hundred_messages(
    pg: Desk,
    trips: list[None],
    monkeypatch: pytest.MonkeyPatch,
    pipeline: bool,
    writes_max: int,
    expected: int,
) -> None:
    """Without a pipeline each message has a savepoint, so they need two transactions."""
    monkeypatch.setattr("bothends.stores.postgresql.pipeline.WRITES_MAX", writes_max)
    declare(pg, lambda event, ctx: pg.note(ctx), pipeline=pipeline)
    ids = [str(n) for n in range(100)]
    with contextlib.closing(pg.runner()) as runner:
        deliver(pg, runner=runner)
        trips.clear()
        deliver(pg, ids, runner=runner)
        assert len(trips) == expected
    assert pg.effects() == IDS + ids


def fails(db: Any, name: str, id: str) -> None:
    db.execute(DIVIDE, (name, id, int(id != BAD)))


def fails_before_a_read(db: Any, name: str, id: str) -> None:
    db.execute("select 2")
    fails(db, name, id)


def swallows_the_error_of_another(db: Any, name: str, id: str) -> None:
    with contextlib.suppress(Exception):
        db.execute("select 2")
    fails(db, name, id)


def raises_after_its_write(db: Any, name: str, id: str) -> None:
    db.execute(NOTE, (name, id, 1))
    if id == BAD:
        raise ValueError(id)


def catches_in_a_savepoint(db: Any, name: str, id: str) -> None:
    db.execute(NOTE, (name, id, 5))
    with contextlib.suppress(psycopg.errors.DivisionByZero), db.transaction():
        fails(db, name, id)


def takes_a_write_back(db: Any, name: str, id: str) -> None:
    db.execute(NOTE, (name, id, 1))
    db.execute("savepoint s")
    db.execute(NOTE, (name, id, 2))
    db.execute("rollback to s")


def counts_rows(db: Any, name: str, id: str) -> None:
    db.execute(NOTE, (name, id, db.execute("update log set id = id where consumer = %s", [name]).rowcount))


def counts_rows_and_swallows(db: Any, name: str, id: str) -> None:
    with contextlib.suppress(BaseException):
        counts_rows(db, name, id)


def reads_earlier_writes(db: Any, name: str, id: str) -> None:
    db.execute(NOTE, (name, id, *db.execute("select count(*) from log where consumer = %s", [name]).fetchone()))


def changes_its_parameter(db: Any, name: str, id: str) -> None:
    data = bytearray(b"\x01")
    db.execute("insert into log (consumer, id, attempt) values (%s, %s, get_byte(%s, 0))", (name, id, data))
    data[0] = 2


def copies(db: Any, name: str, id: str) -> None:
    with db.cursor().copy("copy log (consumer, id, attempt) from stdin") as copy:
        copy.write_row((name, id, 1))
    db.cursor().executemany(NOTE, [(name, id, 2)])
    db.execute(NOTE, (name, id, 3))


def sets_a_setting(db: Any, name: str, id: str) -> None:
    if id == BAD:
        db.execute("set local extra_float_digits = 2")
    db.execute("insert into log values (default, %s, %s, current_setting('extra_float_digits')::int)", (name, id))


def commits(db: Any, name: str, id: str) -> None:
    db.execute(NOTE, (name, id, 1))
    if id == BAD:
        db.execute("select 2; commit")


def returns_its_cursor(db: Any, name: str, id: str) -> Any:
    return db.execute(NOTE, (name, id, 1))


@pytest.mark.slow
@pytest.mark.parametrize(
    "act",
    [
        fails,
        fails_before_a_read,
        swallows_the_error_of_another,
        raises_after_its_write,
        catches_in_a_savepoint,
        takes_a_write_back,
        counts_rows,
        counts_rows_and_swallows,
        reads_earlier_writes,
        changes_its_parameter,
        copies,
        sets_a_setting,
        commits,
        returns_its_cursor,
    ],
)
def test_a_pipeline_changes_no_result(pg_store: Store, act: Callable[[Any, str, str], Any]) -> None:
    def results(pipeline: bool) -> tuple[Any, ...]:
        with contextlib.closing(Desk(pg_store)) as desk:

            def handler(event: Placed, ctx: Any) -> Any:
                ctx.emit(Booked(event.order))
                return act(ctx.connection, desk.service.name, ctx.message.id)

            declare(desk, handler, pipeline=pipeline)
            return (
                deliver(desk),
                desk.attempts(),
                desk.rows("message_id, attempts, error", "dead_letters"),
                desk.sql("select key from bothends.outbox where source = :name order by seq", name=desk.service.name),
            )

    plain = results(False)
    assert plain[0].count("processed") >= len(IDS) - 1
    assert results(True) == plain


def test_a_write_whose_result_is_read_costs_one_rollback(pg: Desk) -> None:
    runs: list[str] = []
    declare(pg, lambda event, ctx: (runs.append(event.order), counts_rows(ctx.connection, pg.service.name, event.order)))
    with contextlib.closing(pg.runner()) as runner:
        deliver(pg, runner=runner)
        runs.clear()
        deliver(pg, list("abcd"), runner=runner)
    assert runs == list("abcd")


@pytest.mark.parametrize("slow", [False, True])
async def test_a_failed_or_slow_write_of_a_coroutine_is_charged_to_its_own_message(pg: Desk, slow: bool) -> None:
    went_on: list[str] = []

    async def handler(event: Placed, ctx: Any) -> None:
        text, value = (SLEEP, 2 * HANG_S * (event.order == BAD)) if slow else (DIVIDE, int(event.order != BAD))
        await ctx.connection.execute(text, (pg.service.name, event.order, value))
        went_on.append(event.order)

    def sleeping() -> set[Any]:
        return set(
            pg.sql(
                "select pid, query_start from pg_stat_activity where wait_event = 'PgSleep' and application_name = :name",
                name=f"bothends {pg.consumer.name}",
            )
        )

    declare(pg, handler, timeout_s=HANG_S)
    runner, timed_out = AsyncHandlerRunner(pg.config), set[Any]()
    driving = asyncio.create_task(
        runner.drive(FetchedBatchProcessor(pg.config, pg.read(*[pg.record(id, id) for id in IDS])).commands())
    )
    while (found := await asyncio.to_thread(until, lambda: sleeping() - timed_out or driving.done())) is not True:
        timed_out.update(found)
        move_loop_clock(HANG_S)
    await driving
    await runner.close()
    assert went_on[: len(IDS)] == IDS
    assert pg.effects() == [id for id in IDS if id != BAD]
    assert pg.rows("message_id, attempts", "dead_letters") == [(BAD, 1)]


@pytest.mark.slow
@pytest.mark.alone
def test_a_write_that_hangs_is_charged_to_its_own_message(pg: Desk) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        ctx.connection.execute(SLEEP, (pg.service.name, event.order, 100 * (event.order == BAD)))

    declare(pg, handler, timeout_s=2, concurrency=1)
    with contextlib.closing(open_broker(f"memory://{pg.service.name}")) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, pg, [(id, id) for id in IDS])
        with working(pg, broker, transaction_s=1000):
            until(lambda: len(pg.effects()) == len(IDS) - 1)
            until(
                lambda: (
                    not pg.sql(  # the server does not go on with the abandoned statement
                        "select pid from pg_stat_activity where wait_event = 'PgSleep' and datname = current_database()"
                    )
                )
            )
    assert pg.rows("message_id, attempts", "dead_letters") == [(BAD, 1)]


def test_a_lock_makes_the_batch_smaller_and_costs_no_attempt(pg: Desk, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("DEBUG", "bothends")
    name, runs = pg.service.name, []
    pg.sql("insert into stock values (:name, 0)", name=name)
    with psycopg.connect(pg.store.url) as other:
        other.execute("select from stock where sku = %s for update", [name])

        def handler(event: Placed, ctx: Any) -> None:
            runs.append(event.order)
            if len(runs) > len(IDS):
                other.rollback()
            ctx.connection.execute("update stock set amount = amount + 1 where sku = %s", [name * (event.order == BAD)])

        declare(pg, handler)
        assert deliver(pg) == ["processed"] * len(IDS)
    assert runs[: len(IDS) + 1] == [*IDS, IDS[0]]
    assert any(text.startswith("lock_conflict") and "messages=12" in text for text in caplog.messages)
    assert pg.sql("select amount from stock where sku = :name", name=name) == [(1,)]


def test_released_anywhere_it_leaves_no_write_for_the_next_transaction(pg: Desk) -> None:
    declare(pg, lambda event, ctx: pg.note(ctx))
    expected: list[str] = []
    with contextlib.closing(pg.runner()) as runner:
        runner.connect()
        for steps in range(10):
            ids = [f"{steps}{letter}" for letter in "abcd"]
            commands = FetchedBatchProcessor(pg.config, pg.read(*[pg.record(id, id) for id in ids])).commands()
            command = next(commands)
            for _ in range(steps):
                command = commands.send(runner.perform(command))
            assert commands.throw(Released("test")) is ControlCommand.ROLLBACK
            runner.perform(ControlCommand.ROLLBACK)
            deliver(pg, ids, runner=runner)
            expected += ids
    assert pg.effects() == expected


def test_the_time_of_pipelined_writes_makes_transactions_smaller(pg: Desk) -> None:
    declare(pg, pg.note)
    batch_sizer, deliveries = BatchSizer(1.0), pg.read(*[pg.record(id) for id in IDS])
    batch_sizer.record_call("order.placed", 0.0)
    batch_sizer.record_pipeline(deliveries, 0.25 * len(IDS))
    assert len(batch_sizer.select_fitting(deliveries)) == 4


def test_the_same_handler_runs_on_every_store(desk: Desk) -> None:
    declare(desk, lambda event, ctx: desk.note(ctx))
    deliver(desk)
    assert desk.effects() == IDS


@pytest.mark.parametrize("other", ["effects", "batch"])
def test_a_pipeline_is_refused_for_handlers_that_gain_nothing_from_it(other: str) -> None:
    with pytest.raises(ConfigError, match=f"{other}=True gains nothing"):
        Service("shop").consumer("stock").handle(Placed, pipeline=True, **{other: True})


def test_the_log_names_the_kind_of_error_and_blames_no_message(pg: Desk, caplog: pytest.LogCaptureFixture) -> None:
    declare(pg, lambda event, ctx: fails(ctx.connection, pg.service.name, event.order))
    deliver(pg)
    (line,) = [text for text in caplog.messages if text.startswith("pipeline_failed")]
    assert "messages=12 reason=DivisionByZero" in line


def test_the_log_says_that_a_handler_has_read_a_result(pg: Desk, caplog: pytest.LogCaptureFixture) -> None:
    declare(pg, lambda event, ctx: counts_rows(ctx.connection, pg.service.name, event.order))
    deliver(pg)
    (line,) = [text for text in caplog.messages if text.startswith("pipeline_failed")]
    assert "reason=the handler reads a pipelined write's result, such as rowcount" in line


def test_the_debug_log_shows_how_many_writes_were_sent_together(pg: Desk, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("DEBUG", "bothends")
    declare(pg, lambda event, ctx: pg.note(ctx))
    deliver(pg)
    assert [text for text in caplog.messages if text.startswith("pipeline_")] == ["pipeline_sent writes=11"]


@pytest.mark.parametrize("word", ["savepoint", "release", "rollback", "outbox", "pg_logical_emit_message"])
def test_after_some_words_a_call_collects_no_more_writes(pg: Desk, word: str) -> None:
    cursors: list[Any] = []

    def handler(event: Placed, ctx: Any) -> None:
        cursors.append(ctx.connection.execute(NOTE, (pg.service.name, event.order, 1)))
        ctx.connection.execute(f"select '{word}'")
        cursors.append(ctx.connection.execute(NOTE, (pg.service.name, event.order, 2)))

    declare(pg, handler)
    deliver(pg)
    assert [type(cursor) is QueuedWriteDummyCursor for cursor in cursors[2:]] == [True, False] * 11


def test_writes_after_an_emitted_event_are_collected(pg: Desk) -> None:
    cursors: list[Any] = []

    def handler(event: Placed, ctx: Any) -> None:
        ctx.emit(Booked(event.order))
        cursors.append(ctx.connection.execute(NOTE, (pg.service.name, event.order, 1)))

    declare(pg, handler)
    deliver(pg)
    assert [type(cursor) is QueuedWriteDummyCursor for cursor in cursors] == [False] + [True] * 11


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sql", "options", "collected"),
    [
        (NOTE, {}, True),
        (NOTE.ljust(2_000), {}, True),
        (NOTE.ljust(2_001), {}, False),
        (NOTE.encode(), {}, False),
        (f"{NOTE} returning id", {}, False),
        (f"{NOTE} -- outbox", {}, False),
        (f"{NOTE} -- release", {}, False),
        (NOTE, {"prepare": True}, False),
        (NOTE, {"binary": True}, False),
    ],
    ids=["plain", "longest", "too long", "bytes", "returning", "outbox", "release", "prepare", "binary"],
)
def test_which_writes_are_collected(pg: Desk, sql: str | bytes, options: dict[str, bool], collected: bool) -> None:
    cursors: list[Any] = []
    declare(pg, lambda event, ctx: cursors.append(ctx.connection.execute(sql, (pg.service.name, ctx.message.id, 1), **options)))
    deliver(pg)
    assert [type(cursor) is QueuedWriteDummyCursor for cursor in cursors] == [False] + [collected] * 11
    assert pg.effects() == IDS


def test_at_most_a_megabyte_of_parameters_waits(pg: Desk) -> None:
    cursors: list[Any] = []
    declare(
        pg,
        lambda event, ctx: cursors.append(
            ctx.connection.execute(
                "insert into log (consumer, id, attempt) values (%s, %s, length(%s))",
                (pg.service.name, ctx.message.id, "x" * 400_000),
            )
        ),
    )
    deliver(pg)
    assert [type(cursor) is QueuedWriteDummyCursor for cursor in cursors] == [False, True, True] * 4
    assert pg.effects() == IDS


def test_a_session_reads_the_pipelined_writes_before_it(pg: Desk) -> None:
    counts: list[int] = []

    def handler(event: Placed, ctx: Any) -> None:
        pg.note(ctx)
        counts.append(ctx.session.scalar(text("select count(*) from log where consumer = :name"), {"name": pg.service.name}))

    pg.service.session_factory = sessionmaker()
    declare(pg, handler)
    deliver(pg)
    assert counts == list(range(1, 13))
    assert pg.effects() == IDS
