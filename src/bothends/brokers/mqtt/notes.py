"""Stores the metadata of topics and queues, which MQTT lacks, as notes in retained messages. Reading them takes over no
session.

MQTT marks neither the end of the retained messages nor their absence, and does not order them before live messages. So a read
ends with a retained end marker of its own, which takes the same path. Servers keep that order, although MQTT does not require
it, and may drop retained messages under load. A read that decides about a write therefore passes ``surely``, which repeats the
read and waits for late messages.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable
from typing import Annotated
from urllib.parse import quote

import msgspec
from paho.mqtt.client import topic_matches_sub
from paho.mqtt.packettypes import PacketTypes

from bothends.brokers.contract import DatabaseId
from bothends.brokers.mqtt.connection import (
    IncomingMqttMessage,
    MqttConnection,
    MqttConnectionSettings,
    OutgoingMqttMessage,
    properties_of,
)
from bothends.brokers.notes import NoteId, read_note
from bothends.brokers.queue.contract import ConsumerQueueId
from bothends.errors import PublishError

IDENTITY = "bothends/broker"
PARTITIONS_MAX = 256
LATE_S = 0.5
"""Seconds for which a read with ``surely`` waits for a message that the end marker has overtaken."""
_SURE_READS = 2
_END_KEEP_S = 60
"""Seconds after which the server removes the end marker of a read whose connection has failed."""


class MqttRetainedMetadata(msgspec.Struct, frozen=True, omit_defaults=True):
    id: NoteId
    """The id of the broker, topic or queue. A queue's id changes when one of its sessions was lost."""
    partitions: Annotated[int, msgspec.Meta(ge=1, le=PARTITIONS_MAX)] = 1
    owner: DatabaseId | None = None


def level(name: str) -> str:
    """Escapes a name for use as one level of an MQTT topic, without slashes, colons or wildcards."""
    return quote(name, safe="")


def topic_note(topic: str) -> str:
    return f"bothends/topics/{level(topic)}"


def queue_note(place: ConsumerQueueId) -> str:
    return f"bothends/queues/{level(place.group)}/{level(place.topic)}"


class MqttMetadataStore:
    """Reads and writes the metadata notes that bothends stores in retained MQTT messages. It connects on demand, without a
    session."""

    def __init__(self, address: MqttConnectionSettings) -> None:
        self.address = address
        self._connection: MqttConnection | None = None
        self._echo = f"bothends/echo/{uuid.uuid4().hex}"

    def connection(self, timeout_s: float | None = None) -> MqttConnection:
        if self._connection is None or not self._connection.usable():
            self.close()
            self._connection = MqttConnection(self.address, timeout_s=timeout_s)
        return self._connection

    def retained(self, topics: str, *, surely: bool = False) -> dict[str, IncomingMqttMessage]:
        """Returns the retained messages of a topic, or of a filter that ends in ``+``."""
        connection = self.connection()

        def matching() -> dict[str, IncomingMqttMessage]:
            return {message.topic: message for message in connection.arrived if topic_matches_sub(topics, message.topic)}

        def has_all() -> bool:
            return not topics.endswith("+") and bool(matching())

        connection.arrived.clear()
        try:
            for _ in range(_SURE_READS if surely else 1):
                connection.subscribe(topics, retained=True)
                connection.ping()  # most servers have sent the message by now
                if not has_all():
                    self._read_to_end(connection, has_all)
                if connection.listen(has_all, LATE_S if surely else 0.0):
                    break
            connection.unsubscribe(topics)
        except PublishError:
            self.close()
            raise
        return {topic: message for topic, message in matching().items() if message.payload}

    def _read_to_end(self, connection: MqttConnection, has_all: Callable[[], bool]) -> None:
        end = uuid.uuid4().bytes
        expiry = properties_of(PacketTypes.PUBLISH, MessageExpiryInterval=_END_KEEP_S)
        connection.tell([OutgoingMqttMessage(self._echo, end, expiry, retain=True)])
        connection.subscribe(self._echo, retained=True)
        connection.until(
            lambda: has_all() or any(message.payload == end for message in connection.arrived),
            otherwise=(
                f"the retained message {self._echo!r} has not come back in time; if this persists, check the server's limits "
                "for retained messages, and that this user may read bothends/#"
            ),
        )
        connection.unsubscribe(self._echo)
        connection.tell([OutgoingMqttMessage(self._echo, b"", retain=True)])

    def keeps_dots(self) -> bool:
        """Returns whether a topic with a dot in its name arrives under that name."""
        connection, topic, payload = self.connection(), f"{self._echo}.dot", uuid.uuid4().bytes
        connection.subscribe(topic, retained=True)
        connection.tell([OutgoingMqttMessage(topic, payload)])
        connection.until(lambda: any(message.payload == payload for message in connection.arrived))
        connection.unsubscribe(topic)
        return any(message.topic == topic for message in connection.arrived)

    def read(self, name: str, *, surely: bool = False) -> MqttRetainedMetadata | None:
        if (message := self.retained(name, surely=surely).get(name)) is None:
            return None
        return read_note(f"the retained message {name!r}", message.payload, MqttRetainedMetadata)

    def write(self, name: str, note: MqttRetainedMetadata | None) -> None:
        self.connection().tell([OutgoingMqttMessage(name, b"" if note is None else msgspec.json.encode(note), retain=True)])

    def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()
