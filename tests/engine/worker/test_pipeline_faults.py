"""A pipeline under faults, and beside the worker's other features."""

import contextlib
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import psycopg
import pytest

from bothends import Retry
from bothends.brokers import open_broker
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.errors import StoreUnavailable
from bothends.stores import Store
from bothends.stores.postgresql.pipeline import HandlerWritePipeline
from tests.engine.worker.conftest import TOPIC, Booked, Desk, Placed
from tests.engine.worker.test_pipeline import BAD, DIVIDE, IDS, SLEEP, declare, deliver, fails
from tests.engine.worker.working import Retirement, lag, publish, working
from tests.waiting import until


@pytest.fixture
def pg(pg_store: Store) -> Iterator[Desk]:
    with contextlib.closing(Desk(pg_store)) as desk:
        yield desk


def test_a_process_that_freezes_while_it_sends_loses_its_transaction(pg: Desk) -> None:
    text = "select set_config('idle_in_transaction_session_timeout', %s, true), %s"
    with contextlib.closing(psycopg.connect(pg.store.url)) as db:
        db.execute(text, ["0", ""], prepare=True)
        pid = db.info.backend_pid

        class Freezing:
            def __getattr__(self, name: str) -> Any:
                return getattr(db.pgconn, name)

            def send_query_prepared(self, name: bytes, values: Any, formats: Any) -> None:
                if values[1] == b"freeze":
                    until(lambda: not pg.sql("select pid from pg_stat_activity where pid = :pid", pid=pid))
                    raise psycopg.OperationalError("thawed")
                db.pgconn.send_query_prepared(name, values, formats)

        pipeline = HandlerWritePipeline(db, db.adapters)
        assert all(pipeline.add(text, ["50ms", value]) for value in ["x" * 50] * 100 + ["freeze"])
        pipeline._connection = SimpleNamespace(pgconn=Freezing())
        with pytest.raises(psycopg.OperationalError):
            db.wait(pipeline.sending())


def test_a_failure_amid_large_writes(pg: Desk) -> None:
    text = "insert into log (consumer, id, attempt) values (%s, trim(%s), 1 / %s)"
    declare(
        pg, lambda event, ctx: ctx.connection.execute(text, (pg.service.name, event.order.ljust(3000), int(event.order != BAD)))
    )
    deliver(pg)
    deliver(pg, list("abcdefg"))
    assert pg.effects() == [id for id in IDS if id != BAD] + list("abcdefg")
    assert pg.rows("message_id, attempts", "dead_letters") == [(BAD, 1)]


def test_a_connection_that_is_lost_amid_the_writes_costs_no_attempt(pg: Desk) -> None:
    text = "insert into log (consumer, id, attempt) values (%s, %s, case when %s then pg_terminate_backend(%s)::int end)"
    deadly = {BAD}
    declare(
        pg,
        lambda event, ctx: ctx.connection.execute(
            text, (pg.service.name, event.order, event.order in deadly, ctx.connection.info.backend_pid)
        ),
    )
    batch = FetchedBatchProcessor(pg.config, pg.read(*[pg.record(id, id) for id in IDS]))
    with contextlib.closing(pg.runner()) as runner:
        with pytest.raises(StoreUnavailable):
            runner.drive(batch.commands())
        deadly.clear()
        runner.drive(batch.commands())
    assert pg.effects() == IDS


@pytest.mark.slow
@pytest.mark.alone
def test_a_handler_that_is_silent_for_too_long_is_charged_even_after_many_writes(pg: Desk) -> None:
    """Its session is ended while the writes still wait to be sent, which must not pass for an outage."""

    def handler(event: Placed, ctx: Any) -> None:
        ctx.connection.execute(
            "insert into log (consumer, id, attempt) values (%s, trim(%s), 1)", (pg.service.name, event.order.ljust(5000))
        )
        if event.order == BAD:
            pid = ctx.connection.info.backend_pid
            with psycopg.connect(pg.store.url, autocommit=True) as own:
                until(lambda: not own.execute("select pid from pg_stat_activity where pid = %s", [pid]).fetchall())

    declare(pg, handler, timeout_s=1, concurrency=1)
    with contextlib.closing(open_broker(f"memory://{pg.service.name}")) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, pg, [(id, id) for id in IDS])
        with working(pg, broker, transaction_s=1000):
            until(lambda: lag(pg, broker) == 0)
    assert pg.effects() == [id for id in IDS if id != BAD]
    assert pg.rows("message_id, attempts, reason", "dead_letters") == [(BAD, 1, "handler_timeout")]


@pytest.mark.slow
@pytest.mark.alone
@pytest.mark.parametrize("reads", [False, True], ids=["sent after the handlers", "sent by a read"])
def test_writes_that_are_only_too_slow_together_do_not_end_the_process(
    pg: Desk,
    reads: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        ctx.connection.execute(SLEEP, (pg.service.name, event.order, 0.15))
        if reads and event.order == IDS[-1]:
            ctx.connection.execute("select count(*) from log")

    monkeypatch.setattr("bothends.engine.worker.abandoned_threads.ABANDONED_MAX", 1)
    retirement = Retirement()
    declare(pg, handler, timeout_s=1, concurrency=1)
    with contextlib.closing(open_broker(f"memory://{pg.service.name}")) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, pg, [(id, id) for id in IDS])
        with working(pg, broker, transaction_s=1000, retire_process=retirement) as worker:
            until(lambda: pg.effects() == IDS)
            assert not retirement.is_asked
            until(lambda: not worker._slots.abandoned_threads.by_slot)


def test_messages_that_waited_behind_a_retry(pg: Desk) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        id = ctx.message.id
        ctx.connection.execute(DIVIDE, (pg.service.name, id, int(id not in (IDS[0], BAD) or ctx.attempt > 1)))

    declare(pg, handler, retry=Retry(attempts=2))
    pg.deliver(*[pg.record(id) for id in IDS])
    for _ in IDS:
        pg.retry_keys()
    assert pg.effects() == IDS


def test_an_ordinary_handler_between_pipelined_ones(pg: Desk) -> None:
    declare(pg, lambda event, ctx: fails(ctx.connection, pg.service.name, event.order))
    pg.consumer.handle(Booked)(lambda event, ctx: pg.note(ctx))
    pg.deliver(*[pg.record(id, id, type="order.placed" if n % 4 else "order.booked", version=1) for n, id in enumerate(IDS)])
    assert pg.effects() == [id for id in IDS if id != BAD]
    assert pg.rows("message_id, attempts", "dead_letters") == [(BAD, 1)]
