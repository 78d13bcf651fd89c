"""Context and AsyncContext: the second argument of a handler, for its transaction, new events and outside calls.

A context does no database work itself. It passes every request to its ``HandlerContextBackend``, which the worker (or the test
kit) creates for one run of one message.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from contextvars import ContextVar
from datetime import timedelta
from functools import cached_property
from typing import TYPE_CHECKING, Any, Generic, Literal, Protocol

from typing_extensions import TypeVar

from bothends.base.events import UNSET, EventId, NotDone, Unset
from bothends.base.timers import AsyncContextTimers, ContextTimers
from bothends.errors import EffectNotAllowed, InvalidEvent
from bothends.message import Message

if TYPE_CHECKING:
    import sqlite3

    import aiosqlite
    import psycopg
    from sqlalchemy.ext.asyncio import AsyncSession
    from sqlalchemy.orm import Session


R = TypeVar("R")
D = TypeVar("D", default=Any)
S = TypeVar("S", bound="Session | AsyncSession")
K = TypeVar("K", bound="sqlite3.Connection | psycopg.Connection[Any] | psycopg.AsyncConnection[Any] | aiosqlite.Connection")


class _HandlerRunStateProtocol(Protocol):
    begun: bool
    over: bool
    expected: list[tuple[str, Any]]
    runner: Any

    def waiting(self) -> list[str]: ...

    def has_recorded(self, consumer: str, source: str, id: str) -> bool: ...


PURE_CALL: ContextVar[tuple[object, list[str]] | None] = ContextVar("bothends_pure_call", default=None)
"""Set while a saga's handler is called, even outside a worker. Holds the handler's context, and the names of coroutines that
were given that context and never awaited."""
RUNNING: ContextVar[_HandlerRunStateProtocol | None] = ContextVar("bothends_running", default=None)
"""The handler run that the current thread or task belongs to."""


class HandlerContextBackend(Protocol):
    """Carries out the calls of a handler's context, for one run of one message.

    For an ``AsyncContext``, ``begin`` and ``once`` return awaitables, and ``reading`` returns an asynchronous context manager.
    """

    def extension(self, name: str) -> Any:
        """Returns the object with which a feature implements ``ctx.<name>`` for this run."""
        ...

    def session(self) -> Any:
        """Returns the SQLAlchemy session of this run. It is created at the first use."""
        ...

    def connection(self) -> Any:
        """Returns the driver's connection that holds this run's transaction."""
        ...

    def begin(self) -> Any: ...

    def reading(self) -> Any: ...

    def emit(self, event: object, arguments: dict[str, Any]) -> EventId:
        """Validates an emitted event and buffers it until the commit, without I/O. Raises AddError."""
        ...

    def reply(self, answer: object) -> None: ...

    def once(
        self,
        name: str,
        call: Callable[[str], Any],
        *,
        result: type[Any],
        key: str | None,
        if_unknown: Literal["hold", "repeat"] | Callable[[str], Any],
    ) -> Any: ...


class _SessionDescriptor:
    def __get__(self, instance: _HandlerContextBase[S], owner: Any = None, /) -> S:
        if instance is None:
            return self  # type: ignore[unreachable]
        return instance._scope.session()  # type: ignore[no-any-return]


class _HandlerConnectionProperty:
    def __get__(self, instance: _HandlerContextBase[K], owner: Any = None, /) -> K:
        if instance is None:
            return self  # type: ignore[unreachable]
        return instance._scope.connection()  # type: ignore[no-any-return]


class _HandlerContextBase(Generic[D]):
    """The attributes that all handler contexts share. ``attempt`` is 1 on the first run, and ``resources`` is what the
    service's ``lifespan`` yielded."""

    session = _SessionDescriptor()
    connection = _HandlerConnectionProperty()
    attempt: int
    resources: Any
    _scope: HandlerContextBackend


class _MessageContextBase(_HandlerContextBase[D]):
    """Attributes and methods of contexts for a single message."""

    message: Message

    def __init__(self, scope: HandlerContextBackend, *, message: Message, attempt: int = 1, resources: Any = None) -> None:
        self._scope = scope
        self.message = message
        self.attempt = attempt
        self.resources = resources

    def emit(
        self, event: object, *, key: str | Unset | None = UNSET, topic: str | None = None, delay: timedelta | None = None
    ) -> EventId:
        """Adds an event, which is written just before this run's transaction commits. No I/O.

        The event is checked at once. Its id is the same on every run of this message, and it carries the correlation id and
        the causation id. ``key``, ``topic`` and ``delay`` are as in ``Outbox.add``. Raises InvalidEvent and MissingKey.
        """
        return self._scope.emit(event, {"key": key, "topic": topic, "delay": delay})

    def reply(self, answer: object) -> None:
        """Answers the command with ``answer``, an object of a class with ``@event``. No I/O.

        The answer is stored and sent only if this run commits. A copy of the request gets it again, without another run.
        Raises InvalidEvent, and EffectNotAllowed for a second reply and in the handler of an event.
        """
        self._scope.reply(answer)

    def _add(self, event: object, **arguments: Any) -> EventId:
        """Emits an event with any arguments of ``Outbox.add``. Implements ``outbox.add(ctx, ...)``."""
        return self._scope.emit(event, arguments)


class Context(_MessageContextBase[D]):
    """The context of a synchronous handler. ``session`` and ``connection`` belong to the worker's transaction: use them, never
    commit them.

    ``message`` is the event's envelope. ``attempt`` is 1 on the first run. ``resources`` is what the service's ``lifespan``
    yielded.
    """

    @property
    def timers(self) -> ContextTimers:
        """Sets and cancels named timers in this run's transaction."""
        return ContextTimers(self._scope.extension("timers"))

    def begin(self) -> D:
        """Begins the transaction and writes the inbox row. Only with ``effects=True``. Make no outside call after it."""
        return self._scope.begin()  # type: ignore[no-any-return]

    def reading(self) -> AbstractContextManager[D]:
        """Opens a short read-only transaction of its own. Only with ``effects=True``, and before ``begin``."""
        return self._scope.reading()  # type: ignore[no-any-return]

    def once(
        self,
        name: str,
        call: Callable[[str], R],
        *,
        result: type[R],
        key: str | None = None,
        if_unknown: Literal["hold", "repeat"] | Callable[[str], R | NotDone] = "hold",
    ) -> R:
        """Calls an outside system at most once per message and ``name``, and returns the stored result on every later run.

        Args:
            name: Names the call within this handler.
            call: Makes the call. It gets an idempotency key that is the same on every run, to hand on.
            result: The type of what ``call`` returns, which is stored as JSON.
            key: An idempotency key of your own, such as ``f"charge-{order.id}"``. By default it is derived from the message.
            if_unknown: What the next run does if a crash left the outcome open: ``"hold"`` makes a dead letter for you to
                decide, ``"repeat"`` calls again with the same key, a function asks the other system, and returns the result or
                ``NOT_DONE``.

        Raises:
            EffectNotAllowed: Without ``effects=True``, after ``begin``, and for a ``name`` that this run has already used.
        """
        return self._scope.once(name, call, result=result, key=key, if_unknown=if_unknown)  # type: ignore[no-any-return]


class AsyncContext(_MessageContextBase[D]):
    """``Context`` for coroutines: ``begin`` and ``once`` are awaited, ``reading`` is ``async with``."""

    @property
    def timers(self) -> AsyncContextTimers:
        """As ``Context.timers``; its calls are awaited."""
        return AsyncContextTimers(self._scope.extension("timers"))

    async def begin(self) -> D:
        """As ``Context.begin``."""
        return await self._scope.begin()  # type: ignore[no-any-return]

    def reading(self) -> AbstractAsyncContextManager[D]:
        """As ``Context.reading``."""
        return self._scope.reading()  # type: ignore[no-any-return]

    async def once(
        self,
        name: str,
        call: Callable[[str], Awaitable[R]],
        *,
        result: type[R],
        key: str | None = None,
        if_unknown: Literal["hold", "repeat"] | Callable[[str], Awaitable[R | NotDone]] = "hold",
    ) -> R:
        """As ``Context.once``, with its parameters; ``call`` and a function ``if_unknown`` are awaited."""
        return await self._scope.once(name, call, result=result, key=key, if_unknown=if_unknown)  # type: ignore[no-any-return]


class _BatchContextBase(_HandlerContextBase[D]):
    """Attributes and methods of contexts for batch handlers."""

    messages: list[Message]

    def __init__(
        self, scope: HandlerContextBackend, *, messages: list[Message], attempt: int = 1, resources: Any = None
    ) -> None:
        self._scope = scope
        self.messages = messages
        self.attempt = attempt
        self.resources = resources

    def emit(
        self,
        event: object,
        *,
        cause: object,
        key: str | Unset | None = UNSET,
        topic: str | None = None,
        delay: timedelta | None = None,
    ) -> EventId:
        """Adds an event that ``cause`` has caused, as ``Context.emit`` does.

        ``cause`` is one of the handler's events (that object itself, not a copy) or its envelope from ``ctx.messages``. The
        new event's id is derived from that message and from the number of events already emitted for it, so it does not
        depend on the rest of the batch. Raises MissingKey, and InvalidEvent also for a ``cause`` that is not part of this
        call.
        """
        return self._scope.emit(event, {"key": key, "topic": topic, "delay": delay, "cause": cause})

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            if name in ("begin", "once", "reading"):
                raise EffectNotAllowed(
                    f"ctx.{name} in a batch handler: an outside call has one message and a transaction of its own; register "
                    f"a handler with effects=True for it, or emit an event that one handles"
                )
            if name == "message":
                raise AttributeError("a batch handler has ctx.messages, in the order of its events")
            raise AttributeError(f"{type(self).__name__} has no {name!r}")


class BatchContext(_BatchContextBase[D]):
    """The context of a synchronous batch handler: one transaction for all of its events.

    ``messages`` are their envelopes, in the same order. ``attempt`` can be above 1 only if the call has a single message.
    """

    @property
    def timers(self) -> ContextTimers:
        """As ``Context.timers``; ``set`` needs a ``cause``."""
        return ContextTimers(self._scope.extension("timers"), is_batch=True)


class AsyncBatchContext(_BatchContextBase[D]):
    """``BatchContext`` for coroutines."""

    @property
    def timers(self) -> AsyncContextTimers:
        """As ``AsyncContext.timers``; ``set`` needs a ``cause``."""
        return AsyncContextTimers(self._scope.extension("timers"), is_batch=True)


class BatchCausationTracker:
    """Finds which message of a batch handler's call caused an emitted event, and counts the events emitted for each message."""

    def __init__(self, events: Sequence[object], messages: Sequence[object]) -> None:
        # Keep the objects alive, because Python reuses the id() of a freed object.
        self._kept = tuple(events), tuple(messages)
        self._counts: Counter[int] = Counter()

    @cached_property
    def _places(self) -> dict[int, int | None]:
        places: dict[int, int | None] = {}
        for place, pair in enumerate(zip(*self._kept, strict=True)):
            for item in pair:
                places[id(item)] = place if places.get(id(item), place) == place else None
        return places

    def look_up(self, cause: object) -> tuple[int, int]:
        """Returns the index of the batch's message that ``cause`` refers to, and how many events were already emitted for that
        message. Raises InvalidEvent if ``cause`` does not identify exactly one message."""
        place = self._places.get(id(cause), -1)
        if place is None:
            raise InvalidEvent("cause: several messages of this call share this object as their event; give ctx.messages[n]")
        if place < 0:
            raise InvalidEvent(
                f"cause: this {type(cause).__qualname__} is none of this call's events, nor one of ctx.messages; "
                f"give that object itself, not a copy"
            )
        return place, self._counts[place]

    def count(self, place: int) -> None:
        self._counts[place] += 1


def second_reply() -> EffectNotAllowed:
    return EffectNotAllowed("ctx.reply twice in one run: a request has one answer; use ctx.emit for further events")


def not_allowed(what: str) -> EffectNotAllowed:
    """Makes the error for ``begin``, ``once`` and ``reading`` in a handler whose transaction is already open."""
    return EffectNotAllowed(
        f"ctx.{what} needs a handler without a transaction: register it with @consumer.handle(Event, effects=True), "
        f"and call ctx.{what} before ctx.begin()"
    )
