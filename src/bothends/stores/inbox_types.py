"""Defines what the inbox's step functions take and return, the same for all stores."""

from collections.abc import Mapping
from typing import NamedTuple

from msgspec import Struct

from bothends.errors import Blame, BothendsError
from bothends.stores.rows import OrderingKey

WAITING_MAX = 16
"""The most blocked keys that ``InboxAdmission.waiting`` lists."""
HEADS_BYTES_MAX = 8 * 1024 * 1024
"""Bytes of bodies that are read at once from parked messages; the last message may go beyond."""
LAPSES_MAX = 2
"""How many crashes may be charged to no message before a crash suspect runs with no other message beside it for its whole
run."""


class ConsumerRow(NamedTuple):
    id: int
    start_at: str
    """The position at which the consumer begins to read, as declared at its first start."""
    paused: bool
    first: bool
    processed: int = 0
    """Number of messages processed, as last stored."""
    group: str = ""
    """The consumer group, which is the consumer's full name at its first start."""
    topic_ids: Mapping[str, str] = frozendict()
    """The broker's id of each topic that the consumer has read."""
    broker: str = ""
    """Identity of the broker that has these topics."""


class ProgressReportReply(NamedTuple):
    """The database's answer to a consumer's progress report: whether an operator has paused the consumer, and the time."""

    paused: bool
    now_s: float
    """The database's clock, Unix seconds."""


class NewInboxEntry(Struct, frozen=True):
    """The source, id and payload hash of a message whose inbox row is to be inserted."""

    source: str
    id: str
    hash: bytes


class InboxAdmission(NamedTuple):
    """The result of inserting a batch's inbox rows: which messages are new, and which keys are blocked."""

    fresh: set[tuple[str, str]]
    """(source, id) of the messages that were not in the inbox."""
    transaction: str
    """The transaction's own id; empty where the database has none."""
    waiting: frozenset[OrderingKey] | None
    """All blocked keys of the consumer. None if there are more than ``WAITING_MAX``: the caller then queries the keys of its
    batch. Usually no key is blocked, and no second query is needed."""


class InboxEntryState(NamedTuple):
    """The state and payload hash of a message that is in the inbox already."""

    state: str
    hash: bytes


class UnfinishedHandlerRun(NamedTuple):
    """Another worker's start marker that has not been deleted: its messages are still running, or that worker crashed."""

    id: int
    worker: str
    messages: str
    """JSON array of [source, id]."""
    alone: bool
    crashes: int
    alive: bool
    """True if the worker has not died, or the database has not noticed yet: behind a pooler that takes a lease period."""
    lapses: int = 0
    """The number of crashes that were charged to no message, because other messages had started beside this crash suspect."""
    age_s: float = 0.0
    is_frozen: bool = False
    """Whether the worker's process exists, but its heartbeats have ended."""
    is_disconnected: bool = False
    """Whether the worker counts as dead only because it has no connection. Its process is on another machine."""

    @property
    def is_working(self) -> bool:
        """Whether the marker's run may still be in progress: its worker is alive and not frozen."""
        return self.alive and not self.is_frozen


class BlockedKeyLease(NamedTuple):
    """A worker's lease on a blocked key, which lets it run the key's parked messages. ``epoch`` must be checked before a
    transaction for the key commits."""

    key: OrderingKey
    state: str
    epoch: int
    interrupted_run: int | None = None
    """The start marker of another worker that had begun the key's first message, and has lost its lease."""


class ParkedMessageTotals(NamedTuple):
    """The number and size of a consumer's parked messages, and whether its workers have paused it because of them."""

    messages: int
    bytes: int
    full: bool


class StartMarkerGone(BothendsError):
    """Raised when the worker's start marker is gone: another process has taken this worker for dead."""

    blame = Blame.DEPLOYMENT
