"""Protects the worker's transaction: handlers get connections that refuse to end it, and that notice what else a handler
changes.

From a transaction's first handler to its end, ``commit`` and ``close`` raise before they act. ``rollback`` does nothing and
is remembered, since SQLAlchemy calls it when a flush has failed, and handlers call it before they raise an error. The worker
rolls back itself. A COMMIT or ROLLBACK written as SQL is noticed in another way: on SQLite an authorizer sees each statement,
on PostgreSQL a deferred trigger and the transaction's id show it.

Emitted events are buffered, and written with one statement at the transaction's end. They are written earlier before a
statement that may begin or end a savepoint, so that its rollback takes back its own events; and before a statement that
adds an event itself, so that events stay in order. Settings that a handler changes are reset after its run.
"""

from __future__ import annotations

import enum
import os
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import lru_cache
from operator import attrgetter
from threading import get_ident
from typing import TYPE_CHECKING, Any, NoReturn

from bothends.base.contexts import RUNNING
from bothends.errors import EffectNotAllowed, HandlerEndedTransaction, StoreUnavailable
from bothends.stores.connection import DriverTransactionState
from bothends.stores.steps import Sql, Steps
from bothends.telemetry import logs

if TYPE_CHECKING:
    from bothends.base.codecs.outbox_rows import OutboxRow


NOBODY = sentinel("NOBODY")
"""The ``user`` of a pooled connection that no runner has borrowed at the moment."""
_FLUSHES = re.compile(r"\b(savepoint|release|rollback)\b|outbox|pg_logical_emit_message", re.I)
_READ_CHARS = 2_000
"""Statements with more characters than this are not searched for savepoints and events. They are treated as if they had
some."""
_log = logs.get("worker")


class ConnectionGuardPhase(enum.Enum):
    """Whose statements a guarded connection is running: the worker's or a handler's."""

    FREE = "free"
    """The worker uses the connection, and no handler has run in this transaction. Only now may the transaction be ended."""
    OUTSIDE = "outside"
    """An ``effects=True`` handler runs and has not called ``ctx.begin()``. Its statements would be committed at once."""
    HANDLER = "handler"
    """A handler runs in the transaction."""
    BETWEEN = "between"
    """The worker uses the connection, after a handler has run in this transaction."""


_FREE, _OUTSIDE, _HANDLER, _BETWEEN = ConnectionGuardPhase
# The phases that may follow each phase.
_MOVES = {
    "free": (_HANDLER, _OUTSIDE, _FREE),
    "outside": (_HANDLER, _FREE),
    "handler": (_BETWEEN, _FREE),
    "between": (_HANDLER, _FREE),
}


def refusal(what: str) -> HandlerEndedTransaction:
    """Returns the error for a handler that tried to end the worker's transaction; ``what`` says how, such as "called
    commit()"."""
    return HandlerEndedTransaction(
        f"a handler {what} on the worker's connection: the worker commits after the handler has returned, together with the "
        "inbox row; remove that code (raise an error to roll back; a savepoint is fine)"
    )


def outside_refusal() -> EffectNotAllowed:
    """Returns the error for an ``effects=True`` handler that uses the worker's connection before ``ctx.begin()``."""
    return EffectNotAllowed(
        "an effects=True handler uses the worker's connection outside of a transaction, where a retry would repeat "
        "what it writes: call ctx.begin() first (ctx.reading() gives the connection for its block only)"
    )


def too_late(text: str, **about: object) -> EffectNotAllowed:
    """Returns the error for a task or thread that has outlived its handler. Logs it too, since that task's exception may never
    be retrieved."""
    _log.warning("used_after_handler", **about, error=text, effect="that work is not done, and is not retried automatically")
    return EffectNotAllowed(text)


@lru_cache(maxsize=4096)
def flushes(text: str) -> bool:
    """Returns whether a statement may begin or end a savepoint, or add an event."""
    return _FLUSHES.search(text) is not None


class Guard:
    """Base class of connections that keep a handler from committing, rolling back or closing the worker's transaction. Each
    store has a subclass that is also its driver's connection class.

    Only the connection's owner reads and writes these fields, except for SQLite's ``cut``.
    """

    phase = ConnectionGuardPhase.FREE

    # Set by the worker that owns the connection
    user: object = None
    """The runner that has borrowed the connection, or NOBODY. None if the connection is not shared between runners."""
    revoked: Callable[[], bool] | None = None
    """A callback that returns whether another thread has taken over the work item. Every statement is refused then."""
    may_wait: Callable[[float], bool] | None = None
    """A callback that gets the seconds for which the server has not answered. If it returns False, the connection is closed."""
    work_while_waiting: Callable[[], bool] | None = None
    """A callback that does a little other work while the server executes a BEGIN or COMMIT, and returns whether there is
    more."""
    overdue: Callable[[], bool] = staticmethod(lambda: False)
    """A callback that returns whether the worker has cancelled the running coroutine, because it timed out or the worker
    stops."""
    thread: int | None = None
    """The thread of a synchronous runner. Other threads may send statements only while a handler runs."""
    pipelining = False
    """Whether writes of the running handler may wait in the pipeline."""
    setup: Sequence[Any] = ()
    """The statements with which an ORM set the connection up, as recorded by ``noting_setup``."""

    # Records of what handlers have done
    statement_count = 0
    """The number of statements that anybody has tried to send on this connection."""
    subtransactions = 0
    """The number of savepoints in this transaction, the worker's and the handlers' own, if the database is slowed by many."""
    tried_commit_or_close = False
    """A handler has tried to commit this transaction, or to close the connection."""
    rolled_back = False
    """A handler, or SQLAlchemy for it, has asked for a rollback: nothing of this transaction may be committed."""
    changed_settings = False
    """A handler has changed a setting of the session or the transaction, or left an object in it."""
    left_session_state = False
    """A handler has made something that stays in the session after the transaction: a lock, a prepared statement, a cursor."""
    emitted: list[OutboxRow]
    """Events that the handlers of this transaction have emitted and that are not written yet."""
    contended: BaseException | None = None
    """The latest deadlock, serialization or lock error of a statement of the running handler."""
    raised: BaseException | None = None
    """The latest error or cancellation of a statement in this transaction, unless it only follows from an earlier one."""
    write_error: BaseException | None = None
    """The error with which writing emitted events or pipelined statements failed. The run has failed then, even if the handler
    caught it."""

    _allowing_blocks = 0
    _owner_pid: int | None = None
    _attribute_names: tuple[str, ...] = ()
    """Attributes that a handler may change. They are reset after its run."""
    _saved_attributes: tuple[Any, ...] = ()

    def remember_settings(
        self,
        driver: object,
        add: Callable[[Sequence[OutboxRow]], Steps[None]],
        ask: Callable[[Steps[None]], Any],
    ) -> None:
        """Remembers the connection's settings. Must be called once the connection is as each handler should find it.
        ``driver`` is what handlers get, ``add`` writes emitted events, and ``ask`` runs steps on this connection."""
        self.emitted = []
        self._add_events = add
        self._execute_steps = ask
        # A process that a handler forks inherits this connection. ``check_caller`` recognises it by its different pid.
        self._owner_pid = os.getpid()
        self._read_attributes = attrgetter(*self._attribute_names)
        self._saved_attributes = self._read_attributes(self)

    @contextmanager
    def noting_setup(self) -> Iterator[None]:
        """Records the settings that an ORM makes during its first use of the connection, which this context manager surrounds,
        so that they can be repeated after each reset."""
        yield

    def lend(self, add: Callable[[Sequence[OutboxRow]], Steps[None]]) -> None:
        """Hands the connection to another consumer's handlers, by replacing the function ``add`` that writes their emitted
        events."""
        self._add_events = add

    def is_cut(self) -> bool:
        """Returns whether the server, or a proxy or firewall on the way, has closed this idle connection. Never waits."""
        return False

    def note_thread(self) -> None:
        """Records the calling thread as the runner's, the only one that may send statements between handler runs."""
        self.thread = get_ident()

    def state(self) -> DriverTransactionState:
        """Returns the state of the transaction as the driver knows it, without asking the database."""
        raise NotImplementedError

    def is_dropped_by_wrapper(self) -> bool:
        """Returns whether a driver that wraps this connection has let go of it, because a handler tried to close it."""
        return False

    def is_busy(self) -> bool:
        """Returns whether the driver's background thread still has statements to run. The caller must then await
        ``wait_until_idle`` before it changes the phase."""
        return False

    async def wait_until_idle(self) -> None:
        """Waits until the driver's background thread has run its statements, and interrupts them once the run is
        ``overdue``."""

    def discard(self) -> None:
        """Releases any resources that remain after the driver's connection was closed."""

    # Phases

    def move(self, to: ConnectionGuardPhase) -> None:
        """Changes the guard's phase. Raises RuntimeError if ``to`` cannot follow the current phase."""
        phase = self.phase
        if to not in _MOVES[phase._value_]:
            raise RuntimeError(f"a guard cannot go from {phase.name} to {to.name}")
        # Leaving FREE begins a new transaction or run. Forget what handlers tried in the previous one, or this one would fail
        # for it too.
        if phase is _FREE:
            self.tried_commit_or_close = self.rolled_back = False
            self.subtransactions = 0
        # A handler is about to run, so a lock conflict that an earlier statement had must not be attributed to it.
        if to is _HANDLER or to is _OUTSIDE:
            self.contended = None
        self.phase = to

    def end_run(self) -> None:
        """Leaves the phase of a handler's run, and restores driver attributes that the handler has changed."""
        if self.phase is _HANDLER:
            self.move(_BETWEEN)
        elif self.phase is _OUTSIDE:
            self.move(_FREE)
        self.pipelining = False
        # If this handler changed an attribute such as the row factory, the next handler on this connection would inherit it.
        if self._read_attributes(self) != self._saved_attributes:
            for name, value in zip(self._attribute_names, self._saved_attributes, strict=True):
                setattr(self, name, value)

    @property
    def guarded(self) -> bool:
        """Whether only the worker may end the open transaction."""
        return self.phase is _HANDLER or self.phase is _BETWEEN

    # Keeping a transaction's earlier runs

    def watch_for_bypass(self) -> None:
        """Begins to watch for statements that a handler sends around this guard, and so before its savepoint. The watch ends
        with the first statement that passes the guard."""

    def end_watch(self) -> bool:
        """Returns whether a statement may have bypassed this guard during the latest watch."""
        return False

    def request_savepoint(self) -> None:
        """Makes a savepoint precede the next statement, whoever sends it. Called before a handler that follows others in its
        transaction."""
        raise NotImplementedError

    def withdraw_savepoint(self) -> None:
        """Drops the requested savepoint if it has not been sent yet."""

    def build_rollback_to_savepoint(self) -> Sql | None:
        """Returns the statement that undoes everything since ``request_savepoint``, or None if the connection cannot take
        one."""
        raise NotImplementedError

    def lift_lock_timeout(self) -> None:
        """Lets the remaining statements of this transaction wait for locks as long as those of a single message do."""

    # Emitted events and pipelined writes

    def write(self) -> Any:
        """Writes the buffered events that handlers have emitted to the outbox. On an async connection, returns a coroutine that
        does."""
        return self._execute_steps(self._write_emitted_events())

    def _write_emitted_events(self) -> Steps[None]:
        # aiosqlite's thread may run this while a handler on the event loop's thread emits another event. Remove only the events
        # counted here: clearing the list would lose one that was appended in between.
        count = len(self.emitted)
        events = self.emitted[:count]
        del self.emitted[:count]
        try:
            yield from self._add_events(events)
        except BaseException as error:
            # The events have left the buffer. If the handler catches this error and returns, the worker must still fail the
            # run, or the message would be committed without its events.
            self.write_error = error
            raise

    def must_write(self, text: str | None) -> bool:
        """Returns whether emitted events must be written before this statement of a handler. ``text`` is None if it is
        not known."""
        return bool(self.emitted) and (text is None or len(text) > _READ_CHARS or flushes(text))

    def send_pipeline(self) -> Any:
        """Sends the handler's writes that are queued in the pipeline, or returns a coroutine that does. There are none without
        ``Dialect.pipelines``."""

    def drop_queued(self) -> None:
        """Discards the statements that are not sent yet. Their transaction must be rolled back."""

    # Refusals

    def check_caller(self) -> None:
        """Checks that the calling code may use this connection. Raises RuntimeError in a process that a handler has forked,
        since the connection belongs to the parent. Raises EffectNotAllowed in a task that has outlived its handler, and for
        code that uses the connection after it was returned to the pool."""
        # A task that a handler started inherits its run through the context variable. Once that run is over, the task's
        # statements would land in another message's transaction, or in none.
        if (run := RUNNING.get()) is not None and run.over:
            raise too_late(
                "a task uses the worker's connection after the handler has returned or failed: use asyncio.TaskGroup, which "
                "ends its tasks, instead of gather or create_task"
            )
        # The caller kept a reference to this connection, which has since gone back to the pool or to another runner.
        if (user := self.user) is not None and (user is NOBODY or (run is not None and run.runner is not user)):
            if run is not None and not run.begun:
                raise outside_refusal()
            raise too_late(
                "a connection that was kept from an earlier handler call is being used, so its writes would not commit with "
                "the message: get ctx.connection again in each call, and wait in the handler for the threads that it starts"
            )
        if self._owner_pid is not None and self._owner_pid != os.getpid():
            raise RuntimeError(
                "a process that a handler has forked uses the worker's connection: open a new connection in that process"
            )

    def allow_statements(self) -> AbstractContextManager[None]:
        """Returns a context manager inside which statements are allowed although no transaction is open (phase ``OUTSIDE``):
        the worker's own, and the handler's within ``ctx.reading()``."""
        return _AllowStatementsContext(self)

    def admit(self) -> None:
        """Checks whether a statement may be sent on this connection. Must be called before each one. Raises EffectNotAllowed if
        no transaction is open for it, and StoreUnavailable if another thread has taken over the work item."""
        self.statement_count += 1
        self.check_caller()
        # The worker has abandoned this thread and given its messages to another. If the old handler wakes up, it must not
        # write.
        if self.revoked is not None and self.revoked():
            raise StoreUnavailable("the worker has abandoned the connection")
        if self.phase is _HANDLER or self._allowing_blocks:
            return
        if self.phase is _OUTSIDE:
            raise outside_refusal()
        # No handler is running now. A thread that a handler left behind would mix its statements into the worker's own.
        if self.thread is not None and self.thread != get_ident():
            raise too_late(
                "a thread uses the worker's connection after the handler has returned or failed: wait in the handler for the "
                "threads that it starts"
            )

    def refuse_after_the_end(self) -> NoReturn:
        """Refuses a statement of a handler whose transaction has ended, since it would be committed at once."""
        raise HandlerEndedTransaction(
            "the handler continued after a statement had ended the worker's transaction (ROLLBACK, ON CONFLICT ROLLBACK, "
            "RAISE(ROLLBACK)): use a savepoint, or let the error propagate"
        )

    def refuse(self, what: str) -> None:
        """Raises HandlerEndedTransaction if only the worker may end the open transaction. ``what`` says what the handler
        tried."""
        self.check_caller()
        if self.guarded:
            # Record the attempt before raising, so that the worker learns of it even if the handler catches the error.
            self.tried_commit_or_close = True
            raise refusal(what)

    def commit(self) -> Any:
        self.refuse("called commit()")
        return super().commit()  # type: ignore[misc]

    def close(self) -> Any:
        self.refuse("called close()")
        return super().close()  # type: ignore[misc]

    def defers_rollback(self) -> bool:
        """Returns whether a requested rollback must be left to the worker, and if so records that the handler asked for it."""
        self.check_caller()
        # A real rollback would also undo the inbox rows, and the handler's later statements would run outside the transaction.
        # So only record the request; the worker rolls back after the handler has ended.
        self.rolled_back = self.rolled_back or self.guarded
        return self.guarded


class _AllowStatementsContext:
    """The context manager that ``Guard.allow_statements`` returns. It counts, so that blocks can be nested."""

    def __init__(self, guard: Guard) -> None:
        self._guard = guard

    def __enter__(self) -> None:
        self._guard._allowing_blocks += 1

    def __exit__(self, *_: object) -> None:
        self._guard._allowing_blocks -= 1


def guard_of(driver: object) -> Guard:
    """Returns the guard of a handler's connection: the connection itself, or the one that aiosqlite's connection wraps."""
    guard = driver if isinstance(driver, Guard) else getattr(driver, "_conn", None)
    assert isinstance(guard, Guard)
    return guard
