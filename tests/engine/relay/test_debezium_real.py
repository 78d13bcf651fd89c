"""The real Debezium takes over from a relay and hands back, by the SQL and the settings of docs/reference/debezium.md."""

from __future__ import annotations

import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import msgspec
import psycopg
import pytest

from bench.peers import fetching
from bothends import Context, Permanent, Service, Tombstone, command, event
from bothends.base.codecs.outbox_rows import PACKED, unpack_debezium_record
from bothends.brokers import open_broker
from bothends.engine.relay import Relay
from bothends.engine.relay.settings import RelaySettings
from bothends.engine.worker import Worker
from bothends.features import wiring
from bothends.message import Message, Record
from bothends.stores import open_store
from bothends.stores.schema import apply
from tests.engine.relay.debezium_page import BLOCKS, follow, slot_of, sql, waiting
from tests.waiting import HANG_S, until
from tests.wired import relay_hooks

pytestmark = [pytest.mark.slow, pytest.mark.alone]

PARTITIONS = 3
KEYS = [f"kö {n}" for n in range(10)]
HEADERS = [("tenant", b"a"), ("raw", b"\x00\xff"), ("tenant", b""), ("id", b"own")]
TRACE = "00-0af7651916cd43dd8448eb211c80319c-b7916dca169203cc-01"


@event("debezium.counted", key="key", version=2, oldest=True)
class Counted(msgspec.Struct, frozen=True):
    key: str
    n: int


class Site:
    """One service that handles its own events, with a database, topics and a folder for Kafka Connect."""

    def __init__(self, database: str, kafka_url: str, prefix: str, folder: Path) -> None:
        self.database, self.kafka_url, self.prefix, self.folder = database, kafka_url, prefix, folder
        self.role = slot_of(database)
        self.store, self.broker = open_store(database, "bothends"), open_broker(kafka_url)
        self.topic, self.odd, self.dead, self.replies = (f"{prefix}{name}" for name in ("events", "odd", "dead", "x.replies"))
        self.service = Service("shop", database=database, broker=kafka_url, debezium=True, replies=self.replies)
        self.consumer = self.service.consumer("counts", topic=self.topic, dead_letter_topic=self.dead, reply_to=[self.replies])
        self.consumer.handle(Counted)(self._counted)
        double = msgspec.defstruct("Double", [("n", int)])
        self.double: type[Any] = command("debezium.double", receiver="shop", topic=self.topic)(double)
        self.consumer.handle(self.double)(lambda request, ctx: ctx.reply(Counted("answer", request.n * 2)))
        self.added: dict[str, list[str]] = {key: [] for key in KEYS}
        self.handled: list[Message] = []

    def _counted(self, counted: Counted, ctx: Context[Any]) -> None:
        if counted.n < 0:
            raise Permanent("below zero")
        self.handled.append(ctx.message)

    def add_round(self) -> None:
        """Adds three events of each key. The first has all that an event can have, the others the least."""
        outbox = self.service.outbox
        with psycopg.connect(self.database) as db:
            outbox.add(db, Counted(KEYS[0], 0), topic=self.topic)
            db.rollback()
            for key, ids in self.added.items():
                ids.append(
                    outbox.add(
                        db,
                        Counted(key, 0),
                        topic=self.topic,
                        id=f"{key} {len(ids)}",
                        headers=HEADERS,
                        subject='ä "\\',
                        correlation_id="process",
                        traceparent=TRACE,
                    )
                )
                ids += outbox.add_many(db, [(Counted(key, n), {"topic": self.topic}) for n in (1, 2)])

    def wait_for_all(self, said: Callable[[], object] | None = None) -> None:
        until(lambda: len(self.handled) >= sum(map(len, self.added.values())), said=said)

    def records(self, topic: str) -> list[Record]:
        return [record for n in range(PARTITIONS) for record in self.broker.read(topic, partition=n, offset=0, max_records=99)]

    @contextmanager
    def debezium(self) -> Iterator[Callable[[], str]]:
        """Runs Kafka Connect, and kills it at the end. Yields a function that returns its log."""
        url, log = urlsplit(self.database), self.folder / "connect.log"
        sql(
            self.database,
            f"grant usage on schema bothends to {self.role}; grant select on bothends.debezium_outbox "
            f"to {self.role}; grant execute on function bothends.debezium_beat to {self.role}",
        )
        (page,) = [block.text for block in BLOCKS if block.language == "properties"]
        own = {
            "database.hostname": url.hostname,
            "database.port": url.port or 5432,
            "database.user": self.role,
            "database.dbname": url.path[1:],
            "heartbeat.interval.ms": 200,
            "slot.name": slot_of(self.database),
            "topic.heartbeat.prefix": f"{self.prefix}beat",
            "status.update.interval.ms": 200,
        }
        (self.folder / "connector.properties").write_text(page + "".join(f"{name}={value}\n" for name, value in own.items()))
        (self.folder / "connect.properties").write_text(
            f"bootstrap.servers={self.kafka_url.removeprefix('kafka://')}\noffset.storage.file.filename=offsets\n"
            "key.converter=org.apache.kafka.connect.json.JsonConverter\n"
            "value.converter=org.apache.kafka.connect.json.JsonConverter\n"
            "offset.flush.interval.ms=500\nlisteners=http://127.0.0.1:0\nplugin.discovery=service_load\n"
        )
        java = [
            "java",
            "-Xmx400m",
            "-XX:TieredStopAtLevel=1",
            "-XX:+UseSerialGC",
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
            "-cp",
            f"{fetching.jars('debezium')}/libs/*",
            "org.apache.kafka.connect.cli.ConnectStandalone",
            "connect.properties",
            "connector.properties",
        ]
        with log.open("wb") as out, subprocess.Popen(java, cwd=self.folder, stdout=out, stderr=out) as process:
            try:
                yield lambda: log.read_text(errors="replace")
            finally:
                process.kill()
        in_use = "select bool_or(active) from pg_replication_slots where database = current_catalog"
        until(lambda: not sql(self.database, in_use))

    def relay(self) -> Relay:
        return Relay(self.store, self.broker, settings=RelaySettings(source="poll"), hooks=relay_hooks)


@contextmanager
def running(loop: Relay | Worker) -> Iterator[None]:
    stop = threading.Event()
    thread = threading.Thread(target=loop.run, args=(stop, threading.Event()))
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join(HANG_S)


@pytest.fixture
def site(pg_database: str, kafka_url: str, topic_prefix: str, tmp_path: Path) -> Iterator[Site]:
    site = Site(pg_database, kafka_url, topic_prefix, tmp_path)
    with closing(site.broker):
        apply(site.store)
        for topic in (site.topic, site.odd, site.dead, site.replies, f"{topic_prefix}beat.shop"):
            site.broker.create_topic(topic, PARTITIONS)
        sql(pg_database, f"create role {site.role} login replication password 'secret'")
        with running(Worker(site.consumer, site.store, site.broker, prefix=topic_prefix, features=wiring)):
            yield site
        sql(pg_database, f"drop owned by {site.role}; drop role {site.role}")


def check_handled(site: Site) -> None:
    """Each event was handled once, in its key's order and partition, with all that it was added with."""
    for key, ids in site.added.items():
        messages = [message for message in site.handled if message.key == key.encode()]
        assert [message.id for message in messages] == ids
        assert len({message.partition for message in messages}) == 1
        for n, message in enumerate(messages):
            assert (message.source, message.version, message.content_type, message.extensions, message.causation_id) == (
                "shop",
                2,
                "application/json",
                {},
                None,
            )
            assert (list(message.headers), message.subject, message.correlation_id, message.traceparent) == (
                ([], None, None, None) if n % 3 else (HEADERS, 'ä "\\', "process", TRACE)
            )
    assert len(site.handled) == sum(map(len, site.added.values()))


def check_odd_events(site: Site, said: Callable[[], str]) -> None:
    outbox, large = site.service.outbox, bytes(range(256)) * 3_500
    with psycopg.connect(site.database) as db:
        for body in (large, b"", Tombstone("odd", key="k")):
            outbox.add(db, body, type="odd", key="k", topic=site.odd)
        outbox.add(db, b" ", type="odd", topic=site.odd)
        poison = outbox.add(db, Counted("poison", -1), topic=site.topic, headers=HEADERS)
    until(lambda: len(site.records(site.odd)) == 4 and site.records(site.dead), said=said)
    odd = site.records(site.odd)
    assert [record.value for record in odd if record.key == b"k"] == [large, b"", None]
    assert [record.value for record in odd if record.key is None] == [b" "]
    assert {record.headers[-1][0] for record in odd} == {PACKED}
    copy = unpack_debezium_record(site.records(site.dead)[0]).headers
    assert [value for name, value in copy if name == "ce_id"] == [poison.encode()]
    assert [header for header in copy if header in HEADERS] == HEADERS
    with running(Worker(site.service.consumers["replies"], site.store, site.broker, prefix=site.prefix, features=wiring)):
        assert site.service.ask(site.double(21), reply=Counted, timeout_s=HANG_S) == Counted("answer", 42)


def test_debezium_takes_over_from_a_relay_and_hands_back(site: Site) -> None:
    site.add_round()
    follow(site.database, "table.sql", "slot.sql")
    site.add_round()
    with running(site.relay()):
        site.wait_for_all()
        follow(site.database, "switch.sql")
        site.add_round()
    assert waiting(site.database) == 30
    with site.debezium() as said:
        site.wait_for_all(said)
        check_odd_events(site, said)
        until(lambda: waiting(site.database) == 0, said=said)
        site.add_round()
    site.add_round()
    with site.debezium() as said:  # after a kill
        site.wait_for_all(said)
        sql(site.database, "drop trigger debezium on bothends.outbox")
        site.add_round()
        until(lambda: waiting(site.database) == 0, said=said)
    follow(site.database, "remove.sql")
    with running(site.relay()):
        site.wait_for_all()
    check_handled(site)


def test_overtaken_events_are_published_once_and_in_commit_order(site: Site) -> None:
    follow(site.database, "table.sql", "slot.sql", "switch.sql")
    outbox, committed = site.service.outbox, []
    with psycopg.connect(site.database) as slow, psycopg.connect(site.database) as quick:
        for n in range(10):
            last, first = (outbox.add(db, Counted("k", n), topic=site.topic) for db in (slow, quick))
            quick.commit()
            slow.commit()
            committed += [first.encode(), last.encode()]
    with site.debezium() as said:
        until(lambda: waiting(site.database) == 0, said=said)
    assert [dict(record.headers)["ce_id"] for record in site.records(site.topic)] == committed


def test_no_event_is_lost_with_the_slot(site: Site) -> None:
    follow(site.database, "table.sql", "slot.sql", "switch.sql")
    site.add_round()
    with site.debezium() as said:
        until(lambda: waiting(site.database) == 0, said=said)
    site.add_round()
    drop = "select count(pg_drop_replication_slot(slot_name)) from pg_replication_slots where database = current_catalog"
    sql(site.database, drop)
    site.add_round()
    with site.debezium() as said:
        until(lambda: "Task is being killed" in said() or waiting(site.database) < 60, said=said)
    assert waiting(site.database) == 60
    (site.folder / "offsets").unlink()
    sql(site.database, drop)
    follow(site.database, "slot.sql")
    site.add_round()
    follow(site.database, "again.sql")
    with site.debezium() as said:
        site.wait_for_all(said)
    check_handled(site)
