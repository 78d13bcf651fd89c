"""Redis when it misbehaves: killed, frozen, full, robbed of a stream, written to by others."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from bothends.brokers import open_broker
from bothends.brokers.contract import Broker, Outgoing
from bothends.brokers.log.log import LEASE_S
from bothends.brokers.redis import RedisBroker, RedisRecordLog
from bothends.brokers.redis.client import ANSWER_S, errors
from bothends.errors import Blame, ConfigError, PositionLost, PublishError
from bothends.message import RecordPosition
from bothends.stores import open_store
from bothends.testing.conformance.members import CollectingTestConsumer, log_of, numbered, publish, reports_of, values
from tests.brokers.patience import LONG_S, returned
from tests.ports import reserved_port
from tests.waiting import HANG_S, until

pytestmark = [pytest.mark.needs("redis"), pytest.mark.usefixtures("patient")]
DAY_MS = 86_400_000


class Server:
    """A server of its own, which a test may ruin."""

    def __init__(self, folder: Path, port: int, *options: str) -> None:
        self.port = port
        self.url = f"redis://127.0.0.1:{self.port}"
        self._command = [
            "redis-server",
            "--port",
            str(self.port),
            "--bind",
            "127.0.0.1",
            "--dir",
            str(folder),
            "--appendonly",
            "yes",
            "--save",
            "",
            *options,
        ]
        self.client: Any = redis.Redis("127.0.0.1", self.port, socket_timeout=HANG_S, retry=Retry(NoBackoff(), 0))
        self.start()

    def start(self) -> None:
        self.process = subprocess.Popen(self._command, stdout=subprocess.DEVNULL)
        until(self._answers)

    def _answers(self) -> bool:
        try:
            return bool(self.client.ping())
        except redis.ConnectionError:
            return False

    def kill(self) -> None:
        self.process.kill()
        self.process.wait(HANG_S)

    def close(self) -> None:
        self.client.close()
        self.kill()


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    with reserved_port() as port, closing(Server(tmp_path, port)) as server:
        yield server


@pytest.fixture
def broker(server: Server, tmp_path: Path) -> Iterator[Broker]:
    broker = open_broker(server.url)
    broker.create_topic("t", 1)
    yield broker.grouped(open_store(f"sqlite:///{tmp_path}/shop.db"))
    broker.close()


def test_what_was_confirmed_survives_a_kill_and_idle_members_go_on(
    server: Server, broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """pull-request-lost-with-the-server: a member was waiting for the next record when the server died."""
    reader = CollectingTestConsumer(broker, "g", "t")
    reader.ready(1)
    for batch in range(3):
        publish(broker, numbered("t", batch * 10, batch * 10 + 10))
        reader.read(batch * 10 + 10)
        reader.quiet(0.1)
        server.kill()
        assert reader.poll() == [], "a broker that is away gives nothing, and no error"
        publisher = broker.publisher("p")
        publisher.send(0, numbered("t", 0, 1))
        pauses_s: list[float] = []
        with monkeypatch.context() as patch:
            patch.setattr("bothends.brokers.log.broker.time", SimpleNamespace(monotonic=lambda: 0.0, sleep=pauses_s.append))
            assert publisher.poll(0.05) == []
        assert pauses_s == [0.05], "a relay would ask again at once"
        publisher.abandon()
        server.start()
    publish(broker, numbered("t", 30, 40))
    assert values(reader.read(40)) == [b"%d" % n for n in range(40)]
    reader.close()


def test_a_poll_asks_once_for_all_quiet_partitions_also_if_it_does_not_wait(
    broker: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bothends.brokers.redis.records._LOOK_ALL_S", LONG_S)
    broker.create_topic("wide", 4)
    with closing(CollectingTestConsumer(broker, "g", "wide")) as reader:
        reader.ready(4)
        until(lambda: reader.poll() == [] and len(reader.subscription._records._quiet) == 4)
        with monkeypatch.context() as patch:
            patch.setattr(RedisRecordLog, "_range", lambda *_: pytest.fail("a quiet partition is read"))
            assert [reader.poll(timeout_s=0.0) for _ in range(3)] == [[], [], []]
        publish(broker, numbered("wide", 0, 1))
        assert values(reader.poll(timeout_s=0.0)) == [b"0"]


def test_a_server_that_freezes_keeps_nobody_waiting_and_gets_everything_later(
    server: Server, broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """broker-that-neither-accepts-nor-refuses."""
    publish(broker, numbered("t", 0, 5))
    reader, publisher = CollectingTestConsumer(broker, "g", "t"), broker.publisher("p")
    reader.read(5)
    os.kill(server.process.pid, signal.SIGSTOP)
    os.waitpid(server.process.pid, os.WUNTRACED)
    for batch in range(3):
        publisher.send(batch, numbered("t", 5 + batch, 6 + batch))
    limits_s: set[float] = set()
    with monkeypatch.context() as patch:
        patch.setattr("bothends.brokers.redis.client.time_left", lambda most_s: limits_s.add(most_s) or 0.1)
        assert returned(lambda: publisher.poll(0.1)) == returned(reader.poll) == []
    assert limits_s == {LONG_S}, "each answer is awaited for ANSWER_S"
    assert ANSWER_S < LEASE_S, "as shipped"
    assert publisher.pending() == 3
    os.kill(server.process.pid, signal.SIGCONT)
    assert reports_of(publisher, 3) == {0: {}, 1: {}, 2: {}}
    until(lambda: len(set(values(reader.records))) >= 8, meanwhile=reader.poll)
    assert list(dict.fromkeys(values(reader.records))) == [b"%d" % n for n in range(8)]
    publisher.abandon()
    reader.close()


def test_a_stream_that_was_deleted_is_made_anew_and_read_from_its_start(server: Server, broker: Broker) -> None:
    """group-gone-with-the-stream: offsets begin again, so without a new id the next records would be taken for old ones."""
    reader = CollectingTestConsumer(broker, "g", "t")
    publish(broker, numbered("t", 0, 3))
    reader.read(3)
    reader.ack()
    before = broker.topic_ids(["t"])
    server.client.delete("t:0")
    publish(broker, numbered("t", 4, 8))
    assert values(reader.read(7)[3:]) == [b"4", b"5", b"6", b"7"]
    assert reader.taken[0][1] is True
    assert broker.topic_ids(["t"]) != before
    server.client.delete("t:0")
    until(lambda: reader.poll() == [] and server.client.exists("t:0"))
    reader.close()


def test_a_server_without_memory_takes_all_or_nothing(server: Server, broker: Broker) -> None:
    publish(broker, numbered("t", 0, 3))
    server.client.config_set("maxmemory", server.client.info("memory")["used_memory"] + 1_000_000)
    publisher = broker.publisher("p")
    large = [Outgoing("t", b"k", b"x" * 100_000, []) for _ in range(50)]
    publisher.send(0, large)
    until(lambda: publisher.poll(0.1) == [] and publisher.broken())
    error = publisher.broken()
    assert error is not None
    assert (error.blame, error.reason) == (Blame.BROKER, "disk_full")
    publisher.abandon()
    found = len(log_of(broker, "t"))
    server.client.config_set("maxmemory", 1)
    with pytest.raises(PublishError, match="maxmemory"), closing(open_broker(server.url)) as relays:
        relays.ping(HANG_S)
    server.client.config_set("maxmemory", 0)
    assert found in (3, 53)
    broker.ping(HANG_S)
    publish(broker, numbered("t", 3, 6))
    assert values(log_of(broker, "t"))[-3:] == [b"3", b"4", b"5"]


@pytest.mark.parametrize(("name", "value"), [("appendonly", "no"), ("maxmemory-policy", "allkeys-lru")])
def test_a_server_that_forgets_is_refused(server: Server, name: str, value: str) -> None:
    server.client.config_set(name, value)
    with pytest.raises(ConfigError, match=f"CONFIG SET {name}"):
        open_broker(server.url).topic("t")
    unchecked = open_broker(f"{server.url}/?persistence=unchecked")
    if name == "appendonly":
        assert unchecked.topic("t").state == "missing"
    else:
        with pytest.raises(ConfigError, match=name):
            unchecked.topic("t")


def test_entries_of_other_clients_are_read_and_ours_go_on_behind_them(server: Server, broker: Broker) -> None:
    """An id that begins with the time keeps every smaller one out for good."""
    publish(broker, numbered("t", 0, 2))
    before_ms = time.time_ns() // 1_000_000
    server.client.xadd("t:0", {"key": "k", "body": "theirs", "ce_id": "7"})
    publish(broker, numbered("t", 2, 4))
    reader = CollectingTestConsumer(broker, "g", "t")
    assert values(reader.read(5)) == [b"0", b"1", b"theirs", b"2", b"3"]
    theirs = reader.records[2]
    assert (theirs.key, list(theirs.headers)) == (b"k", [("ce_id", b"7")])
    assert before_ms <= theirs.timestamp_ms <= time.time() * 1000
    reader.ack()
    reader.close()
    again = CollectingTestConsumer(broker, "g", "t")
    publish(broker, numbered("t", 4, 5))
    assert values(again.read(1)) == [b"4"]
    again.close()


def test_a_position_beyond_the_end_is_reported_by_the_poll_that_finds_it(broker: Broker) -> None:
    """New entries hide the loss from whoever gets the partition next, so a stop or a rebalance must not come between."""
    publish(broker, numbered("t", 0, 3))
    broker.set_position("g", RecordPosition("t", 0, 5))
    with (
        closing(CollectingTestConsumer(broker, "g", "t")) as reader,
        pytest.raises(PositionLost, match="beyond the end of the partition"),
    ):
        until(lambda: reader.poll(timeout_s=0.0) or reader.held)


def test_gaps_before_entries_of_other_clients_are_no_loss(server: Server, broker: Broker) -> None:
    """Neither at the begin of the stream, nor where everything before was read and then removed for its age."""
    reader = CollectingTestConsumer(broker, "g", "t")
    reader.ready(1)
    server.client.xadd("t:0", {"body": "1"})
    assert values(reader.read(1)) == [b"1"]
    broker.trim("t", partition=0, before=reader.records[0].origin.offset + 1)  # type: ignore[attr-defined]
    server.client.xadd("t:0", {"body": "2"})
    assert values(reader.read(2)) == [b"1", b"2"]
    reader.ack(reader.records[:1])
    reader.close()
    broker.trim("t", partition=0, before=reader.records[1].origin.offset + 1)  # type: ignore[attr-defined]
    server.client.xadd("t:0", {"body": "3"})
    again = CollectingTestConsumer(broker, "g", "t")
    with pytest.raises(PositionLost):
        until(lambda: again.poll() != [])
    again.close()


def test_a_topic_that_may_not_be_written_to_is_the_topics_fault(server: Server, broker: Broker) -> None:
    broker.create_topic("denied", 1)
    server.client.acl_setuser("app", enabled=True, passwords=["+secret"], commands=["+@all"], keys=["t:*", "bothends:*"])
    publisher = open_broker(server.url.replace("//", "//app:secret@")).publisher("p")
    publisher.send(0, [Outgoing("t", b"k", b"1", []), Outgoing("denied", b"k", b"2", [])])
    failures = reports_of(publisher, 1)[0]
    assert [(failures[n].blame, failures[n].reason) for n in (0, 1)] == [(Blame.TOPIC, "not_sent"), (Blame.TOPIC, "denied")]
    assert log_of(broker, "t") == []
    publisher.abandon()


def test_records_are_removed_after_their_time_and_who_was_too_slow_is_told(server: Server, broker: Broker) -> None:
    old = str(int(time.time() * 1000) - 8 * DAY_MS)
    broker.set_position("g", RecordPosition("t", 0, 1))
    for n in range(4):
        server.client.execute_command("XADD", "t:0", "0-*", "body", str(n), "none", "", "at", old)
    publish(open_broker(server.url), numbered("t", 4, 6))
    again = CollectingTestConsumer(broker, "g", "t")
    with pytest.raises(PositionLost, match="1 to 3"):
        until(lambda: again.poll() != [])
    again.close()
    assert broker.window("t").keep_s == 7 * 86_400


@pytest.mark.parametrize(
    "url",
    ["redis://h/?retention_days=x", "redis://h/?retention_days=-1", "redis://h/?persistence=no", "redis://h/?no_such_option=1"],
)
def test_a_url_with_a_wrong_option_is_refused(url: str) -> None:
    with pytest.raises(ConfigError, match="redis://h/"):
        RedisBroker(url)


@pytest.mark.parametrize("options", ["protocol=3", "decode_responses=True", "legacy_responses=false&protocol=3"])
def test_a_url_that_is_shared_with_the_application_may_ask_for_another_form_of_answers(server, tmp_path, options):
    with closing(open_broker(f"{server.url}/0?{options}")) as ungrouped:
        ungrouped.create_topic("t", 1)
        broker = ungrouped.grouped(open_store(f"sqlite:///{tmp_path}/shop.db"))
        publish(broker, numbered("t", 0, 3))
        with closing(CollectingTestConsumer(broker, "g", "t")) as reader:
            assert values(reader.read(3)) == [b"0", b"1", b"2"]


def test_topics_keep_the_retention_that_they_were_made_with(server: Server) -> None:
    open_broker(f"{server.url}/?retention_days=0").create_topic("endless", 1)
    assert open_broker(server.url).window("endless").keep_s is None
    assert json.loads(server.client.get("bothends:topic:endless"))[1:] == [1, 0.0]


def test_keys_of_another_program_are_named_and_left_alone(server: Server, broker: Broker) -> None:
    """Applications often keep ``orders:1`` in the same database, which is also the name of a stream."""
    server.client.hset("orders:1", "sku", "brie")
    with pytest.raises(ConfigError, match=r"'orders:1'.* database of their own"):
        broker.create_topic("orders", 3)
    assert broker.topic("orders").state == "missing"
    server.client.delete("orders:1")
    assert broker.create_topic("orders", 3)
    server.client.set("orders:1", "brie")
    publisher = broker.publisher("p")
    publisher.send(0, [*numbered("t", 0, 1), *numbered("orders", 0, 30)])
    failures = reports_of(publisher, 1)[0]
    assert {(failure.blame, failure.reason) for failure in failures.values()} == {
        (Blame.TOPIC, "not_sent"),
        (Blame.TOPIC, "storage"),
    }
    assert "'orders:1'" in str(failures[1])
    publisher.abandon()
    broker.delete_topic("orders")
    assert server.client.get("orders:1") == b"brie"


def test_an_error_does_not_quote_the_record_that_was_refused(redis_url: str, topic_prefix: str) -> None:
    with redis.Redis.from_url(redis_url) as client, client.pipeline() as pipe:
        pipe.execute_command("XADD", topic_prefix, "no id", "key", "eve")
        with pytest.raises(PublishError, match="Invalid stream ID") as caught, errors(redis_url):
            pipe.execute()
    assert "XADD" not in str(caught.value)
