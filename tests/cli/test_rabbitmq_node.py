"""Users with few permissions, and nodes with other names, on a RabbitMQ node that these tests have for themselves."""

from __future__ import annotations

import re
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from bothends.base.codecs.requests import REPLY_QUEUE, TO_QUEUES
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.engine.relay import Relay
from bothends.errors import Blame, ConfigError
from bothends.stores import open_store
from bothends.stores.schema import apply
from bothends.testing.conformance.members import publish
from bothends.testing.conformance.queue_brokers import Taker
from tests.brokers.nodes import RabbitMQNode
from tests.brokers.test_broker_settings import failures_of
from tests.brokers.test_queue_taking import quorum_queue
from tests.cli.conftest import Cli
from tests.cli.every_command import run_every_command
from tests.waiting import HANG_S, until
from tests.wired import relay_hooks

pytestmark = [pytest.mark.needs("amqp"), pytest.mark.slow]

GUIDE = Path(__file__).parents[2] / "docs" / "reference" / "rabbitmq.md"
[DOCUMENTED] = re.findall(r"^NAMES='(.*)'$", GUIDE.read_text().replace("shop", "(orders|inventory)"), re.MULTILINE)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RabbitMQNode]:
    with RabbitMQNode(tmp_path_factory.mktemp("node")) as node:
        node.up()
        node.control("add_vhost", "orders")
        node.control("add_user", "orders", "secret")
        yield node


@pytest.fixture(autouse=True)
def _patient(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("connection.ANSWER_S", "reading.ANSWER_S", "topics._BEING_WRITTEN_S"):
        monkeypatch.setattr(f"bothends.brokers.rabbitmq.{name}", HANG_S)


def permitted(node: RabbitMQNode, configure: str = DOCUMENTED, write: str = DOCUMENTED, read: str = DOCUMENTED) -> str:
    node.control("set_permissions", "-p", "orders", "orders", configure, write, read)
    return node.url.replace("guest:guest", "orders:secret") + "/orders"


@pytest.mark.parametrize("keep", [False, True])
def test_every_command_needs_only_the_documented_permissions(node: RabbitMQNode, bothends: Cli, keep: bool) -> None:
    run_every_command(bothends, "sqlite:///shop.db", permitted(node), admin_broker_url=node.url, name="orders", keep=keep)


@pytest.mark.parametrize("right", ["configure", "write", "read"])
def test_a_missing_permission_is_named(node: RabbitMQNode, bothends: Cli, monkeypatch: pytest.MonkeyPatch, right: str) -> None:
    monkeypatch.setenv("BOTHENDS_BROKER_URL", permitted(node, **{right: "^$"}))
    bothends("topics", "create", status=1)
    assert "access denied" in bothends.err
    assert "set_permissions" in bothends.err
    assert f"{right} access to" in bothends.err or node._number().startswith("3."), "only 4 says which"


@pytest.mark.parametrize("login", ["orders:wrong@{}/orders", "orders:secret@{}/%2F"])
def test_a_refused_login_is_not_a_server_that_is_down(
    node: RabbitMQNode, bothends: Cli, monkeypatch: pytest.MonkeyPatch, login: str
) -> None:
    monkeypatch.setenv("BOTHENDS_BROKER_URL", "amqp://" + login.format(node.url.partition("@")[2]))
    bothends("topics", "create", status=1)
    assert "access denied" in bothends.err
    assert "check user, password and vhost" in bothends.err


def test_a_denied_topic_is_blamed_and_not_its_neighbour(node: RabbitMQNode) -> None:
    broker = open_broker(permitted(node))
    broker.create_topic("orders.events", 1)
    mine = Outgoing("orders.events", None, b"", [])
    with closing(broker), closing(broker.open_records()) as records:  # type: ignore[attr-defined]
        for other, name in [
            (Outgoing(TO_QUEUES, None, b"", [(REPLY_QUEUE, b"caller")]), "amq.default"),
            (Outgoing("others", None, b"", []), "others."),
        ]:
            failures = records.append([mine, other], HANG_S)
            assert [failures[0].reason, failures[1].reason] == ["not_sent", "denied"]
            assert name in str(failures[1])
        broker.delete_topic("orders.events")


def relay_starts(database: str, url: str) -> None:
    stop, ready = threading.Event(), threading.Event()
    with closing(open_broker(url)) as broker, ThreadPoolExecutor(1) as pool:
        ended = pool.submit(Relay(open_store(database), broker, hooks=relay_hooks).run, stop, ready)
        try:
            until(lambda: ready.is_set() or ended.done())
        finally:
            stop.set()
        ended.result()


def test_a_relay_needs_permissions_only_on_its_topics(node: RabbitMQNode, tmp_path: Path) -> None:
    url, database = permitted(node, *[r"^orders\."] * 3), f"sqlite:///{tmp_path}/orders.db"
    apply(open_store(database))
    relay_starts(database, url)
    with closing(open_broker(url)) as broker:
        broker.ping(HANG_S)
        broker.create_topic("orders.events", 1)
        publish(broker, [Outgoing("orders.events", None, b"", [])])
        broker.delete_topic("orders.events")
    relay_starts(database, permitted(node))


def test_outboxes_go_on_through_a_node_of_another_name(
    node: RabbitMQNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One node that changes its name stands in for three. An earlier release has bound an outbox to each of two."""
    outboxes = {name: f"sqlite:///{tmp_path}/{name}.db" for name in ("one", "two", "elsewhere")}
    for name, database in outboxes.items():
        apply(open_store(database))
        with monkeypatch.context() as earlier:
            earlier.setattr("bothends.brokers.rabbitmq.RabbitBroker.cluster_id", lambda _, name=name: f"rabbit@{name}//")
            relay_starts(database, node.url)
    for reached, started in [("one", ["one"]), ("two", ["one", "two"]), ("three", ["one", "two"])]:
        node.control("set_cluster_name", f"rabbit@{reached}")
        for name in started:
            relay_starts(outboxes[name], node.url)
    with pytest.raises(ConfigError, match="belongs to broker amqp:rabbit@elsewhere"):
        relay_starts(outboxes["elsewhere"], node.url)


@contextmanager
def settings(node: RabbitMQNode, **values: int) -> Iterator[None]:
    """Holds for new channels. RabbitMQ 4 reads the largest size from a persistent term."""
    each = "application:set_env(rabbit, Name, Value), persistent_term:put(Name, Value)"
    before = node.control(
        "eval", f"[{{Name, element(2, application:get_env(rabbit, Name))}} || Name <- [{','.join(values)}]]."
    ).strip()
    given = ",".join(f"{{{name}, {value}}}" for name, value in values.items())
    node.control("eval", f"[begin {each} end || {{Name, Value}} <- [{given}]].")
    try:
        yield
    finally:
        node.control("eval", f"[begin {each} end || {{Name, Value}} <- {before}].")


def test_max_message_size_and_consumer_timeout_are_named(node: RabbitMQNode, caplog: pytest.LogCaptureFixture) -> None:
    with (
        settings(node, max_message_size=10_000, consumer_timeout=300, channel_tick_interval=100),
        closing(open_broker(node.url)) as broker,
    ):
        broker.create_topic("small", 1)
        failures = failures_of(broker, [Outgoing("small", b"k", b"x" * size, []) for size in (1, 10_001, 1)])
        assert [failures[index].reason for index in range(3)] == ["not_sent", "too_large", "not_sent"]
        assert (failures[1].blame, "max_message_size" in str(failures[1])) == (Blame.MESSAGE, True)
        with quorum_queue(node.url, "slow", [b"1"]) as topic, closing(Taker(broker, "g", topic, ordered=False)) as taker:
            until(lambda: taker.poll() is not None and taker.taken)
        assert "raise consumer_timeout" in caplog.text
