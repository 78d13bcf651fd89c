"""A server that is away: what the log says, and that nobody says "ready" before its servers answer."""

from __future__ import annotations

import logging
import math
import threading
from collections.abc import Iterator
from contextlib import closing
from typing import Any
from urllib.parse import urlsplit

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Broker
from bothends.brokers.memory import MemoryBroker
from bothends.demo.proxies import ProxyProcessController, TcpAddress
from bothends.engine.worker import Worker
from bothends.features import wiring
from bothends.telemetry import outages
from tests.engine.worker.conftest import TOPIC, Desk
from tests.engine.worker.working import fast_time, join, publish, working
from tests.waiting import HANG_S, until

only_sqlite = pytest.mark.parametrize("store", ["sqlite"], indirect=True)


@pytest.fixture
def proxies(kafka_url: str) -> Iterator[ProxyProcessController]:
    there = urlsplit(kafka_url)
    proxies = ProxyProcessController({"kafka": TcpAddress(str(there.hostname), there.port or 9092)}, kafka=["kafka"])
    yield proxies
    proxies.close()


@pytest.fixture
def broker(kafka_url: str, topic_prefix: str) -> Iterator[Broker]:
    broker = open_broker(kafka_url)
    broker.create_topic(f"{topic_prefix}orders", 2)
    yield broker
    broker.delete_topic(f"{topic_prefix}orders")
    broker.close()


@pytest.fixture(autouse=True)
def _no_lines_for_slowness(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nor for an outage that lasts, or for a server that is lost once more while it comes back."""
    monkeypatch.setattr(outages, "_outages", {})
    monkeypatch.setattr(outages, "AGAIN_S", math.inf)
    monkeypatch.setattr(outages, "APART_S", math.inf)
    monkeypatch.setattr("bothends.engine.worker.slot._HOLDS_S", math.inf)


def told(caplog: pytest.LogCaptureFixture) -> list[str]:
    """All lines from info on, whoever wrote them."""
    return [getattr(r, "event", r.getMessage()) for r in caplog.records if r.levelno >= logging.INFO]


@pytest.mark.slow
@only_sqlite
def test_a_worker_that_starts_while_kafka_is_away_writes_one_line_and_is_not_ready(
    desk: Desk,
    broker: Broker,
    proxies: ProxyProcessController,
    topic_prefix: str,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
) -> None:
    caplog.set_level("INFO")
    topic = f"{topic_prefix}orders"
    failures: list[Any] = []
    plain = outages.lost
    monkeypatch.setattr(outages, "lost", lambda *said, **how: (failures.append(said), plain(*said, **how)))
    monkeypatch.setattr("bothends.brokers.kafka.REQUEST_S", 0.2)
    proxies.cut("kafka")
    there = proxies.addresses["kafka"]
    proxied = open_broker(f"kafka://{there.host}:{there.port}/?session.timeout.ms={int(HANG_S * 1000)}")
    desk.declare(lambda event, ctx: desk.note(ctx), topic=topic)
    stop, ready = threading.Event(), threading.Event()
    worker = Worker(desk.consumer, desk.store, proxied, features=wiring)
    thread = threading.Thread(target=worker.run, args=(stop, ready), daemon=True)
    thread.start()
    try:
        until(lambda: len(failures) >= 2)
        assert not ready.is_set(), "ready, without a broker"
        assert told(caplog) == ["outage_began"]
        monkeypatch.setattr("bothends.brokers.kafka.REQUEST_S", HANG_S)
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
        lines = until(lambda: (lines := told(caplog))[-1] == "outage_ended" and lines)
        assert lines == ["outage_began", "outage_ended"] * (len(lines) // 2), "a pair for each time that it was lost"
    finally:
        stop.set()
        join(thread)
        proxied.close()
    assert capfd.readouterr().err == "", "the client wrote lines of its own"


@only_sqlite
@fast_time
def test_a_locked_file_is_an_outage_with_a_line_for_its_beginning_and_its_end(
    desk: Desk, caplog: pytest.LogCaptureFixture
) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx))
    with closing(MemoryBroker(f"memory://{desk.service.name}")) as broker:
        broker.create_topic(TOPIC, 2)
        with working(desk, broker):
            caplog.set_level("INFO")
            desk.connection.begin()
            publish(broker, desk, [("1", "a")])
            assert until(lambda: told(caplog)) == ["outage_began"]
            desk.connection.rollback()
            until(lambda: "outage_ended" in told(caplog) and desk.effects() == ["1"])
            assert told(caplog) == ["outage_began", "outage_ended"]
