"""Protects the worker's transaction on psycopg's connections, synchronous and asynchronous.

Every statement passes through the connection's ``wait`` method, whether a cursor, a savepoint block or SQLAlchemy sends it.
psycopg does not pass the SQL text to that method, so it is read from the local variables of the generator that will send it. If
a later psycopg hides the text, emitted events are written before each statement, which is slower but just as correct.

The settings that an ORM makes on a new connection are recorded, so that they can be repeated: Django's time zone, for example,
and those of the project's ``connection_created`` receivers or ``connect`` listeners. Behind a pooler they would otherwise stay
with one server process and its next clients. Without a pooler, the reset after a handler would undo them.
"""

from __future__ import annotations

import re
from asyncio import CancelledError
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import lru_cache
from typing import TYPE_CHECKING, Any

import psycopg
from psycopg.adapt import AdaptersMap
from psycopg.errors import InFailedSqlTransaction
from psycopg.pq import ConnStatus, TransactionStatus

from bothends.stores.connection import DriverTransactionState, NoAnswer, PipelineGivenUp
from bothends.stores.faults import DatabaseErrorKind, fault_of, is_cancelled_twice
from bothends.stores.guard import ConnectionGuardPhase, Guard, flushes
from bothends.stores.postgresql.connection import BEGIN, COMMIT, WAIT_WAKES, limited, wait_waking
from bothends.stores.postgresql.cursors import carrying
from bothends.stores.postgresql.pooler import POOLER_ATTRIBUTE, BoundSqlStatement, PgBouncerSessionState
from bothends.stores.postgresql.round_trips import SqlPipelineSender, exchange
from bothends.stores.steps import Sql

if TYPE_CHECKING:
    from bothends.stores.postgresql.pipeline import HandlerWritePipeline

_STATES: dict[int, DriverTransactionState] = {
    TransactionStatus.IDLE: DriverTransactionState.ENDED,
    TransactionStatus.INTRANS: DriverTransactionState.OPEN,
}
_IDLE = int(TransactionStatus.IDLE)
_IN_TRANSACTION = (TransactionStatus.INTRANS, TransactionStatus.INERROR)
_READ_CHARS = 2_000
"""Statements with more characters than this are neither cached nor pipelined."""
_BEGINNINGS = re.compile(
    r"(?:^|;)(?:\s+|--[^\n]*|/\*.*?(?:\*/|\Z))*+"
    r"(?:(set|reset|discard|do|create\s+(?:or\s+replace\s+)?(?:(?:local|global)\s+)?temp(?:orary)?)\b)?",
    re.I | re.S,
)
"""Matches the beginning of every statement in a text, so that no comment is read twice. Captures the first words of those
that may change a setting."""
_SETS_WITHIN = re.compile(r"\b(?:set_config\b|into\s+(?:(?:local|global)\s+)?temp|pg_temp\b)", re.I)
_SETS_IN_BLOCK = re.compile(r"\b(?:set|reset|discard|temp|temporary)\b", re.I)
"""Matches words that may change a setting inside a DO block, where a statement may begin anywhere, even within a string."""
_COMMIT = re.compile(r"\s*(?:commit|end)\b", re.I)
"""Matches a COMMIT written as SQL. The database itself refuses a handler's COMMIT only if the transaction has added an inbox
row, which a retry has not."""
_LEAVES_SESSION_STATE = re.compile(r"\bpg_(?:try_)?advisory_lock|\b(?:prepare|deallocate)\s|\bwith\s+hold\b|\blisten\s", re.I)
_OF_THE_TRANSACTION = re.compile(r"(?:^|;)\s*+(?:begin|start|commit|end|rollback|abort|set\s+transaction)\b", re.I)
_WRITE = re.compile(r"\s*(?:insert|update|delete|merge)\b(?!.*(?:\breturning\b|;\s*\S))", re.I | re.S)
_OURS = (psycopg.RawCursor, psycopg.AsyncRawCursor)
_MERGING = (psycopg.ClientCursor, psycopg.AsyncClientCursor)
"""The cursor classes that merge the parameters into the SQL text."""


def _read_statement_text(sending: Any) -> str | None:
    """Returns the statement that a generator of psycopg is about to send, or None if it cannot be read."""
    frame = getattr(sending, "gi_frame", None)
    # The generator has not started yet, so its local variables are still just its arguments.
    arguments: dict[str, Any] = frame.f_locals if frame is not None else {}
    query: Any = arguments.get("query")
    sender = arguments.get("self")
    # A server-side cursor adds WITH HOLD to its text later, and then outlives the transaction.
    if getattr(sender, "withhold", False):
        return f"with hold {_as_text(query) or ''}"
    if isinstance(query, str):
        return query
    if isinstance(sender, psycopg.Pipeline | psycopg.AsyncPipeline):
        return ""  # a pipeline sends no statement of its own, and none can be sent while it begins
    return _as_text(query)


def _as_text(query: Any) -> str | None:
    if isinstance(query, str):
        return query
    if isinstance(query, bytes):
        return query.decode(errors="replace")
    if hasattr(query, "as_string"):
        return str(query.as_string(None))
    if hasattr(query, "strings"):  # a template string: the text between its values
        return "".join(query.strings)
    return None


def _classify_statement(text: str) -> tuple[bool, bool, bool]:
    """Returns whether a statement may change a setting, whether it may leave something in the session, and whether it
    commits."""
    return _search_short(text) if len(text) <= _READ_CHARS else _search(text)


def _search(text: str) -> tuple[bool, bool, bool]:
    lowered = text.lower()
    changes_setting = leaves_state = False
    # A substring test is much faster than the patterns, which matters for long bulk inserts.
    if any(word in lowered for word in ("set", "temp", "discard")):
        words = set(_BEGINNINGS.findall(lowered)) - {""}
        changes_setting = bool(words - {"do"} or _SETS_WITHIN.search(text) or (words and _SETS_IN_BLOCK.search(text)))
    if any(word in lowered for word in ("advisory_lock", "prepare", "deallocate", "hold", "listen")):
        leaves_state = _LEAVES_SESSION_STATE.search(text) is not None
    return changes_setting, leaves_state, _COMMIT.match(text) is not None


_search_short = lru_cache(maxsize=4096)(_search)


def _changes_setting(sending: Any) -> bool:
    return _classify_statement(_read_statement_text(sending) or "")[0]


def _is_repeatable_setting(sending: Any) -> bool:
    """Returns whether a statement may change a setting, and can be sent again in the midst of a transaction."""
    text = _read_statement_text(sending) or ""
    changes_setting, leaves_state, _ = _classify_statement(text)
    return changes_setting and not leaves_state and _OF_THE_TRANSACTION.search(text) is None


@lru_cache(maxsize=4096)
def _is_plain_write(text: str) -> bool:
    """Returns whether ``text`` is one statement that changes rows, returns none, and does nothing that guards look for."""
    return _WRITE.match(text) is not None and not any(_classify_statement(text)) and not flushes(text)


class _TrackingAdaptersMap(AdaptersMap):
    """A psycopg adapters map that records whether a handler has registered a dumper or loader, so that it can be reset."""

    changed = False

    def register_dumper(self, *arguments: Any) -> None:
        self.changed = True
        super().register_dumper(*arguments)

    def register_loader(self, *arguments: Any) -> None:
        self.changed = True
        super().register_loader(*arguments)


class _PsycopgConnectionGuard(Guard):
    """The guard logic that synchronous and asynchronous psycopg connections share."""

    _attribute_names = ("row_factory", "cursor_factory", "server_cursor_factory", "prepare_threshold", "prepared_max")
    ahead: Sequence[bytes] = ()
    """The worker's statements that wait to be sent before the next statement, and if possible in its round trip."""
    carrier: object = None
    """The latest psycopg generator that sends ``ahead`` itself. Before any other, they get a round trip of their own."""
    _savepoint_name = ""
    _watched_error: bytes | None = None
    """libpq's error message as ``watch_for_bypass`` left it, until the next statement passes this guard."""
    _is_bypassed = False
    _current_adapters: _TrackingAdaptersMap | None = None
    _saved_adapters: _TrackingAdaptersMap
    _write_pipeline: HandlerWritePipeline | None = None
    _setup_statements: list[BoundSqlStatement] | None = None
    """The list to which an ORM's setup statements are added during ``noting_setup``, and None at other times."""
    _raised_is_disconnect = False
    """Whether ``raised`` is the error with which the connection was lost."""
    cursor_factory: Any
    info: psycopg.ConnectionInfo
    pgconn: psycopg.pq.abc.PGconn

    @property
    def adapters(self) -> _TrackingAdaptersMap:
        if self._current_adapters is None:
            self._current_adapters = _TrackingAdaptersMap(psycopg.adapters)
        return self._current_adapters

    def use(self, adapters: AdaptersMap, cursor_factory: Any) -> None:
        """Makes handlers use an ORM's type adapters and cursor class on this connection. Must be called before
        ``remember_settings``."""
        self._current_adapters = _TrackingAdaptersMap(adapters)
        self.cursor_factory = carrying(cursor_factory)

    def remember_settings(self, *arguments: Any, **options: Any) -> None:
        self.cursor_factory = carrying(self.cursor_factory)
        super().remember_settings(*arguments, **options)
        self._saved_adapters = _TrackingAdaptersMap(self.adapters)
        self._current_adapters = _TrackingAdaptersMap(self.adapters)

    @contextmanager
    def noting_setup(self) -> Iterator[None]:
        self.setup = self._setup_statements = []
        try:
            yield
        finally:
            self._setup_statements = None

    def state(self) -> DriverTransactionState:
        if self.pgconn.pipeline_status:  # a handler has left a pipeline open, in which statements may have failed unseen
            return DriverTransactionState.FAILED
        return _STATES.get(self.pgconn.transaction_status, DriverTransactionState.FAILED)

    def is_cut(self) -> bool:
        try:
            # Read twice: a server that ends a session first sends its reason, and only the second read finds the end of the
            # stream.
            for _ in ("the server's reason", "the end of the stream"):
                self.pgconn.consume_input()
        except psycopg.OperationalError:
            return True
        return False

    def end_run(self) -> None:
        super().end_run()
        # A handler registered an adapter. Restore the saved ones, or the next handler's values would be converted by it too.
        if self._current_adapters is not None and self._current_adapters.changed:
            self._current_adapters = _TrackingAdaptersMap(self._saved_adapters)

    def watch_for_bypass(self) -> None:
        # libpq counts no statements, but each one clears its error message. So leave a message there, with a call that libpq
        # refuses without contacting the server.
        if not self.pgconn.error_message:
            with suppress(psycopg.OperationalError):
                self.pgconn.pipeline_sync()
        self._watched_error = self.pgconn.error_message

    def end_watch(self) -> bool:
        if self._watched_error is not None:
            self._is_bypassed = self.pgconn.error_message != self._watched_error
            self._watched_error = None
        return self._is_bypassed

    def _resume_watch_if_unsent(self) -> None:
        """Watches again after a statement that has failed in the client, since the savepoint is then still to be sent."""
        if self.ahead and not self._is_bypassed:
            self.watch_for_bypass()

    def request_savepoint(self) -> None:
        # Each savepoint has its own name, so a rollback fails unless the server has made this very one. They are not released,
        # which saves a statement for each call.
        self.subtransactions += 1
        self._savepoint_name = f"bothends_{self.subtransactions}"
        self.ahead = (f"savepoint {self._savepoint_name}".encode(),)

    def withdraw_savepoint(self) -> None:
        if self.ahead:
            self.ahead = ()
            self.subtransactions -= 1

    def build_rollback_to_savepoint(self) -> Sql | None:
        # A handler may also have left a COPY, a stream or a pipeline open, or a task that still waits for its statement.
        if self.pgconn.transaction_status not in _IN_TRANSACTION or self.pgconn.pipeline_status:
            return None
        return Sql(f"rollback to savepoint {self._savepoint_name}", rows=False)

    def lift_lock_timeout(self) -> None:
        self.ahead = (b"set local lock_timeout to default",)

    def transaction(self, *arguments: Any, **options: Any) -> Any:
        self.subtransactions += 1
        return super().transaction(*arguments, **options)  # type: ignore[misc]

    def drop_queued(self) -> None:
        self.ahead = ()
        self.pipelining = False
        if self._write_pipeline is not None:
            self._write_pipeline.clear()

    def _choose_pipeline(self, query: Any) -> HandlerWritePipeline | None:
        """Returns the write pipeline if ``query`` may be queued in it, and otherwise None. Only plain writes may, and only
        while no handler has changed the connection's settings or adapters."""
        if not (
            type(query) is str
            and len(query) <= _READ_CHARS
            and _is_plain_write(query)
            and not (self.changed_settings or self.adapters.changed)
            and self._read_attributes(self) == self._saved_attributes
        ):
            return None
        self.admit()
        if self._write_pipeline is None:
            # Imported late, because it relies on psycopg's internals. Handlers that do not use pipelining must keep working if
            # those change.
            from bothends.stores.postgresql.pipeline import HandlerWritePipeline

            self._write_pipeline = HandlerWritePipeline(self, AdaptersMap(self._saved_adapters))
        return self._write_pipeline

    def _must_send_pipeline(self, sending: Any) -> bool:
        """Returns whether pipelined writes must be sent before this statement."""
        if not self.pipelining and (self._write_pipeline is None or not self._write_pipeline.writes):
            return False
        text = _read_statement_text(sending)
        # A handler that opens a savepoint expects to catch the errors of the statements inside it. A queued write would fail
        # only later, so pipelining stops for the rest of the run.
        if text is None or flushes(text[:_READ_CHARS]):
            self.pipelining = False
        return True

    @contextmanager
    def _record_pipeline_errors(self) -> Iterator[None]:
        """Surrounds the sending of pipelined writes. Any exception fails the run, even if the handler catches it."""
        try:
            yield
        except BaseException as error:
            self.write_error = error
            # The connection is still up, so one of the queued writes failed. It may be another message's, so do not report it
            # as this handler's error.
            if isinstance(error, psycopg.Error) and self.info.status == ConnStatus.OK:
                raise PipelineGivenUp("a pipelined write has failed") from None
            raise

    def refuse(self, what: str) -> None:
        """Refuses a handler's commit or close, unless the connection is lost: anybody may close it then, as SQLAlchemy does
        when it notices."""
        if self.pgconn.status == ConnStatus.OK:
            super().refuse(what)

    def defers_rollback(self) -> bool:
        """Returns whether a requested rollback must be skipped: because it is left to the worker, or because the connection is
        lost and has nothing to roll back."""
        return super().defers_rollback() or self.pgconn.status != ConnStatus.OK

    def _record_error(self, error: BaseException) -> None:
        if fault_of(error) is DatabaseErrorKind.CONTENTION:
            self.contended = error
        # Keep the original error. After it, further statements only fail with "transaction is aborted" or on the lost
        # connection, which would hide the cause.
        if not (self._raised_is_disconnect or isinstance(error, InFailedSqlTransaction)):
            self.raised = error
            self._raised_is_disconnect = self.pgconn.status != ConnStatus.OK

    def _hang_up(self, silence: NoAnswer) -> psycopg.OperationalError:
        """Closes the connection to a server that has stopped answering, and returns the error of a lost connection."""
        self.pgconn.finish()
        self._record_error(error := psycopg.OperationalError(*silence.args))
        return error

    def _record_behind_pooler(self, pooler: PgBouncerSessionState, sending: Any) -> Any:
        """Behind a pooler, wraps the psycopg generator ``sending`` to record the settings that an ORM makes while it sets the
        connection up. Returns the generator to wait for."""
        if (
            self.phase is ConnectionGuardPhase.FREE
            and self.pgconn.transaction_status == _IDLE
            and not self.pgconn.pipeline_status
        ):
            return recording(self, pooler, sending, alters=_changes_setting(sending))
        return sending

    def _must_write_events_first(self, sending: Any) -> bool:
        """Inspects the statement that ``sending`` is about to send, and returns whether buffered events must be written before
        it. Also refuses a handler's COMMIT, and records changes to settings and session state."""
        if self.phase is not ConnectionGuardPhase.HANDLER:
            # The handler is inside ``ctx.reading()``. Its rollback undoes settings, but does not release session locks.
            if self.phase is ConnectionGuardPhase.OUTSIDE:
                self.left_session_state = self.left_session_state or _classify_statement(_read_statement_text(sending) or "")[1]
            return False
        # The handler has ended the worker's transaction with SQL. This statement would now be committed at once, without the
        # inbox row.
        if self.pgconn.transaction_status == _IDLE:
            self.refuse_after_the_end()
        text = _read_statement_text(sending)
        if text is not None:
            changes_setting, leaves_state, commits = _classify_statement(text)
            if commits:
                self.refuse("sent COMMIT")
            self.changed_settings = self.changed_settings or changes_setting
            self.left_session_state = self.left_session_state or leaves_state
        if not self.emitted or not self.must_write(text):
            return False
        status = self.info.transaction_status
        # A statement has failed, so the savepoint or transaction in which these events were emitted can only be rolled back.
        # Drop them: writing them after that rollback would publish events of work that was undone.
        if status == TransactionStatus.INERROR:
            self.emitted.clear()
        # Within a COPY or a stream no statement can be sent, nor a savepoint begin or end.
        return bool(self.emitted) and (status != TransactionStatus.ACTIVE or bool(self.info.pipeline_status))


class GuardedPsycopgConnection(_PsycopgConnectionGuard, psycopg.Connection[Any]):
    def execute(self, query: Any, params: Any = None, **options: Any) -> Any:
        if self.pipelining and not options and (pipeline := self._choose_pipeline(query)) is not None:
            with self.lock:
                unsent = pipeline.add(query, params)
            # A write that cannot be queued yet is sent with prepare=True, so that its next execution can be queued.
            return unsent or super().execute(query, params, prepare=True)
        return super().execute(query, params, **options)

    def send_pipeline(self) -> None:
        with self.lock:
            self._send_pipelined_writes()

    def _send_pipelined_writes(self) -> None:
        if self._write_pipeline is not None and self._write_pipeline.writes:
            with self._record_pipeline_errors():
                self._wait_for_server(self._write_pipeline.sending())

    def wait(self, gen: Any, *arguments: Any, **options: Any) -> Any:
        self.admit()
        self.end_watch()
        # Send queued writes before this statement, so that the database sees all statements in the handler's order.
        if (self.pipelining or self._write_pipeline) and self._must_send_pipeline(gen):
            self._send_pipelined_writes()
        if self.phase is not ConnectionGuardPhase.FREE and self._must_write_events_first(gen):
            # psycopg holds the connection's lock while it calls ``wait``. ``write`` sends a statement of its own and needs the
            # same lock, so it would deadlock unless the lock is released first.
            self.lock.release()
            try:
                self.write()
            finally:
                self.lock.acquire()
        if self.ahead and gen is not self.carrier:
            self._wait_for_server(exchange(self, ()))
        if (pooler := getattr(self, POOLER_ATTRIBUTE, None)) is not None:
            gen = self._record_behind_pooler(pooler, gen)
        elif self._setup_statements is not None and _is_repeatable_setting(gen):
            gen = noting(self._setup_statements, gen)
        try:
            return self._wait_for_server(gen, *arguments, **options)
        finally:
            self._resume_watch_if_unsent()

    def _wait_for_server(self, gen: Any, *arguments: Any, **options: Any) -> Any:
        try:
            if WAIT_WAKES:
                return super().wait(limited(gen, self.pgconn, self.may_wait), *arguments, **options)
            return wait_waking(limited(gen, self.pgconn, self.may_wait), self.pgconn.socket)
        except psycopg.Error as error:
            self._record_error(error)
            raise
        except NoAnswer as silence:
            raise self._hang_up(silence) from silence

    def rollback(self) -> None:
        if not self.defers_rollback():
            super().rollback()

    def __exit__(self, *reason: Any) -> None:
        # Without an exception, psycopg would commit and close the connection here.
        if reason[0] is None:
            self.refuse("left `with connection:`")
        if not self.defers_rollback():
            super().__exit__(*reason)


class GuardedAsyncPsycopgConnection(_PsycopgConnectionGuard, psycopg.AsyncConnection[Any]):
    async def execute(self, query: Any, params: Any = None, **options: Any) -> Any:
        if self.pipelining and not options and (pipeline := self._choose_pipeline(query)) is not None:
            return pipeline.add(query, params) or await super().execute(query, params, prepare=True)
        return await super().execute(query, params, **options)

    async def send_pipeline(self) -> None:
        async with self.lock:
            await self._send_pipelined_writes()

    async def _send_pipelined_writes(self) -> None:
        if self._write_pipeline is not None and self._write_pipeline.writes:
            with self._record_pipeline_errors():
                await self._wait_for_server(self._write_pipeline.sending())

    async def wait(self, gen: Any, *arguments: Any, **options: Any) -> Any:
        self.admit()
        self.end_watch()
        if (self.pipelining or self._write_pipeline) and self._must_send_pipeline(gen):
            await self._send_pipelined_writes()
        if self.phase is not ConnectionGuardPhase.FREE and self._must_write_events_first(gen):
            # ``write`` needs the lock that psycopg holds here: see ``GuardedPsycopgConnection.wait``.
            self.lock.release()
            try:
                await self.write()
            finally:
                await self.lock.acquire()
        if self.ahead and gen is not self.carrier:
            await self._wait_for_server(exchange(self, ()))
        if (pooler := getattr(self, POOLER_ATTRIBUTE, None)) is not None:
            gen = self._record_behind_pooler(pooler, gen)
        elif self._setup_statements is not None and _is_repeatable_setting(gen):
            gen = noting(self._setup_statements, gen)
        try:
            return await self._wait_for_server(gen, *arguments, **options)
        finally:
            self._resume_watch_if_unsent()

    async def _wait_for_server(self, gen: Any, *arguments: Any, **options: Any) -> Any:
        try:
            return await super().wait(limited(gen, self.pgconn, self.may_wait), *arguments, **options)
        except (psycopg.Error, CancelledError) as error:
            if is_cancelled_twice(error) and self.pgconn.transaction_status == TransactionStatus.ACTIVE:
                # The task was cancelled again while psycopg was cancelling the statement, so nobody will read the answer. Close
                # the connection; only newer versions of psycopg do that themselves.
                self.pgconn.finish()
            self._record_error(error)
            raise
        except NoAnswer as silence:
            raise self._hang_up(silence) from silence

    async def rollback(self) -> None:
        if not self.defers_rollback():
            await super().rollback()

    async def __aexit__(self, *reason: Any) -> None:
        if reason[0] is None:
            self.refuse("left `async with connection:`")
        if not self.defers_rollback():
            await super().__aexit__(*reason)


def recording(driver: Any, pooler: PgBouncerSessionState, sending: Any, *, alters: bool) -> Any:
    """Wraps ``sending``, a psycopg generator that is about to run an ORM's statement outside a transaction and behind a pooler,
    so that any setting that it makes is recorded and then undone. ``alters`` says whether the statement may change a setting.
    Returns ``sending`` itself if no wrapping is needed."""
    if not (alters or pooler.setup) or (cursor := _foreign_cursor(sending)) is None:
        return sending
    return _in_a_transaction(driver, pooler, sending, cursor if alters else None)


def noting(setup: list[BoundSqlStatement], sending: Any) -> Generator[Any, Any, Any]:
    """Runs the psycopg generator ``sending``, which may change a setting on a connection without a pooler, and appends its
    statement to ``setup`` so that it can be repeated."""
    cursor = _foreign_cursor(sending)
    result = yield from sending
    if cursor is not None:
        setup.append(_sent_by(cursor))
    return result


def _foreign_cursor(sending: Any) -> Any:
    """Returns the cursor whose ``execute`` created the psycopg generator ``sending``; None if there is none, or it is one of
    bothends's own."""
    frame = getattr(sending, "gi_frame", None)
    if frame is None or frame.f_code.co_name != "_execute_gen":
        return None
    cursor = frame.f_locals["self"]
    return None if isinstance(cursor, _OURS) else cursor


def _in_a_transaction(driver: Any, pooler: PgBouncerSessionState, sending: Any, altering: Any) -> Generator[Any, Any]:
    """Runs the statement of ``sending`` in a transaction with the settings recorded so far, and then resets the session.
    Records the statement as a new setting if ``altering``, its cursor, is given."""
    try:
        yield from _run(driver, BEGIN, *pooler.corrections, *pooler.setup)
        yield from sending
        if altering is not None:
            pooler.add_setup(_sent_by(altering))
        yield from _run(driver, COMMIT, *pooler.after_commit())
    except Exception:
        if driver.pgconn.status == ConnStatus.OK and driver.pgconn.transaction_status != TransactionStatus.ACTIVE:
            yield from _run(driver, Sql("rollback"))
        raise


def _sent_by(cursor: Any) -> BoundSqlStatement:
    sent = cursor._query
    if not sent.params or isinstance(cursor, _MERGING):
        return BoundSqlStatement(sent.query).as_one()
    values = [None if value is None else bytes(value) for value in sent.params]
    return BoundSqlStatement(sent.query, values, sent.types, sent.formats)


def _run(driver: Any, *statements: Sql | BoundSqlStatement) -> Generator[Any, Any]:
    yield from SqlPipelineSender(driver).send(statements)
