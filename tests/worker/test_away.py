"""A server that is away: what the log says, and that nobody says "ready" before its servers answer."""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Broker
from bothends.demo.proxies import Address, Proxies
from bothends.telemetry import outages
from bothends.worker import Worker
from tests.waiting import until
from tests.worker.conftest import Desk
from tests.worker.working import publish

only_sqlite = pytest.mark.parametrize("store", ["sqlite"], indirect=True)


@pytest.fixture
def proxies(kafka_url: str) -> Iterator[Proxies]:
    there = urlsplit(kafka_url)
    proxies = Proxies({"kafka": Address(str(there.hostname), there.port or 9092)}, kafka=["kafka"])
    yield proxies
    proxies.close()


@pytest.fixture
def broker(kafka_url: str, topic_prefix: str) -> Iterator[Broker]:
    broker = open_broker(kafka_url)
    broker.create_topic(f"{topic_prefix}orders", 2)
    yield broker
    broker.delete_topic(f"{topic_prefix}orders")
    broker.close()


def told(caplog: pytest.LogCaptureFixture) -> list[str]:
    """All lines from info on, whoever wrote them."""
    return [getattr(r, "event", r.getMessage()) for r in caplog.records if r.levelno >= logging.INFO]


@only_sqlite
def test_a_worker_that_starts_while_kafka_is_away_writes_one_line_and_is_not_ready(
    desk: Desk, broker: Broker, proxies: Proxies, topic_prefix: str, caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str],
) -> None:
    caplog.set_level("INFO")
    topic = f"{topic_prefix}orders"
    failures: list[Any] = []
    plain = outages.lost
    monkeypatch.setattr(outages, "lost", lambda *said: (failures.append(said), plain(*said)))
    proxies.cut("kafka")
    there = proxies.addresses["kafka"]
    proxied = open_broker(f"kafka://{there.host}:{there.port}")
    desk.declare(lambda event, ctx: desk.note(ctx), topic=topic)
    stop, ready = threading.Event(), threading.Event()
    worker = Worker(desk.consumer, desk.store, proxied)
    thread = threading.Thread(target=worker.run, args=(stop, ready), daemon=True)
    thread.start()
    try:
        until(lambda: len(failures) >= 2, 60.0)  # each try waits ten seconds for the broker
        assert not ready.is_set(), "ready, without a broker"
        assert told(caplog) == ["outage_began"]
        proxies.restore("kafka")
        publish(broker, desk, [("1", "a")], topic)
        until(lambda: desk.effects() == ["1"])
        assert ready.is_set()
        assert told(caplog) == ["outage_began", "outage_ended"]
        # And one that goes away while it works: the client itself says nothing.
        caplog.clear()
        monkeypatch.setattr(outages, "APART_S", 0.0)
        proxies.cut("kafka")
        until(lambda: "outage_began" in told(caplog))
        proxies.restore("kafka")
        until(lambda: "outage_ended" in told(caplog))
        assert told(caplog) == ["outage_began", "outage_ended"]
    finally:
        stop.set()
        thread.join(20)
        proxied.close()
    assert not thread.is_alive()
    assert capfd.readouterr().err == "", "the client wrote lines of its own"


@only_sqlite
def test_a_locked_file_is_an_outage_with_a_line_for_its_beginning_and_its_end(
    desk: Desk, broker: Broker, topic_prefix: str, caplog: pytest.LogCaptureFixture
) -> None:
    topic = f"{topic_prefix}orders"
    desk.declare(lambda event, ctx: desk.note(ctx), topic=topic)
    stop, ready = threading.Event(), threading.Event()
    thread = threading.Thread(target=Worker(desk.consumer, desk.store, broker).run, args=(stop, ready), daemon=True)
    thread.start()
    try:
        assert ready.wait(20)
        caplog.set_level("INFO")
        desk.connection.begin()
        publish(broker, desk, [("1", "a")], topic)
        until(lambda: told(caplog) == ["outage_began"])
        desk.connection.rollback()
        until(lambda: told(caplog) == ["outage_began", "outage_ended"])
        until(lambda: desk.effects() == ["1"])
    finally:
        stop.set()
        thread.join(20)
