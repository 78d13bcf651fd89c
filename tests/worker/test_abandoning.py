"""A thread that is given up goes on for a moment, beside the threads that cut its connection and take over its work."""

from __future__ import annotations

import os
import socket
import sqlite3
import threading
import uuid
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from bothends.brokers.memory import MemoryBroker
from bothends.errors import StoreUnavailable
from bothends.handling.transactions.batch import Batch
from bothends.handling.transactions.commands import Released
from bothends.stores.sqlite.guard import GuardedSqlite
from bothends.worker.handler_thread import HandlerThread
from tests.waiting import HANG_S, until
from tests.worker.conftest import TOPIC, Desk, Placed
from tests.worker.working import publish, working


@pytest.fixture
def broker(desk: Desk) -> Iterator[MemoryBroker]:
    """Has one message."""
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [("1", "a")])
        yield broker


def test_a_thread_that_ends_before_its_work_is_copied_leaves_no_start_marker(
    desk: Desk, broker: MemoryBroker, monkeypatch: pytest.MonkeyPatch,
) -> None:
    may_return, threads, successor = threading.Event(), list[threading.Thread](), Batch.successor

    def handler(event: Placed, ctx: Any) -> None:
        threads.append(threading.current_thread())
        may_return.wait(20)

    def late(batch: Batch, *arguments: Any) -> Batch:
        until(lambda: bool(threads))
        may_return.set()
        threads[0].join(20)
        return successor(batch, *arguments)

    monkeypatch.setattr(Batch, "successor", late)
    desk.declare(handler, at_most_once=True, timeout_s=0.2)
    with working(desk, broker):
        until(lambda: bool(desk.rows("id", "dead_letters")))
    assert desk.rows("messages", "runs") == []


def test_the_log_names_the_attempt_that_hung(desk: Desk, broker: MemoryBroker, caplog: pytest.LogCaptureFixture) -> None:
    may_return = threading.Event()
    desk.declare(lambda event, ctx: may_return.wait(20), at_most_once=True, timeout_s=0.2)
    with working(desk, broker):
        until(lambda: bool(desk.rows("id", "dead_letters")))
        may_return.set()
    assert [" attempt=1 " in line for line in caplog.messages if "handler_abandoned" in line] == [True]


def test_a_handler_that_ends_after_a_stop_has_cut_it_off_leaves_no_start_marker(
    desk: Desk, broker: MemoryBroker, monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The next worker would take its message for the cause of a crash."""
    began, may_return, give_up = threading.Event(), threading.Event(), HandlerThread.give_up

    def handler(event: Placed, ctx: Any) -> None:
        began.set()
        may_return.wait(20)

    def give_up_and_wait(thread: HandlerThread) -> None:
        give_up(thread)
        may_return.set()
        assert thread.join(HANG_S)

    monkeypatch.setattr(HandlerThread, "give_up", give_up_and_wait)
    desk.declare(handler, concurrency=1)
    with working(desk, broker, stop_timeout_s=0.1):
        assert began.wait(HANG_S)
    until(lambda: not desk.run(desk.store.inbox.open_runs(desk.config.number, "the next worker")))


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_a_write_between_the_rollback_and_the_closing_of_sqlite_is_not_committed(
    desk: Desk, monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Without a transaction it would be committed at once, and again by the message's next run."""
    rolled_back, has_tried = threading.Event(), threading.Event()

    def handler(event: Placed, ctx: Any) -> None:
        cutting.start()
        assert rolled_back.wait(HANG_S)
        try:
            desk.note(ctx)
        finally:
            has_tried.set()
            cutting.join()

    def rollback(driver: GuardedSqlite) -> None:
        sqlite3.Connection.rollback(driver)
        rolled_back.set()
        has_tried.wait(20)

    monkeypatch.setattr(GuardedSqlite, "rollback", rollback)
    runner = desk.declare(handler).runner()
    cutting = threading.Thread(target=runner.abandon)
    with closing(runner), pytest.raises((Released, StoreUnavailable)):
        desk.deliver(desk.record("1"), runner=runner)
    assert has_tried.is_set()
    assert desk.effects() == []


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_nor_is_a_write_that_had_been_allowed_already(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    """The handler goes on when the other thread waits for its statement, or else when that has rolled back."""
    may_write, has_tried, before = threading.Event(), threading.Event(), GuardedSqlite.before

    class Awaited:
        def __init__(self) -> None:
            self.lock = threading.RLock()
            self.release = self.lock.release

        def acquire(self, timeout: float = -1) -> bool:
            if threading.current_thread() is cutting:
                may_write.set()
            return self.lock.acquire()

        __enter__ = acquire

        def __exit__(self, *reason: object) -> None:
            self.release()

    def handler(event: Placed, ctx: Any) -> None:
        ctx.connection.turn = Awaited()
        try:
            desk.note(ctx)
        finally:
            has_tried.set()
            cutting.join()

    def held(driver: GuardedSqlite, text: str) -> None:
        before(driver, text)
        if text.startswith("insert into log"):
            cutting.start()
            assert may_write.wait(HANG_S)

    def rollback(driver: GuardedSqlite) -> None:
        sqlite3.Connection.rollback(driver)
        may_write.set()
        has_tried.wait(20)

    monkeypatch.setattr(GuardedSqlite, "before", held)
    monkeypatch.setattr(GuardedSqlite, "rollback", rollback)
    runner = desk.declare(handler).runner()
    cutting = threading.Thread(target=runner.abandon)
    with closing(runner), pytest.raises((Released, StoreUnavailable)):
        desk.deliver(desk.record("1"), runner=runner)
    assert may_write.is_set()
    assert desk.effects() == []


@pytest.mark.parametrize("store", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))], indirect=True)
def test_a_socket_that_got_the_number_of_a_closed_connection_is_not_cut(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    """The abandoned thread closes its connection just as that is to be cut. The next socket may be its successor's."""
    runner, dup = desk.declare(lambda event, ctx: None).runner(), os.dup
    runner.connect()
    other, peer = socket.socketpair()

    def late(number: int) -> int:
        runner.close()
        return dup(other.fileno())

    with other, peer:
        with monkeypatch.context() as patched:
            patched.setattr(os, "dup", late)
            runner.abandon()
        assert runner.connection is None
        other.sendall(b"still open")


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_sqlite_is_not_closed_while_another_thread_rolls_it_back(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    """The rollback runs without the interpreter's lock, and would use memory that has been freed."""
    runner, waits_or_has_closed, was_open = desk.declare(lambda event, ctx: None).runner(), threading.Event(), list[bool]()
    runner.connect()
    connection, lock = runner.connection, threading.RLock()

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

    def rollback(driver: GuardedSqlite) -> None:
        owner.start()
        waits_or_has_closed.wait(20)
        was_open.append(connection.usable())

    owner = threading.Thread(target=close)
    monkeypatch.setattr(runner, "_cutting", Awaited(), raising=False)
    monkeypatch.setattr(GuardedSqlite, "rollback", rollback)
    runner.abandon()
    owner.join()
    assert was_open == [True]


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_a_handler_that_is_stuck_amid_the_rows_of_a_query_keeps_no_lock_on_sqlite(desk: Desk) -> None:
    """Its successor could write nothing until the handler ends."""
    could_write = []

    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        for _ in ctx.connection.execute("select name from sqlite_master"):
            runner.abandon()
            desk.sql("pragma busy_timeout = 0")
            could_write.append(desk.sql("delete from stock where sku = 'none'") == [])
            break

    with closing(desk.declare(handler).runner()) as runner, pytest.raises((Released, StoreUnavailable)):
        desk.deliver(desk.record("1"), runner=runner)
    assert could_write == [True]
    assert desk.effects() == []


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
@pytest.mark.parametrize("where", ["a generator of rows", "a function of SQL"])
def test_a_handler_that_is_stuck_within_a_statement_commits_nothing(
    desk: Desk, monkeypatch: pytest.MonkeyPatch, where: str,
) -> None:
    """Closing SQLite under that statement crashed the process."""
    was_open = []

    def hang() -> str:
        (cutting := threading.Thread(target=runner.abandon)).start()
        cutting.join(20)
        was_open.append(runner.connection.usable())
        return "after"

    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        if where == "a generator of rows":
            ctx.connection.executemany("insert into log (id) values (?)", ((make(),) for make in (str, hang)))
        else:
            ctx.connection.create_function("hang", 0, hang)
            ctx.connection.execute("insert into log (id) values (hang())")

    monkeypatch.setattr("bothends.stores.sqlite.guard._INTERRUPTED_S", 0.0)
    with closing(desk.declare(handler).runner()) as runner, pytest.raises((Released, StoreUnavailable)):
        desk.deliver(desk.record("1"), runner=runner)
    assert was_open == [where == "a function of SQL"], "only a function keeps the file locked until it returns"
    assert desk.effects() == []
