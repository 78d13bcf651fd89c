"""An abandoned thread goes on for a moment, beside the thread that ends its session and takes over its work."""

from __future__ import annotations

import sqlite3
import threading
import uuid
from collections.abc import Iterator
from contextlib import closing
from operator import methodcaller
from typing import Any

import pytest

from bothends import Retry
from bothends.brokers.memory import MemoryBroker
from bothends.engine.handling.running.runner_connections import RunAndCommitFencingCheck
from bothends.engine.handling.transactions.commands import Released, ThreadAbandoned
from bothends.errors import StoreUnavailable
from bothends.stores.guard import Guard
from bothends.stores.sqlite.guard import GuardedSqliteConnection
from tests.engine.worker.conftest import TOPIC, Desk, Placed
from tests.engine.worker.working import join, publish, return_when_abandoned, session_is_over, time_out, working
from tests.waiting import HANG_S, until

ONCE = {"retry": Retry(attempts=1), "timeout_s": HANG_S, "concurrency": 1}


@pytest.fixture(autouse=True)
def _without_interrupts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Handlers go on after their timeout, as on a Python without ctypes, and nobody waits for them."""
    monkeypatch.setattr("bothends.base.system.interrupts._request", None)
    monkeypatch.setattr("bothends.engine.worker.abandoned_threads._GRACE_S", 0.0)


@pytest.fixture
def broker(desk: Desk) -> Iterator[MemoryBroker]:
    """Has one message."""
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [("1", "a")])
        yield broker


class Stuck:
    """Makes a handler wait for ``may_return``."""

    def __init__(self, may_return: threading.Event | None = None) -> None:
        self.may_return = may_return or threading.Event()
        self.thread: threading.Thread | None = None

    def wait(self) -> None:
        self.thread = threading.current_thread()
        assert self.may_return.wait(HANG_S)

    def time_out(self, desk: Desk, worker: Any) -> None:
        """Returns when the message is dead."""
        until(lambda: self.thread)
        time_out(worker)
        assert until(lambda: desk.rows("reason", "dead_letters")) == [("handler_timeout",)]

    def end(self) -> None:
        self.may_return.set()
        join(self.thread)


@pytest.mark.slow
@pytest.mark.parametrize("first", [True, False], ids=["before its successor begins", "afterwards"])
def test_a_handler_that_returns_too_late_leaves_no_effect_and_no_start_marker(
    desk: Desk,
    broker: MemoryBroker,
    monkeypatch: pytest.MonkeyPatch,
    first: bool,
) -> None:
    stuck = Stuck(return_when_abandoned(monkeypatch) if first else None)
    desk.declare(lambda event, ctx: (desk.note(ctx), stuck.wait()), **ONCE)
    with working(desk, broker) as worker:
        stuck.time_out(desk, worker)
        stuck.end()
    assert (desk.rows("messages", "runs"), desk.effects()) == ([], [])


def test_the_log_names_the_attempt_that_hung(desk: Desk, broker: MemoryBroker, caplog: pytest.LogCaptureFixture) -> None:
    stuck = Stuck()
    desk.declare(lambda event, ctx: stuck.wait(), **ONCE)
    with working(desk, broker) as worker:
        stuck.time_out(desk, worker)
        stuck.end()
    assert [" attempt=1 " in line for line in caplog.messages if "handler_abandoned" in line] == [True]


@pytest.mark.parametrize("first", [True, False], ids=["before its successor begins", "afterwards"])
def test_a_handler_that_a_stop_has_cut_off_leaves_no_start_marker_and_is_not_charged(
    desk: Desk,
    broker: MemoryBroker,
    monkeypatch: pytest.MonkeyPatch,
    first: bool,
) -> None:
    """The next worker would take its message for the cause of a crash."""
    stuck = Stuck(return_when_abandoned(monkeypatch) if first else None)
    desk.declare(lambda event, ctx: (desk.note(ctx), stuck.wait()), **ONCE)
    with working(desk, broker, stop_timeout_s=0.1) as worker:
        until(lambda: stuck.thread)
    assert worker._slots.have_ended.wait(HANG_S)
    until(lambda: not desk.run(desk.store.inbox.open_runs(desk.config.number, "the next worker")))
    stuck.end()
    assert (desk.rows("id", "dead_letters"), desk.rows("id", "parked"), desk.effects()) == ([], [], [])


@pytest.mark.slow
@pytest.mark.parametrize("first", [True, False], ids=["before its session is ended", "afterwards"])
@pytest.mark.parametrize("what", ["a statement", "once", "begin"])
def test_the_guard_refuses_a_handler_whose_work_was_taken(
    desk: Desk,
    broker: MemoryBroker,
    monkeypatch: pytest.MonkeyPatch,
    what: str,
    first: bool,
) -> None:
    stuck, calls, errors = Stuck(return_when_abandoned(monkeypatch) if first else None), list[str](), list[type]()

    def handler(event: Placed, ctx: Any) -> None:
        stuck.wait()
        try:
            if what == "once":
                ctx.once("charge", lambda key: calls.append(key) or 1, result=int)
            elif what == "begin":
                ctx.begin()
            else:
                desk.note(ctx)
        except Exception as error:
            errors.append(type(error))

    desk.declare(handler, effects=what != "a statement", **ONCE)
    with working(desk, broker) as worker:
        stuck.time_out(desk, worker)
        stuck.end()
    assert errors == [Released if what == "begin" else StoreUnavailable]
    assert (calls, desk.effects(), desk.rows("state", "effects")) == ([], [], [])


@pytest.mark.parametrize(
    "use",
    [
        next,
        methodcaller("fetchone"),
        methodcaller("fetchmany"),
        methodcaller("fetchall"),
        methodcaller("execute", "select 1"),
    ],
    ids=["next", "fetchone", "fetchmany", "fetchall", "execute"],
)
def test_a_cursor_from_before_the_cut_of_sqlite_says_why_it_fails_and_can_be_closed(use: Any) -> None:
    driver = sqlite3.connect(":memory:", factory=GuardedSqliteConnection)
    with closing(driver.execute("values (1), (2)")) as cursor:
        driver.cut()
        with pytest.raises(StoreUnavailable, match="has abandoned the connection"):
            use(cursor)


@pytest.mark.parametrize("store", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))], indirect=True)
def test_the_server_ends_the_session_and_only_the_abandoned_thread_closes_its_connection(
    desk: Desk,
    broker: MemoryBroker,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Another thread could hit a socket that has got the same number meanwhile."""
    stuck, given, closed, close = Stuck(), list[Any](), list[Any](), Guard.close

    def handler(event: Placed, ctx: Any) -> None:
        given.extend((ctx.connection, ctx.connection.info.backend_pid))
        stuck.wait()

    monkeypatch.setattr(Guard, "close", lambda driver: (closed.append((driver, threading.current_thread())), close(driver)))
    desk.declare(handler, **ONCE)
    with working(desk, broker) as worker:
        stuck.time_out(desk, worker)
        driver, pid = given
        until(lambda: session_is_over(desk, pid))
        assert not driver.closed
        stuck.end()
        assert driver.closed
    assert [thread for one, thread in closed if one is driver] == [stuck.thread]


def is_open(driver: sqlite3.Connection) -> bool:
    try:
        return driver.total_changes >= 0
    except sqlite3.ProgrammingError:
        return False


class Ending(RunAndCommitFencingCheck):
    """Lets a test end the runner's session. The guard is not told, so only the cut protects."""

    def __init__(self, desk: Desk) -> None:
        self._desk, self._ended = desk, False

    def connected(self, guard: Guard, driver: object) -> Any:
        self._session = yield from self._desk.store.sessions.open(driver, HANG_S)

    def end(self) -> None:
        self._ended = True
        self._desk.run(self._desk.store.sessions.end(self._session))

    def leave(self) -> bool:
        return not self._ended


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_a_write_between_the_rollback_and_the_closing_of_sqlite_is_not_committed(
    desk: Desk,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Without a transaction it would be committed at once, and again by the message's next run."""
    rolled_back, has_tried = threading.Event(), threading.Event()

    class Awaited:
        """A statement that waits for its turn has tried too."""

        def __init__(self) -> None:
            self.lock = threading.RLock()
            self.acquire, self.release = self.lock.acquire, self.lock.release

        def __enter__(self) -> None:
            if not self.acquire(blocking=False):
                has_tried.set()
                self.acquire()

        def __exit__(self, *reason: object) -> None:
            self.release()

    def handler(event: Placed, ctx: Any) -> None:
        ctx.connection.statement_lock = Awaited()
        cutting.start()
        assert rolled_back.wait(HANG_S)
        try:
            desk.note(ctx)
        finally:
            has_tried.set()
            cutting.join()

    def rollback(driver: GuardedSqliteConnection) -> None:
        sqlite3.Connection.rollback(driver)
        rolled_back.set()
        has_tried.wait(20)

    monkeypatch.setattr(GuardedSqliteConnection, "rollback", rollback)
    runner = desk.declare(handler).runner(permit=Ending(desk))
    cutting = threading.Thread(target=runner.permit.end)
    with closing(runner), pytest.raises(ThreadAbandoned):
        desk.deliver(desk.record("1"), runner=runner)
    assert has_tried.is_set()
    assert desk.effects() == []


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_a_write_that_was_allowed_before_the_thread_was_abandoned_is_not_committed(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The handler goes on when the other thread waits for its statement, or else when that has rolled back."""
    may_write, has_tried, before = threading.Event(), threading.Event(), GuardedSqliteConnection.check_statement

    class Awaited:
        def __init__(self) -> None:
            self.lock = threading.RLock()
            self.release = self.lock.release

        def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
            if threading.current_thread() is cutting:
                may_write.set()
            return self.lock.acquire(blocking)

        __enter__ = acquire

        def __exit__(self, *reason: object) -> None:
            self.release()

    def handler(event: Placed, ctx: Any) -> None:
        ctx.connection.statement_lock = Awaited()
        try:
            desk.note(ctx)
        finally:
            has_tried.set()
            cutting.join()

    def held(driver: GuardedSqliteConnection, text: str) -> None:
        before(driver, text)
        if text.startswith("insert into log"):
            cutting.start()
            assert may_write.wait(HANG_S)

    def rollback(driver: GuardedSqliteConnection) -> None:
        sqlite3.Connection.rollback(driver)
        may_write.set()
        has_tried.wait(20)

    monkeypatch.setattr(GuardedSqliteConnection, "check_statement", held)
    monkeypatch.setattr(GuardedSqliteConnection, "rollback", rollback)
    runner = desk.declare(handler).runner(permit=Ending(desk))
    cutting = threading.Thread(target=runner.permit.end)
    with closing(runner), pytest.raises(ThreadAbandoned):
        desk.deliver(desk.record("1"), runner=runner)
    assert may_write.is_set()
    assert desk.effects() == []


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_sqlite_is_not_closed_while_another_thread_rolls_it_back(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    """The rollback runs without the interpreter's lock, and would use memory that has been freed."""
    runner = desk.declare(lambda event, ctx: None).runner(permit=Ending(desk))
    waits_or_has_closed, was_open = threading.Event(), list[bool]()
    runner.connect()
    lock = threading.RLock()

    class Awaited:
        def __enter__(self) -> None:
            if threading.current_thread() is owner:
                waits_or_has_closed.set()
            lock.acquire()

        def __exit__(self, *reason: object) -> None:
            lock.release()

    def close() -> None:
        runner.close()
        waits_or_has_closed.set()

    def rollback(driver: GuardedSqliteConnection) -> None:
        owner.start()
        waits_or_has_closed.wait(20)
        was_open.append(is_open(driver))

    owner = threading.Thread(target=close)
    monkeypatch.setattr(runner.attached.guard, "_cut_lock", Awaited())
    monkeypatch.setattr(GuardedSqliteConnection, "rollback", rollback)
    runner.permit.end()
    owner.join()
    assert was_open == [True]


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_a_handler_that_is_stuck_amid_the_rows_of_a_query_keeps_no_lock_on_sqlite(desk: Desk) -> None:
    """Its successor could write nothing until the handler ends."""
    could_write = []

    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        for _ in ctx.connection.execute("select name from sqlite_master"):
            runner.permit.end()
            desk.sql("pragma busy_timeout = 0")
            could_write.append(desk.sql("delete from stock where sku = 'none'") == [])
            break

    with closing(desk.declare(handler).runner(permit=Ending(desk))) as runner, pytest.raises(ThreadAbandoned):
        desk.deliver(desk.record("1"), runner=runner)
    assert could_write == [True]
    assert desk.effects() == []


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
@pytest.mark.parametrize("where", ["a generator of rows", "a function of SQL"])
def test_a_handler_that_is_stuck_within_a_statement_commits_nothing(
    desk: Desk,
    monkeypatch: pytest.MonkeyPatch,
    where: str,
) -> None:
    """Closing SQLite under that statement crashed the process."""
    was_open = []

    def hang() -> str:
        (cutting := threading.Thread(target=runner.permit.end)).start()
        cutting.join(20)
        was_open.append(is_open(runner.connection.driver))
        return "after"

    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        if where == "a generator of rows":
            ctx.connection.executemany("insert into log (id) values (?)", ((make(),) for make in (str, hang)))
        else:
            ctx.connection.create_function("hang", 0, hang)
            ctx.connection.execute("insert into log (id) values (hang())")

    monkeypatch.setattr("bothends.stores.sqlite.guard._INTERRUPTED_S", 0.0)
    with closing(desk.declare(handler).runner(permit=Ending(desk))) as runner, pytest.raises(ThreadAbandoned):
        desk.deliver(desk.record("1"), runner=runner)
    assert was_open == [where == "a function of SQL"], "only a function keeps the file locked until it returns"
    assert desk.effects() == []


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_ending_a_session_of_sqlite_that_its_owner_has_closed_does_nothing(desk: Desk) -> None:
    permit = Ending(desk)
    old = desk.declare(lambda event, ctx: desk.note(ctx)).runner(permit=permit)
    old.connect()
    guard = old.attached.guard
    old.close()
    with closing(desk.runner(permit=Ending(desk))) as new:
        new.connect()
        permit.end()
        assert guard is not new.attached.guard
        assert desk.deliver(desk.record("1"), runner=new) == ["processed"]
