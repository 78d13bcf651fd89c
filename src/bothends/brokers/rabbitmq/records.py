"""Reads and writes the log of a topic in RabbitMQ."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass, field

import msgspec
import pika
from pika.exceptions import ChannelClosedByBroker

from bothends.brokers.contract import DatabaseId, Outgoing, Partition
from bothends.brokers.log.log import Topic
from bothends.brokers.log.refusing import refusals, refused_topics
from bothends.brokers.rabbitmq.connection import RabbitConnection
from bothends.brokers.rabbitmq.messages import ConfirmedChannel
from bothends.brokers.rabbitmq.reading import Arrivals, StreamReader, ends_of
from bothends.brokers.rabbitmq.topics import Notes, Retention, Topics, refusal_of
from bothends.codecs.requests import TO_QUEUES
from bothends.errors import Blame, ConfigError, PublishError
from bothends.message import Record

__all__ = ["RabbitRecords"]

_DECLARE_S = 30.0


@dataclass(slots=True)
class _Session:
    """A connection, and the objects that can be used only as long as it."""

    connection: RabbitConnection
    topics: Topics
    readers: dict[Partition, StreamReader] = field(default_factory=dict)
    publishing: ConfirmedChannel | None = None


class RabbitRecords:
    """Implements ``log.Records``. Each user (publisher, member, broker) has its own object and connection. While RabbitMQ
    is short of memory or disk, it stops reading from connections that publish, and consumers must go on."""

    def __init__(self, parameters: pika.URLParameters, retention: Retention) -> None:
        self._parameters, self._retention = parameters, retention
        self._arrivals = Arrivals()
        self._last: _Session | None = None

    def _session(self) -> _Session:
        """Returns the current session, or a new one if the connection was lost."""
        if self._last is None or not self._last.connection.is_open:
            connection = RabbitConnection(self._parameters)
            self._last = _Session(connection, Topics(connection, self._retention))
        return self._last

    def _patiently(self) -> closing[RabbitConnection]:
        """Opens a connection for slow requests, such as creating streams. Never used while a member polls."""
        return closing(RabbitConnection(self._parameters, _DECLARE_S))

    def identity(self) -> str:
        return f"{self._session().connection.cluster_name}/{self._parameters.virtual_host}"

    def ping(self, timeout_s: float) -> None:
        RabbitConnection(self._parameters, timeout_s).close()

    def check_publishing(self, timeout_s: float) -> None:
        """Publishes two messages that no queue takes, on a connection of its own. A server that is short of memory or disk
        accepts the first message of a connection, and tells only connections that publish."""
        with closing(RabbitConnection(self._parameters, timeout_s)) as connection:
            Notes(connection).publish("bothends.ping", b"", b"")

    # Topics

    def topic(self, name: str) -> Topic | None:
        return Topic("", 1) if name == TO_QUEUES else self._session().topics.find(name)

    def create(self, topic: str, partitions: int) -> bool:
        with self._patiently() as connection:
            return Topics(connection, self._retention).create(topic, partitions)

    def delete(self, topic: str) -> None:
        with self._patiently() as connection:
            Topics(connection, self._retention).delete(topic)
        self._session().topics.forget(topic)

    # The database of each group

    def owner(self, group: str, database: DatabaseId, *, adopt: bool = False) -> DatabaseId:
        name = f"bothends-group.{group}"
        note = None if adopt else Notes(self._session().connection).read(name)
        if note is None:
            with self._patiently() as connection:
                notes = Notes(connection)
                with notes.alone(name):
                    note = None if adopt else notes.read(name, to_replace=True)
                    if note is None:
                        notes.write(name, note := msgspec.json.encode(database))
        return msgspec.json.decode(note, type=DatabaseId)

    def disown(self, group: str) -> None:
        Notes(self._session().connection).remove(f"bothends-group.{group}")

    # Records

    def append(self, records: Sequence[Outgoing], timeout_s: float) -> dict[int, PublishError]:
        session = self._session()
        if failures := refusals(records, self.topic):
            return failures
        if session.publishing is None or session.publishing.refused:
            session.publishing = ConfirmedChannel(session.connection, self.topic)
        try:
            return session.publishing.publish(records, timeout_s)
        except ChannelClosedByBroker as error:
            topics = {record.topic for record in records}
            culprit = next((topic for topic in topics if f"'{topic}'" in error.reply_text), next(iter(topics)))
            session.topics.forget(culprit)
            refusal = refusal_of(culprit, error)
            if isinstance(refusal, ConfigError) or refusal.blame is Blame.BROKER:
                raise refusal from error
            return refused_topics(records, [culprit], refusal)

    def ends(self, topic: str) -> list[tuple[int, int]]:
        found = self.topic(topic)
        return ends_of(self._session().connection, topic, range(found.partitions if found else 0))

    def read(self, partition: Partition, offset: int, max_records: int, log: str | None = None) -> list[Record]:
        session = self._session()
        topic = session.topics.find(partition.topic)
        if topic is None or log not in (None, topic.id):
            return []
        reader = session.readers.get(partition)
        if reader is None or not reader.is_open or (reader.next, reader.log) != (offset, topic.id):
            if reader is not None:
                session.readers.pop(partition).close()
            reader = StreamReader(session.connection, partition, offset, topic.id, self._arrivals)
            session.readers[partition] = reader
        return reader.read(max_records)

    def version(self) -> int:
        return self._arrivals.count

    def wait(self, version: int, timeout_s: float) -> None:
        self._arrivals.wait(version, timeout_s)

    def trim(self, partition: Partition, before: int) -> None:
        raise ConfigError("RabbitMQ removes messages of a stream only by their age: see retention_days in the broker's URL")

    def close(self) -> None:
        if self._last is not None:
            self._last.connection.close()
            self._last = None
