"""Redis beside other programs, without memory, and with few rights."""

from __future__ import annotations

import re
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Broker, DatabaseId, StartAt
from bothends.errors import PositionLost, PublishError
from bothends.message import RecordPosition
from bothends.stores import open_store
from bothends.telemetry import outages
from bothends.testing.conformance.members import CollectingTestConsumer, log_of, numbered, publish, values
from bothends.testing.conformance.neighbours import NeighbourConformance
from tests.brokers.test_redis import DAY_MS, Server, broker, server  # noqa: F401
from tests.ports import reserved_port
from tests.waiting import HANG_S, until

# ruff: noqa: F811
pytestmark = [pytest.mark.needs("redis"), pytest.mark.usefixtures("patient")]
SHOP = DatabaseId("1", "shop")


class TestRedis(NeighbourConformance):
    @pytest.fixture(autouse=True)
    def other_program(self, server: Server) -> None:
        self.client = server.client

    def write(self, broker: Broker, topic: str, bodies: Sequence[bytes]) -> None:
        for body, id in zip(bodies, ["1-0", "2-0", "2-7", "1700000000-0", "*", "*"], strict=False):
            self.client.xadd(f"{topic}:0", {"body": body, "key": "k", "at": "noon"}, id=id)

    def cut(self, broker: Broker, topic: str, keep: int) -> None:
        self.client.xtrim(f"{topic}:0", maxlen=keep, approximate=False)

    def declare_anew(self, broker: Broker, topic: str) -> None:
        self.client.delete(f"{topic}:0")
        self.client.xadd(f"{topic}:0", {"body": "theirs"}, maxlen=0, approximate=False)

    @contextmanager
    def full(self, broker: Broker) -> Iterator[None]:
        self.client.config_set("maxmemory", 1)
        yield
        self.client.config_set("maxmemory", 0)


def add(server: Server, *bodies: int, **options: object) -> list[bytes]:
    return [server.client.xadd("t:0", {"body": body}, approximate=False, **options) for body in bodies]


def lost(reader: CollectingTestConsumer) -> PositionLost:
    with pytest.raises(PositionLost) as raised:
        until(lambda: reader.poll() != [])
    return raised.value


def test_maxlen_is_a_loss_only_if_it_takes_unread_entries(server: Server, broker: Broker) -> None:
    with closing(CollectingTestConsumer(broker, "g", "t")) as reader:
        reader.ready(1)
        for body in range(3):
            add(server, body, maxlen=1)
            reader.ack(reader.read(body + 1))
        server.client.xtrim("t:0", maxlen=0, approximate=False)
        until(lambda: reader.poll() == [] and server.client.hget("bothends:trimmed", "t:0 counted").endswith(b" 3"))
    add(server, 3)
    with closing(CollectingTestConsumer(broker, "g", "t")) as reader:
        assert values(reader.read(1)) == [b"3"]
        add(server, *range(4, 25), maxlen=11)
        assert lost(reader).low == broker.lag("g", ["t"])[0].low


@pytest.mark.parametrize("by", ["this release", "an earlier release"])
def test_maxlen_is_noticed_after_records_have_expired(server: Server, broker: Broker, by: str) -> None:
    add(server, 0, id="1-0")
    add(server, 1, 2)
    behind = log_of(broker, "t")[1].origin.offset + 1
    broker.trim("t", partition=0, before=behind)  # type: ignore[attr-defined]
    if by == "an earlier release":
        server.client.hdel("bothends:trimmed", "t:0 counted")
    broker.set_position("g", RecordPosition("t", 0, behind))
    with closing(CollectingTestConsumer(broker, "g", "t")) as reader:
        assert values(reader.read(1)) == [b"2"]
    add(server, 3, maxlen=1)
    with closing(CollectingTestConsumer(broker, "g", "t")) as reader:
        assert lost(reader).position == behind


@pytest.mark.parametrize("id", ["0-*", "*"])
def test_a_deleted_entry_is_reported_with_the_way_past_it(server: Server, broker: Broker, id: str) -> None:
    server.client.xdel("t:0", add(server, 0, 1, 2, 3, id=id)[2])
    assert values(log_of(broker, "t")) == [b"0", b"1", b"3"]
    with closing(CollectingTestConsumer(broker, "g", "t")) as reader:
        assert values(reader.read(2)) == [b"0", b"1"]
        error = lost(reader)
    assert str(error).endswith(f"--topic t --partition 0 --to {error.low}")
    broker.set_position("g", RecordPosition("t", 0, error.low))
    with closing(CollectingTestConsumer(broker, "g", "t")) as reader:
        assert values(reader.read(1)) == [b"3"]


def test_a_stream_that_another_program_made_again_is_reported(server: Server, broker: Broker) -> None:
    publish(broker, numbered("t", 0, 5))
    broker.set_position("g", RecordPosition("t", 0, 3))
    server.client.delete("t:0")
    add(server, 5)
    with closing(CollectingTestConsumer(broker, "g", "t")) as reader:
        assert lost(reader).position == 3


@pytest.mark.parametrize("id", ["5-2000000", "1800000000000000-0", f"0-{1 << 60}"])
def test_an_id_without_an_offset_is_named_and_stops_only_its_partition(
    server: Server, broker: Broker, monkeypatch: pytest.MonkeyPatch, id: str
) -> None:
    monkeypatch.setattr(outages, "_outages", {})
    broker.create_topic("u", 1)
    publish(broker, numbered("t", 0, 1))
    add(server, 1, id=id)
    with pytest.raises(PublishError, match=f"entry {id} on"):
        log_of(broker, "t")
    with closing(CollectingTestConsumer(broker, "g", "t", "u")) as reader:
        reader.read(1)
        publish(broker, numbered("u", 2, 3))
        assert values(reader.read(2)) == [b"0", b"2"]
        publish(broker, numbered("u", 3, 9))
        until(lambda: reader.poll(2))
        assert f"entry {id} on" in str(outages.lasting({"g"}, 0.0)), "what a worker tells `health`"


def test_a_busy_partition_does_not_put_off_the_loss_in_another(server: Server, broker: Broker) -> None:
    broker.create_topic("u", 1)
    with closing(CollectingTestConsumer(broker, "g", "t", "u")) as reader:
        reader.ready(2)
        add(server, 0, 1, maxlen=1)
        reader.subscription._turns = deque(sorted(reader.held, reverse=True))  # the busy one is read first
        with pytest.raises(PositionLost):
            until(lambda: server.client.xadd("u:0", {"body": 0}) and reader.poll() and len(reader.records) > 50)


def test_a_relay_alone_makes_room_and_a_known_group_needs_none(server: Server, broker: Broker) -> None:
    broker.claim("g", SHOP)
    old = str(int(time.time() * 1000) - 8 * DAY_MS)
    for _ in range(40):
        server.client.execute_command("XADD", "t:0", "0-*", "body", "x" * 100_000, "none", "", "at", old)
    server.client.config_set("maxmemory", 3_500_000)
    broker.claim("g", SHOP)
    with closing(open_broker(server.url)) as relays:
        publisher = relays.publisher("p")
        publisher.send(0, numbered("t", 0, 1))
        until(lambda: publisher.poll(0.1) == [] and publisher.broken())
        publisher.abandon()
        relays.ping(HANG_S)
        publish(relays, numbered("t", 0, 1))
    assert values(log_of(broker, "t")) == [b"0"]


def test_a_policy_that_evicts_only_keys_that_expire_is_accepted(server: Server) -> None:
    server.client.config_set("maxmemory-policy", "volatile-lru")
    with closing(open_broker(server.url)) as broker:
        assert broker.create_topic("t", 1)
        assert "eviction" not in [risk.rule for risk in broker.risks()]


def test_a_server_without_the_command_for_its_time_takes_events(tmp_path: Path) -> None:
    with (
        reserved_port() as port,
        closing(Server(tmp_path, port, "--rename-command", "TIME", "")) as own,
        closing(open_broker(own.url)) as broker,
    ):
        broker.create_topic("t", 1)
        assert "clock" in [risk.rule for risk in broker.risks()]
        publish(broker, numbered("t", 0, 1))
        assert values(log_of(broker, "t")) == [b"0"]


@contextmanager
def documented_user(server: Server, folder: Path, *changes: str) -> Iterator[Broker]:
    page = (Path(__file__).parents[2] / "docs/reference/redis.md").read_text()
    [command] = re.findall(r"^(ACL SETUSER [^`]+)```", page, re.MULTILINE)
    server.client.execute_command(*command.split(), *changes)
    with closing(open_broker(server.url.replace("//", "//shop:secret@") + "/1")) as broker:
        yield broker.grouped(open_store(f"sqlite:///{folder}/shop.db"))


@pytest.mark.parametrize(("changes", "unknown"), [([], ["fsync"]), (["-@dangerous"], ["eviction", "fsync"])])
def test_the_documented_rights_are_enough(server: Server, tmp_path: Path, changes: list[str], unknown: list[str]) -> None:
    topic = "shop.events"
    with documented_user(server, tmp_path, *changes) as broker:
        assert broker.create_topic(topic, 1)
        assert not broker.create_topic(topic, 1)
        with closing(open_broker(broker.url)) as relays:
            relays.ping(HANG_S)
        assert broker.cluster_id()
        with closing(CollectingTestConsumer(broker, "g", topic, database=SHOP)) as reader:
            reader.ready(1)
            reader.quiet(0.1)
            publish(broker, numbered(topic, 0, 3))
            reader.ack(reader.read(3))
        broker.trim(topic, partition=0, before=1)  # type: ignore[attr-defined]
        assert values(log_of(broker, topic)) == [b"1", b"2"]
        assert list(broker.starts([topic], StartAt("latest")).values()) == [3]
        broker.claim("g", DatabaseId("2", "moved"), adopt=True)
        broker.forget("g")
        assert [risk.rule for risk in broker.risks() if risk.level == "unknown"] == unknown
        broker.delete_topic(topic)
    assert {entry["object"] for entry in server.client.acl_log()} <= {
        "config|get",
        "client|setinfo",
        *(["info"] if changes else []),
    }, "what is refused is only advice"


@pytest.mark.parametrize(
    ("change", "right"),
    [("-xadd", "+xadd"), ("-multi", "+multi"), ("-exec", "+exec"), ("resetkeys", "~bothends:*"), ("resetpass", "password")],
)
def test_a_publisher_that_is_refused_names_the_right(server: Server, tmp_path: Path, change: str, right: str) -> None:
    with documented_user(server, tmp_path) as broker:
        broker.create_topic("shop.events", 1)
        server.client.execute_command("ACL", "SETUSER", "shop", change)
        publisher = broker.publisher("p")
        publisher.send(0, numbered("shop.events", 0, 1))
        error = until(lambda: publisher.poll(0.1) == [] and publisher.broken())
        publisher.abandon()
    server.client.select(1)
    assert (error.reason, server.client.xlen("shop.events:0")) == ("denied", 0)
    assert right in str(error).partition("denied")[2]


@pytest.mark.parametrize("command", ["xrange", "hsetnx"])
def test_a_member_that_is_refused_names_the_right(server: Server, tmp_path: Path, command: str) -> None:
    with documented_user(server, tmp_path, f"-{command}") as broker:
        broker.create_topic("shop.events", 1)
        with (
            closing(CollectingTestConsumer(broker, "g", "shop.events", database=SHOP)) as reader,
            pytest.raises(PublishError, match=rf"denied .*: \+{command}$"),
        ):
            until(reader.poll)
