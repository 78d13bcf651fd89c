"""Outbox: adds events in the caller's open transaction. It contains no SQL."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime, timedelta
from functools import cached_property
from typing import TYPE_CHECKING, Any, Protocol, TypedDict

from bothends.base.codecs.outbox_rows import (
    REPLY_BYTES,
    SMALL,
    BrokerSizeChecker,
    OutboxRow,
    check_for_debezium,
    outbox_row,
)
from bothends.base.contexts import ADD_TO_OUTBOX, RUNNING, refuse_in_replayable
from bothends.base.events import UNSET, EventId, default_topic_of
from bothends.errors import AddError, ConfigError, InvalidEvent
from bothends.integrations.django_commits import wake_after_commit
from bothends.stores import open_store
from bothends.stores.caller_transaction import CallerConnectionInfo, Dialect, handle_of, join, join_async, send_on_psycopg
from bothends.stores.contract import OutboxSteps
from bothends.stores.steps import Sql, Steps
from bothends.telemetry import traces

if TYPE_CHECKING:
    import sqlite3

    import aiosqlite
    import asyncpg
    import asyncpg.pool
    import psycopg
    from sqlalchemy import Connection as SAConnection
    from sqlalchemy.ext.asyncio import AsyncConnection as SAAsyncConnection
    from sqlalchemy.ext.asyncio import AsyncSession
    from sqlalchemy.orm import Session

    from bothends.base.codecs.foreign import ForeignJson
    from bothends.base.config.settings import Source
    from bothends.base.contexts import AsyncContext, Context

__all__ = ["AddOptions", "AsyncTransaction", "Outbox", "SyncTransaction", "join_when_awaited", "watch_session"]


class _Psycopg2Protocol(Protocol):
    def get_dsn_parameters(self) -> object: ...


class _DjangoConnectionProtocol(Protocol):
    def validate_no_broken_transaction(self) -> None: ...


# The public aliases are strings, because frameworks evaluate annotations and these libraries are not imported at run time.
type _DriverConnection = psycopg.Connection[Any] | sqlite3.Connection | _Psycopg2Protocol
type SyncTransaction = "Session | SAConnection | _DriverConnection | _DjangoConnectionProtocol | Context[Any]"
"""The types that ``add`` accepts as a transaction: a SQLAlchemy session or connection; a psycopg, psycopg2, Django or sqlite3
connection; or a handler's context."""
type AsyncpgHandle = asyncpg.Connection[Any] | asyncpg.pool.PoolConnectionProxy[Any]
type AsyncTransaction = (
    "AsyncSession | SAAsyncConnection | psycopg.AsyncConnection[Any] | AsyncpgHandle | aiosqlite.Connection | AsyncContext[Any]"
)
"""The types that ``add_async`` accepts as a transaction: an asynchronous SQLAlchemy session or connection; an asynchronous
psycopg, asyncpg or aiosqlite connection; or an asynchronous handler's context."""

_SESSIONS = ("session", "registry")


class AddOptions(TypedDict, total=False):
    """The options for one event in ``add_many``, which are the keyword parameters of ``add`` except ``id``."""

    key: str | UNSET | None
    type: str
    version: int
    topic: str
    subject: str
    correlation_id: str
    traceparent: str
    content_type: str
    headers: Sequence[tuple[str, bytes]]
    delay: timedelta
    deliver_at: datetime


class Outbox:
    """Writes a service's events in your database transaction, so that they are published only if the transaction commits. Each
    ``Service`` has an outbox as ``service.outbox``. The outbox holds no connection.

    With the setting ``relay_source="message"``, events are written to PostgreSQL's write-ahead log instead of a table. The
    setting is read once, at the first ``add``.

    The commit of a SQLAlchemy session, of Django's ``atomic()`` or of a handler wakes the relays on the same machine. Other
    kinds of transaction have no commit hook, so a polling relay finds their events at its next poll.
    """

    def __init__(
        self,
        *,
        service: str,
        source: str,
        schema: str = "bothends",
        repeated_headers: bool = True,
        relay_source: Source | None = None,
        format: ForeignJson | None = None,
        debezium: bool = False,
        broker_url: Callable[[], str | None] = lambda: None,
    ) -> None:
        self.service = service
        self.source = source
        self.schema = schema
        self.repeated_headers = repeated_headers
        self.format = format
        """The JSON envelope that is written around each body."""
        self._topic = default_topic_of(service)
        self._relay_source = relay_source
        self._by_message: bool | None = None
        """Whether ``relay_source`` is ``message``. None: the setting has not been read yet."""
        self._debezium = debezium
        self._limit = BrokerSizeChecker(broker_url)
        self._kept = 0
        self._groups: dict[Dialect, OutboxSteps] = {}

    def __repr__(self) -> str:
        return f"Outbox({self.service!r}, source={self.source!r}, schema={self.schema!r})"

    def add(
        self,
        tx: SyncTransaction,
        event: object,
        *,
        key: str | UNSET | None = UNSET,
        type: str | None = None,
        version: int | None = None,
        topic: str | None = None,
        id: str | None = None,
        subject: str | None = None,
        correlation_id: str | None = None,
        traceparent: str | None = None,
        content_type: str | None = None,
        headers: Sequence[tuple[str, bytes]] = (),
        delay: timedelta | None = None,
        deliver_at: datetime | None = None,
    ) -> EventId:
        """Adds one event to the open transaction of ``tx``, and returns the event's id. The event is published if that
        transaction commits. This method never commits.

        Args:
            tx: The session or connection with your transaction, or a handler's ``ctx``. A SQLAlchemy session is flushed first,
                and the event is written to the database of the session's default bind.
            event: An instance of an ``@event`` class; a ``Tombstone``; or a dict, list or bytes, for which you must pass
                ``type``.
            key: The entity that the event is about. Events with the same key stay in order. The default is the key that the
                event class declares. Pass None for an event without a key.
            type: Overrides the declared type name.
            version: Overrides the declared version of the event's fields.
            topic: Overrides the declared topic to which the event is published.
            id: Your own id for the event. A source can use each id only once within ``given_id_keep_days``.
            subject: The CloudEvents subject.
            correlation_id: Links all events of one business process.
            traceparent: The W3C trace context that the event continues. The default comes from the current OpenTelemetry span,
                or from the handler's message.
            content_type: The body's media type, for an event given as bytes.
            headers: Additional headers, as (name, bytes) pairs.
            delay: Publishes the event after this delay, measured by the database's clock; at most a hundred years.
            deliver_at: Publishes the event at this time, which must have a time zone and be at most a hundred years ahead.

        Raises:
            TypeError: If ``tx`` is asynchronous, or if ``event`` is not an event. Nothing was sent to the database.
            InvalidEvent: If the event cannot be delivered unchanged, or is too large for the service's broker. With
                ``relay_source="message"``, it is also raised for ``id``, ``delay`` and ``deliver_at``; with ``debezium=True``,
                for ``delay``, ``deliver_at`` and ``codec=``. Nothing was sent to the database.
            MissingKey: If the declared key is None. Nothing was sent to the database.
            NoTransaction: If ``tx`` has no open transaction.
            UnsafeSavepoint: On SQLite, in a savepoint without a BEGIN.
            DuplicateEventId: If ``id`` was used before. The transaction is still usable.
            ConfigError: If the database does not support ``relay_source``.
        """
        handle = handle_of(tx, asynchronous=False)
        context: Any = tx
        # A handler passed its ctx. The event is buffered and written just before the run commits. Its default id is the same on
        # every run of the message.
        if handle.name == "context":
            return context._add(  # type: ignore[no-any-return]
                event,
                key=key,
                type=type,
                version=version,
                topic=topic,
                id=id,
                subject=subject,
                correlation_id=correlation_id,
                traceparent=traceparent,
                content_type=content_type,
                headers=headers,
                delay=delay,
                deliver_at=deliver_at,
            )
        # This repeats ``_row`` without a dict of the options, because packing and unpacking that dict costs 2 microseconds.
        row = outbox_row(
            event,
            self.source,
            self._topic,
            self.repeated_headers,
            self.format,
            key=key,
            type=type,
            version=version,
            topic=topic,
            id=id,
            subject=subject,
            correlation_id=correlation_id,
            traceparent=traceparent,
            content_type=content_type,
            headers=headers,
            delay=delay,
            deliver_at=deliver_at,
        )
        self._check_and_trace(row)
        # An SQLAlchemy session has a commit hook, which wakes the relays on this machine. Without it, the event would wait for
        # the relay's next poll.
        if handle.name in _SESSIONS:
            watch_session(tx, handle, self.schema, row.type)
        # Fast path: on psycopg an ordinary event takes one statement whose result is not needed. An event with the caller's own
        # id, or with strict order, needs more and takes the general path.
        if handle.name != "psycopg" or (statement := self._plain(row)) is None:
            join(tx, self._adding([row]))
            if handle.name == "django":
                self._wake_after_django_commit(tx)
        else:
            send_on_psycopg(tx, statement)
        return row.id

    def add_async(
        self,
        tx: AsyncTransaction,
        event: object,
        *,
        key: str | UNSET | None = UNSET,
        type: str | None = None,
        version: int | None = None,
        topic: str | None = None,
        id: str | None = None,
        subject: str | None = None,
        correlation_id: str | None = None,
        traceparent: str | None = None,
        content_type: str | None = None,
        headers: Sequence[tuple[str, bytes]] = (),
        delay: timedelta | None = None,
        deliver_at: datetime | None = None,
    ) -> Coroutine[Any, Any, EventId]:
        """Adds one event to an asynchronous transaction, with the parameters of ``add``.

        The event is validated and encoded when you call the method, and the row is written when you await the coroutine. If a
        SQLAlchemy AsyncSession or AsyncConnection commits before that, the commit raises EventNotAwaited.
        """
        handle = handle_of(tx, asynchronous=True)
        options = {
            "key": key,
            "type": type,
            "version": version,
            "topic": topic,
            "id": id,
            "subject": subject,
            "correlation_id": correlation_id,
            "traceparent": traceparent,
            "content_type": content_type,
            "headers": headers,
            "delay": delay,
            "deliver_at": deliver_at,
        }
        if handle.name == "context":
            context: Any = tx
            return _completed(context._add(event, **options))
        # Validate and encode now, and not in the coroutine. An invalid event then raises at the call, and changes that are made
        # to the object before the await do not reach the stored event.
        row = self._row(event, options)
        return self._write(tx, handle, [row], row.id)

    def add_many(self, tx: SyncTransaction, events: Iterable[object]) -> list[EventId]:
        """Adds several events in order to the open transaction of ``tx``, using one SQL statement per 500 events.

        Each item of ``events`` is an event, or a pair of an event and its ``AddOptions``: ``(event, {"key": "17"})``. All
        events are validated before the first is written. The exception is a handler's ``ctx``, where the events that precede an
        invalid event have already been emitted.

        Returns the ids. Raises the same errors as ``add``, with a note that identifies the invalid event. Raises InvalidEvent
        for the option ``id``, since ``add_many`` generates the ids.
        """
        handle = handle_of(tx, asynchronous=False)
        context: Any = tx
        if handle.name == "context":
            return [context._add(event, **options) for event, options in _pairs(events)]
        # Encode all events before the first write. If a later event is invalid, none of them is in the transaction.
        rows = self._rows(events)
        if not rows:
            return []
        watch_session(tx, handle, self.schema, rows[0].type)
        join(tx, self._adding(rows))
        if handle.name == "django":
            self._wake_after_django_commit(tx)
        return [row.id for row in rows]

    def add_many_async(self, tx: AsyncTransaction, events: Iterable[object]) -> Coroutine[Any, Any, list[EventId]]:
        """Adds several events to an asynchronous transaction, with the parameters of ``add_many``. The events are validated
        when you call the method, and written when you await the coroutine."""
        handle = handle_of(tx, asynchronous=True)
        if handle.name == "context":
            context: Any = tx
            return _completed([context._add(event, **options) for event, options in _pairs(events)])
        rows = self._rows(events)
        ids = [row.id for row in rows]
        return self._write(tx, handle, rows, ids) if rows else _completed(ids)

    def _rows(self, events: Iterable[object]) -> list[OutboxRow]:
        rows: list[OutboxRow] = []
        for event, options in _pairs(events):
            try:
                rows.append(self._row(event, options))
            except (AddError, TypeError) as error:
                error.add_note(f"the invalid event is at index {len(rows)} in add_many; nothing was written")
                raise
        return rows

    def _row(self, event: object, options: dict[str, Any]) -> OutboxRow:
        row = outbox_row(event, self.source, self._topic, self.repeated_headers, self.format, **options)
        self._check_and_trace(row)
        return row

    def _check_and_trace(self, row: OutboxRow) -> None:
        if (run := RUNNING.get()) is not None:
            if run.runner.config.consumer.replayable:
                refuse_in_replayable(ADD_TO_OUTBOX, run)
            # A handler is adding an event to its connection or session, which the worker commits.
            run.runner.has_added_events = True
        # Skip ``check`` only for a small event without headers, in table mode and without Debezium. ``is not False`` also
        # catches None: the first event must go through ``check``, which reads the setting ``relay_source``.
        if self._by_message is not False or self._debezium or row.headers or len(row.body or b"") > SMALL:
            self.check(row)
        if (spans := traces.active()) is not None:
            # This writes the span's context into the row, so it must happen before the row is inserted.
            spans.create(row)

    def tell(self, relay_source: Source, broker_url: str | None = None) -> None:
        """Sets ``relay_source`` and ``broker_url``, for a process that has read them with its command-line flags."""
        if broker_url is not None:
            self._limit = BrokerSizeChecker(lambda: broker_url)
        self._by_message = relay_source == "message"
        # The cached steps were chosen for the previous source. If they stayed, events would still be written there.
        self._groups = {}

    def check(self, made: OutboxRow) -> None:
        """Raises InvalidEvent if the event in the row ``made`` is too large for the broker, or uses an option that
        ``relay_source="message"`` or Debezium does not support. Raises ConfigError if the service is configured for both."""
        if self._by_message is None:
            self._read_source()
        if self._debezium:
            if self._by_message:
                raise ConfigError(
                    f"service {self.service} has debezium=True, but with relay_source=message its events are not stored in a "
                    "table, so Debezium cannot find them; set relay_source to auto"
                )
            check_for_debezium(made)
        elif self._by_message:
            from bothends.stores.postgresql.wal.messages import check

            check(made)
        if made.headers or len(made.body or b"") > SMALL:
            self._limit.check(made)

    def check_reply(self, made: OutboxRow) -> None:
        """Raises InvalidEvent if the reply of the row ``made`` is too large for the broker."""
        self._limit.check(made, REPLY_BYTES)

    @contextmanager
    def kept(self) -> Iterator[None]:
        """Stores events as rows within the block, on any database, even if ``relay_source`` is ``message``. For tests.

        Options that ``relay_source="message"`` refuses are still refused.
        """
        self._kept = self._kept + 1
        # Forget the cached steps here and at the end, or ``_group`` would keep returning those chosen before the switch.
        self._groups = {}
        try:
            yield
        finally:
            self._kept = self._kept - 1
            self._groups = {}

    def _plain(self, row: OutboxRow) -> Sql | None:
        """Returns the single statement that adds an event to PostgreSQL, if one is enough."""
        group: Any = self._group("postgresql")
        return group.plain(row)  # type: ignore[no-any-return]

    def _insert(self, event: object, options: AddOptions) -> tuple[EventId, Sql] | None:
        """Returns an event's id and its INSERT on PostgreSQL, for a caller that makes it part of another statement. The event
        must not be ``strict``. Returns None with ``relay_source="message"``. Raises as ``add`` does before it writes."""
        if self._by_message is None:
            self._read_source()
        if self._by_message:
            return None
        row = self._row(event, dict(options))
        statement = self._plain(row)
        assert statement is not None
        return row.id, statement

    def _wake_after_django_commit(self, connection: Any) -> None:
        wake_after_commit(connection, self.schema, self._runtime_dir)

    @cached_property
    def _runtime_dir(self) -> str | None:
        from bothends.base.config.resolving import runtime_dir

        try:
            return runtime_dir(self.service)
        except ConfigError:  # the relay reports an invalid setting, and an event does not depend on it
            return None

    def _read_source(self) -> None:
        from bothends.base.config.resolving import relay_source

        self.tell(relay_source(self.service, self._relay_source))

    def _adding(self, rows: Sequence[OutboxRow]) -> Callable[[Dialect], Steps[None]]:
        return lambda dialect: self._group(dialect).add(rows)

    def _group(self, dialect: Dialect) -> OutboxSteps:
        if dialect not in self._groups:
            # This store never connects. It only supplies the SQL steps, which run on the caller's connection.
            store = open_store(f"{dialect}://", self.schema)
            self._groups[dialect] = store.messages if self._by_message and not self._kept else store.outbox
        return self._groups[dialect]

    def _write[T](self, tx: Any, handle: CallerConnectionInfo, rows: Sequence[OutboxRow], ids: T) -> Coroutine[Any, Any, T]:
        def steps(dialect: Dialect) -> Steps[T]:
            yield from self._group(dialect).add(rows)
            return ids

        return join_when_awaited(tx, handle, steps, schema=self.schema, type=rows[0].type, call="outbox.add_async")


def watch_session(tx: Any, handle: CallerConnectionInfo, schema: str, type: str) -> None:
    """Hooks into ``tx`` if it is a synchronous SQLAlchemy session, so that its commit wakes the relays. If the session ends
    without a commit, the event ``type`` is logged."""
    if handle.name in _SESSIONS:
        from bothends.integrations import sessions

        sessions.watch(tx() if handle.name == "registry" else tx, schema, type)


def join_when_awaited[T](
    tx: Any, handle: CallerConnectionInfo, work: Callable[[Dialect], Steps[T]], *, schema: str, type: str, call: str
) -> Coroutine[Any, Any, T]:
    """Returns the coroutine that runs the step function ``work`` in the transaction of an asynchronous handle. If the coroutine
    is never awaited, an SQLAlchemy commit fails and names ``type``, and a handler's run fails and names ``call``."""
    # A handler's session or connection has this hook: with it the worker checks that the handler awaits the call.
    expect = getattr(tx, "bothends_expects", None)
    started: Callable[[], object] | None = None
    if handle.name in _SESSIONS:
        from bothends.integrations import sessions

        session = (tx() if handle.name == "registry" else tx).sync_session
        sessions.watch(session, schema, type)
        # From now until the coroutine starts, a commit raises EventNotAwaited. Otherwise a caller who forgot ``await`` would
        # commit the business data without the event.
        started = sessions.expect(session, type)
    elif handle.name == "sqlalchemy" and expect is None and tx.sync_connection is not None:
        from bothends.integrations import connections

        started = connections.expect(tx.sync_connection, type)

    async def write() -> T:
        if started is not None:
            started()
        return await join_async(tx, work)

    return write() if expect is None else expect(call, write())


async def _completed[T](ids: T) -> T:
    return ids


def _pairs(events: Iterable[object]) -> Iterator[tuple[object, dict[str, Any]]]:
    for number, item in enumerate(events):
        # Only an exact tuple is a pair of an event and its options. Any other object is taken as the event itself.
        if item.__class__ is not tuple:
            yield item, {}
            continue
        pair: Any = item
        if len(pair) != 2 or not isinstance(pair[1], Mapping):
            raise TypeError(f"add_many: the item at index {number} is a tuple, but not an (event, options) pair")
        if unknown := sorted(set(pair[1]) - AddOptions.__annotations__.keys()):
            if unknown == ["id"]:
                what = "id is not allowed, because add_many generates the ids; use add to set your own id"
            else:
                what = f"there is no option {unknown[0]!r}; the options are {', '.join(AddOptions.__annotations__)}"
            raise InvalidEvent(f"add_many, item at index {number}: {what}")
        yield pair[0], dict(pair[1])
