"""Defines what the adapter of a broker with queues implements: ``Server``, ``Sender``, and ``Queue`` or ``Reader``.

Order needs no exclusive reader, only runs: each reader hands out the messages of a key without a hole, from the first one that
is not settled. The inbox drops those that another reader has handled meanwhile.

Each object is used by one thread at a time. Methods raise PublishError: with blame BROKER if the server does not answer within
some seconds or throttles, with blame TOPIC and the reason ``unknown_topic`` or ``denied`` if that holds for one topic or queue.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from typing import Any, Literal, NamedTuple, Protocol, runtime_checkable

from bothends.brokers.contract import DatabaseId, Outgoing, Partition, QueueState, Resource, TopicState
from bothends.core.risks import Risk
from bothends.errors import PublishError
from bothends.message import Record

__all__ = [
    "Encoded",
    "Place",
    "Queue",
    "QueueLost",
    "Reader",
    "Releasing",
    "Sender",
    "Sending",
    "Server",
    "Stoppable",
    "Taken",
    "Taking",
    "Ticket",
    "digest_of",
    "offset_of",
]

Ticket = Hashable
"""Names one delivery of a message to its broker, such as a receipt handle."""


class Place(NamedTuple):
    """Names the queue from which a consumer group reads a topic. For ``queue:NAME`` that is another program's queue."""

    group: str
    topic: str


class Taken(NamedTuple):
    """One delivery. ``record.origin`` and ``record.log`` must be the same at each delivery, if the broker has ids."""

    record: Record
    ticket: Ticket
    again: bool
    """Whether another reader may have had the message before. True if the broker does not tell."""


def offset_of(message_id: str) -> int:
    """Returns an offset for a broker whose messages have ids and no numbers."""
    return int.from_bytes(hashlib.sha256(message_id.encode()).digest()[:8]) >> 1


def digest_of(record: Outgoing) -> str:
    """Returns 64 characters for the broker's duplicate detection. The id alone would not do: two services may use one id, and a
    conflict must arrive. Key and headers include source and id."""
    digest = hashlib.sha256()
    headers = (part for name, value in record.headers for part in (name.encode(), value))
    for part in (record.topic.encode(), record.key, record.value, *headers):
        digest.update(b"-" if part is None else b"%d:%b" % (len(part), part))
    return digest.hexdigest()


# Publishing


class Encoded(NamedTuple):
    """A record as the broker's client takes it, and the bytes that it counts for in a request."""

    message: Any
    size: int


class Sending(NamedTuple):
    """Says how records are packed into requests. A request has one topic, and a key is in one request at a time."""

    encode: Callable[[Outgoing], Encoded]
    """Does no I/O. Raises PublishError (MESSAGE, with the reason ``too_large`` or another) if the broker cannot carry it."""
    records_max: int
    bytes_max: int
    keys: Literal["once", "one", "any"]
    """``once``: entries fail one by one, so a request has each key once. ``one``: a request is atomic, and has one key, or
    only records without one. ``any``: a request is atomic."""
    threads: int = 8
    """Requests at a time, each on a ``Sender`` of its own."""


class Sender(Protocol):
    def send(self, topic: str, messages: Sequence[Any]) -> Mapping[int, PublishError]:
        """Makes one request. Returns the error of each entry that was not confirmed, by its index; raising one fails all.
        Entries that fail with blame BROKER are sent again."""
        ...

    def close(self) -> None: ...


# Reading


class Taking(NamedTuple):
    """Says how a ``Queue`` is used."""

    lease_s: float
    """Seconds for which a message belongs to its reader, after ``take`` and after each ``extend``."""
    wait_s: float
    """Seconds that one ``take`` waits on an empty queue. Each request is billed, so this should be the broker's maximum."""
    take_max: int
    tickets_max: int
    """Of one ``extend``, ``settle`` or ``release``."""
    threads: int = 4
    """Calls of ``take`` at a time while there is a backlog, and as many of the other methods."""


class Queue(Protocol):
    """Makes requests to one queue, one per call. A ticket is valid on each object of that queue."""

    def take(self, most: int, wait_s: float) -> list[Taken]:
        """Returns as soon as there are messages. Those of a key come in order, from the first one that is not settled."""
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
    """A reader has lost a message that it had handed out, or its queue. It must be closed; a new one begins anew."""

    def __init__(self, why: str, *, deleted: bool = False) -> None:
        super().__init__(why)
        self.deleted = deleted


class Reader(Protocol):
    """Reads one queue for the poll thread. Only ``close`` may wait for the server."""

    @property
    def problem(self) -> PublishError | None:
        """Why requests fail now. The reader tries again by itself."""
        ...

    def take(self, most: int) -> list[Taken]:
        """Returns up to ``most`` messages that have arrived, and asks for no more than the rest, if the broker counts
        deliveries. Is called at each poll, and so keeps leases alive; with 0 while the worker is paused or busy, when it must
        ask for none. Raises QueueLost."""
        ...

    def settle(self, offsets: Sequence[int]) -> None:
        """Removes the messages with these offsets, soon. Ignores unknown ones."""
        ...

    def close(self, timeout_s: float) -> None:
        """Finishes what ``settle`` began, and gives back all other messages."""
        ...


@runtime_checkable
class Stoppable(Protocol):
    """A reader whose broker counts deliveries. A worker that stops still runs the messages that have arrived."""

    def stop_taking(self) -> None:
        """Asks the broker for no more messages, for good."""
        ...


@runtime_checkable
class Releasing(Protocol):
    """A reader that can give back single messages. Without that, they wait until the stopping worker's last run has ended."""

    def keep_only(self, offsets: Collection[int]) -> None:
        """Gives back the unsettled messages, except for these and others of their keys. Called again and again."""
        ...


class Server(Protocol):
    """Manages topics and queues. Creating the object does no I/O."""

    def identity(self) -> str:
        """Returns what tells this account, project or namespace from every other."""
        ...

    def ping(self, timeout_s: float) -> None:
        """Must need no right. A refusal is an answer too, unless it says that the credentials are wrong."""
        ...

    def topic(self, name: str) -> TopicState: ...

    def create_topic(self, name: str) -> bool: ...

    def delete_topic(self, name: str) -> None:
        """A missing topic is no error."""
        ...

    def state(self, place: Place) -> QueueState | None: ...

    def create(self, place: Place) -> bool:
        """Creates a queue with order, the longest retention and no delivery limit or the largest, and subscribes it to its
        topic. Completes one that was left half made. Returns False if there was nothing to do."""
        ...

    def places(self, group: str) -> list[Place]:
        """Returns the queues of a group. Only operators call this."""
        ...

    def delete(self, place: Place) -> None: ...

    def set_owner(self, place: Place, database: DatabaseId) -> None: ...

    def reader(self, place: Place, partition: Partition, wake: Callable[[], None]) -> Reader:
        """Opens a reader with connections of its own. It calls ``wake``, from any thread, when ``take`` has something to do."""
        ...

    def risks(self, topic: str | None) -> list[Risk]: ...

    def resources(self, topic: str, groups: Sequence[str]) -> list[Resource]: ...

    def close(self) -> None: ...
