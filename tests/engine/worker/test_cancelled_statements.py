"""A statement is ended from outside: by a timeout, a stop, the server, or a lock conflict. The run is judged by that cause,
whatever the driver, the ORM or the handler's clean-up makes of it."""

import asyncio
import threading
from contextlib import asynccontextmanager, closing, nullcontext, suppress
from urllib.parse import urlsplit

import anyio
import pytest
from psycopg.errors import IdleInTransactionSessionTimeout
from sqlalchemy import literal_column, text
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import sessionmaker

from bothends import Retry
from bothends.demo.proxies import ProxyProcessController, TcpAddress
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.commands import Released
from bothends.errors import StoreUnavailable
from bothends.stores import open_store
from bothends.stores.sqlite.guard import GuardedSqliteConnection
from bothends.stores.steps import Sql
from tests.engine.worker.conftest import Booked
from tests.engine.worker.test_sessions import Stock, amount
from tests.engine.worker.test_wrapped_errors import POSTGRESQL, OutOfStock
from tests.engine.worker.working import move_loop_clock, session_is_over
from tests.waiting import HANG_S, until

TIMEOUT_S = 10 * HANG_S


class Slow:
    """A consumer whose message ``slow`` does ``place``. ``strike`` is called while that waits for ``value`` in the database."""

    def __init__(self, desk):
        self.desk, self.sku, self.has_server = desk, desk.service.name, desk.store.dialect.has_server
        self.began, self.may_end, self.gave_up = threading.Event(), False, False
        self.value = (
            f"(select 1 from pg_sleep({HANG_S}))"
            if self.has_server
            else "(with recursive c (x) as (select 1 union all select x from c where going()) select max(x) from c)"
        )

    def _going(self):
        self.began.set()
        return not (self.may_end or self.gave_up)

    def _waits(self):
        asleep = "select 1 from pg_stat_activity where wait_event = 'PgSleep' and datname = current_database()"
        return self.desk.sql(asleep) if self.has_server else self.began.is_set()

    async def deliver(self, place, strike, **options):
        """Returns the outcomes of ``slow`` and of a message that comes after it."""

        async def handler(event, ctx):
            if event.order == "slow":
                await place(self, ctx)
            else:
                session = await ctx.begin() if options.get("effects") else ctx.session
                session.add(Stock(sku=f"{self.sku}-next", amount=1))

        async def striking():
            await asyncio.to_thread(until, self._waits)
            strike(self)
            self.gave_up = not await asyncio.to_thread(over.wait, HANG_S)

        desk, over = self.desk, threading.Event()
        desk.service.session_factory = async_sessionmaker()
        self.runner = runner = AsyncHandlerRunner(desk.declare(handler, timeout_s=TIMEOUT_S, **options).config)
        deliveries = desk.read(desk.record("1", "slow"), desk.record("2", "next"))
        await runner.connect()
        connection, striker = runner.connection, asyncio.create_task(striking())
        try:
            if not self.has_server:
                await connection.driver.create_function("going", 0, self._going)
            for delivery in deliveries:
                with suppress(Released):
                    await runner.drive(FetchedBatchProcessor(desk.config, [delivery]).commands())
            assert runner.connection is connection
        finally:
            over.set()
            await striker
            await runner.close()
        assert not self.gave_up
        assert amount(desk, f"{self.sku}-next") == [(1,)]
        return [delivery.outcome.value if delivery.outcome else "open" for delivery in deliveries]


def timeout(slow):
    move_loop_clock(TIMEOUT_S)


def stop(slow):
    slow.runner.cancel()


def own_timeout(slow):
    slow.limit.reschedule(0)
    asyncio.get_running_loop().call_soon(setattr, slow, "may_end", True)


async def driver(slow, ctx):
    unread = await ctx.connection.execute("select 1 union all select 2 union all select 3")
    await ctx.connection.execute(f"insert into stock values ('{slow.sku}', {slow.value})")
    await unread.fetchall()


async def statement(slow, ctx):
    await ctx.session.execute(text(f"select {slow.value}"))


async def stream(slow, ctx):
    await (await ctx.session.stream(text(f"select {slow.value}"))).all()


async def last_flush(slow, ctx):
    ctx.session.add(Stock(sku=slow.sku, amount=literal_column(slow.value)))


async def flush(slow, ctx):
    await last_flush(slow, ctx)
    await ctx.session.flush()


async def savepoint(slow, ctx):
    async with ctx.session.begin_nested():
        await flush(slow, ctx)


async def clean_up(slow, ctx):
    try:
        await flush(slow, ctx)
    finally:
        await ctx.session.execute(text("select 1"))


async def swallowed(slow, ctx):
    with suppress(asyncio.CancelledError):
        await flush(slow, ctx)


async def task(slow, ctx):
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(flush(slow, ctx))


async def reading(slow, ctx):
    async with ctx.reading() as session:
        await session.execute(text(f"select {slow.value}"))


async def after_begin(slow, ctx):
    await ctx.begin()
    await flush(slow, ctx)


PLACES = [driver, statement, stream, flush, last_flush, savepoint, clean_up, swallowed, task, reading, after_begin]


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES)
async def test_a_timeout_in_a_statement_is_one_failed_attempt(desk, place):
    slow = Slow(desk)
    assert await slow.deliver(place, timeout, effects=place in (reading, after_begin)) == ["parked", "processed"]
    assert desk.rows("attempts, reason", "parked") == [(1, "handler_timeout")]
    assert amount(desk, slow.sku) == []


@pytest.mark.slow
@pytest.mark.parametrize("place", [driver, flush, savepoint, clean_up, swallowed, reading])
async def test_a_stop_in_a_statement_gives_the_message_back(desk, place):
    slow = Slow(desk)
    assert await slow.deliver(place, stop, effects=place is reading) == ["open", "processed"]
    assert (desk.rows("id", "runs"), amount(desk, slow.sku)) == ([], [])


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
@pytest.mark.parametrize(("ends", "reason"), [(True, "handler_error"), (False, "handler_timeout")])
async def test_a_handler_may_raise_while_another_of_its_tasks_is_in_a_statement(desk, ends, reason, monkeypatch):
    """Setting SQLite's authorizer during a statement that calls Python would hang the whole process."""
    move, has_raised, amid_statement = GuardedSqliteConnection.move, threading.Event(), []

    def move_unless_it_hangs(guard, to):
        if not guard.statement_lock.acquire(blocking=False):
            amid_statement.append(to)
            slow.may_end = True
            guard.statement_lock.acquire()
        guard.statement_lock.release()
        move(guard, to)

    async def refuse(ctx):
        await asyncio.to_thread(slow.began.wait, HANG_S)
        ctx.emit(Booked("slow"))
        raise OutOfStock

    async def place(slow, ctx):
        try:
            await asyncio.gather(driver(slow, ctx), refuse(ctx))
        finally:
            has_raised.set()

    def strike(slow):
        if not has_raised.is_set():
            asyncio.get_running_loop().call_soon(strike, slow)
        elif ends:
            slow.may_end = True
        else:
            timeout(slow)

    monkeypatch.setattr(GuardedSqliteConnection, "move", move_unless_it_hangs)
    slow = Slow(desk)
    assert await slow.deliver(place, strike) == ["parked", "processed"]
    assert (amid_statement, desk.rows("attempts, reason", "parked"), amount(desk, slow.sku)) == ([], [(1, reason)], [])


@asynccontextmanager
async def limited(slow):
    async with asyncio.timeout(None) as slow.limit:
        yield


@pytest.mark.slow
@pytest.mark.parametrize(("caught", "reason"), [((), "handler_error"), (TimeoutError, "swallowed_error")])
async def test_a_handlers_own_timeout_in_a_flush_is_retried(desk, caught, reason):
    async def place(slow, ctx):
        with suppress(caught):
            async with limited(slow):
                await flush(slow, ctx)

    assert await Slow(desk).deliver(place, own_timeout) == ["parked", "processed"]
    assert desk.rows("attempts, reason", "parked") == [(1, reason)]


async def test_a_handler_may_go_on_after_its_own_timeout_in_a_savepoint(desk):
    async def place(slow, ctx):
        with suppress(TimeoutError):
            async with limited(slow):
                await savepoint(slow, ctx)
        ctx.session.add(Stock(sku=slow.sku, amount=5))

    slow = Slow(desk)
    assert await slow.deliver(place, own_timeout) == ["processed", "processed"]
    assert amount(desk, slow.sku) == [(5,)]


def lets_it_out(session):
    session.flush()


def leaves_it_to_the_worker(session): ...


def cleans_up(session):
    try:
        session.flush()
    finally:
        session.execute(text("select 1"))


def goes_on(session):
    with suppress(Exception):
        session.flush()
    session.execute(text("select 1"))


def rolls_back_and_returns(session):
    try:
        session.flush()
    except Exception:
        session.rollback()


def raises_its_own_later(session):
    with suppress(Exception):
        session.flush()
    raise OutOfStock


async def deliver_until_done(desk, work, is_async):
    """Gives ``work`` the session and the driver's connection. Returns the outcome, and the number of outages."""

    async def awaited(event, ctx):
        await ctx.session.run_sync(work, ctx.connection)

    desk.service.session_factory = async_sessionmaker() if is_async else sessionmaker()
    desk.declare(awaited if is_async else lambda event, ctx: work(ctx.session, ctx.connection), retry=Retry(attempts=3))
    return await until_done(desk, is_async)


async def until_done(desk, is_async):
    batch, outages = FetchedBatchProcessor(desk.config, desk.read(desk.record("1"))), 0
    runner = AsyncHandlerRunner(desk.config) if is_async else desk.runner()
    try:
        while batch.deliveries[0].outcome is None:
            try:
                await runner.drive(batch.commands()) if is_async else runner.drive(batch.commands())
            except StoreUnavailable:
                outages += 1
                assert outages < 30, "the message runs without end"
    finally:
        await runner.close() if is_async else runner.close()
    return batch.deliveries[0].outcome.value, outages


@pytest.mark.slow
@POSTGRESQL
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    "then", [lets_it_out, leaves_it_to_the_worker, cleans_up, goes_on, rolls_back_and_returns, raises_its_own_later]
)
async def test_a_session_that_the_server_has_ended_costs_no_attempt(desk, then, is_async):
    ended = []

    def work(session, connection):
        session.add(Stock(sku=desk.service.name, amount=1))
        if not ended:
            ended.append(connection.info.backend_pid)
            desk.sql("select pg_terminate_backend(:pid::int)", pid=ended[0])
            until(lambda: session_is_over(desk, ended[0]))
            then(session)

    assert await deliver_until_done(desk, work, is_async) == ("processed", 1)
    assert amount(desk, desk.service.name) == [(1,)]


@pytest.mark.slow
@POSTGRESQL
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("then", [lets_it_out, cleans_up, goes_on, rolls_back_and_returns])
@pytest.mark.parametrize(
    ("limit", "outcome", "parked"),
    [("lock_timeout", "processed", []), ("statement_timeout", "parked", [(1, "handler_timeout")])],
)
async def test_a_flush_that_meets_a_limit_of_the_server_is_judged_by_that(desk, limit, outcome, parked, then, is_async):
    def work(session, connection):
        session.add(Stock(sku=desk.service.name, amount=1))
        if migration.in_transaction():
            try:
                session.connection().execute(text(f"set local {limit} = 10"))
                then(session)
            finally:
                migration.rollback()

    with closing(desk.store.connect()) as migration:
        migration.begin()
        migration.execute(Sql("lock table stock", rows=False))
        assert await deliver_until_done(desk, work, is_async) == (outcome, 0)
    assert desk.rows("attempts, reason", "parked") == parked


@POSTGRESQL
@pytest.mark.parametrize("effects", [False, True])
async def test_a_transaction_that_is_always_too_slow_for_the_server_costs_an_attempt_if_the_clean_up_fails(desk, effects):
    timeouts = []

    def work(connection):
        pid = connection.info.backend_pid
        try:
            connection.execute("set local idle_in_transaction_session_timeout = 50")
            until(lambda: session_is_over(desk, pid))
            connection.execute("select 1")
        except IdleInTransactionSessionTimeout as error:  # the driver does not always get to read the reason
            timeouts.append(error)
        finally:
            connection.execute("select 1")

    def handler(event, ctx):
        with ctx.reading() if effects else nullcontext(ctx.connection) as connection:
            if len(timeouts) < 2:  # the first one is excused
                work(connection)

    desk.declare(handler, effects=effects)
    assert (await until_done(desk, is_async=False))[0] == "parked"
    assert desk.rows("attempts, reason", "parked") == [(1, "handler_timeout")]


@POSTGRESQL
@pytest.mark.parametrize("then", ["returns", "goes on", "begins"])
async def test_a_handler_that_loses_its_connection_by_cancelling_a_statement_spends_an_attempt(desk, then):
    """anyio also cancels psycopg's clean-up."""
    ran = []

    async def give_up(session):
        with anyio.CancelScope() as scope:
            asyncio.get_running_loop().call_soon(scope.cancel)
            await session.execute(text("select pg_advisory_xact_lock(1)"))
        desk.sql("select pg_advisory_unlock(1)")

    async def handler(event, ctx):
        if len(ran) == 2:  # the first one is excused
            return
        ran.append(event)
        desk.sql("select pg_advisory_lock(1)")
        if then == "begins":
            with suppress(Exception):
                async with ctx.reading() as session:
                    await give_up(session)
            await ctx.begin()
        else:
            await give_up(ctx.session)
            if then == "goes on":
                await ctx.connection.execute("select 1")

    desk.service.session_factory = async_sessionmaker()
    desk.declare(handler, effects=then == "begins")
    assert (await until_done(desk, is_async=True))[0] == "parked"
    assert desk.rows("attempts, reason", "parked") == [(1, "swallowed_error")]


@POSTGRESQL
@pytest.mark.parametrize("then", ["returns", "goes on"])
async def test_a_statement_that_never_survives_its_one_cancellation_spends_an_attempt(desk, then, monkeypatch):
    """psycopg also gives the connection up if the statement is still running 5 s after a request to cancel it."""

    async def handler(event, ctx):
        async def end_the_session(**_):
            desk.sql("select pg_terminate_backend(:pid::int)", pid=ctx.connection.info.backend_pid)

        monkeypatch.setattr(ctx.connection, "cancel_safe", end_the_session)
        with suppress(Exception):
            async with asyncio.timeout(0):
                await ctx.connection.execute(f"select pg_sleep({HANG_S})")
        if then == "goes on":
            await ctx.connection.execute("select 1")

    desk.declare(handler)
    assert (await until_done(desk, is_async=True))[0] == "parked"
    assert desk.rows("attempts, reason", "parked") == [(1, "swallowed_error")]


@POSTGRESQL
@pytest.mark.parametrize("then", ["returns", "begins", "reads"])
async def test_effects_that_outlast_the_servers_idle_session_timeout_spend_an_attempt(desk, then):
    def handler(event, ctx):
        with ctx.reading() as connection:
            pid = connection.info.backend_pid
            connection.execute("rollback")  # or the setting, which stands for one of the role, would be undone
            connection.execute("set idle_session_timeout = 50")
        until(lambda: session_is_over(desk, pid))
        if then == "begins":
            ctx.begin()
        elif then == "reads":
            with ctx.reading():
                pass

    desk.declare(handler, effects=True)
    assert (await until_done(desk, is_async=False))[0] == "parked"
    assert desk.rows("attempts, reason", "parked") == [(1, "handler_timeout")]


@pytest.mark.slow
@POSTGRESQL
@pytest.mark.parametrize("by", ["timeout_s", "asyncio", "anyio", "anyio, and goes on"])
async def test_a_statement_that_is_cancelled_while_the_database_is_away_costs_no_attempt(desk, by):
    parts, loop, attempts = urlsplit(desk.store.url), asyncio.get_running_loop(), []

    def end_the_silence():
        proxies.drop("database")
        proxies.restore("database")

    async def handler(event, ctx):
        attempts.append(ctx.attempt)
        if len(attempts) > 1:
            return
        proxies.silence("database", "requests")
        if by == "timeout_s":
            move_loop_clock(TIMEOUT_S)
        loop.call_later(0.1, end_the_silence)
        async with asyncio.timeout(0 if by == "asyncio" else None):
            with {"anyio": anyio.fail_after, "anyio, and goes on": anyio.move_on_after}.get(by, nullcontext)(0):
                await ctx.connection.execute("select 1")

    with closing(ProxyProcessController({"database": TcpAddress(parts.hostname, parts.port)})) as proxies:
        there = proxies.addresses["database"]
        desk.store = open_store(parts._replace(netloc=f"{parts.username}@{there.host}:{there.port}").geturl())
        desk.declare(handler, timeout_s=TIMEOUT_S, retry=Retry(attempts=1))
        assert ((await until_done(desk, is_async=True))[0], attempts) == ("processed", [1, 1])


@POSTGRESQL
def test_a_prepared_statement_that_a_migration_has_outdated_costs_no_attempt(desk):
    table = desk.service.name.replace("-", "_")
    desk.connection.execute(Sql(f"create table {table} (a int)", rows=False))
    desk.declare(lambda event, ctx: ctx.connection.execute(f"select * from {table}"), retry=Retry(attempts=1))
    with closing(desk.runner()) as runner:
        assert desk.deliver(*(desk.record(str(n)) for n in range(7)), runner=runner) == ["processed"] * 7
        desk.connection.execute(Sql(f"alter table {table} add b int", rows=False))
        assert desk.deliver(desk.record("after"), runner=runner) == ["processed"]
