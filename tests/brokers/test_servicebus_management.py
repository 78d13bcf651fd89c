"""Tests how entities are made and checked, and how tokens are shared.

The stand-in answers each request at once. So a front before its management API gives the answers that Microsoft documents for
a busy namespace.
"""

import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import make_dataclass
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any
from unittest.mock import Mock
from urllib.parse import urlsplit

import pytest
from azure.core.credentials import AccessToken
from azure.core.exceptions import ClientAuthenticationError
from azure.core.pipeline.transport import RequestsTransport

from bothends import Service, event
from bothends.admin import queues
from bothends.brokers.servicebus import ServiceBusBroker
from bothends.brokers.servicebus import namespace as module
from bothends.errors import Blame, ConfigError, PublishError
from bothends.testing.conformance.members import publish
from bothends.testing.conformance.queue_brokers import Taker, events
from tests.brokers.test_servicebus import GROUP, admin, broker, topic
from tests.waiting import HANG_S

sys.path.append(str(Path(__file__).parents[2] / "scripts"))

from serving.servicebus_entities import Namespace
from serving.servicebus_management import answer

__all__ = ["admin", "broker", "topic"]

CONFLICT = 409, "SubCode=40901. Another conflicting operation is in progress."
THROTTLED = 429, "SubCode=50004. The request was terminated because the namespace is being throttled."
FAILED = 500, "SubCode=50000. Internal Server Error"
UNANSWERED, DONE_UNANSWERED = (0, ""), (0, "done")


class Front(HTTPServer):
    """``troubles`` has, for a method, what its next requests get in place of an answer. A function runs before the request."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Request)
        self.namespace = Namespace()
        self.troubles: dict[str, list[tuple[int, str] | Callable[[], object]]] = {}


class _Request(BaseHTTPRequestHandler):
    server: Front

    def serve(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        headers = {name.lower(): value for name, value in self.headers.items()}
        troubles = self.server.troubles.get(self.command)
        trouble = troubles.pop(0) if troubles else lambda: None
        if callable(trouble):
            trouble()
            status, text = answer(self.server.namespace, self.command, self.path, headers, body)
        else:
            status, text = trouble[0], f"<Error><Code>{trouble[0]}</Code><Detail>{trouble[1]}</Detail></Error>"
        if trouble == DONE_UNANSWERED:
            answer(self.server.namespace, self.command, self.path, headers, body)
        if status:
            self.send_response_only(status)
            self.send_header("Content-Type", "application/xml")
            self.end_headers()
            self.wfile.write(text.encode())

    do_GET = do_PUT = do_DELETE = serve


@pytest.fixture
def front() -> Iterator[Front]:
    with Front() as front, ThreadPoolExecutor(1) as pool:
        pool.submit(front.serve_forever, 0.01)
        yield front
        front.shutdown()


@pytest.fixture
def busy(front: Front, monkeypatch: pytest.MonkeyPatch) -> Iterator[ServiceBusBroker]:
    monkeypatch.setattr(module, "_MANAGEMENT_S", HANG_S)
    monkeypatch.setattr("bothends.core.backoff.Backoff.after", lambda *_: 0.0)
    with closing(ServiceBusBroker(f"servicebus://test:dummy@127.0.0.1:{front.server_port}?tls=false")) as broker:
        yield broker


@pytest.mark.slow
@pytest.mark.parametrize(
    "trouble", [CONFLICT, THROTTLED, FAILED, UNANSWERED, DONE_UNANSWERED], ids=["409", "429", "500", "lost", "answer-lost"]
)
def test_a_change_counts_only_when_it_is_made(front: Front, busy: ServiceBusBroker, trouble: tuple[int, str]) -> None:
    front.troubles["PUT"] = [trouble]
    assert (busy.create_topic("t", 1), busy.topic("t").state) == (True, "ok")
    front.troubles["PUT"] = [trouble]
    assert (busy.queues.create(GROUP, "t"), busy.queues.state(GROUP, "t") is not None) == (True, True)
    front.troubles["DELETE"] = [trouble]
    busy.forget(GROUP)
    assert busy.queues.state(GROUP, "t") is None
    front.troubles["DELETE"] = [trouble]
    busy.delete_topic("t")
    assert busy.topic("t").state == "missing"


def test_a_conflict_that_lasts_is_no_success(front: Front, busy: ServiceBusBroker) -> None:
    busy.create_topic("t", 1)
    front.troubles["PUT"] = [CONFLICT] * 100
    with pytest.raises(PublishError, match=r"40901.*run it again") as caught:
        busy.queues.create(GROUP, "t")
    assert (caught.value.blame, busy.queues.state(GROUP, "t")) == (Blame.BROKER, None)


def test_what_another_process_has_made_meanwhile_is_there_already(front: Front, busy: ServiceBusBroker) -> None:
    busy.create_topic("t", 1)
    made = front.namespace.entities.pop("t")
    front.troubles = {"GET": [THROTTLED], "PUT": [lambda: front.namespace.entities.update(t=made)]}
    assert busy.create_topic("t", 1) is False
    assert front.troubles == {"GET": [], "PUT": []}


def test_a_topic_that_is_being_deleted_is_not_there_already(front: Front, busy: ServiceBusBroker) -> None:
    busy.create_topic("t", 1)
    front.namespace.entities["t"].settings["Status"] = "Deleting"
    front.troubles["GET"] = [lambda: None, front.namespace.entities.clear]
    assert busy.create_topic("t", 1) is True


def test_a_refused_setting_is_no_outage(front: Front, busy: ServiceBusBroker) -> None:
    front.troubles["PUT"] = [(400, "SubCode=40000. The namespace is using the 'Basic' Tier.")]
    with pytest.raises(ConfigError, match="'Basic' Tier"):
        busy.create_topic("t", 1)


def test_a_change_may_take_a_minute(busy: ServiceBusBroker, monkeypatch: pytest.MonkeyPatch) -> None:
    def send(transport: Any, request: Any, **options: Any) -> Any:
        if request.method != "GET":
            limits.append(transport.connection_config.read_timeout)
        return plain(transport, request, **options)

    limits, plain = list[object](), RequestsTransport.send
    monkeypatch.setattr(RequestsTransport, "send", send)
    busy.create_topic("t", 1)
    busy.queues.create(GROUP, "t")
    busy.forget(GROUP)
    busy.delete_topic("t")
    assert limits == [60] * 4


def test_a_queue_is_no_topic_and_a_topic_no_queue(busy: ServiceBusBroker) -> None:
    with module.Namespace(busy.url).management() as admin:
        admin.create_queue("q")
    busy.create_topic("t", 1)
    assert "a queue has that name" in busy.topic("q").detail
    for change in (lambda: busy.create_topic("q", 1), lambda: busy.delete_topic("q")):
        with pytest.raises(PublishError, match="a queue has that name"):
            change()
    with pytest.raises(PublishError, match="queue:t/subscriptions/NAME"):
        busy.queues.state(GROUP, "queue:t")
    assert busy.queues.state(GROUP, "queue:q") is not None


# Settings of what another tool has made


FOREIGN = f"queue:{{}}/subscriptions/{GROUP}"


def risks_of(broker: ServiceBusBroker, topic: str, *, ordered: bool) -> list[tuple[str, str]]:
    consumer = Service("shop", database="sqlite://").consumer("stock", topic=topic, ordered=ordered)
    consumer.handle(event("order.placed")(make_dataclass("OrderPlaced", [])))(lambda order: None)
    return [(risk.level, risk.fix) for risk in queues.risks(consumer, lambda: GROUP, broker, 0)]


@pytest.mark.slow
@pytest.mark.parametrize("form", ["{}", FOREIGN], ids=["own", "foreign"])
def test_an_ordered_consumer_is_refused_until_its_topic_supports_ordering(
    broker: ServiceBusBroker, topic: str, admin: Any, form: str
) -> None:
    admin.update_topic(admin.get_topic(topic), support_ordering=False)
    assert [risk.rule for risk in broker.risks(topic)] == ["servicebus-ordering"]
    publish(broker, events(topic, 0, 1))
    with (
        pytest.raises(ConfigError, match=f"the topic {topic} can change the order.*SupportOrdering"),
        closing(Taker(broker, GROUP, form.format(topic), ordered=True)) as taker,
    ):
        taker.drain(1)
    [(level, fix)] = risks_of(broker, form.format(topic), ordered=True)
    assert (level, "set SupportOrdering to true" in fix) == ("error", True)
    assert ("ordered=False" in fix) == (form == FOREIGN), "only a consumer of a queue may set it"

    admin.update_topic(admin.get_topic(topic), support_ordering=True)
    assert risks_of(broker, form.format(topic), ordered=True) == []
    with closing(Taker(broker, GROUP, form.format(topic), ordered=True)) as taker:
        assert len(taker.drain(1)) == 1


@pytest.mark.slow
def test_an_unordered_consumer_reads_a_topic_that_does_not_support_ordering(
    broker: ServiceBusBroker, topic: str, admin: Any
) -> None:
    admin.update_topic(admin.get_topic(topic), support_ordering=False)
    publish(broker, events(topic, 0, 1))
    with closing(Taker(broker, GROUP, FOREIGN.format(topic), ordered=False)) as taker:
        assert len(taker.drain(1)) == 1
    assert risks_of(broker, FOREIGN.format(topic), ordered=False) == []


def test_a_partitioned_topic_is_not_told_to_set_what_has_no_effect_there(front: Front, busy: ServiceBusBroker) -> None:
    busy.create_topic("t", 1)
    busy.queues.create(GROUP, "t")
    front.namespace.entities["t"].settings |= {"EnablePartitioning": "true", "SupportOrdering": "false"}
    [(level, fix)] = risks_of(busy, FOREIGN.format("t"), ordered=True)
    assert (level, "without partitioning" in fix) == ("error", True)


def test_limits_that_differ_from_ours_are_reported(front: Front, busy: ServiceBusBroker) -> None:
    busy.create_topic("t", 1)
    busy.queues.create(GROUP, "t")
    made = front.namespace.entities["t"]
    made.settings["MaxMessageSizeInKilobytes"] = "256"
    assert (busy.risks("t"), busy.queues.state(GROUP, "t").risks) == ([], ())
    made.settings["DuplicateDetectionHistoryTimeWindow"] = "P7D"
    made.subscriptions[GROUP].settings["ForwardDeadLetteredMessagesTo"] = "sb://127.0.0.1/graveyard"
    with closing(ServiceBusBroker(f"{busy.url}&message_bytes=1000000")) as large:
        assert [risk.rule for risk in large.risks("t")] == ["servicebus-duplicate-window", "servicebus-message-size"]
    assert [risk.rule for risk in busy.queues.state(GROUP, "t").risks] == ["servicebus-forwarded-dead-letters"]


def test_a_rule_that_changes_events_is_reported(busy: ServiceBusBroker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "serving.servicebus_management._RULE",
        '<Filter i:type="TrueFilter"><SqlExpression>1=1</SqlExpression></Filter>'
        '<Action i:type="SqlRuleAction"><SqlExpression>REMOVE ce_id</SqlExpression></Action>',
    )
    busy.create_topic("t", 1)
    busy.queues.create(GROUP, "t")
    assert [risk.rule for risk in busy.queues.state(GROUP, "t").risks] == ["servicebus-action"]


# Tokens


def token(number: int = 0, life: timedelta = timedelta(hours=1)) -> AccessToken:
    """Returns one that the stand-in accepts."""
    return AccessToken(f"sig={number}&skn=test", int(time.time() + life.total_seconds()))


@pytest.mark.slow
def test_all_connections_share_one_token(broker: ServiceBusBroker, topic: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def on_the_stand_in(client: Any) -> Any:
        return lambda _, credential, **options: client(authority, credential, use_tls=False, **options)

    authority, entra = urlsplit(broker.url).netloc.rpartition("@")[2], Mock(["get_token", "close"])
    entra.get_token.return_value = token()
    monkeypatch.setattr(module, "DefaultAzureCredential", lambda: entra)
    for name in ("ServiceBusClient", "ServiceBusAdministrationClient"):
        monkeypatch.setattr(module, name, on_the_stand_in(getattr(module, name)))
    with closing(ServiceBusBroker(broker.url)) as keyless:
        keyless._namespace._secret = ""  # a URL without a key needs TLS, which the stand-in lacks
        publish(keyless, events(topic, 0, 6, keys=6))
        with closing(Taker(keyless, GROUP, topic)) as taker:
            assert len(taker.drain(6)) == 6
    assert entra.get_token.call_count == 1


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Mock:
    clock = Mock(now_s=time.time())
    clock.time = clock.monotonic = lambda: clock.now_s
    monkeypatch.setattr("bothends.brokers.servicebus.namespace.time", clock)
    return clock


def test_a_token_is_renewed_before_its_end_and_outlasts_a_failure(clock: Mock) -> None:
    first, second, away = token(1), token(2, timedelta(hours=2)), ClientAuthenticationError("Entra is away")
    entra = Mock(get_token=Mock(side_effect=[first, first, away, away, second]))
    shared = module.CachingTokenCredential(entra)

    def after(seconds: float) -> tuple[list[AccessToken], int]:
        clock.now_s += seconds
        return list({shared.get_token("scope") for _ in range(3)}), entra.get_token.call_count

    assert [after(0), after(3_000), after(400), after(60)] == [([first], 1), ([first], 1), ([first], 2), ([first], 3)]
    for seconds in (200, 0):
        with pytest.raises(ClientAuthenticationError, match="Entra is away"):
            after(seconds)
    assert after(60) == ([second], 5)


def test_no_connection_waits_for_a_renewal(clock: Mock) -> None:
    def slowly(*_: object) -> AccessToken:
        asked.set()
        assert answered.wait(HANG_S)
        return second

    first, second, asked, answered = token(1), token(2), threading.Event(), threading.Event()
    shared = module.CachingTokenCredential(entra := Mock(get_token=Mock(return_value=first)))
    shared.get_token("scope")
    clock.now_s, entra.get_token = clock.now_s + 3_400, slowly
    with ThreadPoolExecutor(1) as pool:
        renewal = pool.submit(shared.get_token, "scope")
        assert asked.wait(HANG_S)
        assert shared.get_token("scope") == first
        answered.set()
        assert renewal.result(HANG_S) == second
