"""MQTT on servers that send retained messages late, or that change what they pass on.

Mosquitto does neither, so a proxy before it does what EMQX and RabbitMQ do by their source and documentation.
"""

from __future__ import annotations

import select
import socket
import socketserver
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from typing import Any

import pytest

from bothends.brokers.contract import DatabaseId
from bothends.brokers.mqtt import MqttBroker
from bothends.brokers.mqtt.notes import MqttMetadataStore
from bothends.errors import Blame, ConfigError, PublishError
from bothends.testing.conformance.members import publish
from bothends.testing.conformance.queue_brokers import Taker, events
from tests.brokers.mosquitto import plain
from tests.brokers.test_mqtt import Serve, logged, serve
from tests.waiting import HANG_S

__all__ = ["serve"]

pytestmark = pytest.mark.needs("mqtt")
CONNACK, RETAINED = 0x20, 0x31
IDENTITY, TOPIC, QUEUE = b"bothends/broker", b"bothends/topics/t", b"bothends/queues/g/t"


class Proxy(socketserver.ThreadingTCPServer):
    """Passes each packet of the server through ``change``. One that is ``late`` waits until both sides are silent."""

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", 0), _Connection)
        self.port = port
        self.late: Callable[[bytes], bool] = lambda _: False
        self.change: Callable[[bytes], bytes] = lambda packet: packet

    def lose_once(self, *notes: bytes) -> None:
        def change(packet: bytes) -> bytes:
            lost = {name for name in left if packet[0] == RETAINED and name in packet}
            left.difference_update(lost)
            return b"" if lost else packet

        left, self.change = set(notes), change


def _packet(source: socket.socket) -> bytes:
    def exactly(size: int) -> bytes:
        if len(data := source.recv(size, socket.MSG_WAITALL) if size else b"") < size:
            raise ConnectionError
        return data

    head = exactly(2)
    while head[-1] & 0x80:
        head += exactly(1)
    return head + exactly(sum((byte & 0x7F) << 7 * place for place, byte in enumerate(head[1:])))


class _Connection(socketserver.BaseRequestHandler):
    server: Proxy

    def handle(self) -> None:
        client, held = self.request, b""
        with socket.create_connection(("127.0.0.1", self.server.port)) as server, suppress(ConnectionError):
            for one in (client, server):
                one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while True:
                ready = select.select([client, server], [], [], 0.02 if held else None)[0]
                if not ready:
                    client.sendall(held)
                    held = b""
                if client in ready:
                    server.sendall(_packet(client))
                if server in ready and (packet := self.server.change(_packet(server))):
                    if self.server.late(packet):
                        held += packet
                    else:
                        client.sendall(packet)


@pytest.fixture
def near(serve: Serve) -> MqttBroker:
    """Has the topic t with four partitions, and a queue for the group g."""
    return serve(partitions=4)[1]


@pytest.fixture
def proxy(near: MqttBroker) -> Iterator[Proxy]:
    with Proxy(int(near.url.rpartition(":")[2])) as proxy, ThreadPoolExecutor(1) as pool:
        pool.submit(proxy.serve_forever, 0.01)
        yield proxy
        proxy.shutdown()


@pytest.fixture
def far(proxy: Proxy) -> Iterator[MqttBroker]:
    """The same broker, behind the proxy."""
    with closing(MqttBroker(f"mqtt://127.0.0.1:{proxy.server_address[1]}?probe=0", lease_s=3_600)) as far:
        yield far


def notes_of(broker: MqttBroker) -> tuple[Any, ...]:
    return broker.cluster_id(), broker.topic("t").partitions, broker.queues.state("g", "t")


def test_a_note_that_comes_after_live_messages_is_read(near: MqttBroker, far: MqttBroker, proxy: Proxy) -> None:
    before, proxy.late = notes_of(near), lambda packet: packet[0] == RETAINED
    assert notes_of(far) == before
    assert list(far.queues.unread("g", [])) == ["t"]
    assert (far.topic("other").state, far.queues.state("other", "t")) == ("missing", None)
    with plain(near.url) as program:
        program.subscribe("bothends/echo/#")
        program.publish("bothends/echo/last", b"")
        program.until(lambda: program.messages)
    assert program.messages[0].topic == "bothends/echo/last"  # the reads have left nothing behind


@pytest.mark.parametrize("how", ["overtaken", "lost once"])
def test_nothing_is_written_because_one_read_found_nothing(
    near: MqttBroker, far: MqttBroker, proxy: Proxy, monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    before = notes_of(near)
    if how == "overtaken":
        monkeypatch.setattr("bothends.brokers.mqtt.notes.LATE_S", HANG_S)
        proxy.late = lambda packet: packet[0] == RETAINED and b"/echo/" not in packet
    said = []
    for call in (far.cluster_id, lambda: far.create_topic("t", 8), lambda: far.queues.create("g", "t")):
        proxy.lose_once(*((IDENTITY, TOPIC, QUEUE) if how == "lost once" else ()))
        said.append(call())
    assert notes_of(near) == before
    assert said == [before[0], False, False]


def test_a_queue_whose_note_is_missed_once_is_adopted_and_forgotten(near: MqttBroker, far: MqttBroker, proxy: Proxy) -> None:
    proxy.lose_once(QUEUE)
    far.claim("g", owner := DatabaseId("a", "one"), adopt=True)
    assert near.queues.state("g", "t").owner == owner
    proxy.lose_once(QUEUE)
    far.forget("g")
    assert near.queues.state("g", "t") is None


def test_a_server_that_sends_no_retained_message_has_an_outage(
    near: MqttBroker, far: MqttBroker, proxy: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    before, proxy.change = notes_of(near), lambda packet: b"" if packet[0] == RETAINED else packet
    with monkeypatch.context() as hasty:
        hasty.setattr("bothends.brokers.mqtt.connection.ANSWER_S", 0.2)
        with pytest.raises(PublishError) as caught:
            far.create_topic("t", 8)
    assert (caught.value.blame, caught.value.reason, notes_of(near)) == (Blame.BROKER, "unavailable", before)


def test_only_an_operator_gives_a_server_with_topics_a_new_identity(near: MqttBroker) -> None:
    before = near.cluster_id()
    with plain(near.url) as program:
        program.publish(IDENTITY.decode(), b"", retain=True)
    with pytest.raises(PublishError, match="bothends topics recover") as caught:
        near.cluster_id()
    assert (caught.value.blame, caught.value.reason) == (Blame.BROKER, "unavailable")
    assert near.create_topic("t", 8) is False
    assert near.cluster_id() != before


def test_a_lost_session_is_reported_even_if_its_note_fails_at_first(
    serve: Serve, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail_once(*_: object) -> None:
        monkeypatch.setattr(MqttMetadataStore, "write", write)
        raise PublishError("no answer in time", blame=Blame.BROKER, reason="unavailable")

    (server, broker), write = serve(), MqttMetadataStore.write
    before = broker.queues.state("g", "t")
    with plain(server.url, "bothends:g:t:0"):
        publish(broker, events("t", 0, 1))
    monkeypatch.setattr(MqttMetadataStore, "write", fail_once)
    with closing(Taker(broker, "g", "t")) as taker:
        taker.ready(1)
        assert taker.subscription.topic_ids()["t"] != before.id
    assert logged(caplog, "session_lost")


def test_a_server_that_turns_dots_into_slashes_is_refused(near: MqttBroker, far: MqttBroker, proxy: Proxy) -> None:
    def change(packet: bytes) -> bytes:
        if packet[0] >> 4 != 3:
            return packet
        end = 4 + int.from_bytes(packet[2:4])
        return packet[:4] + packet[4:end].replace(b".", b"/") + packet[end:]

    proxy.change = change
    for create in (lambda: far.create_topic("shop.events", 1), lambda: far.queues.create("other", "t")):
        with pytest.raises(ConfigError, match=r"dots .* RabbitMQ.* amqp://"):
            create()
    assert near.topic("shop.events").state == "missing"
    assert ("error", "topic_names") in [risk[:2] for risk in far.risks()]


def test_expiries_that_the_server_tells_are_reported(near: MqttBroker, far: MqttBroker, proxy: Proxy) -> None:
    assert [risk.rule for risk in far.risks()] == ["queue_size", "durability"]
    two_days = b"\x05\x11" + (2 * 86_400).to_bytes(4)
    proxy.change = lambda packet: b"\x20\x08" + packet[2:4] + two_days if packet[0] == CONNACK else packet
    with plain(near.url) as program:
        program.publish(IDENTITY.decode(), b'{"id": "a"}', retain=True, MessageExpiryInterval=86_400)
    said = {risk.rule: risk.what for risk in far.risks()}
    assert "48 h" in said["session_expiry"]
    assert "retained messages" in said["message_expiry"]
