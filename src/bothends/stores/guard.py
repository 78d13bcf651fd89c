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

from bothends.contexts import RUNNING
from bothends.errors import EffectNotAllowed, HandlerEndedTransaction, StoreUnavailable
from bothends.stores.connection import TransactionIs
from bothends.stores.steps import Steps
from bothends.telemetry import logs

if TYPE_CHECKING:
    from bothends.codecs.outbox_rows import OutboxRow

__all__ = ["NOBODY", "Guard", "Phase", "flushes", "guard_of", "outside_refusal", "refusal", "too_late"]

NOBODY = object()
"""The ``user`` of a connection that waits for its next loan."""
_FLUSHES = re.compile(r"\b(savepoint|release|rollback)\b|outbox|pg_logical_emit_message", re.I)
_READ_CHARS = 2_000
"""Longer statements are not searched for savepoints and events. They are treated as if they had some."""
_log = logs.get("worker")


class Phase(enum.Enum):
    """Says whose statements a guarded connection gets."""

    FREE = "free"
    """The worker's, and no handler has run in this transaction. Only now may it be ended."""
    OUTSIDE = "outside"
    """Those of an ``effects=True`` handler that has not called ``ctx.begin()``. They would be committed at once."""
    HANDLER = "handler"
    """A handler's, in the transaction."""
    BETWEEN = "between"
    """The worker's, after a handler has run in this transaction."""


_FREE, _OUTSIDE, _HANDLER, _BETWEEN = Phase
_MOVES = {
    "free": (_HANDLER, _OUTSIDE, _FREE),
    "outside": (_HANDLER, _FREE),
    "handler": (_BETWEEN, _FREE),
    "between": (_HANDLER, _FREE),
}


def refusal(what: str) -> HandlerEndedTransaction:
    return HandlerEndedTransaction(
        f"a handler {what} on the worker's connection: the worker commits after the handler has returned, together "
        f"with the inbox row; remove that (raise an error to roll back; a savepoint is fine)"
    )


def outside_refusal() -> EffectNotAllowed:
    return EffectNotAllowed(
        "an effects=True handler uses the worker's connection outside of a transaction, where a retry would repeat "
        "what it writes: call ctx.begin() first (ctx.reading() gives the connection for its block only)"
    )


def too_late(text: str, **about: object) -> EffectNotAllowed:
    """Returns the error for a task or thread that has outlived its handler. Logs it too, since nobody may wait for them."""
    _log.warning("used_after_handler", **about, error=text, effect="that work is not done, and is not retried by itself")
    return EffectNotAllowed(text)


@lru_cache(maxsize=4096)
def flushes(text: str) -> bool:
    """Returns whether a statement may begin or end a savepoint, or add an event."""
    return _FLUSHES.search(text) is not None


class Guard:
    """Base of the guarded connections. Each store has a subclass that is also its driver's connection class.

    Only the connection's owner reads and writes these fields, except for SQLite's ``cut``."""

    phase = Phase.FREE

    # What the owner has set
    user: object = None
    """The runner that has borrowed the connection, or NOBODY. None if it is not one that is lent."""
    revoked: Callable[[], bool] | None = None
    """Returns whether the work has gone to another thread. Every statement is refused then."""
    may_wait: Callable[[float], bool] | None = None
    """Gets the seconds for which a server has not answered. If it returns False, the connection is closed."""
    work_while_waiting: Callable[[], bool] | None = None
    """Does a little other work in place of waiting for a server's BEGIN or COMMIT. Returns whether there is more."""
    overdue: Callable[[], bool] = staticmethod(lambda: False)
    """Returns whether the worker has cancelled the running coroutine, for its timeout or for a stop."""
    thread: int | None = None
    """The thread of a synchronous runner. Other threads may send statements only while a handler runs."""
    pipelining = False
    """Whether writes of the running handler may wait in the pipeline."""
    setup: Sequence[Any] = ()
    """The statements that ``noting_setup`` has found."""

    # What handlers have done
    statement_count = 0
    """Statements that anybody has tried to send on this connection."""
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
    """The latest error with which a statement of the running handler lost against another transaction."""
    raised: BaseException | None = None
    """The latest error or cancellation of a statement in this transaction, unless it only follows from an earlier one."""
    write_error: BaseException | None = None
    """Why emitted events or pipelined writes have failed. The run has failed then, even if the handler caught the error."""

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
        self._owner_pid = os.getpid()
        self._read_attributes = attrgetter(*self._attribute_names)
        self._saved_attributes = self._read_attributes(self)

    @contextmanager
    def noting_setup(self) -> Iterator[None]:
        """Surrounds an ORM's first use of the connection. The settings that it makes are repeated after each reset."""
        yield

    def lend(self, add: Callable[[Sequence[OutboxRow]], Steps[None]]) -> None:
        """Gives the connection to another consumer's handlers, with ``add`` as in ``remember_settings``."""
        self._add_events = add

    def is_cut(self) -> bool:
        """Returns whether the server, or something on the way to it, has ended this idle connection. Never waits."""
        return False

    def note_thread(self) -> None:
        """Notes that the calling thread is the runner's."""
        self.thread = get_ident()

    def state(self) -> TransactionIs:
        """Returns the state of the transaction as the driver knows it, without asking the database."""
        raise NotImplementedError

    def is_dropped_by_wrapper(self) -> bool:
        """Returns whether a driver that wraps this connection has let go of it, because a handler tried to close it."""
        return False

    def is_busy(self) -> bool:
        """Returns whether a driver's own thread has statements to run. ``move`` must then wait for ``wait_until_idle``."""
        return False

    async def wait_until_idle(self) -> None:
        """Waits for these statements, and interrupts them once the run is ``overdue``."""

    def discard(self) -> None:
        """Closes what is left after the driver was closed."""

    # Phases

    def move(self, to: Phase) -> None:
        """Goes to the next phase. Raises RuntimeError for one that cannot follow."""
        phase = self.phase
        if to not in _MOVES[phase._value_]:
            raise RuntimeError(f"a guard cannot go from {phase.name} to {to.name}")
        if phase is _FREE:
            self.tried_commit_or_close = self.rolled_back = False
        if to is _HANDLER or to is _OUTSIDE:
            self.contended = None
        self.phase = to

    def end_run(self) -> None:
        """Ends a handler's run, and resets the driver's own settings."""
        if self.phase is _HANDLER:
            self.move(_BETWEEN)
        elif self.phase is _OUTSIDE:
            self.move(_FREE)
        self.pipelining = False
        if self._read_attributes(self) != self._saved_attributes:
            for name, value in zip(self._attribute_names, self._saved_attributes, strict=True):
                setattr(self, name, value)

    @property
    def guarded(self) -> bool:
        """Whether only the worker may end the open transaction."""
        return self.phase is _HANDLER or self.phase is _BETWEEN

    # Emitted events and pipelined writes

    def write(self) -> Any:
        """Writes the emitted events, or returns a coroutine that does."""
        return self._execute_steps(self._write_emitted_events())

    def _write_emitted_events(self) -> Steps[None]:
        count = len(self.emitted)  # aiosqlite's thread may take events while the event loop's thread adds some
        taken = self.emitted[:count]
        del self.emitted[:count]
        try:
            yield from self._add_events(taken)
        except BaseException as error:
            self.write_error = error
            raise

    def must_write(self, text: str | None) -> bool:
        """Returns whether emitted events must be written before this statement of a handler. ``text`` is None if it is
        not known."""
        return bool(self.emitted) and (text is None or len(text) > _READ_CHARS or flushes(text))

    def send_pipeline(self) -> Any:
        """Sends the writes that wait, or returns a coroutine that does. There are none without ``Dialect.pipelines``."""

    def drop_pipeline(self) -> None:
        """Forgets the writes that wait. Their transaction must be rolled back."""

    # Refusals

    def check_caller(self) -> None:
        """Raises RuntimeError in a process that a handler has forked, since the connection belongs to the parent. Raises
        EffectNotAllowed in a task that has outlived its handler, and for code that uses the connection beyond its loan."""
        if (run := RUNNING.get()) is not None and run.over:
            raise too_late(
                "a task uses the worker's connection after the handler has returned or failed: use asyncio.TaskGroup, which "
                "ends its tasks, instead of gather or create_task"
            )
        if (user := self.user) is not None and (user is NOBODY or (run is not None and run.runner is not user)):
            if run is not None and not run.begun:
                raise outside_refusal()
            raise too_late(
                "a connection that was kept from an earlier run of a handler is used, where nothing would commit with the "
                "message: take ctx.connection anew in each run, and wait in the handler for the threads that it starts"
            )
        if self._owner_pid is not None and self._owner_pid != os.getpid():
            raise RuntimeError("a process that a handler has forked uses the worker's connection: open one of its own there")

    def allow_statements(self) -> AbstractContextManager[None]:
        """Surrounds statements that are allowed in the phase ``OUTSIDE``: the worker's own, and the handler's within
        ``ctx.reading()``."""
        return _AllowingBlock(self)

    def admit(self) -> None:
        """Checks whether a statement is allowed. Must be called before each one. Raises EffectNotAllowed if no
        transaction is open for it, and StoreUnavailable if the work has gone to another thread."""
        self.statement_count += 1
        self.check_caller()
        if self.revoked is not None and self.revoked():
            raise StoreUnavailable("the connection was given up")
        if self.phase is _HANDLER or self._allowing_blocks:
            return
        if self.phase is _OUTSIDE:
            raise outside_refusal()
        if self.thread is not None and self.thread != get_ident():
            raise too_late(
                "a thread uses the worker's connection after the handler has returned or failed: wait in the handler for the "
                "threads that it starts"
            )

    def refuse_after_the_end(self) -> NoReturn:
        """Refuses a statement of a handler whose transaction has ended, since it would be committed at once."""
        raise HandlerEndedTransaction(
            "the handler went on after a statement had ended the worker's transaction (ROLLBACK, ON CONFLICT ROLLBACK, "
            "RAISE(ROLLBACK)): use a savepoint, or let the error out"
        )

    def refuse(self, what: str) -> None:
        self.check_caller()
        if self.guarded:
            self.tried_commit_or_close = True
            raise refusal(what)

    def commit(self) -> Any:
        self.refuse("called commit()")
        return super().commit()  # type: ignore[misc]

    def close(self) -> Any:
        self.refuse("called close()")
        return super().close()  # type: ignore[misc]

    def defers_rollback(self) -> bool:
        """Returns whether a rollback is left to the worker, and remembers that the handler asked for it."""
        self.check_caller()
        self.rolled_back = self.rolled_back or self.guarded
        return self.guarded


class _AllowingBlock:
    def __init__(self, guard: Guard) -> None:
        self._guard = guard

    def __enter__(self) -> None:
        self._guard._allowing_blocks += 1

    def __exit__(self, *_: object) -> None:
        self._guard._allowing_blocks -= 1


def guard_of(driver: object) -> Guard:
    """Returns the guard of a handler's connection. aiosqlite's connection wraps it."""
    found = driver if isinstance(driver, Guard) else getattr(driver, "_conn", None)
    assert isinstance(found, Guard)
    return found
