"""Keeps what MQTT does not know, topics and queues, in retained messages. Reading them takes over no session."""

from __future__ import annotations

import uuid
from urllib.parse import quote

import msgspec

from bothends.brokers.contract import DatabaseId
from bothends.brokers.mqtt.connection import Address, Connection, Publish
from bothends.brokers.queue.contract import Place
from bothends.errors import Blame, PublishError

__all__ = ["Note", "Notes", "level", "queue_note", "topic_note"]


class Note(msgspec.Struct, frozen=True, omit_defaults=True):
    id: str
    """Of a queue: changes when one of its sessions was lost."""
    partitions: int = 1
    owner: DatabaseId | None = None


def level(name: str) -> str:
    """Returns a name without slashes, colons and wildcards."""
    return quote(name, safe="")


def topic_note(topic: str) -> str:
    return f"bothends/topics/{level(topic)}"


def queue_note(place: Place) -> str:
    return f"bothends/queues/{level(place.group)}/{level(place.topic)}"


class Notes:
    """Has a connection without a session, which is opened when it is needed."""

    def __init__(self, address: Address) -> None:
        self.address = address
        self._connection: Connection | None = None

    def connection(self, timeout_s: float | None = None) -> Connection:
        if self._connection is None or not self._connection.usable():
            self.close()
            self._connection = Connection(self.address, timeout_s=timeout_s)
        return self._connection

    def retained(self, topics: str) -> dict[str, bytes]:
        """Returns the retained messages of a topic filter. MQTT does not mark their end, so a message to itself follows."""
        connection, echo = self.connection(), f"bothends/echo/{uuid.uuid4().hex}"
        try:
            connection.subscribe(topics, retained=True)
            connection.subscribe(echo, retained=True)
            connection.tell([Publish(echo, b"")])
            connection.until(lambda: any(message.topic == echo for message in connection.arrived))
            connection.unsubscribe(echo)
            connection.unsubscribe(topics)
        except PublishError:
            self.close()
            raise
        found = {message.topic: message.payload for message in connection.arrived}
        connection.arrived.clear()
        return {topic: payload for topic, payload in found.items() if payload}

    def read(self, name: str) -> Note | None:
        if (payload := self.retained(name).get(name)) is None:
            return None
        try:
            if (note := msgspec.json.decode(payload, type=Note)).partitions < 1:
                raise ValueError("it has no partitions")
        except (ValueError, msgspec.DecodeError) as error:
            raise PublishError(
                f"the retained message {name!r} is not a note of bothends ({error}); remove it, and run: "
                f"bothends topics create",
                blame=Blame.TOPIC,
                reason="denied",
            ) from error
        return note

    def write(self, name: str, note: Note | None) -> None:
        self.connection().tell([Publish(name, b"" if note is None else msgspec.json.encode(note), retain=True)])

    def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()
