"""A worker on a thread, and what its tests wait for."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import pytest

from bothends.brokers.contract import Broker, Outgoing
from bothends.engine.worker import Worker
from bothends.engine.worker.maintenance import ConsumerMaintenance
from bothends.engine.worker.slot import HandlerSlot
from bothends.engine.worker.slots import HandlerRunScheduler
from bothends.engine.worker.suspect_isolation import CrashSuspectIsolation
from bothends.explorer.world.clock import install_sqlite_clock
from bothends.features import wiring
from bothends.message import RecordPosition
from tests.engine.models.simulation import SimulatedStore
from tests.engine.worker.conftest import LEASE_S, TOPIC, Desk
from tests.engine.worker.simulated import Stage
from tests.waiting import HANG_S, until

fast_time = pytest.mark.usefixtures("_fast_time")
"""Workers run on simulated time if the test needs no server, and with short pauses if it does."""
real_time = pytest.mark.usefixtures("_real_time")
"""Takes a test out of its module's ``fast_time``."""


def join(thread: threading.Thread) -> None:
    thread.join(HANG_S)
    assert not thread.is_alive()


def session_is_over(desk: Desk, pid: int) -> bool:
    return not desk.sql("select pid from pg_stat_activity where pid = :pid", pid=pid)


def time_out(worker: Worker) -> None:
    """Makes the deadline of each running synchronous handler due."""
    with worker.in_flight_lock as in_flight:
        for work in in_flight.unsettled_work():
            work.deadline_s = 0.0
        worker.host.clock_thread.check_by(0.0)


def return_when_abandoned(monkeypatch: pytest.MonkeyPatch) -> threading.Event:
    """Returns an event that is set when a handler's work was taken from it. Its thread ends before the next one begins,
    and before its session is ended."""
    may_return, has_returned, abandon, fail = (
        threading.Event(),
        threading.Event(),
        HandlerSlot.abandon,
        HandlerRunScheduler._fail,
    )

    def abandon_late(slot: HandlerSlot) -> None:
        may_return.set()
        assert has_returned.wait(HANG_S)
        abandon(slot)

    monkeypatch.setattr(HandlerSlot, "abandon", abandon_late)
    monkeypatch.setattr(HandlerRunScheduler, "_fail", lambda *arguments: (fail(*arguments), has_returned.set()))
    monkeypatch.setattr(ConsumerMaintenance, "_end_abandoned_sessions", lambda maintenance: None)
    return may_return


class Retirement:
    """Stands for a supervised process that may retire. It is a worker's ``retire_process``."""

    is_asked = False

    def __call__(self) -> bool:
        self.is_asked = True
        return True


def move_loop_clock(seconds: float) -> None:
    """The running event loop's timeouts come so much nearer."""
    loop = asyncio.get_running_loop()
    before = loop.time
    loop.time = lambda: before() + seconds


def publish(broker: Broker, desk: Desk, messages: Sequence[tuple[str, str | None]], topic: str = TOPIC) -> None:
    publisher = broker.publisher("test")
    records = [desk.record(id, order, body=f'{{"order":"{order}"}}'.encode()) for id, order in messages]
    publisher.send(1, [Outgoing(topic, r.key, r.value, list(r.headers)) for r in records])
    reports = until(lambda: publisher.poll(HANG_S))
    assert reports[0].failures == {}
    publisher.close(HANG_S)


class Run:
    """One ``Worker.run``: a simulated process if the test has simulated time, else a thread. Neither its lease nor its time
    to stop runs out, unless the test gives a shorter one."""

    def __init__(self, desk: Desk, broker: Broker, *, stop_timeout_s: float = HANG_S, **options: Any) -> None:
        self._stop, self._ready = threading.Event(), threading.Event()
        self._stop_timeout_s = stop_timeout_s
        self.error: BaseException | None = None
        options.setdefault("lease_s", LEASE_S)
        options.setdefault("features", wiring)
        if (stage := Stage.current) is None:
            self.worker = Worker(desk.consumer, desk.store, broker, **options)
            self._thread = threading.Thread(target=self._target, daemon=True)
            self._thread.start()
        else:
            install_sqlite_clock(desk.connection.driver, stage.clock)
            self.worker = Worker(
                desk.consumer, SimulatedStore(desk.store, stage), broker, isolation=CrashSuspectIsolation(), **options
            )
            [self._thread] = stage.start("worker", lambda _: self._target()).threads
        assert self._ready.wait(HANG_S)

    def _target(self) -> None:
        try:
            self.worker.run(self._stop, self._ready, stop_timeout_s=self._stop_timeout_s)
        except BaseException as error:
            self.error = error
            self._ready.set()

    def ask_to_stop(self) -> None:
        self._stop.set()

    def stop(self) -> None:
        """Returns when the worker has ended and has written its last report. Raises what the worker raised."""
        self.ask_to_stop()
        join(self._thread)
        if maintenance := getattr(self.worker, "_maintenance", None):  # the worker waits only a second for it
            assert self.worker.host.remove_worker(maintenance, HANG_S)
        if self.error is not None:
            raise self.error

    def failed(self) -> bool:
        return self.error is not None


@contextmanager
def working(desk: Desk, broker: Broker, **options: Any) -> Iterator[Worker]:
    run = Run(desk, broker, **options)
    try:
        yield run.worker
    finally:
        run.stop()


def lag(desk: Desk, broker: Broker) -> int:
    """Records of the topic that the consumer's group has not settled."""
    return sum(row.high - max(row.position, row.low) for row in broker.lag(desk.consumer.name, [TOPIC]))


def set_back(desk: Desk, broker: Broker) -> None:
    """Every position of the consumer's group to the log's beginning."""
    for row in broker.lag(desk.consumer.name, [TOPIC]):
        broker.set_position(desk.consumer.name, RecordPosition(row.topic, row.partition, row.low))
