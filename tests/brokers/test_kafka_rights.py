"""The ACLs of the guide, on a Kafka that enforces them."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from confluent_kafka.admin import AclBinding, AclBindingFilter, AdminClient

from bothends.brokers.contract import DatabaseId, StartAt
from bothends.brokers.kafka import KafkaBroker
from bothends.engine.repairs.topic_records import newest
from bothends.errors import PublishError
from bothends.message import RecordPosition
from bothends.testing.conformance.members import CollectingTestConsumer, numbered, publish, values
from tests.brokers.nodes import KafkaNode
from tests.cli.conftest import Cli, bothends, project  # noqa: F401
from tests.cli.every_command import run_every_command
from tests.waiting import HANG_S, until

pytestmark = [pytest.mark.needs("kafka"), pytest.mark.slow]
USERS = ("relay", "work", "status", "create", "reset", "delete", "run", "recover", "blind", "nobody")
"""The last word of the first command in each row of the guide's table; two users with two rows; one with the rights of
``work`` but for Read on topics; and one without rights."""
Login = Callable[..., KafkaBroker]


class GuardedNode(KafkaNode):
    """Its second listener asks for a password. Whoever uses the first one may do everything."""

    def url_of(self, user: str, password: str = "secret") -> str:
        return f"kafka://{user}:{password}@127.0.0.1:{self.ports[2]}?security.protocol=SASL_PLAINTEXT&sasl.mechanism=PLAIN"

    def configuration(self) -> str:
        first, _, second = self.ports
        users = " ".join(f'user_{user}="secret"' for user in USERS)
        return (
            super().configuration()
            + f"""
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,PROXIED:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT
advertised.listeners=PLAINTEXT://127.0.0.1:{first},PROXIED://127.0.0.1:{second}
sasl.enabled.mechanisms=PLAIN
listener.name.proxied.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required {users};
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
"""
        )


def documented() -> list[AclBinding]:
    page = (Path(__file__).parents[2] / "docs/reference/kafka.md").read_text().partition("## ACLs")[2].partition("\n## ")[0]
    granted = {
        (user, kind, right)
        for row, *cells in re.findall(r"^\| `(?:\w+ )?(\w+)[^|]*\|([^|]*)\|([^|]*)\|", page, re.MULTILINE)
        for kind, cell in zip(("topic", "group"), cells, strict=True)
        for right in re.findall(r"\w+", cell)
        for user in (row, {"relay": "run", "work": "run", "create": "recover", "reset": "recover"}.get(row, row))
    }
    granted |= {("blind", "topic", "Describe"), ("blind", "group", "Read")}
    return [
        AclBinding(kind, "shop", "prefixed", f"User:{user}", "*", re.sub("(?<=.)([A-Z])", r"_\1", right), "allow")
        for user, kind, right in granted
    ]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GuardedNode]:
    with GuardedNode(tmp_path_factory.mktemp("kafka")) as node:
        node.up()
        with closing(KafkaBroker(node.url)) as root:
            grant(root._client)
        yield node


def grant(admin: AdminClient) -> None:
    for done in admin.create_acls(documented()).values():
        done.result(HANG_S)
    everything = AclBindingFilter("any", None, "any", None, None, "any", "any")
    until(lambda: len(admin.describe_acls(everything).result(HANG_S)) == len(documented()))


@pytest.fixture
def login(node: GuardedNode) -> Iterator[Login]:
    with ExitStack() as stack:
        yield lambda user, password="secret": stack.enter_context(closing(KafkaBroker(node.url_of(user, password))))


@pytest.mark.usefixtures("patient")
def test_the_documented_rights_are_enough(login: Login) -> None:
    topic, group, shop = "shop.events", "shop.stock", DatabaseId("1", "shop")
    relay, work, status, topics, consumers = map(login, USERS[:5])
    assert topics.create_topic(topic, 1)
    assert relay.cluster_id()
    assert relay.topic(topic).state == "ok"
    publish(relay, numbered(topic, 0, 3))
    work.claim(group, shop)
    with closing(CollectingTestConsumer(work, group, topic, database=shop)) as reader:
        reader.ack(reader.read(3))
    for broker in (work, status):
        assert broker.window(topic).keep_s is None
        assert [lag.position for lag in broker.lag(group, [topic])] == [3]
        assert [values(page) for page in newest(broker, topic, 2)] == [[b"1", b"2"]]
    assert [risk.rule for risk in status.risks(topic)] == ["replicas"]
    assert list(consumers.starts([topic], StartAt("latest")).values()) == [3]
    consumers.set_position(group, RecordPosition(topic, 0, 1))
    consumers.forget(group)
    assert [lag.position for lag in status.lag(group, [topic])] == [-1]


@pytest.mark.parametrize(("name", "keep"), [("shopping", False), ("shopkeeper", True)])
def test_every_command_needs_only_the_rights_of_its_row(node: GuardedNode, bothends: Cli, name: str, keep: bool) -> None:  # noqa: F811
    own = ("run", "relay", "work", "topics create", "topics delete", "topics recover", "consumers reset")
    users = {command: command.split()[-1] for command in own} | {"consumers forget": "reset"}
    run_every_command(
        bothends,
        "sqlite:///shop.db",
        node.url_of("status"),
        name=name,
        keep=keep,
        admin_broker_url=node.url,
        for_admin=("demo",),
        broker_urls={command: node.url_of(user) for command, user in users.items()},
    )


def test_each_refusal_names_the_missing_right(login: Login) -> None:
    """A refusal of a group or a password shows when a request has run out of time, so all are asked at once."""
    topic = "shop.refused"
    login("create").create_topic(topic, 1)
    publish(login("relay"), numbered(topic, 0, 1))

    def write(user: str, to: str) -> None:
        publisher = login(user).publisher("p")
        publisher.send(0, numbered(to, 0, 1))
        failure = until(
            lambda: next(
                (
                    failure
                    for report in publisher.poll(0.05)
                    for failure in report.failures.values()
                    if failure.reason != "not_sent"
                ),
                publisher.broken(),
            )
        )
        publisher.abandon()
        raise failure

    def work(user: str, group: str) -> None:
        with closing(CollectingTestConsumer(login(user), group, topic)) as reader:
            until(reader.poll)

    def refusal(act: Callable[[], object]) -> str | None:
        try:
            act()
        except PublishError as error:
            return None if error.reason in ("timed_out", "transport") else str(error)
        return "it was allowed"

    acts = [
        ("Write on the topic", lambda: write("work", topic)),
        ("Write on the topic", lambda: write("relay", "other.events")),
        ("Create on the topic", lambda: login("work").create_topic("shop.new", 1)),
        ("DescribeConfigs on the topic", lambda: login("relay").window(topic)),
        ("Describe on the topic", lambda: login("nobody").lag("shop.stock", [topic])),
        ("Read on the topic", lambda: login("relay").read(topic, partition=0, offset=0, max_records=1)),
        ("Read on the topic", lambda: work("blind", "shop.blind")),
        ("Read on the group", lambda: work("work", "other.stock")),
        ("Read on the group", lambda: work("status", "shop.stock")),
        ("Read on the group", lambda: login("work").claim("other.stock", DatabaseId("1", "shop"))),
        ("Describe on the group", lambda: login("status").lag("other.stock", [topic])),
        ("Delete on the group", lambda: login("work").forget("shop.stock")),
        ("the password", lambda: login("work", "wrong").cluster_id()),
    ]
    with ThreadPoolExecutor(len(acts)) as pool:
        said = list(pool.map(lambda act: until(lambda: refusal(act[1])), acts))  # a stalled server refuses nothing
    assert [
        (right, text) for (right, _), text in zip(acts, said, strict=True) if right not in text.partition("denied")[2]
    ] == []
