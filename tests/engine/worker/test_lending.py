"""The handlers of a process borrow their connections, and hold none while they wait for another system."""

from __future__ import annotations

import asyncio
import threading
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from typing import Any

import psycopg
import pytest
from sqlalchemy import text
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import sessionmaker

from bothends import Retry
from bothends.brokers.memory import MemoryBroker
from bothends.core import connection_loans
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.worker import Worker, connection_waits, thread_pool
from bothends.engine.worker.host import WorkerHost
from bothends.errors import EffectNotAllowed, RetryAfter, StoreUnavailable
from bothends.stores import Store, open_store, warnings
from bothends.stores.postgresql.connection import PostgresqlAsyncConnection
from bothends.stores.rows import ExternalCallPrimaryKey
from bothends.stores.steps import Sql
from bothends.stores.troubles import HealthProblem
from tests.engine.worker.conftest import LEASE_S, TOPIC, Booked, Desk
from tests.engine.worker.working import Run, fast_time, join, publish, real_time, time_out
from tests.waiting import HANG_S, until

pytestmark = [pytest.mark.needs("postgresql"), fast_time]


class Process:
    """Workers that share a host, with an event loop for their coroutines. Each consumer has a broker of its own."""

    def __init__(self, stack: ExitStack, store: Store) -> None:
        self.stack, self.store, self.host = stack, store, WorkerHost(store)
        self.host.register_lease(lease_s=2.0)
        self.loop = stack.enter_context(running_loop())
        self.brokers: dict[Desk, MemoryBroker] = {}
        self.workers: dict[Desk, Worker] = {}
        self.runs: dict[Desk, Run] = {}

    def consumer(self, handler: Any, *, connections: int | None = None, sessions: Any = None, **options: Any) -> Desk:
        desk = self.stack.enter_context(closing(Desk(self.store)))
        desk.service.session_factory = sessions
        desk.declare(handler, **{"batch_max": 1, "timeout_s": HANG_S} | options)
        broker = self.brokers[desk] = self.stack.enter_context(closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")))
        broker.create_topic(TOPIC, 1)
        run = self.runs[desk] = Run(desk, broker, host=self.host, loop=self.loop, connections=connections, lease_s=LEASE_S)
        self.stack.callback(run.stop)
        self.workers[desk] = run.worker
        return desk

    def send(self, desk: Desk, count: int, first: int = 0) -> None:
        publish(self.brokers[desk], desk, [(str(n), f"key {n}") for n in range(first, first + count)])

    def gate(self) -> threading.Event:
        """Returns an event that is set at the latest when the test ends."""
        self.stack.callback((gate := threading.Event()).set)
        return gate

    def is_waiting(self, desk: Desk) -> bool:
        return desk.consumer.name in self.host.lender.longest_waits_s()


@contextmanager
def running_loop() -> Iterator[asyncio.AbstractEventLoop]:
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    try:
        yield loop
    finally:
        loop.call_soon_threadsafe(loop.stop)
        join(thread)
        loop.run_until_complete(loop.shutdown_default_executor())
        loop.close()


@pytest.fixture
def process(pg_store: Store, monkeypatch: pytest.MonkeyPatch) -> Iterator[Process]:
    monkeypatch.setattr(connection_loans, "STARVED_S", 2 * HANG_S)
    with ExitStack() as stack:
        yield Process(stack, pg_store)


def backends(desk: Desk, state: str = "%") -> list[int]:
    found = desk.sql(
        "select pid from pg_stat_activity where datname = current_database() and application_name = 'bothends handlers' "
        "and state like :state",
        state=state,
    )
    return [pid for (pid,) in found]


def cut_all(desk: Desk) -> None:
    for pid in backends(desk):
        desk.sql("select pg_terminate_backend(:pid, 90000)", pid=pid)


class Waits:
    """A handler that notes its backend, and waits in its transaction until the gate opens."""

    def __init__(self) -> None:
        self.pids: list[int] = []
        self.gate = threading.Event()

    def handle(self, event: Any, ctx: Any) -> None:
        self.pids.append(ctx.connection.info.backend_pid)
        assert self.gate.wait(HANG_S)


@pytest.fixture
def waits(process: Process) -> Iterator[Waits]:
    yield (made := Waits())
    made.gate.set()


def handled(desk: Desk) -> int:
    return len(desk.rows("id", "inbox"))


def warnings_of(desk: Desk) -> list[HealthProblem]:
    return [warning for place, warning in desk.run(warnings.lasting(desk.store.admin)) if place == desk.service.name]


@pytest.mark.slow
def test_many_consumers_share_eight_connections(process: Process, waits: Waits) -> None:
    desks = [process.consumer(waits.handle) for _ in range(5)]
    for desk in desks[:2]:
        process.send(desk, 6)
    until(lambda: len(waits.pids) == 8)  # else any consumer may get all that it asks for, and not wait
    for desk in desks[2:]:
        process.send(desk, 6)
    until(lambda: all(map(process.is_waiting, desks[2:])))
    waits.gate.set()
    until(lambda: sum(map(handled, desks)) == 30)
    assert (len(waits.pids), len(set(waits.pids))) == (30, 8)


@pytest.mark.slow
def test_a_given_concurrency_is_so_many_transactions_at_once(process: Process, waits: Waits) -> None:
    other, wide = process.consumer(waits.handle), process.consumer(waits.handle, concurrency=12)
    process.send(wide, 20)
    process.send(other, 4)
    until(lambda: len(set(waits.pids)) == 16)


@pytest.mark.slow
def test_the_setting_limits_all_and_health_names_it(process: Process, waits: Waits, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection_loans, "STARVED_S", 0.0)
    monkeypatch.setattr(connection_waits, "LONG_S", 0.0)
    desk = process.consumer(waits.handle, concurrency=12, connections=3)
    process.send(desk, 12)
    until(lambda: len(waits.pids) == 3)
    [found] = until(lambda: warnings_of(desk))
    assert (found.kind, "`connections`" in found.fix, len(waits.pids)) == ("handlers_wait_for_connections", True, 3)


@pytest.mark.slow
@pytest.mark.parametrize("is_async", [False, True], ids=["threads", "coroutines"])
def test_a_locked_table_stops_only_the_consumers_that_use_it(process: Process, is_async: bool) -> None:
    def plain(event: Any, ctx: Any) -> None:
        ctx.connection.execute("select from stock")

    async def coroutine(event: Any, ctx: Any) -> None:
        await ctx.connection.execute("select from stock")

    free, *blocked = (
        process.consumer(one, connections=8) for one in [lambda event: None] + 3 * [coroutine if is_async else plain]
    )
    process.send(free, 1)
    until(lambda: handled(free))  # the pool has read its limit
    with psycopg.connect(process.store.url) as migration:
        migration.execute("lock table stock")
        for desk, share in zip(blocked, (4, 2, 1), strict=True):
            process.send(desk, 5)
            until(partial(has_settled, process, desk, share))
            assert held_by(process, desk) == share
        process.send(free, 5, first=1)
        until(lambda: handled(free) == 6)
    until(lambda: sum(map(handled, blocked)) == 15)


def held_by(process: Process, desk: Desk) -> int:
    with process.host.lock:
        return sum(loan.consumer == desk.consumer.name for loan in process.host.lender._lending.lent())


def has_settled(process: Process, desk: Desk, share: int) -> bool:
    """Returns whether a blocked consumer has at least ``share`` connections, and has asked for all that it can use."""
    held = held_by(process, desk)
    return held == connection_loans.THREADS or (held >= share and process.is_waiting(desk))


@pytest.mark.slow
def test_one_warning_names_the_lock_for_all_consumers(
    process: Process, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(connection_waits, "LONG_S", HANG_S)
    desks = [process.consumer(lambda event, ctx: ctx.connection.execute("select from stock"), connections=2) for _ in range(3)]
    with psycopg.connect(process.store.url, application_name="alembic") as migration:
        migration.execute("lock table stock")
        for desk in desks:
            process.send(desk, 2)
        waiting = "select 1 from pg_locks where waitstart is not null and :pid = any(pg_blocking_pids(pid))"
        until(lambda: len(desks[0].sql(waiting, pid=migration.info.backend_pid)) == 2)
        for name in ("LOCKED_S", "LONG_S"):
            monkeypatch.setattr(connection_waits, name, 0.0)
        [found] = until(lambda: [warning for desk in desks for warning in warnings_of(desk)])
        assert f"the table stock, and is caused by PostgreSQL process {migration.info.backend_pid} (" in found.what
        assert ("'alembic'" in found.what, "`connections`" in found.fix) == (True, False)
    until(lambda: sum(map(handled, desks)) == 6)
    assert [record.event for record in caplog.records] == [found.kind] == ["handlers_wait_for_lock"]


@pytest.mark.slow
def test_slow_handlers_starve_no_other_consumer(process: Process, waits: Waits, monkeypatch: pytest.MonkeyPatch) -> None:
    for desk in [process.consumer(waits.handle) for _ in range(3)]:
        process.send(desk, 4)
    until(lambda: len(waits.pids) == 8)
    quick = process.consumer(lambda event: None)
    process.send(quick, 5)
    until(lambda: process.is_waiting(quick))
    monkeypatch.setattr(connection_loans, "STARVED_S", 0.0)
    until(lambda: handled(quick) == 5)
    assert len(waits.pids) <= 9, "only a consumer that holds none gets an extra connection"


@pytest.mark.slow
def test_idle_threads_and_surplus_connections_end(process: Process, waits: Waits, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(thread_pool, "IDLE_S", 0.01)
    desk = process.consumer(waits.handle)
    process.send(desk, 4)
    until(lambda: len(set(waits.pids)) == 4)
    monkeypatch.setattr(connection_loans, "IDLE_S", 0.0)
    waits.gate.set()
    until(lambda: handled(desk) == 4 and len(backends(desk)) == 1)
    until(lambda: not [thread for thread in threading.enumerate() if thread.name.startswith("bothends-thread")])
    process.send(desk, 1, first=4)
    until(lambda: handled(desk) == 5)
    assert waits.pids[4:] == backends(desk)


@pytest.mark.slow
def test_handlers_of_all_kinds_take_turns_within_one_count(process: Process) -> None:
    async def coroutine(event: Any, ctx: Any) -> None:
        await ctx.connection.execute("select 1")

    desks = [
        process.consumer(coroutine, connections=1),
        process.consumer(lambda event, ctx: ctx.connection.execute("select 1"), connections=1),
        process.consumer(lambda event, ctx: ctx.session.execute(text("select 1")), connections=1, sessions=sessionmaker()),
    ]
    for desk in desks:
        process.send(desk, 5)
    until(lambda: (len(process.host.lender) <= 1 or pytest.fail("too many")) and sum(map(handled, desks)) == 15)
    assert [desk.rows("id", "parked") for desk in desks] == [[]] * 3


def test_emitted_events_belong_to_the_consumer_that_has_the_connection(process: Process) -> None:
    def emit(event: Any, ctx: Any) -> None:
        ctx.emit(Booked(event.order))
        with ctx.connection.transaction():  # the guard writes them before a savepoint
            pass

    desks = [process.consumer(emit, connections=1, inbox=inbox) for inbox in (True, False)]
    for desk in desks:
        process.send(desk, 1)
        until(partial(desk.sql, f"select 1 from {desk.table('outbox')} where source = :source", source=desk.service.source))
    remembered = [
        desk.sql(f"select count(*) from {desk.table('given_ids')} where source = :source", source=desk.service.source)
        for desk in desks
    ]
    assert remembered == [[(0,)], [(1,)]], "only a consumer without an inbox has its ids remembered"


@pytest.mark.slow
@pytest.mark.parametrize("is_async", [False, True], ids=["threads", "coroutines"])
def test_calls_that_wait_outside_hold_no_connection(process: Process, is_async: bool) -> None:
    count, calls, gate = (200 if is_async else 20), list[str](), process.gate()

    def plain(event: Any, ctx: Any) -> None:
        with ctx.reading() as connection:
            connection.execute("select 1")
        ctx.emit(Booked(event.order))
        ctx.once("call", lambda key: (calls.append(key), gate.wait(HANG_S))[1], result=bool)
        ctx.begin().execute("select 1")

    async def call(key: str) -> bool:
        calls.append(key)
        return await opened.wait()

    async def coroutine(event: Any, ctx: Any) -> None:
        async with ctx.reading() as connection:
            await connection.execute("select 1")
        ctx.emit(Booked(event.order))
        await asyncio.gather(ctx.once("one", call, result=bool), ctx.once("other", call, result=bool))
        await (await ctx.begin()).execute("select 1")

    opened = asyncio.Event()
    desk = process.consumer(coroutine if is_async else plain, effects=True, concurrency=count)
    process.stack.callback(lambda: (gate.set(), process.loop.call_soon_threadsafe(opened.set)))
    process.send(desk, count)
    until(lambda: len(calls) == count * (1 + is_async))
    assert len(backends(desk)) <= 8
    assert not process.host.lender._lending._lent
    assert sum(thread.name.startswith("bothends-thread") for thread in threading.enumerate()) == (1 if is_async else count)
    gate.set()
    process.loop.call_soon_threadsafe(opened.set)
    until(lambda: handled(desk) == count)
    emitted = desk.sql(f"select count(*) from {desk.table('outbox')} where source = :source", source=desk.service.source)
    assert (len(calls), len(set(calls)), emitted, desk.rows("id", "parked")) == (len(calls), len(calls), [(count,)], [])


def test_a_connection_that_was_cut_during_a_call_costs_nothing(process: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    """As by a proxy, or by ``idle_session_timeout``. The result of the call must be stored."""
    monkeypatch.setattr("bothends.engine.worker.connection_borrower._FRESH_S", 0.0)
    calls: list[str] = []

    def call(key: str) -> None:
        calls.append(key)
        cut_all(desk)

    done = threading.Event()
    desk = process.consumer(lambda event, ctx: (ctx.once("call", call, result=type(None)), done.set()), effects=True)
    process.send(desk, 1)
    assert done.wait(HANG_S)
    until(lambda: handled(desk))
    assert (len(calls), desk.rows("state", "effects"), desk.rows("id", "parked")) == (1, [("completed",)], [])


@pytest.mark.slow
@pytest.mark.parametrize("is_async", [False, True], ids=["threads", "coroutines"])
def test_waiting_for_a_connection_counts_for_no_timeout(process: Process, waits: Waits, is_async: bool) -> None:
    outside, gate = threading.Event(), process.gate()

    def plain(event: Any, ctx: Any) -> None:
        outside.set()
        assert gate.wait(HANG_S)
        ctx.begin()

    async def coroutine(event: Any, ctx: Any) -> None:
        outside.set()
        assert await asyncio.to_thread(gate.wait, HANG_S)
        await ctx.begin()

    desk = process.consumer(coroutine if is_async else plain, effects=True, connections=1, retry=Retry(attempts=1))
    process.send(desk, 1)
    assert outside.wait(HANG_S)
    process.send(process.consumer(waits.handle), 1)
    until(lambda: waits.pids)
    gate.set()
    until(lambda: process.is_waiting(desk))
    worker, before = process.workers[desk], process.loop.time
    with worker.in_flight_lock as in_flight:
        [work] = in_flight.unsettled_work()
        work.waits_since_s -= 2 * HANG_S
        work.deadline_s -= 2 * HANG_S
    process.loop.time = lambda: before() + 2 * HANG_S
    turns = worker.loop_count
    until(lambda: worker.loop_count > turns + 2)
    asyncio.run_coroutine_threadsafe(asyncio.sleep(0.001), process.loop).result(HANG_S)
    waits.gate.set()
    until(lambda: handled(desk))
    assert desk.rows("reason", "dead_letters") == []


def test_an_abandoned_handler_keeps_no_connection_from_others(process: Process, waits: Waits) -> None:
    stuck = process.consumer(waits.handle, connections=1, retry=Retry(attempts=1))
    pids: list[int] = []
    other = process.consumer(lambda event, ctx: pids.append(ctx.connection.info.backend_pid))
    process.send(stuck, 1)
    until(lambda: waits.pids)
    process.send(other, 1)
    until(lambda: process.is_waiting(other))
    time_out(process.workers[stuck])
    assert until(lambda: stuck.rows("reason", "dead_letters")) == [("handler_timeout",)]
    waits.gate.set()
    until(lambda: not process.workers[stuck]._slots.abandoned_threads.by_slot)
    process.send(other, 1, first=1)
    until(lambda: handled(other) == 2)
    assert waits.pids[0] not in pids


@pytest.mark.slow
@pytest.mark.parametrize("meanwhile", ["idle", "another's"])
def test_a_connection_that_was_kept_is_refused(process: Process, waits: Waits, meanwhile: str) -> None:
    kept: list[Any] = []
    errors: list[str] = []

    def use() -> None:
        with pytest.raises(EffectNotAllowed, match="kept from an earlier handler call") as raised:
            kept[0].execute("select 1")
        errors.append(str(raised.value))

    desk = process.consumer(lambda event, ctx: use() if kept else kept.append(ctx.connection))
    process.send(desk, 1)
    until(lambda: handled(desk) and not process.host.lender._lending._lent)
    if meanwhile == "idle":
        use()
    else:
        process.send(process.consumer(waits.handle), 1)
        assert until(lambda: waits.pids) == [kept[0].info.backend_pid]
        process.send(desk, 1, first=1)
    until(lambda: errors)


def test_a_stop_gives_back_what_waits_for_a_connection(process: Process, waits: Waits) -> None:
    process.send(process.consumer(waits.handle, connections=1), 1)
    until(lambda: waits.pids)
    desk = process.consumer(waits.handle)
    process.send(desk, 3)
    until(lambda: process.is_waiting(desk))
    process.runs[desk].stop()
    assert (len(waits.pids), process.is_waiting(desk), desk.rows("id", "runs")) == (1, False, [])


@pytest.mark.slow
@real_time
@pytest.mark.parametrize("has_session", [False, True], ids=["driver", "session"])
def test_a_reading_that_is_cancelled_at_its_end_leaves_nothing_behind(store: Store, has_session: bool) -> None:
    statement, left = text if has_session else str, list[object]()

    async def reads(event: Any, ctx: Any) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(None) as limit, ctx.reading() as given:
                await given.execute(statement("select 1"))
                limit.reschedule(0)
        assert limit.expired()
        outside.set()
        await asyncio.to_thread(gate.wait, HANG_S)
        await writes(await ctx.begin())

    async def writes(given: Any) -> None:
        try:
            await given.execute(statement("delete from stock"))
            left.append(None)
        except Exception as error:
            left.append(error)

    async def other(event: Any, ctx: Any) -> None:
        await writes(ctx.session if has_session else ctx.connection)

    with ExitStack() as stack:
        process, outside = Process(stack, store), threading.Event()
        gate, options = process.gate(), {"connections": 1, "sessions": async_sessionmaker() if has_session else None}
        desks = [process.consumer(reads, effects=True, **options), process.consumer(other, **options)]
        process.send(desks[0], 1)
        assert outside.wait(HANG_S)
        process.send(desks[1], 1)
        until(lambda: any(left) or handled(desks[1]))
        gate.set()
        until(lambda: any(left) or handled(desks[0]))
        assert left == [None, None]


def test_a_lock_that_a_reading_takes_stays_with_its_run(process: Process) -> None:
    outside, gate, answers = threading.Event(), process.gate(), list[bool]()

    def locks(event: Any, ctx: Any) -> None:
        with ctx.reading() as connection:
            connection.execute("select pg_advisory_lock(7)")
        outside.set()
        assert gate.wait(HANG_S)

    def tries(event: Any, ctx: Any) -> None:
        answers.extend(ctx.connection.execute("select pg_try_advisory_xact_lock(7)").fetchone())

    desk, other = process.consumer(locks, effects=True), process.consumer(tries)
    process.send(desk, 1)
    assert outside.wait(HANG_S)
    process.send(other, 1)
    assert until(lambda: answers) == [False]
    gate.set()
    until(lambda: desk.sql("select pg_try_advisory_xact_lock(7)") == [(True,)])


def test_an_extra_connection_in_steady_use_starves_no_other_kind() -> None:
    loans = connection_loans.ConnectionAllocator[str](connection_loans.ConnectionLoanCountLimits(1, 9, 9))
    loans.opened(loans.ask("slow", "plain", connection_loans.ConnectionLoanPurpose.BEGIN, 0.0), "first", 0.0)
    quick = loans.ask("quick", "plain", connection_loans.ConnectionLoanPurpose.BEGIN, 0.0)
    loans.tick(now_s := connection_loans.STARVED_S)
    loans.opened(quick, "extra", now_s)
    other = loans.ask("other", "coroutines", connection_loans.ConnectionLoanPurpose.BEGIN, now_s)
    for _ in range(3):
        loans.give_back(quick, now_s := now_s + connection_loans.STARVED_S / 2)
        quick = loans.ask("quick", "plain", connection_loans.ConnectionLoanPurpose.BEGIN, now_s)
    assert (other.state, len(loans)) == (connection_loans.ConnectionLoanState.LENT, 2)


def paying(process: Process, call: Any, *, is_async: bool = False) -> Desk:
    """Returns a consumer that has been sent one message, for which it calls this once."""

    def plain(event: Any, ctx: Any) -> None:
        ctx.once("pay", lambda key: call(), result=type(None))

    async def coroutine(event: Any, ctx: Any) -> None:
        await ctx.once("pay", lambda key: asyncio.to_thread(call), result=type(None))

    process.send(desk := process.consumer(coroutine if is_async else plain, effects=True, connections=1), 1)
    return desk


def test_a_call_counts_as_running_until_its_result_is_stored(process: Process, waits: Waits) -> None:
    """Else its lease would run out, and its task be cancelled, while it waits for a connection."""
    outside, gate = threading.Event(), process.gate()
    desk = paying(process, lambda: (outside.set(), gate.wait(HANG_S))[0], is_async=True)
    assert outside.wait(HANG_S)
    process.send(process.consumer(waits.handle), 1)
    until(lambda: waits.pids)
    gate.set()
    until(lambda: process.is_waiting(desk))
    with process.workers[desk].in_flight_lock as in_flight:
        [work] = in_flight.unsettled_work()
        work.void = "a failover"
        assert (sum(len(one.effects) for one in in_flight.unsettled_work()), in_flight.must_cancel(work)) == (1, False)
    waits.gate.set()
    until(lambda: desk.rows("state", "effects") == [("completed",)])


def test_a_halted_coroutine_waits_for_no_connection(process: Process, waits: Waits, monkeypatch: pytest.MonkeyPatch) -> None:
    """It could only delete its start marker, and a thousand that queue for that would outlast the stop."""
    monkeypatch.setattr("bothends.engine.worker.slot_permit._HALTED_WAIT_S", 2 * HANG_S)
    outside, gate = threading.Event(), process.gate()
    desk = paying(process, lambda: (outside.set(), gate.wait(HANG_S))[0], is_async=True)
    assert outside.wait(HANG_S)
    process.send(process.consumer(waits.handle), 1)
    until(lambda: waits.pids)
    worker = process.workers[desk]
    with worker.in_flight_lock as in_flight:
        in_flight.halt()
    assert worker._slots.have_ended.wait(HANG_S)
    process.runs[desk].stop()
    assert desk.rows("voided", "runs") == [(True,)]


@pytest.mark.slow
@pytest.mark.parametrize("is_async", [False, True], ids=["threads", "coroutines"])
def test_a_result_outlasts_a_few_refused_connections(process: Process, monkeypatch: pytest.MonkeyPatch, is_async: bool) -> None:
    monkeypatch.setattr("bothends.engine.worker.connection_borrower._FRESH_S", 0.0)
    refusals, method = list[StoreUnavailable](), "connect_async" if is_async else "connect"
    connect, made = getattr(process.store, method), threading.Event()

    def refuse(**options: Any) -> Any:
        if refusals and options["name"] == "bothends handlers":
            raise refusals.pop()
        return connect(**options)

    def call() -> None:
        assert made.wait(HANG_S)
        refusals.extend(StoreUnavailable("too many connections") for _ in range(2))
        cut_all(desk)
        called.set()

    monkeypatch.setattr(process.store, method, refuse)
    called = threading.Event()
    desk = paying(process, call, is_async=is_async)
    made.set()
    assert called.wait(HANG_S)
    until(lambda: handled(desk))
    assert (refusals, desk.rows("state", "effects"), desk.rows("reason", "dead_letters")) == ([], [("completed",)], [])


@pytest.mark.slow
@pytest.mark.parametrize("lost", ["in its statement", "while the runner closes it"])
def test_a_call_that_outlives_its_handler_keeps_no_loan(process: Process, monkeypatch: pytest.MonkeyPatch, lost: str) -> None:
    monkeypatch.setattr("bothends.engine.worker.connection_borrower._FRESH_S", HANG_S)
    tasks, calls, opened, close = list[Any](), asyncio.Event(), asyncio.Event(), PostgresqlAsyncConnection.close

    async def call(key: str) -> bool:
        calls.set()
        return await opened.wait()

    async def handler(event: Any, ctx: Any) -> None:
        tasks.append(asyncio.ensure_future(ctx.once("call", call, result=bool, if_unknown="repeat")))
        await calls.wait()
        if lost == "while the runner closes it":
            await (await ctx.begin()).execute("select pg_advisory_lock(8)")

    async def end_call() -> None:
        opened.set()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def close_slowly(connection: PostgresqlAsyncConnection) -> None:
        if not opened.is_set():
            await end_call()
        await close(connection)

    monkeypatch.setattr(PostgresqlAsyncConnection, "close", close_slowly)
    # As if the time for which a run waits for its calls had passed.
    monkeypatch.setattr("bothends.engine.handling.running.once._pause_while", lambda *_: (yield from ()))
    process.send(desk := process.consumer(handler, effects=True), 1)
    until(lambda: handled(desk))
    until(lambda: not process.workers[desk]._slots._running)
    cut_all(desk)
    asyncio.run_coroutine_threadsafe(end_call(), process.loop).result(HANG_S)
    assert not process.host.lender._lending._lent


def test_after_a_failover_results_are_stored_and_no_call_begins(process: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    """The messages are read again. A new call would count as made then, although lost ones of its key are made after it."""
    monkeypatch.setattr("bothends.engine.worker.connection_borrower._FRESH_S", 0.0)
    gates, waiting, calls, ended = {"0": process.gate(), "1": process.gate()}, list[str](), list[str](), list[str]()

    def handler(event: Any, ctx: Any) -> None:
        def wait(_: object) -> None:
            waiting.append(id)
            assert gates[id].wait(HANG_S)

        if (id := ctx.message.id) in ended:
            return
        try:
            if id == "0":
                ctx.once("pay", wait, result=type(None))
            else:
                wait(None)
            ctx.once("ship", calls.append, result=type(None))
        finally:
            ended.append(id)

    def server() -> Any:
        yield from ()
        return "another"

    desk = process.consumer(handler, effects=True)
    with process.workers[desk].in_flight_lock as in_flight:
        in_flight._positions_in_database = True
    process.send(desk, 2)
    until(lambda: len(waiting) == 2)
    monkeypatch.setattr(process.store.sessions, "server", server)
    cut_all(desk)
    for id, gate in gates.items():
        gate.set()
        until(partial(ended.count, id))
    assert (desk.rows("name, state", "effects"), calls) == ([("pay", "completed")], [])


@pytest.mark.slow
@pytest.mark.parametrize("is_async", [False, True], ids=["threads", "coroutines"])
def test_after_a_failover_no_call_begins_beside_one_that_runs(process: Process, is_async: bool) -> None:
    """The refusal waits for the running call: the end of the handler would leave its outcome unknown."""
    paying, void, paid, calls, ended = threading.Event(), process.gate(), process.gate(), list[str](), list[object]()

    def pay(_: str) -> None:
        paying.set()
        assert paid.wait(HANG_S)

    def plain(event: Any, ctx: Any) -> None:
        with ThreadPoolExecutor(1) as pool:
            pool.submit(ctx.once, "pay", pay, result=type(None))
            assert void.wait(HANG_S)
            try:
                ctx.once("ship", calls.append, result=type(None))
            finally:
                ended.append(paid.is_set())

    async def coroutine(event: Any, ctx: Any) -> None:
        async def ship() -> None:
            assert await asyncio.to_thread(void.wait, HANG_S)
            await ctx.once("ship", calls.append, result=type(None))

        try:
            await asyncio.gather(ctx.once("pay", partial(asyncio.to_thread, pay), result=type(None)), ship())
        finally:
            ended.append(paid.is_set())

    process.send(desk := process.consumer(coroutine if is_async else plain, effects=True), 1)
    assert paying.wait(HANG_S)
    with process.workers[desk].in_flight_lock as in_flight:
        [work] = in_flight.unsettled_work()
        work.void = "a failover"
        in_flight.revoke()
    void.set()
    until(lambda: calls or ("ship", "not_sent") in desk.rows("name, state", "effects"))
    paid.set()
    until(lambda: ended and ("pay", "completed") in desk.rows("name, state", "effects"))
    assert (calls, ended, desk.rows("id", "parked"), desk.rows("reason", "dead_letters")) == ([], [True], [], [])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("calls", "left_s", "least_s", "most_s"),
    [(3, LEASE_S, 0.1, 0.1), (30, LEASE_S, 0.3, 0.3), (30, 0.2, 0.2, 0.2)],
    ids=["a few", "many", "many, until the leases end"],
)
def test_calls_that_wait_for_leases_read_a_hundred_times_a_second_together(
    process: Process, monkeypatch: pytest.MonkeyPatch, calls: int, left_s: float, least_s: float, most_s: float
) -> None:
    """Else those of a killed worker's messages take all connections. Each reading finds ``left_s`` left of its lease."""
    pauses, all_wait, go, read = list[float](), asyncio.Event(), asyncio.Event(), process.store.effects.read

    async def pause(_: object, seconds: float) -> None:
        pauses.append(seconds)
        if len(pauses) == calls:
            all_wait.set()
        await (all_wait if len(pauses) <= calls else go).wait()

    def read_leased(effect: ExternalCallPrimaryKey, **options: Any) -> Any:
        row = yield from read(effect, **options)
        assert go.is_set() or 0 < row.left_s <= LEASE_S
        return row._replace(leased=not go.is_set(), left_s=min(left_s, row.left_s))

    async def handler(event: Any, ctx: Any) -> None:
        await ctx.once("pay", lambda key: None, result=type(None), key="k", if_unknown="repeat")

    monkeypatch.setattr(AsyncHandlerRunner, "pause", pause)
    monkeypatch.setattr(process.store.effects, "read", read_leased)
    desk = process.consumer(handler, effects=True, concurrency=calls)
    process.stack.callback(process.loop.call_soon_threadsafe, go.set)  # before the worker stops
    for id in range(calls):
        effect = ExternalCallPrimaryKey(desk.config.number, "orders", str(id), "pay")
        desk.run(desk.store.effects.start(effect, key="k", worker="dead", lease_s=LEASE_S))
    process.send(desk, calls)
    until(lambda: len(pauses) == 2 * calls)
    assert least_s <= min(pauses[calls:]) <= max(pauses[calls:]) <= most_s
    process.loop.call_soon_threadsafe(go.set)
    until(lambda: handled(desk) == calls)
    assert not process.workers[desk]._shared.config.waiting_calls


def three_beats(desk: Desk) -> None:
    beats = f"select name, beat from {desk.table('sessions')}"
    before = dict(desk.sql(beats))
    [own] = [name for name in before if name.startswith(f"{backends(desk)[0]}@")]
    until(lambda: dict(desk.sql(beats))[own] >= before[own] + 3)


@pytest.mark.slow
def test_a_call_keeps_its_lease_while_the_pulses_connection_is_silent(
    process: Process, monkeypatch: pytest.MonkeyPatch
) -> None:
    calling, gate, silent = threading.Event(), process.gate(), [Sql("select pg_advisory_xact_lock(52001)")]
    desk = paying(process, lambda: (calling.set(), gate.wait(HANG_S))[0])
    process.stack.callback(gate.set)  # before the worker stops
    heartbeats = process.store.sessions.heartbeats

    def once_silent() -> Any:
        if silent:
            yield silent.pop()
        return (yield from heartbeats())

    assert calling.wait(HANG_S)
    with psycopg.connect(process.store.url) as other:
        other.execute("select pg_advisory_xact_lock(52001)")
        monkeypatch.setattr(process.store.sessions, "heartbeats", once_silent)
        until(lambda: not silent)
        before = desk.rows("lease_until", "effects")
        three_beats(desk)
        assert desk.rows("lease_until", "effects") > before
        other.execute(f"lock table {desk.table('effects')}")
        three_beats(desk)
        assert not desk.sql(
            "select 1 from pg_locks l where not granted and relation = cast(:effects as regclass) offset 1",
            effects=desk.table("effects"),
        ), "statements that wait for the table do not pile up"


@pytest.mark.slow
@pytest.mark.parametrize(("locked", "other"), [("blocked_keys", "effects"), ("effects", "blocked_keys")])
def test_a_locked_table_ends_no_lease_in_another(process: Process, locked: str, other: str) -> None:
    calling, gate = threading.Event(), process.gate()

    def handler(event: Any, ctx: Any) -> None:
        if ctx.attempt == 1:
            raise RetryAfter(0.01)
        ctx.once("pay", lambda key: (calling.set(), gate.wait(HANG_S))[0], result=type(None))

    process.send(desk := process.consumer(handler, effects=True), 1)
    process.stack.callback(gate.set)  # before the worker stops
    assert calling.wait(HANG_S)
    with psycopg.connect(process.store.url) as locker:
        locker.execute(f"lock table {desk.table(locked)}")
        waiting = (
            "select 1 from pg_stat_activity where datname = current_database() and wait_event = 'relation' and query like :q"
        )
        until(lambda: desk.sql(waiting, q=f"%update %.{locked} set lease_until%ctid%"))
        before = desk.rows("lease_until", other)
        three_beats(desk)
        assert desk.rows("lease_until", other) > before


@pytest.fixture
def limited(pg_store: Store, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """Returns a function that makes a process whose role has a limit."""
    monkeypatch.setattr(connection_loans, "STARVED_S", 0.0)
    role = f"role_{uuid.uuid4().hex}"
    with closing(pg_store.connect()) as admin, ExitStack() as stack:
        admin.driver.execute(f"create role {role} login in role pg_read_all_data, pg_write_all_data")
        stack.callback(admin.driver.execute, f"drop role {role}")

        def limit(most: int) -> None:
            admin.driver.execute(f"alter role {role} connection limit {most}")

        yield Process(stack, open_store(pg_store.url.replace("postgres@", f"{role}@"))), limit


@pytest.mark.slow
def test_the_limit_of_the_role_is_read_before_it_is_reached(limited: Any) -> None:
    (process, limit), waits = limited, Waits()
    limit(18)
    desks = [process.consumer(waits.handle) for _ in range(6)]
    process.stack.callback(waits.gate.set)
    for desk in desks:
        process.send(desk, 1)
    until(lambda: len(waits.pids) == 4 and sum(map(process.is_waiting, desks)) == 2)
    waits.gate.set()
    until(lambda: sum(map(handled, desks)) == 6)
    assert len(set(waits.pids)) == 4


def test_a_refused_connection_makes_handlers_share_fewer(limited: Any, caplog: pytest.LogCaptureFixture) -> None:
    (process, limit), waits = limited, Waits()
    desk = process.consumer(waits.handle)
    process.stack.callback(waits.gate.set)
    process.send(desk, 2)
    until(lambda: len(waits.pids) == 2)
    limit(1)
    process.send(desk, 6, first=2)
    until(lambda: process.is_waiting(desk))
    waits.gate.set()
    until(lambda: handled(desk) == 8)
    assert len(waits.pids) == 8
    assert {record.event for record in caplog.records} - {"host_connection_refused"} == {"connection_refused"}
