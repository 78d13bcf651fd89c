"""Tests what the adapter must do because of the SDK's habits: its sockets, its clock and its threads."""

import socket
import ssl
import threading
from collections import defaultdict
from contextlib import closing
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from azure.servicebus._pyamqp._connection import Connection

from bothends.brokers.servicebus import ServiceBusBroker
from bothends.brokers.servicebus import namespace as module
from bothends.errors import Blame, PublishError
from bothends.testing.conformance.members import publish, until
from bothends.testing.conformance.queue_brokers import Taker, events
from tests.brokers.test_servicebus import GROUP, admin, broker, requests, topic

__all__ = ["admin", "broker", "topic"]


@pytest.mark.slow
def test_a_tls_handshake_without_an_answer_is_an_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    connect = socket.create_connection
    with socket.create_server(("127.0.0.1", 0)) as mute, closing(ServiceBusBroker("servicebus://test:dummy@127.0.0.1")) as far:
        monkeypatch.setattr(socket, "create_connection", lambda *_: connect(mute.getsockname()))  # TLS has a fixed port
        with closing(far.open_sender()) as sender, pytest.raises(PublishError, match="handshake") as caught:
            sender.send("orders", [far.sending().encode(events("orders", 0, 1)[0]).message])
    assert (caught.value.blame, caught.value.reason) == (Blame.BROKER, "unavailable")


def test_certificates_are_checked() -> None:
    context = module.Namespace("servicebus://test:dummy@127.0.0.1").client(1)._ssl_context
    assert context is not None
    assert (context.verify_mode, context.check_hostname) == (ssl.CERT_REQUIRED, True)
    assert context.get_ca_certs()


def test_a_batch_may_take_seconds_to_write(broker: ServiceBusBroker, topic: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The socket is one whose buffer stays full for a second after each large write."""

    def send(sock: socket.socket, data: bytes) -> int:
        if len(data) > 30_000 and (sock.gettimeout() or 1.0) < 1.0:
            raise TimeoutError("The write operation timed out")
        return plain(sock, data)

    plain = socket.socket.send
    monkeypatch.setattr(socket.socket, "send", send)
    with closing(broker.open_sender()) as sender:
        assert sender.send(topic, [broker.sending().encode(one).message for one in events(topic, 0, 500)]) == {}
    assert requests(broker, topic)["send"] == 1


@pytest.mark.slow
@pytest.mark.parametrize("sessions", [True, False])
def test_a_clock_that_is_ahead_ends_no_lock(
    broker: ServiceBusBroker, topic: str, admin: Any, monkeypatch: pytest.MonkeyPatch, sessions: bool
) -> None:
    for name in ("_servicebus_session", "_common.message"):
        monkeypatch.setattr(f"azure.servicebus.{name}.utc_now", lambda: datetime(2999, 1, 1, tzinfo=UTC))
    admin.create_subscription(topic, "own", requires_session=sessions, lock_duration=timedelta(seconds=3))
    publish(broker, events(topic, 0, 1))
    path = f"{topic}/subscriptions/own"
    with closing(Taker(broker, GROUP, f"queue:{path}", ordered=False)) as taker:
        taker.read(1)
        until(lambda: taker.poll() is not None and requests(broker, path)["renew"] >= 2, "two renewals")
        until(lambda: taker.ack() or taker.poll() is None or requests(broker, path)["settle"], "it is settled")
    assert admin.get_subscription_runtime_properties(topic, "own").active_message_count == 0


@pytest.mark.slow
def test_locks_without_a_session_are_renewed_by_the_one_thread_of_their_connection(
    broker: ServiceBusBroker, topic: str, admin: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def listen(connection: Connection, *given: Any, **options: Any) -> None:
        threads[connection].add(threading.current_thread())
        plain(connection, *given, **options)

    admin.create_subscription(topic, "plain", lock_duration=timedelta(seconds=3))
    publish(broker, events(topic, 0, 2))
    threads: dict[Connection, set[threading.Thread]] = defaultdict(set)
    path, plain = f"{topic}/subscriptions/plain", Connection.listen
    monkeypatch.setattr(Connection, "listen", listen)
    with closing(Taker(broker, GROUP, f"queue:{path}", ordered=False)) as taker:
        taker.read(2)
        until(lambda: taker.poll() is not None and requests(broker, path)["renew"] >= 12, "twice a lock's duration")
        assert len(taker.records) == 2 or taker.taken  # a process that has stalled is told
    assert {len(one) for one in threads.values()} == {1}
