"""With ``create_topics``, a process that starts during an outage waits, as it does without."""

import asyncio
import os
import signal
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest

from bothends import Service, event, running
from bothends.brokers.memory import MemoryBroker
from bothends.errors import Blame, ConfigError, PublishError
from bothends.runtime.topic_maker import StartupTopicCreator
from bothends.stores import open_store
from bothends.stores.schema import apply
from tests.waiting import HANG_S, until

APP = """
from dataclasses import dataclass
from bothends import Context, Service, event

@event("order.placed", key="order_id", topic="shop.events")
@dataclass(frozen=True)
class OrderPlaced:
    order_id: str

service = Service("shop")

@service.consumer("stock", owner="shop").handle(OrderPlaced)
def reserve(placed: OrderPlaced, ctx: Context) -> None: ...
"""
BROKERS = [
    "postgresql://shop@127.0.0.1:{}/shop",
    "redis://127.0.0.1:{}",
    "kafka://127.0.0.1:{}",
    "amqp://guest:guest@127.0.0.1:{}",
    "mqtt://127.0.0.1:{}",
    "sqs://test:test@127.0.0.1:{}?region=us-east-1&account=000000000000&tls=false",
    "pubsub://127.0.0.1:{}/shop?emulator=true",
    "servicebus://test:dummy@127.0.0.1:{}?tls=false",
]


@pytest.mark.slow
@pytest.mark.parametrize("broker", BROKERS, ids=lambda url: url.partition(":")[0])
def test_the_process_reports_the_outage_and_stops_when_told(tmp_path, broker):
    (tmp_path / "shop.py").write_text(APP)
    database, log = f"sqlite:///{tmp_path / 'shop.db'}", tmp_path / "log"
    apply(open_store(database))
    with socket.socket() as refusing, log.open("w") as output:
        refusing.bind(("127.0.0.1", 0))
        url = broker.format(refusing.getsockname()[1])
        variables = {
            "BOTHENDS_BROKER_URL": url,
            "BOTHENDS_DATABASE_URL": url if url.startswith("postgresql") else database,
            "BOTHENDS_CREATE_TOPICS": "true",
            "BOTHENDS_RUNTIME_DIR": str(tmp_path / "run"),
            "AWS_EC2_METADATA_DISABLED": "true",
            "NO_GCE_CHECK": "true",
        }
        with subprocess.Popen(
            [sys.executable, "-m", "bothends", "work", "--app", "shop"],
            cwd=tmp_path,
            env=os.environ | variables,
            stdout=output,
            stderr=output,
        ) as process:
            try:
                until(
                    lambda: process.poll() is not None or any(word in log.read_text() for word in ("outage_began", '"broke"')),
                    said=log.read_text,
                )
            finally:
                process.send_signal(signal.SIGTERM)
            status = process.wait(HANG_S)
    said = log.read_text()
    assert (status, "outage_began" in said, "create_topics" in said, '"broke"' in said) == (0, True, True, False), said


@pytest.mark.parametrize(
    ("blame", "reason"), [(Blame.BROKER, "unreachable"), (Blame.TOPIC, "slow_metadata"), (Blame.TOPIC, "no_leader")]
)
def test_work_begins_when_the_broker_is_back(monkeypatch, blame, reason):
    monkeypatch.setattr("bothends.runtime.topic_maker._AGAIN_S", 0.0)
    stop, ready, happened = threading.Event(), threading.Event(), []

    def create(broker):
        happened.append("try")
        if len(happened) == 1:
            raise PublishError("away", blame=blame, reason=reason)

    maker = StartupTopicCreator([("memory://back", create)])
    with ThreadPoolExecutor(1) as pool:
        making = pool.submit(maker.run, stop, ready)
        making.add_done_callback(lambda _: stop.set())
        maker.before(lambda *_: happened.append("work"))(stop, threading.Event())
        stop.set()
    making.result()
    assert (happened, ready.is_set()) == (["try", "try", "work"], True)


def test_a_wrong_configuration_is_not_waited_out():
    def create(broker):
        raise ConfigError("too many partitions")

    with pytest.raises(ConfigError, match="too many"):
        StartupTopicCreator([("memory://wrong", create)]).run(threading.Event(), threading.Event())


def test_a_silent_broker_does_not_delay_the_stop():
    stop, ready, answers = threading.Event(), threading.Event(), threading.Event()
    StartupTopicCreator([("memory://silent", lambda _: (stop.set(), answers.wait()))]).run(stop, ready)
    assert not ready.is_set()
    answers.set()


def test_a_request_that_a_stop_has_cut_off_is_no_outage(monkeypatch):
    stop, closed, lost = threading.Event(), threading.Event(), []

    def create(broker):
        monkeypatch.setattr(broker, "close", closed.set)
        stop.set()
        raise PublishError("the client is closing", blame=Blame.BROKER, reason="destroy")

    monkeypatch.setattr("bothends.telemetry.outages.lost", lambda *told, **_: lost.append(told))
    StartupTopicCreator([("memory://stopping", create)]).run(stop, threading.Event())
    assert closed.wait(HANG_S)
    assert lost == []


@pytest.mark.slow
def test_the_start_waits_once_for_a_broker_that_is_away_and_not_for_each_consumer(tmp_path, monkeypatch):
    asked = []

    def window(broker, topic):
        asked.append(topic)
        raise PublishError("no answer", blame=Blame.BROKER, reason="timed_out")

    async def start():
        async with running(service, relay=False):
            pass

    @event("order.placed", key="order_id", topic="shop.events")
    @dataclass(frozen=True)
    class OrderPlaced:
        order_id: str

    database = f"sqlite:///{tmp_path / 'shop.db'}"
    apply(open_store(database))
    monkeypatch.setenv("BOTHENDS_RUNTIME_DIR", str(tmp_path / "run"))
    monkeypatch.setenv("BOTHENDS_CREATE_TOPICS", "true")
    monkeypatch.setattr(MemoryBroker, "window", window)
    service = Service("shop", database=database, broker="memory://slow-start")
    for name in ("stock", "mail", "books"):
        service.consumer(name, owner="shop").handle(OrderPlaced)(lambda placed, ctx: None)
    asyncio.run(start())
    assert asked == ["shop.events"]
