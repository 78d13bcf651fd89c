"""Trouble that must not look like health, and one failure that must not hide all others."""

import threading
import time
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from bothends import Service
from bothends.admin import metrics, status
from bothends.admin.console import AdminSession
from bothends.admin.health import findings, of_consumer
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.engine.handling.running.runner import SyncHandlerRunner
from bothends.engine.worker import maintenance
from bothends.errors import RegistryError
from bothends.features.wiring import status_hooks
from bothends.service.application import of
from bothends.web import User, inputs, views
from bothends.web.backend import DashboardBackend, DashboardRequestContext
from tests.admin.shelf import Shelf
from tests.engine.worker.conftest import TOPIC, Desk, prepared
from tests.engine.worker.working import publish, working
from tests.waiting import HANG_S, until


@pytest.mark.parametrize(
    ("error", "said"),
    [
        (RegistryError("schema 7 answered 403"), "RegistryError: schema 7 answered 403"),
        (ValueError("ada@example.org"), "ValueError"),
    ],
    ids=["registry", "other"],
)
def test_a_worker_that_tries_the_same_messages_for_ever_says_why(
    shelf: Shelf,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    error: Exception,
    said: str,
) -> None:
    def fail(*_: object) -> None:
        raise error

    def found() -> list[Any]:
        return [one for row in desk.run(status.consumer_status(shelf.admin)) for one in of_consumer(row)]

    monkeypatch.setattr(SyncHandlerRunner, "drive", fail)
    monkeypatch.setattr(maintenance, "_STALL_S", 0.0)
    with closing(Desk(prepared(shelf.store.url))) as desk, closing(open_broker(f"embedded:///{tmp_path}/log.db")) as broker:
        desk.declare(lambda event: None)
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [("m1", "o1")])
        with working(desk, broker):
            [finding] = until(found)
        assert (finding.kind, finding.what.endswith(said)) == ("stalled", True)
        assert "`too_many_handlers_stuck`" in finding.fix  # a jam is reported in the same way
        shelf.sql("update {s}.meta set value = '1' where name like :rows", rows="stall:%")
        assert found() == []


def test_a_live_worker_that_gets_nothing_from_the_broker(shelf: Shelf, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def kinds() -> list[str]:
        return [one.kind for one in findings(status.read(console, None, status_hooks()), status_hooks())]

    number, url = shelf.consumer(), f"embedded:///{tmp_path}/log.db"
    shelf.sql("update {s}.consumers set started_at = {ago:day_s}, seen_at = {in:day_s}", day_s=86_400)
    service = Service("inventory", database=shelf.store.url, broker=url)
    with closing(open_broker(url)) as broker, closing(AdminSession(of(service))) as console:
        broker.create_topic("orders.events", 2)
        publisher = broker.publisher("test")
        publisher.send(1, [Outgoing("orders.events", b"k", b"{}", [])])
        publisher.close(HANG_S)
        assert kinds() == []  # the first event after a quiet day
        monkeypatch.setattr("bothends.admin.lag.time", SimpleNamespace(time=lambda: time.time() + 3600))
        assert kinds() == ["stalled"]
        assert (
            "running exclusively after repeated crashes"
            in findings(status.read(console, None, status_hooks()), status_hooks())[0].fix
        )
        shelf.sql("update {s}.consumers set paused = true")
        assert kinds() == ["paused"]
        shelf.sql("update {s}.consumers set paused = false")
        shelf.run(shelf.store.inbox.saw(number, "ignored", ["other"]))
        assert kinds() == []  # it works through an old backlog


def test_a_database_that_is_away_leaves_the_first_page_to_the_others(shelf: Shelf, nobody: str) -> None:
    shelf.letter()
    up, away = of(Service("inventory", database=shelf.store.url)), of(Service("mail", database=f"postgresql://u@{nobody}/x"))
    app = replace(up, services=(*up.services, *away.services), settings={**up.settings, **away.settings})
    with closing(DashboardBackend(lambda: app)) as backend, closing(AdminSession(app)) as console:
        page = views.status(DashboardRequestContext(backend, console, User("anna")), inputs.Input())
    assert (page["away"], len(page["causes"])) == (["mail"], 1)


def test_readings_that_are_always_slow_still_reach_the_alerts(monkeypatch: pytest.MonkeyPatch) -> None:
    numbers, now, turn = {"outboxes": [], "consumers": [], "problems": []}, 0.0, threading.Semaphore(0)
    monkeypatch.setattr(metrics, "WAIT_S", 0.01)
    monkeypatch.setattr(status, "read", lambda *_: turn.acquire(timeout=HANG_S) and numbers)
    figures = metrics.DatabaseMetrics(of(Service("inventory")), status_hooks(), clock=lambda: now)
    assert figures.numbers()["problems"]
    turn.release()
    until(lambda: figures.numbers() is numbers and not figures._reading.is_alive())
    now += 10
    assert figures.numbers() is numbers
    now += 60
    assert figures.numbers()["problems"]
    turn.release()
    figures._reading.join(HANG_S)
    assert not figures._reading.is_alive()
