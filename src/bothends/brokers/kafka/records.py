"""Turns the client's messages into records, with header names byte for byte.

The client decodes header names as strict UTF-8. If a name is not UTF-8, ``headers()`` raises, and leaves tuples without a
name. Such a record is fetched once more through librdkafka itself, where names are bytes.
"""

from __future__ import annotations

import ctypes
import operator
import time
from collections.abc import Sequence
from itertools import chain, repeat
from typing import Any

from confluent_kafka import Message, cimpl

from bothends.brokers.contract import Partition
from bothends.brokers.kafka.client import LOG, token_of
from bothends.brokers.time_limit import time_left
from bothends.message import Record, RecordPosition, position_of

_FETCH_S = 5.0
_HEADERS_MAX = 10_000
_CONSUMER = 1
_VALUE = operator.itemgetter(1)
_headers_of = operator.methodcaller("headers")
"""Calls ``headers()`` from C, where a result that comes with an exception is noticed. Python's own optimised calls do not
check for that: they would go on with the broken tuples, and crash some steps later."""


def record_of(message: Message, settings: dict[str, Any], log: str) -> Record:
    """Returns the record of a message. ``settings`` are those of the connection, in case the record must be fetched again;
    ``log`` is the topic's id. Raises OSError if it cannot be fetched."""
    topic, number = message.topic(), message.partition()
    if topic is None or number is None or message.offset() is None:
        raise ValueError(f"a message without a position: {message.error()}")
    records, failure = records_of(Partition(topic, number), [message], settings, log)
    if failure is not None:
        raise failure
    return records[0]


def records_of(
    partition: Partition, messages: Sequence[Message], settings: dict[str, Any], log: str
) -> tuple[list[Record], OSError | None]:
    """Converts one partition's Kafka messages into records. Stops at the first message whose headers need a second fetch that
    fails, and returns that error too. It works field by field, so that most loops run in C."""
    offsets: Any = map(Message.offset, messages)
    origins = list(map(position_of, zip(repeat(partition.topic), repeat(partition.number), offsets)))
    headers: list[Any] = []  # the client's stub also declares types that only producers use
    failure = None
    try:
        for message in messages:
            try:
                headers.append(_headers_of(message) or ())
            except SystemError, UnicodeDecodeError:  # a second call would return the broken tuples, and end the process
                headers.append(raw_headers(origins[len(headers)], settings))
    except OSError as error:
        failure = error
    if not all(map(_VALUE, chain.from_iterable(headers))):  # one may be None
        headers = [pairs and [(name, value or b"") for name, value in pairs] for pairs in headers]
    times = [at_ms if timestamp_type else -1 for timestamp_type, at_ms in map(Message.timestamp, messages)]
    keys, values = map(Message.key, messages), map(Message.value, messages)
    return list(map(Record, origins, keys, values, headers, times, repeat(log))), failure


class _LibrdkafkaMessageStruct(ctypes.Structure):
    """Mirrors the C struct ``rd_kafka_message_t``."""

    _fields_ = (
        ("err", ctypes.c_int),
        ("rkt", ctypes.c_void_p),
        ("partition", ctypes.c_int32),
        ("payload", ctypes.c_void_p),
        ("len", ctypes.c_size_t),
        ("key", ctypes.c_void_p),
        ("key_len", ctypes.c_size_t),
        ("offset", ctypes.c_int64),
        ("private", ctypes.c_void_p),
    )


def _read_headers(library: ctypes.CDLL, message: Any) -> list[tuple[str, bytes]]:
    headers = ctypes.c_void_p()
    if library.rd_kafka_message_headers(message, ctypes.byref(headers)):
        return []
    pairs = []
    name, value, size = ctypes.c_char_p(), ctypes.c_void_p(), ctypes.c_size_t()
    for index in map(ctypes.c_size_t, range(_HEADERS_MAX)):
        if library.rd_kafka_header_get_all(headers, index, ctypes.byref(name), ctypes.byref(value), ctypes.byref(size)):
            break
        data = ctypes.string_at(value.value, size.value) if value.value else b""
        pairs.append(((name.value or b"").decode("utf-8", "surrogateescape"), data))
    return pairs


def _log_in(library: ctypes.CDLL, client: ctypes.c_void_p, settings: dict[str, Any]) -> None:
    """Gives the raw librdkafka ``client`` the OAuth token of the other clients, if they use one. If it refuses the token, the
    record cannot be read."""
    if (token := token_of(settings)) is not None:
        texts = [text.encode() for pair in token.extensions.items() for text in pair]
        library.rd_kafka_oauthbearer_set_token(
            client,
            token.latest.encode(),
            ctypes.c_int64(int((time.time() + 2 * _FETCH_S) * 1000)),
            b"",
            (ctypes.c_char_p * len(texts))(*texts),
            ctypes.c_size_t(len(texts)),
            ctypes.create_string_buffer(512),
            ctypes.c_size_t(512),
        )


def raw_headers(origin: RecordPosition, settings: dict[str, Any]) -> list[tuple[str, bytes]]:
    """Fetches one record again and returns its headers with undecoded names. Opens a connection of its own and waits up to 5
    s. Raises OSError if the record cannot be read again."""
    library, pointer = ctypes.CDLL(cimpl.__file__), ctypes.c_void_p  # the librdkafka that the client itself uses
    for name in ("rd_kafka_conf_new", "rd_kafka_new", "rd_kafka_topic_new"):
        getattr(library, name).restype = pointer
    library.rd_kafka_consume.restype = ctypes.POINTER(_LibrdkafkaMessageStruct)
    problem, size = ctypes.create_string_buffer(512), ctypes.c_size_t(512)
    conf = pointer(library.rd_kafka_conf_new())
    for name, value in (settings | {"auto.offset.reset": "error", "log_level": 0}).items():
        if isinstance(value, str | int | float):
            text = str(value).lower() if isinstance(value, bool) else str(value)
            library.rd_kafka_conf_set(conf, name.encode(), text.encode(), problem, size)
    client = pointer(library.rd_kafka_new(_CONSUMER, conf, problem, size))
    if not client.value:
        raise OSError(f"cannot read {origin} again: {problem.value.decode(errors='replace')}")
    _log_in(library, client, settings)
    topic = pointer(library.rd_kafka_topic_new(client, origin.topic.encode(), None))
    try:
        library.rd_kafka_consume_start(topic, origin.partition, ctypes.c_int64(origin.offset))
        message = library.rd_kafka_consume(topic, origin.partition, int(time_left(_FETCH_S) * 1000))
        try:
            if not message or message.contents.err or message.contents.offset != origin.offset:
                raise OSError(f"cannot read {origin} again")
            headers = _read_headers(library, message)
        finally:
            if message:
                library.rd_kafka_message_destroy(message)
            library.rd_kafka_consume_stop(topic, origin.partition)
    finally:
        library.rd_kafka_topic_destroy(topic)
        library.rd_kafka_destroy(client)
    LOG.debug("header_name_not_utf8", origin=origin)
    return headers
