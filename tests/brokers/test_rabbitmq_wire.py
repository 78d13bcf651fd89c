"""Usual messages go past pika's encoder and decoder. pika stays the judge of what their bytes must be."""

from __future__ import annotations

import itertools
import threading
from collections.abc import Iterator
from contextlib import closing
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pika
import pytest
from hypothesis import given
from hypothesis import strategies as st
from pika import frame, spec

from bothends.base.codecs.requests import REPLY_QUEUE, REPLY_TO, REQUEST_ID, TO_QUEUES
from bothends.brokers import open_broker
from bothends.brokers.contract import Broker, Outgoing, Partition
from bothends.brokers.log.log import refusals
from bothends.brokers.rabbitmq import reading, wire
from bothends.brokers.rabbitmq import records as rabbit_records
from bothends.brokers.rabbitmq.connection import FastPikaConnection
from bothends.brokers.rabbitmq.messages import message_of, record_of
from bothends.errors import Blame, PublishError
from bothends.testing.conformance.members import log_of, publish
from tests.waiting import HANG_S

FRAME_MAX = 4096
ENVELOPE = [("ce_id", b"4711"), ("ce_source", b"shop"), ("ce_type", b"order.placed"), ("content-type", b"application/json")]
USUAL_NAMES = st.sampled_from([*dict(ENVELOPE), "ce_correlationid", "tenant", "n" * 255])
NAMES = USUAL_NAMES | st.sampled_from(["", "é", "CC", "x-basic-type", "bothends-key", "timestamp_in_ms", REPLY_TO, REQUEST_ID])
USUAL_VALUES = st.sampled_from([b"", b"a", b"%s", b"order.placed", b"v" * 255])
VALUES = USUAL_VALUES | st.sampled_from([b"v" * 256, "é".encode(), b"\xff"])
BODIES = st.sampled_from([b"", b"{}", b"b" * (FRAME_MAX - 8), b"b" * (FRAME_MAX - 7), b"b" * 3 * FRAME_MAX])
RECORDS = st.builds(
    Outgoing,
    st.just("shop.events"),
    st.none() | VALUES,
    st.none() | BODIES,
    st.lists(st.tuples(USUAL_NAMES, USUAL_VALUES), unique_by=lambda header: header[0])
    | st.lists(st.tuples(NAMES, VALUES), max_size=4).filter(lambda found: [name for name, _ in found].count("n" * 255) < 2),
)


def content(channel: int, method: Any, properties: pika.BasicProperties, body: bytes) -> bytes:
    parts = [frame.Body(channel, body[at : at + FRAME_MAX - 8]) for at in range(0, len(body), FRAME_MAX - 8)]
    frames = [frame.Method(channel, method), frame.Header(channel, len(body), properties), *parts]
    return b"".join(one.marshal() for one in frames)


def by_pika(record: Outgoing, mandatory: bool = True) -> bytes:
    exchange, key, body, properties = message_of(record, 3)
    return content(7, spec.Basic.Publish(exchange=exchange, routing_key=key, mandatory=mandatory), properties, body)


@given(RECORDS)
def test_a_record_is_published_with_the_bytes_that_pika_would_send(record: Outgoing) -> None:
    with patch("time.time_ns", return_value=1_790_000_000_123_000_000):
        assert wire.frames_of(record, 3, 7, FRAME_MAX) == (by_pika(record), False)


@pytest.mark.parametrize(("queue", "mandatory"), [(b"replies", True), (b"\xff", True), (b"amq.rabbitmq.reply-to.x", False)])
def test_a_reply_to_a_queue_is_published_with_the_bytes_that_pika_would_send(queue: bytes, mandatory: bool) -> None:
    record = Outgoing(TO_QUEUES, None, b"{}", [*ENVELOPE, (REPLY_QUEUE, queue)])
    with patch("time.time_ns", return_value=1_790_000_000_123_000_000):
        assert wire.frames_of(record, 3, 7, FRAME_MAX) == (by_pika(record, mandatory), True)


@given(
    RECORDS,
    st.dictionaries(
        st.sampled_from(["bothends-partition", "timestamp_in_ms", "bothends-key", "tenant", b"\xff"]),
        st.sampled_from([None, 0, -1, 2**62, True, "text", b"\xff", [1]]),
        max_size=1,
    ),
    st.sampled_from([None, "gzip"]),
)
def test_a_message_is_read_as_pika_would_read_it_or_left_to_pika(record: Outgoing, odd: Any, encoding: str | None) -> None:
    properties = message_of(record, 3)[3]
    properties.headers |= odd | {"x-stream-offset": 2**40}
    properties.content_encoding = encoding
    encoded = b"".join(properties.encode())
    found = record_of(Partition("t", 3), 0, pika.BasicProperties().decode(encoded), "", b"body", "log")
    assert wire.usual_fields(encoded) in (None, (2**40, found.key, found.headers, found.timestamp_ms))
    assert wire.usual_fields(encoded) is None or found.value == b"body"


@pytest.fixture
def topic(rabbitmq: Broker, topic_prefix: str) -> Iterator[str]:
    name = f"{topic_prefix}shop.events"
    rabbitmq.create_topic(name, 1)
    yield name
    rabbitmq.delete_topic(name)


@pytest.mark.slow
@pytest.mark.usefixtures("patient")
def test_usual_events_take_the_short_way_in_both_directions(rabbitmq: Broker, topic: str) -> None:
    """pika reads a delivery that has not arrived as a whole."""
    with patch.object(wire, "message_of", wraps=message_of) as encoded:
        publish(rabbitmq, [Outgoing(topic, b"key", b"%d" % number, ENVELOPE) for number in range(1000)])
    with patch.object(reading, "record_of", wraps=record_of) as decoded:
        assert [record.value for record in log_of(rabbitmq, topic)] == [b"%d" % number for number in range(1000)]
    assert encoded.call_count == 0
    assert decoded.call_count < 500


@pytest.mark.slow
@pytest.mark.usefixtures("patient")
def test_usual_and_other_messages_keep_their_order_with_small_frames(amqp_url: str, topic: str) -> None:
    records = [
        Outgoing(topic, key, body, headers)
        for key in (b"key", b"\xff", None)
        for body in (b"{}", b"", None, b"b" * 30_000)
        for headers in (ENVELOPE, [*ENVELOPE, ("é", b"\xff")])
    ] * 5
    with closing(open_broker(amqp_url, frame_max=8192)) as broker:
        publish(broker, records)
        assert [Outgoing(topic, one.key, one.value, sorted(one.headers)) for one in log_of(broker, topic)] == records


@pytest.mark.slow
@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize(
    ("headers", "reason"),
    [
        ([("h", b"v")] * 6000, "too_large"),
        ([("é" * 100 + str(n), b"v") for n in range(900)], "too_large"),
        ([("\udcff", b"v")], "header"),
        ([("n" * 70 + "\udcff", b"v")], "header"),
    ],
    ids=["one name", "wide names", "no UTF-8", "long and no UTF-8"],
)
def test_headers_that_cannot_travel_are_the_records_fault(
    rabbitmq: Any, topic: str, headers: list[tuple[str, bytes]], reason: str
) -> None:
    """The server closes the connection at a frame that is too large. As an outage, that would stop all events for ever."""
    with closing(rabbitmq.open_records()) as log:
        failure = log.append([Outgoing(topic, b"key", b"odd", headers)], HANG_S)[0]
        assert (failure.blame, failure.reason) == (Blame.MESSAGE, reason)
        assert log.append([Outgoing(topic, b"key", b"next", ENVELOPE)], HANG_S) == {}
        assert [record.value for record in log_of(rabbitmq, topic)] == [b"next"]


@pytest.mark.slow
@pytest.mark.usefixtures("patient")
def test_headers_that_the_server_would_drop_or_fail_at_arrive(rabbitmq: Broker, topic: str) -> None:
    names = (
        "x-death",
        "x-exchange",
        "x-routing-key",
        "x-cc",
        "x-basic-type",
        "x-basic-delivery-mode",
        "x-amqp-1.0-properties",
        "x-amqp-1.0-app-properties",
        "x-amqp-1.0-message-annotations",
        "x-basic-expiration",
        "x-request-id",
    )
    records = [Outgoing(topic, b"key", b"{}", sorted([*ENVELOPE, (name, b"v")])) for name in names]
    publish(rabbitmq, records)
    assert [Outgoing(topic, one.key, one.value, sorted(one.headers)) for one in log_of(rabbitmq, topic)] == records


@pytest.mark.slow
@pytest.mark.usefixtures("patient")
def test_records_are_checked_once_however_often_their_confirmation_is_awaited(
    rabbitmq: Any, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bothends.brokers.rabbitmq.topics._CHECK_S", 10 * HANG_S)
    batch, go_on = [Outgoing(topic, b"key", b"1", ENVELOPE)], threading.Event()
    with closing(rabbitmq.open_records()) as log:
        assert log.append([Outgoing(topic, b"key", b"0", ENVELOPE)], HANG_S) == {}
        with patch.object(rabbit_records, "refusals", wraps=refusals) as checked:
            log._session().connection.soon(lambda: go_on.wait(HANG_S))
            for _ in range(3):
                with pytest.raises(PublishError, match="not confirmed yet"):
                    log.append(batch, 0)
            go_on.set()
            assert log.append(batch, HANG_S) == {}
    assert checked.call_count == 1
    assert [record.value for record in log_of(rabbitmq, topic)] == [b"0", b"1"]


@given(st.lists(st.integers(1, 300), min_size=1, max_size=5))
def test_deliveries_keep_their_order_wherever_the_network_cuts_them(sizes: list[int]) -> None:
    """The connection has no socket. Channel 2 has no shortcut, and that of channel 1 declines one message."""
    sent = [(1, b"a"), (1, b"b"), (2, b"c"), (1, b"declined"), (1, b"d" * (FRAME_MAX + 1)), (1, b""), (1, b"e"), (1, b"f")]
    data = b"".join(
        content(channel, spec.Basic.Deliver("consumer", tag, False, "t", "key"), pika.BasicProperties(), body)
        + (frame.Heartbeat().marshal() if tag % 3 == 0 else b"")
        for tag, (channel, body) in enumerate(sent)
    )
    got: list[tuple[int, bytes]] = []

    def take(tag: int, properties: bytes, body: bytes) -> bool:
        assert properties == b"\0\0"
        got.extend([] if body == b"declined" else [(tag, body)])
        return body != b"declined"

    def process(one: Any) -> None:
        if isinstance(one, frame.Method):
            got.append((one.method.delivery_tag, b""))
        elif isinstance(one, frame.Body):
            got[-1] = got[-1][0], got[-1][1] + one.fragment

    with patch.object(FastPikaConnection, "_adapter_connect_stream"):
        connection: Any = FastPikaConnection(pika.ConnectionParameters("127.0.0.1"))
    with closing(connection.ioloop):
        connection._process_frame, connection._frame_max_tuned = process, True
        connection.add_shortcut(SimpleNamespace(channel_number=1, is_open=True, add_on_close_callback=lambda _: None), take)
        cuts = [0, *itertools.takewhile(lambda at: at < len(data), itertools.accumulate(itertools.cycle(sizes))), len(data)]
        for start, end in itertools.pairwise(cuts):
            connection._on_data_available(data[start:end])
    assert got == [(tag, body) for tag, (_, body) in enumerate(sent)]
    assert connection.bytes_received == len(data)
