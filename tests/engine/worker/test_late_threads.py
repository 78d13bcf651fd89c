"""A handler that has run past its timeout is interrupted, and a run without a transaction never overlaps its retry."""

from __future__ import annotations

import contextlib
import logging
import operator
import socket
import sys
import threading
import uuid
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest

from bothends import Retry
from bothends.admin import status
from bothends.base.system.interrupts import Interrupted, interrupt
from bothends.brokers.memory import MemoryBroker
from bothends.engine.handling.running.middleware import wrap_in_middleware
from bothends.engine.handling.transactions.verdict import StalledConnectionSide
from bothends.engine.worker import Worker
from bothends.errors import StoreUnavailable
from bothends.stores.rows import ExternalCallPrimaryKey
from bothends.stores.steps import Steps
from tests.engine.worker.conftest import TOPIC, Desk, Placed
from tests.engine.worker.simulated import Stage
from tests.engine.worker.working import Retirement, Run, fast_time, join, publish, real_time, time_out, working
from tests.waiting import HANG_S, until

pytestmark = [fast_time, pytest.mark.parametrize("store", ["sqlite"], indirect=True)]

THRICE = Retry(attempts=3, first_s=0)


@pytest.fixture
def broker(desk: Desk) -> Iterator[MemoryBroker]:
    """Has one message."""
    with contextlib.closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [("1", "a")])
        yield broker


def wait_for_checks(worker: Worker, count: int = 2) -> None:
    """Returns when the clock thread has looked at the worker's only late thread so many more times."""
    [late] = until(lambda: list(worker._slots.abandoned_threads.by_slot.values()))
    for _ in range(count):
        until(lambda before=late.checked_at_s: late.checked_at_s > before)


@pytest.mark.slow
@real_time
@pytest.mark.parametrize("effects", [True, False])
def test_the_line_after_a_late_call_does_not_run(desk: Desk, broker: MemoryBroker, effects: bool) -> None:
    answered, seen = threading.Event(), list[str]()

    def handler(event: Placed, ctx: Any) -> None:
        try:
            seen.append("called")
            answered.wait(HANG_S)
        except Exception:
            seen.append("swallowed")
        seen.append("mailed")

    desk.declare(handler, effects=effects, retry=Retry(attempts=1))
    with working(desk, broker) as worker:
        until(lambda: seen)
        time_out(worker)
        until(lambda: any(late.is_interrupted for late in list(worker._slots.abandoned_threads.by_slot.values())))
        answered.set()
        until(lambda: desk.rows("reason", "dead_letters") and not worker._slots.abandoned_threads.by_slot)
    assert (seen, desk.rows("reason", "dead_letters")) == (["called"], [("handler_timeout",)])


@pytest.mark.slow
@real_time
@pytest.mark.parametrize("place", ["ctx.once", "logging"])
def test_an_interrupt_waits_until_the_thread_is_back_in_its_handler(desk: Desk, broker: MemoryBroker, place: str) -> None:
    answered, seen = threading.Event(), list[str]()

    def call(_: object) -> int:
        seen.append("called")
        answered.wait(HANG_S)
        seen.append("finished")
        return 1

    def handler(event: Placed, ctx: Any) -> None:
        try:
            if place == "logging":
                log = logging.Logger("slow")
                log.addFilter(call)
                log.addHandler(logging.NullHandler())
                log.error("a line")
            with contextlib.suppress(StoreUnavailable):
                ctx.once("charge", call, result=int)
            until(lambda: False)
        except Interrupted:
            seen.append("interrupted")

    desk.declare(handler, effects=True, retry=Retry(attempts=1))
    with working(desk, broker) as worker:
        until(lambda: seen)
        time_out(worker)
        wait_for_checks(worker, 1)
        answered.set()
        until(lambda: not worker._slots.abandoned_threads.by_slot)
    assert seen == ["called", "finished", "interrupted"]


@contextlib.contextmanager
def interrupted_in_a_read(desk: Desk, clean_up: Callable[[], object] = lambda: None) -> Iterator[None]:
    """Within the block an interrupt is pending for a handler that waits in a system call. That call fails afterwards."""
    near, far = socket.socketpair()
    near.send(b"unread, so that closing the other end is an error")
    (reads := threading.Lock()).acquire()
    # Without a bytecode between these two calls, no other thread runs before the read has begun.
    desk.declare(lambda event: list(map(operator.call, [reads.release, partial(near.recv, 1)])))
    handler = wrap_in_middleware(desk.config, next(iter(desk.consumer.handlers.values())))

    def run() -> None:
        with contextlib.suppress(Interrupted):
            try:
                handler(None, None)
            finally:
                clean_up()

    (thread := threading.Thread(target=run)).start()
    with near, far:
        assert reads.acquire(timeout=HANG_S)
        assert interrupt(thread.ident)
        yield
        far.close()
        join(thread)


@real_time
def test_an_interrupt_is_not_left_for_the_workers_clean_up(desk: Desk) -> None:
    errors = list[type]()
    with interrupted_in_a_read(desk, lambda: errors.append(sys.exc_info()[0])):
        pass
    assert errors == [Interrupted]


@real_time
def test_a_pending_interrupt_does_not_hold_up_threads_under_a_profiler(desk: Desk) -> None:
    has_run = threading.Event()
    with interrupted_in_a_read(desk):
        threading.Thread(target=lambda: (sys.setprofile(lambda *_: None), has_run.set()), daemon=True).start()
        assert has_run.wait(HANG_S)


class Hanging:
    """A handler whose attempt number ``hangs_in`` waits for ``may_end`` if its key is ``a``. Earlier attempts fail."""

    def __init__(self, desk: Desk, hangs_in: int = 1) -> None:
        self.may_end, self.seen = threading.Event(), list[str]()

        def handler(event: Placed, ctx: Any) -> None:
            if event.order == "a" and ctx.attempt < hangs_in:
                raise ValueError
            self.seen.append(f"{event.order}{ctx.attempt}")
            if event.order == "a" and ctx.attempt == hangs_in:
                self.may_end.wait(10 * HANG_S)
                self.seen.append("ended")

        desk.declare(handler, effects=True, timeout_s=1, concurrency=2, retry=THRICE)


def test_a_retry_waits_for_the_late_thread_and_other_keys_do_not(desk: Desk, broker: MemoryBroker) -> None:
    handler, retirement = Hanging(desk), Retirement()
    with working(desk, broker, retire_process=retirement) as worker:
        wait_for_checks(worker, 10)
        publish(broker, desk, [("2", "b")])
        until(lambda: "b1" in handler.seen)
        handler.may_end.set()
        until(lambda: "a2" in handler.seen)
    assert (handler.seen, retirement.is_asked) == (["a1", "b1", "ended", "a2"], False)


@pytest.mark.slow
@pytest.mark.parametrize("attempt", [1, 2])
def test_a_process_that_retires_keeps_the_retry_from_other_workers(desk: Desk, broker: MemoryBroker, attempt: int) -> None:
    handler, retirement = Hanging(desk, attempt), Retirement()
    old = Run(desk, broker, retire_process=retirement, lease_s=4)
    until(lambda: desk.rows("attempts", "parked") == [(attempt,)])
    old.ask_to_stop()
    with working(desk, broker, lease_s=4):
        threading.Event().wait(20)  # five leases of simulated time
        handler.may_end.set()
        until(lambda: len(handler.seen) == 3)
    old.stop()
    assert (handler.seen, retirement.is_asked) == ([f"a{attempt}", "ended", f"a{attempt + 1}"], True)


@pytest.mark.slow
@pytest.mark.parametrize("retire_process", [None, lambda: False], ids=["under running()", "beside its predecessor"])
def test_where_the_process_cannot_retire_the_message_is_dead(desk: Desk, broker: MemoryBroker, retire_process: Any) -> None:
    handler = Hanging(desk)
    with working(desk, broker, retire_process=retire_process):
        until(lambda: desk.rows("id", "dead_letters") or len(handler.seen) > 1)
    assert (handler.seen, desk.rows("reason, attempts", "dead_letters")) == (["a1"], [("handler_timeout", 1)])
    assert "its thread has not ended" in desk.rows("error", "dead_letters")[0][0]


def test_on_dead_is_not_called_while_the_run_may_still_succeed(desk: Desk, broker: MemoryBroker) -> None:
    handler = Hanging(desk)
    desk.consumer.on_dead(Placed)(lambda event, ctx, failure: handler.seen.append("on_dead"))
    with working(desk, broker):
        until(lambda: desk.rows("id", "dead_letters"))
    assert handler.seen == ["a1"]


@pytest.mark.slow
@pytest.mark.parametrize("if_unknown", ["repeat", "look up"])
def test_a_retry_waits_for_a_call_of_once_and_its_process_does_not_retire(
    desk: Desk, broker: MemoryBroker, if_unknown: str
) -> None:
    """The end of the process would tear the call off, between a debit and a credit perhaps."""
    retirement, may_end, seen = Retirement(), threading.Event(), list[str]()

    def transfer(key: str) -> bool:
        seen.append("call")
        return may_end.wait(10 * HANG_S)

    def handler(event: Placed, ctx: Any) -> None:
        policy = (lambda key: seen.append("look up")) if if_unknown == "look up" else if_unknown
        ctx.once("transfer", transfer, result=bool, if_unknown=policy)

    desk.declare(handler, effects=True, timeout_s=1, retry=THRICE)
    with working(desk, broker, retire_process=retirement, lease_s=4) as worker:
        until(lambda: len(seen) > 1 or desk.rows("id", "dead_letters") or desk.run(status_of(desk))["stalled_by"])
        assert (seen, desk.rows("attempts", "parked"), retirement.is_asked) == (["call"], [(1,)], False)
        effect = ExternalCallPrimaryKey(desk.config.number, "orders", "1", "transfer")
        assert desk.run(desk.store.effects.read(effect, worker="another", lease_s=4)).leased
        may_end.set()
        until(lambda: not desk.rows("id", "parked"))
        assert (worker._in_flight.stalls(), retirement.is_asked) == ([], False)
    assert (seen, desk.rows("id", "dead_letters")) == (["call"], [])


def status_of(desk: Desk) -> Steps[Any]:
    return next(row for row in (yield from status.consumer_status(desk.store.admin)) if row["consumer"] == desk.consumer.name)


def test_a_call_of_once_that_never_ends_retires_its_process_at_last(
    desk: Desk, broker: MemoryBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bothends.engine.worker.abandoned_threads.CALL_GRACE_S", 8.0)
    retirement, may_end = Retirement(), threading.Event()

    def handler(event: Placed, ctx: Any) -> None:
        ctx.once("transfer", lambda key: may_end.wait(10 * HANG_S), result=bool)

    desk.declare(handler, effects=True, timeout_s=1, retry=THRICE)
    with working(desk, broker, retire_process=retirement, lease_s=4):
        until(lambda: retirement.is_asked)
        may_end.set()


def test_the_clock_thread_waits_for_no_log_handler(desk: Desk, broker: MemoryBroker, monkeypatch: pytest.MonkeyPatch) -> None:
    logged, may_go_on = threading.Event(), threading.Event()
    monkeypatch.setattr("bothends.engine.worker.slots._log.error", lambda *_, **__: (logged.set(), may_go_on.wait(10 * HANG_S)))
    Hanging(desk)
    with working(desk, broker) as worker:
        assert logged.wait(HANG_S)
        try:
            wait_for_checks(worker)
        finally:
            may_go_on.set()


@pytest.mark.slow
def test_a_silent_database_uses_no_grace_and_excuses_no_stuck_run(
    desk: Desk, broker: MemoryBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    handler, is_silent = Hanging(desk), [True]

    def watch(_: object) -> Callable[[], StalledConnectionSide]:
        found = StalledConnectionSide.DATABASE if is_silent else StalledConnectionSide.NONE
        return lambda: found

    monkeypatch.setattr("bothends.engine.worker.clock_thread.DatabaseClock.watch_for_silence", watch)
    with working(desk, broker) as worker:
        wait_for_checks(worker, 50)
        assert desk.rows("id", "dead_letters") == []
        is_silent.clear()
        until(lambda: desk.rows("id", "dead_letters") or len(handler.seen) > 1)
    assert handler.seen == ["a1"]


@pytest.mark.slow
def test_a_consumer_with_too_many_stuck_threads_can_retire(desk: Desk, broker: MemoryBroker) -> None:
    """With ``at_most_once`` it would wait without end until it has run the messages that it has fetched."""
    desk.declare(lambda event: threading.Event().wait(10 * HANG_S), timeout_s=1, concurrency=1, at_most_once=True)
    publish(broker, desk, [(f"m{number}", "a") for number in range(30)])
    with working(desk, broker, retire_process=Retirement()) as worker:
        until(worker.problem)
        worker.retire()
        until(worker._slots.have_ended.is_set)
    assert Stage.current.errors.pop().startswith("too_many_handlers_stuck")
