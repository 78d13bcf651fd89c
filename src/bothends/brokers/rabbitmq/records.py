"""Reads and writes the log of a topic in RabbitMQ, and stores the id of its vhost."""

import hashlib
import re
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, closing
from dataclasses import dataclass, field

import msgspec
from pika.exceptions import ChannelClosedByBroker

from bothends.base.codecs.requests import TO_QUEUES
from bothends.brokers.contract import DatabaseId, Outgoing, Partition
from bothends.brokers.log.log import TopicMetadata, not_sent, refusals, refused_topics
from bothends.brokers.notes import identity_in
from bothends.brokers.rabbitmq.connection import RabbitClusterConnector, RabbitConnection, unavailable
from bothends.brokers.rabbitmq.publishing import ExchangeDeletionDetector, PublisherConfirmChannel
from bothends.brokers.rabbitmq.reading import RabbitMessageWaiter, RabbitStreamReader, ends_of
from bothends.brokers.rabbitmq.topics import (
    RabbitMetadataStore,
    RabbitStreamRetention,
    RabbitTopicManager,
    decoded,
    refusal_of,
    unless_denied,
)
from bothends.brokers.time_limit import is_polling
from bothends.errors import Blame, ConfigError, PublishError
from bothends.message import Record

GROUP = "bothends-group."
_NOTE = f"{GROUP}.broker"
_DECLARE_S = 30.0
_PING = f"{GROUP}.ping"
"""An exchange that leads to no queue."""
_UNUSED_S = 10.0
"""Seconds after which a partition that is not read may lose its reader, and the messages that were fetched ahead. A busy
consumer needs longer for one round of its partitions, so polls close readers only when the connection has no channel left."""
_TOO_LARGE = re.compile(r"message size \d+ is larger than (?:configured )?max size (\d+)")


def identity_of(
    connection: RabbitConnection, virtual_host: str, patiently: Callable[[], AbstractContextManager[RabbitConnection]]
) -> str:
    """Returns the vhost's stored id, and stores it first if there is none. Also declares a marker for the connected node's
    name, if that differs. ``patiently`` opens a connection with a long timeout for writing the id.

    Stores the id of a vhost at the server, since each node of a cluster reports its own name unless ``cluster_name`` is set.

    The id is the name that the first node reported, which is what earlier releases have recorded in the databases. They may
    have reached other nodes too, so a marker exchange is declared for each other node's name. All these objects' names begin
    with the prefix of the consumer groups, on which a user that only publishes may lack permissions. For such a user the id is
    the name of the node.
    """
    identity = node_identity = f"{connection.cluster_name}/{virtual_host}"
    with unless_denied():
        if (note := RabbitMetadataStore(connection).read(_NOTE)) is None:
            with patiently() as other:
                note = RabbitMetadataStore(other).settle(_NOTE, node_identity.encode())
        identity = identity_in(note)
        if node_identity != identity:
            with RabbitMetadataStore(connection).asking(_NOTE) as ask:
                ask("exchange_declare", _mark(identity, node_identity), "fanout", durable=True, internal=True)
    return identity


def has_had(connection: RabbitConnection, identity: str, earlier: str) -> bool:
    """Returns whether ``earlier`` is the name of a node through which ``identity`` was read."""
    marked = False
    with unless_denied():
        marked = RabbitMetadataStore(connection).exists(_mark(identity, earlier), "exchange_declare")
    return marked


def _mark(identity: str, name: str) -> str:
    """Returns the name of the exchange that marks the node ``name`` as part of the broker ``identity``. It depends on the id,
    so that another cluster that imports these definitions does not pass for this one."""
    return f"{_NOTE}.{hashlib.sha256(repr((identity, name)).encode()).hexdigest()[:32]}"


@dataclass(slots=True)
class _RabbitConnectionState:
    """A RabbitMQ connection, with the caches, readers and publishing channel that are valid only while it is open."""

    connection: RabbitConnection
    topics: RabbitTopicManager
    seals: ExchangeDeletionDetector
    readers: dict[Partition, RabbitStreamReader] = field(default_factory=dict)
    publishing: PublisherConfirmChannel | None = None

    def close_unused_readers(self) -> None:
        unused_s = time.monotonic() - _UNUSED_S
        for partition in [partition for partition, reader in self.readers.items() if reader.read_at_s <= unused_s]:
            self.readers.pop(partition).close()


class RabbitRecordLog:
    """Reads and writes topics as RabbitMQ streams. Implements ``Records`` and ``Wakes``. Each user (publisher,
    member, broker) has its own instance and connection: while RabbitMQ is short of memory or disk, it stops reading from
    connections that publish, and consumers must go on."""

    def __init__(self, nodes: RabbitClusterConnector, retention: RabbitStreamRetention) -> None:
        self._nodes, self._retention = nodes, retention
        self._arrivals = RabbitMessageWaiter()
        self._last: _RabbitConnectionState | None = None

    def _session(self) -> _RabbitConnectionState:
        """Returns the current session, or a new one if the connection was lost."""
        if self._last is None or not self._last.connection.is_open:
            connection = self._nodes.connect()
            topics = RabbitTopicManager(connection, self._retention)
            self._last = _RabbitConnectionState(connection, topics, ExchangeDeletionDetector(connection, topics.bind))
        return self._last

    def _patiently(self) -> closing[RabbitConnection]:
        """Opens a connection for slow requests, such as creating streams. Never used while a member polls."""
        return closing(self._nodes.connect(_DECLARE_S))

    def identity(self) -> str:
        return identity_of(self._session().connection, self._nodes.virtual_host, self._patiently)

    def ping(self, timeout_s: float) -> None:
        self._nodes.connect(timeout_s).close()

    def check_publishing(self, timeout_s: float) -> None:
        """Checks that the server accepts messages, by publishing two unrouted ones on a separate connection. A server that is
        short of memory or disk accepts a connection's first message, and notifies only connections that publish. If the user
        may publish only to its topics, this shows just that the server answers."""
        with closing(self._nodes.connect(timeout_s)) as connection, unless_denied():
            notes = RabbitMetadataStore(connection)
            with notes.asking(_PING) as ask:
                ask("exchange_declare", _PING, "fanout", durable=True)
            notes.send(_PING, b"", b"")

    # Topics

    def topic(self, name: str) -> TopicMetadata | None:
        return TopicMetadata("", 1) if name == TO_QUEUES else self._session().topics.find(name)

    def create(self, topic: str, partitions: int) -> bool:
        with self._patiently() as connection:
            return RabbitTopicManager(connection, self._retention).create(topic, partitions)

    def delete(self, topic: str) -> None:
        with self._patiently() as connection:
            RabbitTopicManager(connection, self._retention).delete(topic)
        self._session().topics.forget(topic)

    # The database of each group

    def owner(self, group: str, database: DatabaseId, *, adopt: bool = False) -> DatabaseId:
        name, encoded_owner = GROUP + group, msgspec.json.encode(database)
        if adopt:
            with self._patiently() as connection, RabbitMetadataStore(connection).alone(name):
                RabbitMetadataStore(connection).write(name, encoded_owner)
            return database
        if (note := RabbitMetadataStore(self._session().connection).read(name)) is None:
            with self._patiently() as connection:
                note = RabbitMetadataStore(connection).settle(name, encoded_owner)
        return decoded(name, note, DatabaseId)

    def disown(self, group: str) -> None:
        RabbitMetadataStore(self._session().connection).remove(GROUP + group)

    # Records

    def append(self, records: Sequence[Outgoing], timeout_s: float) -> dict[int, PublishError]:
        failures = self._append(records, timeout_s)
        if any(failure.reason == "unknown_topic" for failure in failures.values()):
            # A deleted sentinel exchange looks like a missing topic. The second try finds out which it is, and sends all
            # records again if the topic exists.
            return self._append(records, timeout_s)
        return failures

    def _append(self, records: Sequence[Outgoing], timeout_s: float) -> dict[int, PublishError]:
        session, topics = self._session(), dict.fromkeys(record.topic for record in records)
        for topic in topics:
            try:
                self.topic(topic)
            except PublishError as error:
                if error.blame is Blame.BROKER:
                    raise
                return refused_topics(records, [topic], error)
        checked = session.publishing is not None and session.publishing.awaits(records) and all(map(self.topic, topics))
        if not checked and (failures := refusals(records, self.topic)):
            return failures
        if session.publishing is None or session.publishing.refused:
            if session.publishing is not None:
                session.publishing.close()
            session.publishing = PublisherConfirmChannel(session.connection, self.topic, session.seals)
        try:
            return session.publishing.publish(records, timeout_s)
        except ChannelClosedByBroker as error:
            if match := _TOO_LARGE.search(error.reply_text):
                return _too_large(records, int(match[1]))
            culprit = next((topic for topic in topics if _is_about(topic, error.reply_text)), next(iter(topics)))
            session.topics.forget(culprit)
            refusal = refusal_of(culprit, error)
            if isinstance(refusal, ConfigError) or refusal.blame is Blame.BROKER:
                raise refusal from error
            return refused_topics(records, [culprit], refusal)

    def ends(self, topic: str) -> list[tuple[int, int]]:
        metadata = self.topic(topic)
        return ends_of(self._session().connection, topic, range(metadata.partitions if metadata else 0))

    def read(self, partition: Partition, offset: int, max_records: int, log: str | None = None) -> list[Record]:
        session = self._session()
        try:
            return self._read(session, partition, offset, max_records, log)
        except PublishError as error:
            if error.reason == "refused":  # no channel is left
                session.close_unused_readers()
            raise

    def _read(
        self, session: _RabbitConnectionState, partition: Partition, offset: int, max_records: int, log: str | None
    ) -> list[Record]:
        topic = session.topics.find(partition.topic)
        if topic is None or log not in (None, topic.id):
            return []
        reader = session.readers.get(partition)
        if reader is None or not reader.is_open or (reader.next, reader.log) != (offset, topic.id):
            if reader is not None:
                session.readers.pop(partition).close()
            if not is_polling():
                session.close_unused_readers()
            reader = RabbitStreamReader(session.connection, partition, offset, topic.id, self._arrivals)
            session.readers[partition] = reader
        return reader.read(max_records)

    def version(self) -> int:
        return self._arrivals.count

    def wait(self, version: int, timeout_s: float) -> None:
        self._arrivals.wait(version, timeout_s)

    rest = wait

    def wake(self) -> None:
        self._arrivals.wake()

    def trim(self, partition: Partition, before: int) -> None:
        raise ConfigError("RabbitMQ removes messages of a stream only by their age: see retention_days in the broker's URL")

    def close(self) -> None:
        if self._last is not None:
            self._last.connection.close()
            self._last = None


def _too_large(records: Sequence[Outgoing], most: int) -> dict[int, PublishError]:
    """Returns the errors after the server has closed the channel at the first body of more than ``most`` bytes."""
    first = next((index for index, record in enumerate(records) if len(record.value or b"") > most), None)
    if first is None:
        raise unavailable(f"it has refused an earlier message of more than {most} bytes")
    error = PublishError(
        f"the body has {len(records[first].value or b'')} bytes, but RabbitMQ accepts at most {most}; raise the server's "
        "max_message_size, or make the event smaller",
        blame=Blame.MESSAGE,
        reason="too_large",
    )
    return {index: error if index == first else not_sent(error) for index in range(len(records))}


def _is_about(topic: str, refusal: str) -> bool:
    if topic == TO_QUEUES:
        return "'amq.default'" in refusal
    return bool(re.search(rf"'{re.escape(topic)}(\.partitions|\.others|\.seal\.\w+|-\d+(\.seal)?)?'", refusal))
