"""The loops of the page on frameworks get each message twice and are killed: each message has one effect and one event."""

from __future__ import annotations

import json
import os
import runpy
import signal
import tempfile
import uuid
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import kombu
import psycopg
from confluent_kafka import Producer

from bothends.brokers import open_broker
from bothends.stores import open_store
from bothends.stores.schema import apply
from tests.acceptance.ground import server_url
from tests.acceptance.recipes import invoices, kills_left, log_of, plan_kills, started, write_files
from tests.conftest import fresh_database
from tests.docs.pages import ROOT
from tests.waiting import until

PAGE = "inbox-in-frameworks.md"
COMMANDS = {
    "faststream": "python subscriber.py",
    "celery": "celery -A tasks worker --concurrency 2 --without-mingle",
    "aio-pika": "python rabbit_loop.py",
    "confluent-kafka": "python kafka_loop.py",
    "aiokafka": "python aiokafka_loop.py",
}
_NAMES = ("invoices.orders", "invoices.tasks", "invoices.dead", "invoices.loop", "orders.events")
_WITHIN_S = 240


def _headers(order: dict[str, int]) -> dict[str, str]:
    return {"ce_id": str(order.get("order_id")), "ce_source": "shop"}


class _Rabbit:
    def __init__(self, prefix: str, folder: Path, *, tasks: bool) -> None:
        url = runpy.run_path(str(folder / "queues.py"), run_name="__main__")["AMQP"]
        self._prefix, self._tasks, self._probes = prefix, tasks, 0
        self._queue = prefix + ("invoices.tasks" if tasks else "invoices.orders")
        self._channel = kombu.Connection(url, connect_timeout=_WITHIN_S, transport_options={"confirm_publish": True}).channel()

    def send(self, order: dict[str, int]) -> None:
        headers = {"task": "tasks.invoice", "id": str(uuid.uuid4())} if self._tasks else _headers(order)
        kombu.Producer(self._channel).publish([[order], {}, {}] if self._tasks else order, self._queue, headers=headers)

    def waiting(self, *, stopped: bool = False) -> int:
        """Unacknowledged messages count only when the broker has noticed that their consumer is gone."""
        until(lambda: not stopped or not self._look(self._queue).consumer_count)
        return self._look(self._queue).message_count

    def rejected(self) -> int:
        return self._look(f"{self._prefix}invoices.dead").message_count - self._probes

    def probe(self) -> None:
        """Sends a malformed message, which ``rejected`` waits for and does not count. A queue looks empty as soon as a loop has
        fetched its messages, so without it each loop could be killed before it has run them."""
        self._probes += 1
        self.send({})

    def _look(self, queue: str) -> Any:
        return self._channel.queue_declare(queue, passive=True)

    def close(self) -> None:
        for name in _NAMES[:3]:
            self._channel.queue_delete(self._prefix + name)
        self._channel.exchange_delete(self._queue)
        self._channel.connection.close()


class _Kafka:
    def __init__(self, prefix: str, url: str, db: psycopg.Connection[Any]) -> None:
        self._topic, self._group, self._db = f"{prefix}orders.events", f"{prefix}invoices.loop", db
        self._broker = open_broker(url)
        self._broker.create_topic(self._topic, 1)
        self._producer = Producer({"bootstrap.servers": url.removeprefix("kafka://"), "enable.idempotence": True})

    def send(self, order: dict[str, int]) -> None:
        self._producer.produce(self._topic, json.dumps(order), headers=_headers(order))

    def waiting(self, *, stopped: bool = False) -> int:
        assert self._producer.flush(_WITHIN_S) == 0
        return sum(lag.high - lag.position for lag in self._broker.lag(self._group, [self._topic]))

    def rejected(self) -> int:
        return self._db.execute("select distinct body from rejected").rowcount

    def close(self) -> None:
        self._broker.delete_topic(self._topic)
        self._broker.close()


def play(loop: str, url: str, folder: Path, *, messages: int, kills: int) -> dict[str, Any]:
    """Sends each order twice, and then two messages that must be rejected: a reused id and a malformed body."""
    assert f"`{COMMANDS[loop]}`" in (ROOT / "docs/reference" / PAGE).read_text()
    prefix, kafka = f"loops-{uuid.uuid4().hex[:10]}-", os.environ["BOTHENDS_TEST_KAFKA_URL"]
    replace = {name: prefix + name for name in _NAMES} | {
        "postgres@localhost/shop": url.partition("://")[2],
        "localhost:9092": kafka.removeprefix("kafka://"),
        "amqp://guest:guest@localhost": os.environ["BOTHENDS_TEST_AMQP_URL"],
        '"group.id"': '"group.instance.id": "one", "group.id"',  # or each restart would wait 45 s for the killed member
        "group_id=": 'group_instance_id="one", group_id=',
    }
    write_files(PAGE, folder, replace)
    apply(open_store(url))
    with psycopg.connect(url, autocommit=True) as db:
        db.execute("create table invoices (order_id integer, cents integer); create table rejected (body bytea, error text)")
        plan_kills(folder / "billing.py", range(1, messages, messages // kills))
        queue = _Kafka(prefix, kafka, db) if "kafka" in loop else _Rabbit(prefix, folder, tasks=loop == "celery")
        with closing(queue):
            _work_off(COMMANDS[loop], folder, queue, db, messages)
            found = invoices(url) | {
                "events": db.execute("select from bothends.outbox").rowcount,
                "rejected": queue.rejected(),
                "kills": kills - kills_left(folder),
            }
    right = {"effects": messages, "double_effects": 0, "events": messages, "rejected": 2, "kills": kills}
    return found | {"ok": found == right}


def _work_off(command: str, folder: Path, queue: _Rabbit | _Kafka, db: psycopg.Connection[Any], messages: int) -> None:
    """An order with a kill before its commit is sent again only after all orders have their effect. An earlier copy would hide
    that the loop has lost the first."""
    orders = [{"order_id": number, "cents": 1450} for number in range(messages)]
    later = [order for order in orders if (folder / f"{order['order_id']}.before.kill").exists()]
    for order in orders:
        for _ in range(1 if order in later else 2):
            queue.send(order)
    later += [{"order_id": 0, "cents": 9900}, {}]

    def done() -> bool:
        if db.execute("select distinct order_id from invoices").rowcount < messages or kills_left(folder):
            return False
        while later:
            queue.send(later.pop(0))
        return queue.rejected() >= 2 and not queue.waiting()

    for _ in range(kills_left(folder) + 20):
        with started(command, folder) as process:
            until(lambda: process.poll() is not None or done(), said=lambda: log_of(folder))
        assert process.returncode == -signal.SIGKILL, log_of(folder)
        if not queue.waiting(stopped=True) and done():
            return
        if not later and isinstance(queue, _Rabbit):
            queue.probe()
    raise AssertionError(f"messages stay unacknowledged: {log_of(folder)}")


def prove(pg: int, tell: Callable[[str], None]) -> dict[str, Any]:
    found = {}
    for loop in COMMANDS:
        with fresh_database(server_url(pg)) as url, tempfile.TemporaryDirectory() as folder:
            found[loop] = play(loop, url, Path(folder), messages=1_000, kills=8)
        tell(f"{loop}: {found[loop]}")
    return {**found, "ok": all(one["ok"] for one in found.values())}
