"""Describes everything that a database must do for bothends. To add one, subclass these classes in a folder of its own, and
run ``bothends.testing.conformance``.

Most of them come from ``common/`` and have their functions already, with SQL whose placeholders ``AdminSteps`` fills in. A new
database implements the abstract functions, and overrides those that it does otherwise. The other files that must know it are
listed in ``docs/reference/adapters.md``.

A store has tables, connections, and *step functions*. A step function is a generator without I/O: it yields ``Sql``, is sent
each ``SqlResult``, and returns its answer (``stores.steps``). So one source serves synchronous and asynchronous drivers, and
the caller chooses the connection and the transaction. Each group below says which of two it expects:

- **outside a transaction**: each change is one atomic statement, or a transaction that the step function begins and ends
  itself. No lock may outlive the step: a process that freezes afterwards must not hold up others.
- **in the caller's transaction**: the caller has begun it and ends it. The step function never commits or rolls back.

For all of them:

- ``Dialect`` (``stores.dialect``) says how databases differ. Other code asks for its capabilities, never for a name.
- Tables and columns are those of ``migrations/``, by the same names in each dialect, since ``admin`` reads them too.
- The caller may have died after any statement, and may call again after any error. "Safe to repeat" means that the second call
  leaves the same rows as the first.
- Leases and delays are judged by one clock that all processes of the database share, never by a process's own. Durations are
  seconds (``_s``) unless a name says otherwise (``_ms``).
- Errors are the driver's. ``stores.faults.fault_of`` must know which mean "unavailable" and which "run it again".
- Lists have the length that the caller asks for, or the limit that is named; no answer grows with a table.
- A *lane* is one of 64 groups of keys (``core.lanes.lane``), a set of lanes an unsigned 64-bit mask.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, ClassVar, NoReturn, Protocol

from bothends.core.risks import ConfigurationRisk
from bothends.errors import ConfigError
from bothends.stores.common.effects import ExternalCallSteps
from bothends.stores.common.held import HeldEventSteps
from bothends.stores.common.hosts import HostSteps
from bothends.stores.common.inbox import InboxSteps
from bothends.stores.common.leases import RelayLeaseSteps
from bothends.stores.common.markers import StandaloneInboxSteps
from bothends.stores.common.parked_messages import ParkedMessageSteps
from bothends.stores.common.running import RunningSteps
from bothends.stores.common.sequences import EntityVersionSteps
from bothends.stores.common.sessions import SessionSteps
from bothends.stores.connection import DatabaseConnectionLimits
from bothends.stores.dialect import AdminSteps, Dialect
from bothends.stores.erasure.steps import ErasureSteps
from bothends.stores.groups import GroupRows
from bothends.stores.timers.timer_rows import TimerSteps

if TYPE_CHECKING:
    from bothends.base.codecs.outbox_rows import OutboxRow
    from bothends.core.relay_rules import FetchedOutboxPage, OutboxLaneGroupCursor, OutboxRowToHold, RelayCheckpoint
    from bothends.stores.connection import AsyncConnection, Connection
    from bothends.stores.guard import Guard
    from bothends.stores.log_tables import BrokerTableClient
    from bothends.stores.postgresql.wal.relay_log import WalRelaySteps
    from bothends.stores.postgresql.wal.replication import ReplicationConnection
    from bothends.stores.steps import SqlExecutor, Steps

__all__ = [
    "AdminSteps",
    "ExternalCallSteps",
    "HeldEventSteps",
    "HostSteps",
    "InboxSteps",
    "RelayLeaseSteps",
    "StandaloneInboxSteps",
    "OutboxSteps",
    "ParkedMessageSteps",
    "RelaySteps",
    "OutboxReaderSteps",
    "RunningSteps",
    "SessionSteps",
    "Store",
    "TimerSteps",
]


def _without_log() -> NoReturn:
    raise ConfigError(
        "only PostgreSQL has a write-ahead log that relays can read: set relay_source to auto or poll, or use PostgreSQL"
    )


class OutboxSteps(Protocol):
    """The step function that adds events to the outbox. It runs in the application's own transaction."""

    def add(self, rows_added: Sequence[OutboxRow], *, again: bool = False) -> Steps[None]:
        """Inserts events into the outbox, in the given order. They exist if and when the transaction commits. Not safe to
        repeat.

        The undelayed rows of one topic and key must be published in the order in which their transactions commit, unless two
        commit at the same moment. ``strict`` rules that out: a second transaction that adds such a row for the same key must
        wait until the first one ends.

        A row with ``given_id`` has an id that the application chose. Raises DuplicateEventId if its source has added that id
        before, even if that event is deleted by now (``given_ids`` keeps these ids for some days). Then nothing of that row is
        written, and the transaction stays usable. If another open transaction has added the same id, this waits until that one
        ends.

        ``again`` is for a handler that runs again: rows whose ids bothends made, and that exist already, are left out without
        an error.
        """


class OutboxReaderSteps(Protocol):
    """Step functions with which a relay reads the outbox and records what it has published. They run outside a transaction.

    **No row may be skipped.** Transactions do not commit in the order of their rows' numbers: when row 7 is read, row 5 may not
    be committed yet. If the database has only one writer at a time, the number alone is enough. Every other store must find row
    5 later, and must never delete or pass "all rows up to 7".
    """

    def fetch(self, streams: Sequence[OutboxLaneGroupCursor], *, limit: int) -> Steps[FetchedOutboxPage]:
        """Returns the next page: committed rows of the streams' lanes. Each row is returned once, also if its transaction
        commits after rows with higher numbers were read.

        A stream is a mask of lanes that are read from the same position. ``FetchedOutboxPage.streams`` has the positions after
        this page, one for each given stream, in order. The relay passes them to the next call, and to ``settle`` once all rows
        before are published. Their ``hwm`` (highest number returned) and ``snapshot`` have a meaning only for the store; the
        relay just compares them. A stream with a ``target`` is reading late rows over several pages, and is not settled until
        it is through.

        Per stream the page has up to ``limit`` rows and PAGE_BYTES of bodies; the row that goes beyond is the last. Rows that
        committed late come first, then all others by number. A row is ``(part, seq, flag, id, source, type, topic, key, body,
        content_type, time, version, attributes, headers)``. ``part`` is for the store alone, and ``seq`` is the row's number.
        ``id`` and ``time`` are bytes; the rest is as in ``OutboxRow``, the last two packed. ``flag`` is 0, or DELAYED if the
        row is due later, or TOO_LARGE if its body has more than BODY_MAX bytes. Such a body is None, and must not be read."""

    def settle(
        self, me: int, segments: Sequence[RelayCheckpoint], holds: Sequence[OutboxRowToHold], delays: Sequence[int]
    ) -> Steps[bool]:
        """Records that the rows in ``pages`` of these segments are done, so that they are never fetched again, and counts the
        published ones. A store either deletes exactly these rows, or stores ``hwm`` and ``snapshot`` as the new cursor of the
        segment's lanes.

        Before that it copies rows that were not published: ``holds`` to the held rows, ``delays`` (numbers) to the delayed
        ones. Rows that are there already stay as they are. All of it is atomic, and fenced: returns False, and changes
        nothing, if ``me`` has ended.

        A segment without rows only stores the cursor. Holds may come without segments; then their rows also stay in the
        outbox, and are fetched again. The commit need not reach the disk: if the server crashes, some events are published
        twice, and inboxes drop the copies."""

    def free(self) -> Steps[list[str]]:
        """Frees the disk space of published events, also by their age, and returns the names of the tables that it emptied.
        Called every two seconds by each relay, so it must not wait for a lock, nor hold one that others wait for. A store that
        deletes rows as they are settled may do small regular clean-ups here."""


class RelaySteps(ABC):
    """Groups all step functions that a relay needs from a database, and the kind of connection that they run on."""

    dialect: ClassVar[Dialect]
    leases: RelayLeaseSteps
    rows: OutboxReaderSteps
    held: HeldEventSteps
    connection_factory: type[Any] | None = None
    """The driver's class for a relay's connection, for ``Store.connect``; None: the usual one."""

    @abstractmethod
    def executor(self, connection: Connection, /) -> SqlExecutor:
        """Returns an executor that runs the relay's step functions on ``connection``. It should be a
        ``stores.steps.PrefetchingExecutor`` if the driver can send a statement and fetch its result later: the database then
        reads the next page while this one is published."""

    def log(self, *, messages: bool) -> WalRelaySteps:
        """Returns the step functions of a relay that reads the database's write-ahead log. They read rows of the outbox, or
        with ``messages`` the events that exist only in the log. Raises ConfigError without ``Dialect.has_log``."""
        _without_log()


class Store(ABC):
    """The adapter for one database that has bothends's tables: it opens connections and provides the step functions. Creating
    the object does no I/O, and importing its module imports no driver."""

    dialect: ClassVar[Dialect]
    outbox: OutboxSteps
    inbox: InboxSteps
    timers: TimerSteps

    def __init__(self, url: str, schema: str, admin: AdminSteps) -> None:
        self.url = url
        self.schema = schema
        """The PostgreSQL schema of our tables; other databases have a prefix instead."""
        self.admin = admin
        self.effects = ExternalCallSteps(admin)
        self.sequences = EntityVersionSteps(admin)
        self.markers = StandaloneInboxSteps(admin)
        self.sessions = SessionSteps()
        self.running = RunningSteps(admin)
        self.erasure = ErasureSteps()
        self.groups = GroupRows(admin)
        self.hosts = HostSteps(self)

    @property
    def messages(self) -> OutboxSteps:
        """The step function that is used instead of ``outbox`` if ``relay_source`` is ``message``: events then go only into the
        database's write-ahead log. Raises ConfigError if the database has no such log."""
        _without_log()

    @property
    @abstractmethod
    def relay(self) -> RelaySteps: ...

    @abstractmethod
    def connect(self, *, name: str = "bothends", factory: type[Any] | None = None) -> Connection:
        """Opens a connection for bothends itself. ``name`` is shown in the database's list of connections, ``factory``
        replaces the driver's class. Raises StoreUnavailable."""

    @abstractmethod
    async def connect_async(self, *, name: str = "bothends", factory: type[Any] | None = None) -> AsyncConnection:
        """Opens a connection of the asynchronous driver, as ``connect`` does."""

    @abstractmethod
    def connect_groups(self, *, name: str = "bothends") -> Connection:
        """Opens a connection that is reserved for the consumer group step functions (``groups``). No handler's transaction
        keeps it waiting, and it breaks within seconds if the network is cut. Raises StoreUnavailable."""

    def guard_class(self, *, is_async: bool) -> type[Guard]:
        """Returns the connection class for a worker's connections, which keeps handlers from ending the worker's transactions.
        Pass it to ``connect`` as ``factory``. Raises ConfigError if the store has none."""
        raise ConfigError(f"workers cannot run on {self.dialect.name}: implement guard_class in its Store")

    def connection_limit(self) -> Steps[DatabaseConnectionLimits]:
        """Returns how many connections the database role may open. Needs no special privileges. Runs outside a transaction."""
        yield from ()
        return DatabaseConnectionLimits()

    def risks(self, connection: Connection) -> list[ConfigurationRisk]:
        """Returns the database settings that can break a delivery guarantee. Only reads, and needs no special privileges."""
        return []

    def log_tables(self, time_left: Callable[[float], float]) -> BrokerTableClient:
        """Returns access to the tables in which this database serves as a broker, without any I/O yet. ``time_left`` gets a
        timeout in seconds and returns it, shortened to the caller's deadline. Raises ConfigError if the store has no such
        tables."""
        raise ConfigError(f"{self.dialect.name} cannot serve as a broker: use PostgreSQL, or embedded:///events.db")

    def replicate(self, *, name: str) -> ReplicationConnection:
        """Opens a replication connection that reads the database's write-ahead log. Raises ConfigError without such a log, and
        ReplicationFailed."""
        _without_log()
