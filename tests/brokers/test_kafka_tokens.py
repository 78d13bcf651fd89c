"""SASL/OAUTHBEARER with ``password_from``, on a Kafka that checks when a token expires, and then ends its connections."""

import base64
import json
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest

from bothends.brokers.kafka import KafkaBroker
from bothends.brokers.kafka.client import OAuthTokenProvider
from bothends.errors import Blame, ConfigError, PublishError
from bothends.telemetry import outages
from bothends.testing.conformance.members import CollectingTestConsumer, numbered, publish, reports_of, values
from tests.brokers.foreign import produce
from tests.brokers.nodes import KafkaNode
from tests.waiting import HANG_S, until

FROM = f"password_from={__name__}:token"


class Issuer:
    """Makes unsigned tokens, which Kafka's default validator takes."""

    def __init__(self) -> None:
        self.life_s, self.away = 3600.0, False
        self.issued: list[tuple[str, float]] = []

    def token(self) -> str:
        if self.away:
            raise ConnectionError("the issuer is away")
        ends = time.time() + self.life_s
        parts = ({"alg": "none"}, {"sub": "shop", "exp": ends})
        text = "".join(base64.urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=") + "." for part in parts)
        self.issued.append((text, ends))
        return text


token = Issuer().token


@pytest.fixture
def issuer(monkeypatch: pytest.MonkeyPatch) -> Issuer:
    made = Issuer()
    monkeypatch.setattr(f"{__name__}.token", made.token)
    monkeypatch.setattr("bothends.base.config.passwords.ANSWER_S", HANG_S)
    return made


@pytest.fixture
def hasty(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, seconds in {"_SHARED_S": 0.0, "_LIFE_S": 1.0, "_AGAIN_S": 1.0}.items():
        monkeypatch.setattr(f"bothends.brokers.kafka.client.{name}", seconds)


@contextmanager
def hanging(monkeypatch: pytest.MonkeyPatch, issuer: Issuer) -> Iterator[list[bool]]:
    """Lets the function hang until the block ends. Yields, for each call, whether it still hangs."""
    free, calls = threading.Event(), list[bool]()

    def hang() -> str:
        calls.append(True)
        free.wait(HANG_S)
        calls[0] = False
        return issuer.token()

    monkeypatch.setattr(f"{__name__}.token", hang)
    try:
        yield calls
    finally:
        free.set()


class TokenNode(KafkaNode):
    """Its second listener asks for a token."""

    @property
    def guarded_url(self) -> str:
        return f"kafka://127.0.0.1:{self.ports[2]}?security.protocol=SASL_PLAINTEXT&{FROM}"

    def configuration(self) -> str:
        first, _, second = self.ports
        module = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule"
        return (
            super().configuration()
            + f"""
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,PROXIED:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT
advertised.listeners=PLAINTEXT://127.0.0.1:{first},PROXIED://127.0.0.1:{second}
sasl.enabled.mechanisms=OAUTHBEARER
listener.name.proxied.oauthbearer.sasl.jaas.config={module} required unsecuredLoginStringClaim_sub="kafka";
connections.max.reauth.ms=3600000
"""
        )


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TokenNode]:
    with TokenNode(tmp_path_factory.mktemp("kafka")) as node:
        node.up()
        yield node


@pytest.mark.parametrize(
    "wrong",
    [
        "sasl.mechanism=PLAIN",
        "sasl.mechanisms=SCRAM-SHA-512",
        "security.protocol=SSL",
        "sasl.oauthbearer.extensions=a",
        "password_from=s3cret",
    ],
)
def test_settings_that_cannot_work_with_a_token_are_refused(nowhere: str, wrong: str) -> None:
    with pytest.raises(ConfigError) as refused:
        KafkaBroker(f"kafka://{nowhere}?{FROM}&{wrong}")
    assert "s3cret" not in str(refused.value)


def test_a_token_travels_over_tls_unless_the_url_says_otherwise(nowhere: str, issuer: Issuer) -> None:
    assert KafkaBroker(f"kafka://{nowhere}?{FROM}")._settings["security.protocol"] == "SASL_SSL"
    assert issuer.issued == []  # opening asks nothing


def test_without_a_first_token_the_broker_is_away(nowhere: str, issuer: Issuer) -> None:
    issuer.away = True
    with closing(KafkaBroker(f"kafka://{nowhere}?{FROM}")) as broker:
        for act in (
            lambda: broker.ping(HANG_S),
            lambda: broker.publisher("p"),
            lambda: CollectingTestConsumer(broker, "g", "t"),
        ):
            with pytest.raises(PublishError, match=r":token raised ConnectionError \(the issuer is away\)") as failed:
                act()
            assert (failed.value.blame, failed.value.reason) == (Blame.BROKER, "no_password")


@pytest.mark.usefixtures("hasty")
def test_a_later_failure_is_reported_and_the_last_token_stays(
    nowhere: str,
    issuer: Issuer,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("bothends.brokers.kafka.client._WAIT_S", HANG_S)
    callback = OAuthTokenProvider(f"kafka://{nowhere}", FROM.partition("=")[2], {})
    first, issuer.away = callback(None)[0], True
    assert callback(None)[0] == first
    assert "the issuer is away" in str(outages.lasting(["password_from"], 0))
    issuer.away = False
    assert callback(None)[0] != first
    assert (callback.failure(), outages.lasting(["password_from"], 0)) == (None, None)


@pytest.mark.usefixtures("hasty")
def test_clients_do_not_wait_for_a_function_that_hangs(nowhere: str, issuer: Issuer, monkeypatch: pytest.MonkeyPatch) -> None:
    callback = OAuthTokenProvider(f"kafka://{nowhere}", FROM.partition("=")[2], {})
    first = callback(None)[0]
    with hanging(monkeypatch, issuer) as calls:
        assert [callback(None)[0] for _ in range(3)] == [first] * 3
        until(lambda: calls)
        assert calls == [True]
    until(lambda: callback(None)[0] != first)


@pytest.mark.slow
@pytest.mark.needs("kafka")
@pytest.mark.usefixtures("patient", "hasty")
def test_on_a_node_events_flow_while_the_function_hangs(
    node: TokenNode,
    issuer: Issuer,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with closing(KafkaBroker(node.guarded_url)) as broker:
        broker.create_topic("hang", 1)
        with closing(CollectingTestConsumer(broker, "i", "hang")) as reader:
            publisher = broker.publisher("p")
            publisher.send(0, numbered("hang", 0, 1))
            reader.read(1)
            with hanging(monkeypatch, issuer) as calls:
                until(lambda: calls)
                reader.quiet(1.0)  # each client asks for a token in this time
                publisher.send(1, numbered("hang", 1, 2))
                assert values(reader.read(2)) == [b"0", b"1"]
                assert calls == [True]
            publisher.close(HANG_S)


@pytest.mark.slow
@pytest.mark.needs("kafka")
@pytest.mark.usefixtures("patient", "issuer")
def test_on_a_node_every_kind_of_client_logs_in(node: TokenNode) -> None:
    with closing(KafkaBroker(f"{node.guarded_url}&sasl.oauthbearer.extensions=logicalCluster=lkc-1")) as broker:
        assert broker.create_topic("all", 1)
        publish(broker, numbered("all", 0, 1))
        produce(node.url.removeprefix("kafka://"), "all", b"k", b"odd", [(b"\xff", b"1")])  # is fetched by a client of its own
        with closing(CollectingTestConsumer(broker, "g", "all")) as reader:
            reader.ack(reader.read(2))
        assert list(reader.records[1].headers) == [("\udcff", b"1")]
        assert values(broker.read("all", partition=0, offset=0, max_records=1)) == [b"0"]
        assert [lag.position for lag in broker.lag("g", ["all"])] == [2]
        broker.forget("g")  # in a child process
        assert [lag.position for lag in broker.lag("g", ["all"])] == [-1]


@pytest.mark.slow
@pytest.mark.needs("kafka")
@pytest.mark.usefixtures("patient", "hasty")
def test_on_a_node_clients_outlive_their_tokens_and_an_outage_of_the_issuer(
    node: TokenNode,
    issuer: Issuer,
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level("DEBUG", logger="bothends")
    issuer.life_s, said = 4.0, []

    def is_away() -> bool:
        try:
            broker.ping(1.0)
        except PublishError as error:
            said.append(str(error))
        return bool(said) and "the issuer is away" in said[-1]

    with closing(KafkaBroker(node.url)) as plain, closing(KafkaBroker(node.guarded_url)) as broker:
        plain.create_topic("short", 1)
        publisher = broker.publisher("p")
        with closing(CollectingTestConsumer(broker, "h", "short")) as reader:
            publisher.send(0, numbered("short", 0, 1))
            reader.read(1)
            issuer.away = True
            until(is_away)
            until(lambda: time.time() > issuer.issued[-1][1])
            publisher.send(1, numbered("short", 1, 2))
            issuer.life_s, issuer.away = 3600.0, False
            assert reports_of(publisher, 2) == {0: {}, 1: {}}
            assert values(reader.read(2)) == [b"0", b"1"]
        publisher.close(HANG_S)
    told = str(said) + str([vars(record) for record in caplog.records])
    assert "kafka_error" in told
    assert not [text for text, _ in issuer.issued if text in told]
