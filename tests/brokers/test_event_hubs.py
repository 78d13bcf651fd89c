"""The Kafka adapter within the documented limits of Azure Event Hubs, against a stand-in. None of this has met Azure."""

from collections.abc import Iterator
from contextlib import closing
from datetime import timedelta
from unittest.mock import Mock

import psycopg
import pytest
from confluent_kafka import KafkaError, KafkaException

from bothends import Retry
from bothends.brokers.contract import DatabaseId, Outgoing
from bothends.brokers.kafka import KafkaBroker
from bothends.brokers.kafka.event_hubs import COMMIT_EVERY_S, DEFAULTS
from bothends.brokers.log.subscription import STORE_EVERY_S
from bothends.core.retention import inbox_keep_s
from bothends.core.risks import ConfigurationRisk
from bothends.engine.relay.events import OutboxEventDeadLettered, PublishingPausedNotice, PublishRejectedNotice
from bothends.errors import Blame, ConfigError
from bothends.stores import open_store
from bothends.stores.schema import apply
from bothends.testing.conformance.members import CollectingTestConsumer, numbered, publish, reports_of, values
from tests.brokers.event_hubs import EventHubs
from tests.brokers.patience import LONG_S
from tests.cli.conftest import Cli, bothends, project  # noqa: F401
from tests.engine.relay.test_kafka import INSERT, Kafka, check, relaying
from tests.waiting import HANG_S, until


@pytest.fixture
def azure(kafka_url: str) -> Iterator[EventHubs]:
    with closing(EventHubs(kafka_url)) as made:
        yield made


@pytest.fixture
def hub(azure: EventHubs, patient: None, monkeypatch: pytest.MonkeyPatch) -> Iterator[KafkaBroker]:
    monkeypatch.setitem(DEFAULTS, "session.timeout.ms", int(LONG_S * 1000))
    with closing(KafkaBroker(azure.url)) as broker:
        yield broker


@pytest.mark.parametrize(
    ("place", "session_ms"),
    [
        ("shop.servicebus.windows.net:9093", 30_000),
        ("Shop.servicebus.chinacloudapi.cn:9093", 30_000),
        ("private:9093?event_hubs=true", 30_000),
        ("private:9093?event_hubs=true&session.timeout.ms=45000", "45000"),
        ("shop.servicebus.windows.net:9093?event_hubs=false", None),
        ("servicebus.windows.net.example:9093", None),
    ],
)
def test_event_hubs_is_known_by_its_host_or_by_a_parameter(place: str, session_ms: object) -> None:
    settings = KafkaBroker(f"kafka://{place}")._settings  # no client is made
    assert settings.get("session.timeout.ms") == session_ms
    assert "event_hubs" not in settings


def test_what_it_cannot_take_is_refused_or_flagged(nowhere: str) -> None:
    url = f"kafka://{nowhere}?event_hubs=true"
    with pytest.raises(ConfigError, match="write event_hubs=true"):
        KafkaBroker(f"{url}ish")
    with pytest.raises(ConfigError, match="257 characters"):
        CollectingTestConsumer(KafkaBroker(url), "g" * 257, "t")
    assert KafkaBroker(f"{url}&compression.type=gzip").risks() == []
    risky = KafkaBroker(f"{url}&message.max.bytes=2000000&session.timeout.ms=6000&compression.type=zstd")
    assert [risk.rule for risk in risky.risks()] == ["message-size", "short-timeout", "compression"]


def test_throttling_is_the_brokers_fault_only_there(azure: EventHubs, hub: KafkaBroker, topic: str) -> None:
    with closing(KafkaBroker(azure.url.replace("true", "false"))) as other:
        for broker, expected in ((hub, (Blame.BROKER, "throttled")), (other, (Blame.MESSAGE, "policy"))):
            azure.throttle, publisher = 1, broker.publisher("p")
            publisher.send(0, numbered(topic, 0, 1))
            failure = reports_of(publisher, 1)[0][0]
            publisher.abandon()
            assert (failure.blame, failure.reason) == expected


@pytest.mark.slow
def test_a_throttled_relay_waits_and_spends_no_attempt(
    azure: EventHubs,
    hub: KafkaBroker,
    kafka_url: str,
    pg_database: str,
    topic_prefix: str,
) -> None:
    apply(store := open_store(pg_database))
    with closing(Kafka(kafka_url, f"{topic_prefix}hub")) as kafka, pytest.MonkeyPatch.context() as patch:
        with psycopg.connect(pg_database) as db:
            db.cursor().executemany(
                INSERT, [(f"{key}{n}", kafka.topic, key.encode(), b"%d" % n) for n in range(20) for key in "abcde"]
            )
        patch.setattr(kafka, "broker", hub)
        azure.throttle = 6
        with relaying(store, kafka, publish=Retry(attempts=1, then="hold")) as seen:
            check(kafka, {key.encode(): 20 for key in "abcde"})
    assert azure.throttle == 0
    assert "throttled" in {event.reason for event in seen if isinstance(event, PublishingPausedNotice)}
    assert not [event for event in seen if isinstance(event, PublishRejectedNotice | OutboxEventDeadLettered)]


def test_no_request_is_so_large_that_the_connection_is_closed(azure: EventHubs, hub: KafkaBroker, topic: str) -> None:
    publish(hub, [Outgoing(topic, b"k%d" % n, bytes(size), []) for n, size in enumerate([999_000, *[130_000] * 30])])
    publisher = hub.publisher("p")
    publisher.send(0, [Outgoing(topic, b"k", bytes(1_046_528), [])])
    failure = reports_of(publisher, 1)[0][0]
    publisher.close(HANG_S)
    assert (failure.blame, failure.reason, azure.too_large) == (Blame.MESSAGE, "too_large", 0)


@pytest.mark.slow
def test_a_group_goes_on_from_notes_that_fit(hub: KafkaBroker, topic: str) -> None:
    group, database = f"{topic}.g", DatabaseId("d" * 64, "postgresql://" + "höst," * 400)
    publish(hub, numbered(topic, 0, 4, keys=1))
    for expected in ([b"0", b"1"], [b"2", b"3"]):
        hub.claim(group, database)
        with closing(CollectingTestConsumer(hub, group, topic, database=database)) as reader:
            reader.ack(records := reader.read(2)[:2])
        assert values(records) == expected
        assert all(700 < len(position.metadata) <= 1024 for position in hub._committed(group) if position.offset > 0)
    assert sum(lag.position for lag in hub.lag(group, [topic])) == 4


@pytest.mark.parametrize("ids_at_first", [False, True])
def test_a_group_keeps_its_position_when_topics_gain_or_lose_their_ids(
    hub: KafkaBroker,
    kafka_url: str,
    topic: str,
    ids_at_first: bool,
) -> None:
    publish(hub, numbered(topic, 0, 4, keys=1))
    with closing(KafkaBroker(kafka_url)) as with_ids:
        for broker, expected in zip(
            (with_ids, hub) if ids_at_first else (hub, with_ids), ([b"0", b"1"], [b"2", b"3"]), strict=True
        ):
            with closing(CollectingTestConsumer(broker, f"{topic}.g", topic)) as reader:
                reader.ack(records := reader.read(2)[:2])
            assert values(records) == expected


def test_at_most_once_pauses_between_commits(
    azure: EventHubs,
    hub: KafkaBroker,
    topic: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert 1 / COMMIT_EVERY_S + 1 / STORE_EVERY_S <= 4  # the second kind passes the markers of transactions
    monkeypatch.setattr("bothends.brokers.kafka.event_hubs.COMMIT_EVERY_S", LONG_S)
    publish(hub, numbered(topic, 0, 3, keys=1))
    with closing(CollectingTestConsumer(hub, f"{topic}.g", topic, at_most_once=True)) as reader:
        for delivered in (1, 2):
            until(lambda: reader.poll(1))
            reader.quiet(0.2)
            assert azure.commits == 1 + delivered  # a new group commits where it begins
            reader.subscription._commit_at -= LONG_S
        assert values(reader.read(3)) == [b"0", b"1", b"2"]


def test_refused_admin_requests_say_what_to_do(hub: KafkaBroker, topic: str) -> None:
    assert hub.create_topic(topic, 2) is False
    with pytest.raises(ConfigError, match=f"az eventhubs eventhub create .* --name {topic}2 --partition-count 3"):
        hub.create_topic(f"{topic}2", 3)
    with pytest.raises(ConfigError, match="delete the event hub in Azure"):
        hub.delete_topic(topic)
    with pytest.raises(ConfigError, match="the group's offsets remain"):
        hub.forget(f"{topic}.g")
    assert inbox_keep_s("stock", timedelta(days=8), [hub.window(topic)], Retry()) == 8 * 86_400
    assert inbox_keep_s("stock", None, [hub.window(topic)], Retry()) is None


@pytest.mark.parametrize(("hubs", "fit", "too_many"), [(0, 10, 11), (7, 3, 4), (10, 0, 1), (11, 20, None)])
def test_ten_event_hubs_fill_a_standard_namespace(
    hub: KafkaBroker, topic: str, monkeypatch: pytest.MonkeyPatch, hubs: int, fit: int, too_many: int | None
) -> None:
    def rules(new: int) -> list[str]:
        return [risk.rule for risk in hub.risks_of_needing([*there, *(f"new{n}" for n in range(new))])]

    there, ask = {f"old{n}": None for n in range(hubs)}, hub._metadata
    monkeypatch.setattr(hub, "_metadata", lambda name, limit_s: ask(name, limit_s) if name else Mock(topics=there))
    with pytest.raises(ConfigError, match="az eventhubs eventhub create") as caught:
        hub.create_topic(f"{topic}2", 1)
    assert ("Standard tier allows 10" in str(caught.value)) == (hubs == 10)
    assert rules(fit) == []
    assert too_many is None or rules(too_many) == ["hub-count"]


@pytest.mark.parametrize(("setting", "waited_s"), [("", 36), ("&session.timeout.ms=120000", 126)])
def test_a_member_that_has_left_is_waited_for_as_long_as_its_session_lasts(
    azure: EventHubs, monkeypatch: pytest.MonkeyPatch, setting: str, waited_s: int
) -> None:
    pauses: list[float] = []
    monkeypatch.setattr("bothends.brokers.kafka.time", Mock(monotonic=lambda: sum(pauses), sleep=pauses.append))
    monkeypatch.setattr("bothends.brokers.kafka.REQUEST_S", LONG_S)
    not_empty = KafkaException(KafkaError(KafkaError.NON_EMPTY_GROUP))
    monkeypatch.setattr("bothends.brokers.kafka.delete_group", Mock(side_effect=not_empty))
    with closing(KafkaBroker(azure.url + setting)) as broker, pytest.raises(ConfigError, match="live members"):
        broker.forget("g")
    assert sum(pauses) == waited_s


@pytest.mark.slow
def test_the_commands_say_what_to_do(azure: EventHubs, bothends: Cli, topic: str, monkeypatch: pytest.MonkeyPatch) -> None:  # noqa: F811
    monkeypatch.setenv("BOTHENDS_BROKER_URL", azure.url)
    app = bothends.folder / "shop.py"
    app.write_text(
        app.read_text().replace("orders.events", topic)
        + f'''
@event("order.paid", key="order_id", topic="{topic}2")
@dataclass(frozen=True)
class Paid:
    order_id: str

stock.handle(Paid)(lambda paid: None)
'''
    )
    bothends("schema", "apply")
    assert "az eventhubs eventhub create" in bothends("topics", "create", status=2) + bothends.err
    monkeypatch.setattr(
        "bothends.brokers.kafka.event_hubs.count_risks",
        lambda _, needed: [ConfigurationRisk("warning", "n", f"{sorted(needed)}", "")],
    )
    said = bothends("doctor", "--json", status=1)
    assert "Event Hubs does not show how long it keeps events" in said
    assert str([topic, f"{topic}2"]) in said
