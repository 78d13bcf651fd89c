"""Defines what the adapter of a broker with queues implements: ``Server``, ``Sender``, and ``Queue``
or ``Reader``.

Ordering does not need an exclusive reader. It is enough that each reader hands out a key's messages without a gap, from the
first one that is not settled. The inbox drops those that another reader has handled meanwhile.

Each object is used by one thread at a time. Methods raise PublishError: with blame BROKER if the server throttles or does not
answer within some seconds, and with blame TOPIC and the reason ``unknown_topic`` or ``denied`` if one topic or queue is missing
or denied.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from typing import Any, Literal, NamedTuple, Protocol, runtime_checkable

from bothends.brokers.contract import DatabaseId, Outgoing, Partition, QueueState, Resource, TopicState
from bothends.core.risks import ConfigurationRisk
from bothends.errors import PublishError
from bothends.message import Record

Ticket = Hashable
"""Names one delivery of a message to its broker, such as a receipt handle."""


class ConsumerQueueId(NamedTuple):
    """Names the queue from which a consumer group reads a topic. For ``queue:NAME`` that is another program's queue."""

    group: str
    topic: str


class QueueDelivery(NamedTuple):
    """One delivery of a message from a queue. If the broker has message ids, ``record.origin`` and ``record.log`` must be the
    same at each delivery."""

    record: Record
    ticket: Ticket
    again: bool
    """Whether another reader may have had the message before. True if the broker does not tell."""
    is_endangered: bool = False
    """Whether a queue without order may soon drop the message, because it has been delivered too often."""


def offset_of(message_id: str) -> int:
    """Derives a 63-bit offset from a message id, for a broker whose messages have no sequence numbers."""
    return int.from_bytes(hashlib.sha256(message_id.encode()).digest()[:8]) >> 1


def digest_of(record: Outgoing) -> str:
    """Returns a 64-character hash of the whole record, for the broker's duplicate detection. The event's id alone would not do:
    two services may use the same id, and a conflicting event must still arrive. The key and the headers include the source and
    the id."""
    digest = hashlib.sha256()
    headers = (part for name, value in record.headers for part in (name.encode(), value))
    for part in (record.topic.encode(), record.key, record.value, *headers):
        digest.update(b"-" if part is None else b"%d:%b" % (len(part), part))
    return digest.hexdigest()


# Publishing


class EncodedMessage(NamedTuple):
    """A record as the broker's client takes it, and the bytes that it counts for in a request."""

    message: Any
    size: int


class SendBatchSettings(NamedTuple):
    """Describes how records are packed into publish requests. A request has one topic, and a key is in only one request at a
    time."""

    encode: Callable[[Outgoing], EncodedMessage]
    """Encodes a record without any I/O. Raises PublishError (MESSAGE, with the reason ``too_large`` or another) if the broker
    cannot carry it."""
    records_max: int
    bytes_max: int
    keys: Literal["once", "one", "any"]
    """``once``: entries fail one by one, so a request has each key once. ``one``: a request is atomic, and has one key, or
    only records without one. ``any``: a request is atomic."""
    threads: int = 8
    """The most concurrent requests. Each has a ``Sender`` of its own."""


class Sender(Protocol):
    def send(self, topic: str, messages: Sequence[Any]) -> Mapping[int, PublishError]:
        """Publishes the messages in one request. Returns the error of each unconfirmed message, by index. Raising an error
        fails them all. Messages that fail with blame BROKER are sent again."""
        ...

    def close(self) -> None: ...


# Reading


class QueueReceiveSettings(NamedTuple):
    """The lease duration, wait time and batch limits with which a ``Queue`` is called."""

    lease_s: float
    """Seconds for which a message belongs to its reader, after ``take`` and after each ``extend``."""
    wait_s: float
    """Seconds that one ``take`` waits on an empty queue. Each request is billed, so this should be the broker's maximum."""
    take_max: int
    tickets_max: int
    """The most tickets in one call of ``extend``, ``settle`` or ``release``."""
    threads: int = 4
    """The most concurrent calls of ``take`` while there is a backlog. The other methods together get as many."""


class Queue(Protocol):
    """Receives and acknowledges the messages of one queue, with one request for each call. A ticket is valid on every client of
    that queue."""

    def take(self, most: int, wait_s: float) -> list[QueueDelivery]:
        """Receives up to ``most`` messages, and waits up to ``wait_s`` for the first. A key's messages come in order, from the
        first one that is not settled."""
        ...

    def extend(self, tickets: Sequence[Ticket]) -> Sequence[Ticket]:
        """Renews leases. Returns the tickets whose lease is lost. Raises PublishError if some could not be renewed for now."""
        ...

    def settle(self, tickets: Sequence[Ticket]) -> Sequence[Ticket]:
        """Removes messages for good. Returns the tickets that are worth another try; ignores those that have expired."""
        ...

    def release(self, tickets: Sequence[Ticket]) -> None:
        """Gives messages back at once, at a clean stop."""
        ...

    def close(self) -> None: ...


class QueueLost(Exception):
    """Raised when a reader has lost its queue, or a message that it had handed out. The reader must be closed and replaced."""

    def __init__(self, why: str, *, deleted: bool = False) -> None:
        super().__init__(why)
        self.deleted = deleted


class Reader(Protocol):
    """Reads one queue for the poll thread. Only ``close`` may wait for the server."""

    @property
    def problem(self) -> PublishError | None:
        """The error with which requests currently fail, or None. The reader retries by itself."""
        ...

    def take(self, most: int) -> list[QueueDelivery]:
        """Returns up to ``most`` messages that have arrived. If the broker counts deliveries, requests no more than are still
        missing from ``most``. Every poll calls this, which keeps the leases alive. While the worker is paused or busy, ``most``
        is 0, and no messages may be requested. Endangered messages are returned even beyond ``most``. Raises QueueLost."""
        ...

    def settle(self, offsets: Sequence[int]) -> None:
        """Acknowledges the messages with these offsets, so that the broker soon removes them. Ignores unknown offsets."""
        ...

    def close(self, timeout_s: float) -> None:
        """Sends the pending acknowledgements, and gives all other messages back to the queue."""
        ...


@runtime_checkable
class StoppableQueueReader(Protocol):
    """A queue reader that can stop requesting messages, for a broker that counts deliveries. A stopping worker still handles
    the messages that have arrived."""

    def stop_taking(self) -> None:
        """Asks the broker for no more messages, for good."""
        ...


@runtime_checkable
class SupportsMessageRelease(Protocol):
    """A queue reader that can give back individual messages. With other readers, unhandled messages wait until the stopping
    worker's last run has ended."""

    def keep_only(self, offsets: Collection[int]) -> None:
        """Gives all unsettled messages back to the queue, except those at ``offsets`` and others with the same keys. It is
        called repeatedly while a worker stops."""
        ...


class Server(Protocol):
    """Manages topics and queues. Creating the object does no I/O."""

    def identity(self) -> str:
        """Returns a string that uniquely identifies the broker's account, project or namespace."""
        ...

    def ping(self, timeout_s: float) -> None:
        """Checks that the broker answers, without needing any permission. A refusal counts as an answer, unless it says that
        the credentials are wrong."""
        ...

    def topic(self, name: str) -> TopicState: ...

    def create_topic(self, name: str) -> bool: ...

    def delete_topic(self, name: str) -> None:
        """Deletes the topic. A missing topic is not an error."""
        ...

    def state(self, place: ConsumerQueueId) -> QueueState | None: ...

    def create(self, place: ConsumerQueueId) -> bool:
        """Creates a queue with order, the longest retention and no delivery limit or the largest, and subscribes it to its
        topic. Completes one that was left half made. Returns False if there was nothing to do."""
        ...

    def places(self, group: str) -> list[ConsumerQueueId]:
        """Returns the queues of a group. Only operators call this."""
        ...

    def delete(self, place: ConsumerQueueId) -> None: ...

    def set_owner(self, place: ConsumerQueueId, database: DatabaseId) -> None: ...

    def reader(self, place: ConsumerQueueId, partition: Partition, wake: Callable[[], None]) -> Reader:
        """Opens a reader with connections of its own. It calls ``wake``, from any thread, when ``take`` has something to do."""
        ...

    def risks(self, topic: str | None) -> list[ConfigurationRisk]: ...

    def resources(self, topic: str, groups: Sequence[str]) -> list[Resource]: ...

    def close(self) -> None: ...
