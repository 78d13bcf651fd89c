"""Handlers behind PgBouncer, whose sessions take turns: they find what they find without it, and leave nothing to others."""

import asyncio
import threading
import uuid
from contextlib import ExitStack, closing

import psycopg
import pytest
from sqlalchemy import Engine, event, text
from sqlalchemy.orm import sessionmaker

from bothends import Retry, Service
from bothends.brokers.memory import MemoryBroker
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.errors import StoreUnavailable
from bothends.stores import open_store
from bothends.stores.connection import is_pooled
from bothends.stores.postgresql.pipeline import HandlerWritePipeline
from bothends.stores.steps import Sql, run
from tests.engine.worker.conftest import TOPIC, Desk, Placed, prepared
from tests.engine.worker.test_claims import reset_to_the_end
from tests.engine.worker.working import join, lag, publish, session_is_over, time_out, working
from tests.suite.pgbouncer import SESSION_STATE, on_each_session
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.needs("postgresql", "pgbouncer")

SESSIONS = 3
LEFT = {
    "a setting": "set app.tenant = 'blue'",
    "a role": "set role pg_read_all_data",
    "a lock": "select pg_advisory_lock(-7), pg_advisory_lock_shared(-1, 2)",
    "a prepared statement": "prepare mine as select 1",
    "a cursor": "declare mine cursor with hold for select 1",
    "a listener": "listen news",
    "a temporary table": "create temp table scratch (n int)",
    "a temporary view": "create or replace temporary view scratch as select 1",
    "a table in pg_temp": "create table pg_temp.scratch (n int)",
}


@pytest.fixture
def behind(pooled):
    """Returns a function that makes a desk behind a new pooler. Afterwards each session must be as a new one."""

    def desk_for(url, mode="transaction"):
        through = pooled(url, size=SESSIONS, opened=SESSIONS, mode=mode)
        as_new = on_each_session(through, SESSIONS, SESSION_STATE)
        checks.append(lambda: on_each_session(through, SESSIONS, SESSION_STATE) == as_new)
        return stack.enter_context(closing(Desk(open_store(through))))

    checks = []
    with ExitStack() as stack:
        yield desk_for
    assert all(check() for check in checks), "something was left in a session"


@pytest.fixture
def desk(behind, pg_store):
    return behind(pg_store.url)


def one_by_one(desk, count):
    """Delivers each message in a transaction of its own, all on one connection."""
    with closing(desk.runner()) as runner:
        return [desk.deliver(desk.record(f"m{n}", f"o{n}"), runner=runner)[0] for n in range(count)]


def test_a_pooler_is_noticed(desk, pg_store):
    with closing(pg_store.connect()) as direct:
        assert (is_pooled(desk.connection), is_pooled(direct)) == (True, False)


@pytest.mark.parametrize("mode", ["transaction", "session"])
def test_statements_that_repeat_are_not_prepared(behind, pg_store, mode):
    desk = behind(pg_store.url, mode)

    def handler(event, ctx):
        desk.note(ctx)
        ctx.connection.execute("select %s::int", [1], prepare=True)

    assert one_by_one(desk.declare(handler), 8) == ["processed"] * 8


def test_pipelined_writes_are_sent_together(desk, monkeypatch):
    sent, sending = [], HandlerWritePipeline.sending
    monkeypatch.setattr(HandlerWritePipeline, "sending", lambda self: sent.append(len(self.writes)) or sending(self))
    desk.consumer.handle(Placed, pipeline=True)(lambda event, ctx: [desk.note(ctx) for _ in range(100)])
    assert desk.deliver(desk.record("a"), desk.record("b")) == ["processed"] * 2
    assert desk.effects() == ["a"] * 100 + ["b"] * 100
    assert sent[0] >= 100


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["returns", "raises", "fails a statement"])
def test_what_a_handler_leaves_reaches_no_other_client(desk, ending):
    def handler(event, ctx):
        ctx.connection.execute(LEFT[event.order])
        if ending == "fails a statement":
            ctx.connection.execute("select 1 / 0")
        assert ending == "returns"

    desk.declare(handler)
    as_new = on_each_session(desk.store.url, SESSIONS, SESSION_STATE)
    with closing(desk.runner()) as runner:
        for what in LEFT:
            assert desk.deliver(desk.record(what, what), runner=runner) == ["processed" if ending == "returns" else "parked"]
            assert on_each_session(desk.store.url, SESSIONS, SESSION_STATE) == as_new, what


def test_what_a_coroutine_leaves_reaches_no_other_client(desk):
    async def handler(event, ctx):
        await ctx.connection.execute(LEFT[event.order.rstrip("!")])
        assert "!" not in event.order

    async def deliver(deliveries):
        runner = AsyncHandlerRunner(desk.config)
        try:
            for delivery in deliveries:
                await runner.drive(FetchedBatchProcessor(runner.config, [delivery]).commands())
        finally:
            await runner.close()

    desk.declare(handler).config  # noqa: B018 - registers the consumer outside the loop
    deliveries = desk.read(*(desk.record(what + mark, what + mark) for what in LEFT for mark in ("", "!")))
    asyncio.run(deliver(deliveries))
    assert [one.outcome.value for one in deliveries] == ["processed", "parked"] * len(LEFT)


def test_a_server_cursor_with_hold_reaches_no_other_client(desk):
    kept = []
    desk.declare(lambda event, ctx: kept.append(ctx.connection.cursor("mine", withhold=True).execute("select 1")))
    assert one_by_one(desk, 1) == ["processed"]
    kept.pop().close()


def test_what_is_left_while_reading_reaches_no_other_client(desk):
    def handler(event, ctx):
        with ctx.reading() as db:
            db.execute(LEFT["a lock"])
            with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
                db.execute("delete from log")

    assert one_by_one(desk.declare(handler, effects=True), 1) == ["processed"]


@pytest.mark.slow
def test_a_handlers_session_lock_lasts_through_the_commit_and_ends_if_that_fails(pg_database, behind):
    prepared(pg_database)
    desk = behind(pg_database)
    desk.sql(
        "create function refuse() returns trigger language plpgsql as $$ begin raise 'locks: %', (select string_agg("
        "mode || ' ' || classid || ' ' || objid, ', ' order by mode) from pg_locks where locktype = 'advisory' "
        "and pid = pg_backend_pid()); end $$"
    )
    desk.sql("create constraint trigger late after insert on log initially deferred for each row execute function refuse()")
    desk.declare(lambda event, ctx: (desk.note(ctx), ctx.connection.execute(LEFT["a lock"])))
    assert one_by_one(desk, 1) == ["parked"]
    [(error,)] = desk.rows("error", "parked")
    assert "locks: ExclusiveLock 4294967295 4294967289, ShareLock 4294967295 2" in error


@pytest.mark.slow
def test_a_reset_keeps_the_connections_encoding_and_name(latin1_database, behind):
    prepared(latin1_database)
    desk, found = behind(latin1_database), []

    def handler(event, ctx):
        found.append(
            ctx.connection.execute("select current_setting('client_encoding'), current_setting('application_name')").fetchone()
        )
        ctx.connection.execute("set local app.tenant = 'blue'")

    assert one_by_one(desk.declare(handler), 2) == ["processed"] * 2
    assert found[0] == found[1]
    assert found[0][0] == "UTF8"


@pytest.mark.slow
def test_the_databases_settings_are_corrected_for_our_statements_only(pg_database, behind):
    prepared(pg_database)
    with psycopg.connect(pg_database, autocommit=True) as db:
        for setting in ("default_transaction_isolation = serializable", "session_replication_role = replica"):
            db.execute(f"alter database {db.info.dbname} set {setting}")
    desk, found = behind(pg_database), []
    ask = "select current_setting('transaction_isolation'), current_setting('session_replication_role')"

    def handler(event, ctx):
        found.append(ctx.connection.execute(ask).fetchone())
        ctx.connection.execute("set local app.tenant = 'blue'")

    def reading(event, ctx):
        with ctx.reading() as db:
            found.append(db.execute(ask).fetchone())

    assert desk.declare(handler).deliver(desk.record("a"), desk.record("b")) == ["processed"] * 2
    assert one_by_one(desk.declare(reading, effects=True), 1) == ["processed"]
    with pytest.raises(psycopg.errors.DivisionByZero):
        desk.sql("select 1 / :n", n=0)
    found += [desk.sql(ask)[0] for _ in range(SESSIONS)]
    with closing(desk.store.connect(factory=desk.store.relay.connection_factory)) as connection:
        executor = desk.store.relay.executor(connection)
        failing = executor.ask(Sql("select 1 / 0"))
        found += executor.ask(Sql(ask))().rows
        with pytest.raises(psycopg.errors.DivisionByZero):
            failing()
    assert found == [("read committed", "origin")] * 7


def test_settings_that_an_orm_makes_at_connecting_hold_in_each_transaction(desk):
    found = []

    def connected(driver, _record):
        driver.execute("set app.tenant = 'a;b'; set search_path = public, bothends")
        driver.execute("select set_config('app.region', %s, false)", ["north :x"])
        found.append(driver.execute("show search_path").fetchone()[0])

    def handler(event, ctx):
        found.append(ctx.session.scalar(text("select current_setting('app.tenant') || current_setting('app.region')")))

    desk.service = Service(desk.service.name, session_factory=sessionmaker())
    event.listen(Engine, "connect", connected)
    try:
        assert one_by_one(desk.declare(handler), SESSIONS) == ["processed"] * SESSIONS
    finally:
        event.remove(Engine, "connect", connected)
    assert found == ["public, bothends"] + ["a;bnorth :x"] * SESSIONS


def test_an_orms_settings_apply_after_an_earlier_handler_of_the_transaction_has_changed_one(desk):
    found = []

    def connected(driver, _record):
        driver.execute("set app.tenant = 'blue'")

    def handler(event, ctx):
        found.append(ctx.session.scalar(text("select current_setting('app.tenant')")))
        ctx.session.execute(text("set local work_mem = '8MB'"))

    desk.service = Service(desk.service.name, session_factory=sessionmaker())
    event.listen(Engine, "connect", connected)
    try:
        assert desk.declare(handler).deliver(desk.record("a"), desk.record("b")) == ["processed"] * 2
    finally:
        event.remove(Engine, "connect", connected)
    assert found == ["blue"] * 2


def killed_elsewhere(desk, *, lease_s, age_s=0.0):
    """Leaves the heartbeat and the start marker of a worker of another host, which message 1 has killed while it ran alone."""
    name = f"elsewhere:{uuid.uuid4().hex}:1"
    with closing(desk.store.connect()) as connection:
        run(desk.store.sessions.of(name).open(connection.driver, lease_s), connection)
        marker = run(desk.store.inbox.mark_start(desk.config.number, name, '[["orders","1"]]', alone=True), connection)
    desk.sql(
        "update bothends.runs set opened = opened - make_interval(secs => :s) where id = :id returning 1", s=age_s, id=marker
    )


@pytest.mark.slow
@pytest.mark.parametrize("inbox", [True, False])
def test_a_crash_is_charged_although_nobody_has_watched_the_heartbeat_since(desk, inbox):
    desk.declare(lambda event, ctx: desk.note(ctx), retry=Retry(crashes=1), inbox=inbox)
    killed_elsewhere(desk, lease_s=0.2, age_s=3600.0)
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [("1", "a")])
        with working(desk, broker, lease_s=2.0):
            until(lambda: lag(desk, broker) == 0)
    assert (desk.effects(), desk.rows("reason", "dead_letters")) == ([], [("worker_lost",)])


def test_a_killed_worker_does_not_prevent_a_reset(desk):
    killed_elsewhere(desk.declare(lambda event, ctx: None), lease_s=0.2)
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [("1", "a")])
        reset_to_the_end(desk, broker)
        assert lag(desk, broker) == 0


def test_options_in_the_url_are_explained(desk):
    with pytest.raises(StoreUnavailable, match=r"does not forward startup options.*alter role"):
        open_store(f"{desk.store.url}?options=-c%20role%3Dshop").connect()


@pytest.mark.slow
@pytest.mark.parametrize("is_async", [False, True])
def test_a_full_pool_does_not_keep_a_new_connection_waiting(pooled, pg_store, is_async):
    url = pooled(pg_store.url, size=1, opened=1)
    store = open_store(f"{url}?connect_timeout=2")
    with psycopg.connect(url) as hog:
        hog.execute("select 1")
        with pytest.raises(StoreUnavailable, match=r"that the pool is large enough|timeout expired"):
            asyncio.run(store.connect_async()) if is_async else store.connect()


@pytest.mark.slow
@pytest.mark.parametrize("waits_in", ["python", "a statement"])
def test_the_transaction_of_a_handler_that_has_run_out_of_time_is_ended(desk, waits_in):
    stuck, may_return = [], threading.Event()

    def handler(event, ctx):
        desk.note(ctx)
        ctx.connection.execute("set application_name = 'mine'")
        if ctx.attempt == 1:
            stuck.append((threading.current_thread(), ctx.connection.execute("select pg_backend_pid()").fetchone()[0]))
            may_return.wait(HANG_S) if waits_in == "python" else ctx.connection.execute("select pg_sleep(600)")

    desk.declare(handler, retry=Retry(attempts=2, first_s=0.01), timeout_s=HANG_S, concurrency=1)
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [("1", "a")])
        with working(desk, broker) as worker:
            [(thread, pid)] = until(lambda: stuck)
            event = "ClientRead" if waits_in == "python" else "PgSleep"
            until(lambda: desk.sql("select wait_event from pg_stat_activity where pid = :pid", pid=pid) == [(event,)])
            time_out(worker)
            until(lambda: session_is_over(desk, pid) and desk.attempts())
            may_return.set()
            join(thread)
    assert desk.attempts() == [("1", 2)]
