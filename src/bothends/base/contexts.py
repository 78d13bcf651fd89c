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
from typing import TYPE_CHECKING, Any, Literal, Protocol

from bothends.base.events import UNSET, EventId, NotDone
from bothends.base.timers import AsyncContextTimers, ContextTimers
from bothends.errors import EffectNotAllowed, InvalidEvent
from bothends.message import Message

if TYPE_CHECKING:
    import sqlite3

    import aiosqlite
    import psycopg
    from sqlalchemy.ext.asyncio import AsyncSession
    from sqlalchemy.orm import Session


class _HandlerRunStateProtocol(Protocol):
    begun: bool
    over: bool
    expected: list[tuple[str, Any]]
    runner: Any
    outside_writes: Any

    def only_message(self) -> Message | None: ...

    def note_outside_commit(self, line: str) -> None: ...

    def waiting(self) -> list[str]: ...

    def has_recorded(self, consumer: str, source: str, id: str) -> bool: ...


PURE_CALL: ContextVar[tuple[object, list[str]] | None] = ContextVar("bothends_pure_call", default=None)
"""Set while a saga's handler is called, even outside a worker. Holds the handler's context, and the names of coroutines that
were given that context and never awaited."""
RUNNING: ContextVar[_HandlerRunStateProtocol | None] = ContextVar("bothends_running", default=None)
"""The handler run that the current thread or task belongs to."""
ADD_TO_OUTBOX = "emit events, set timers or enqueue tasks"
"""The actions that add a row to the outbox, in the words of ``refuse_in_replayable``."""


def handled_message() -> Message | None:
    """Returns the message whose handler the current thread or task is running. Returns None outside a handler, and in a batch
    of several messages."""
    run = RUNNING.get()
    return None if run is None or run.over else run.only_message()


def refuse_in_replayable(what: str, run: _HandlerRunStateProtocol | None = None) -> None:
    """Raises EffectNotAllowed in a handler of a replayable consumer. ``what`` is an action that a replay would repeat, and
    ``run`` defaults to the run of the current thread or task."""
    run = run or RUNNING.get()
    if run is not None and not run.over and (consumer := run.runner.config.consumer).replayable:
        raise EffectNotAllowed(
            f"consumer {consumer.name} is replayable, so its handlers cannot {what}, which a replay would repeat; do that in a "
            "consumer without replayable=True"
        )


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
        repeat_within: timedelta | Literal["forever"] | None,
    ) -> Any: ...


def _check_repeat_within(name: str, if_unknown: object, repeat_within: object) -> None:
    is_bound = repeat_within == "forever" or (isinstance(repeat_within, timedelta) and repeat_within > timedelta(0))
    if repeat_within is not None and not (if_unknown == "repeat" and is_bound):
        raise EffectNotAllowed(
            f"ctx.once({name!r}) got repeat_within={repeat_within!r}; no call was made: pass a positive timedelta or "
            '"forever", together with if_unknown="repeat"'
        )


class _SessionDescriptor:
    def __get__[S: Session | AsyncSession](self, instance: _HandlerContextBase[S], owner: Any = None, /) -> S:
        if instance is None:
            return self  # type: ignore[unreachable]
        return instance._scope.session()  # type: ignore[no-any-return]


class _HandlerConnectionProperty:
    def __get__[K: sqlite3.Connection | psycopg.Connection[Any] | psycopg.AsyncConnection[Any] | aiosqlite.Connection](
        self, instance: _HandlerContextBase[K], owner: Any = None, /
    ) -> K:
        if instance is None:
            return self  # type: ignore[unreachable]
        return instance._scope.connection()  # type: ignore[no-any-return]


class _HandlerContextBase[D = Any]:
    """The attributes that all handler contexts share. ``attempt`` is 1 on the first run, and ``resources`` is what the
    service's ``lifespan`` yielded."""

    session = _SessionDescriptor()
    connection = _HandlerConnectionProperty()
    attempt: int
    resources: Any
    _scope: HandlerContextBackend


class _MessageContextBase[D = Any](_HandlerContextBase[D]):
    """Attributes and methods of contexts for a single message."""

    message: Message

    def __init__(self, scope: HandlerContextBackend, *, message: Message, attempt: int = 1, resources: Any = None) -> None:
        self._scope = scope
        self.message = message
        self.attempt = attempt
        self.resources = resources

    def emit(
        self, event: object, *, key: str | UNSET | None = UNSET, topic: str | None = None, delay: timedelta | None = None
    ) -> EventId:
        """Adds an event, which is written just before the handler's transaction commits. The call does no I/O.

        The event is validated immediately. Its id is the same on every attempt to handle this message, and it carries the
        correlation id and the causation id. ``key``, ``topic`` and ``delay`` work as in ``Outbox.add``. Raises InvalidEvent and
        MissingKey.
        """
        return self._scope.emit(event, {"key": key, "topic": topic, "delay": delay})

    def reply(self, answer: object) -> None:
        """Replies to the command with ``answer``, an instance of an ``@event`` class. The call does no I/O.

        The reply is stored and sent only if the handler's transaction commits. A duplicate of the request gets the stored
        reply, and the handler is not called again. Raises InvalidEvent for an invalid reply. Raises EffectNotAllowed for a
        second reply, or if the message is an event and not a command.
        """
        self._scope.reply(answer)

    def _add(self, event: object, **arguments: Any) -> EventId:
        """Emits an event with any arguments of ``Outbox.add``. Implements ``outbox.add(ctx, ...)``."""
        return self._scope.emit(event, arguments)


class Context[D = Any](_MessageContextBase[D]):
    """The ``ctx`` argument of a synchronous handler. ``session`` and ``connection`` belong to the worker's transaction: write
    through them, but never commit them.

    ``message`` is the event's envelope. ``attempt`` is 1 on the first attempt. ``resources`` is the value that the service's
    ``lifespan`` yielded.
    """

    @property
    def timers(self) -> ContextTimers:
        """Sets and cancels named timers in the handler's transaction."""
        return ContextTimers(self._scope.extension("timers"))

    def begin(self) -> D:
        """Begins the transaction of a handler with ``effects=True``, and writes the inbox row. Do not make external calls after
        ``begin``."""
        return self._scope.begin()  # type: ignore[no-any-return]

    def reading(self) -> AbstractContextManager[D]:
        """Opens a short, separate read-only transaction. It is available only in a handler with ``effects=True``, and only
        before ``begin``."""
        return self._scope.reading()  # type: ignore[no-any-return]

    def once[R](
        self,
        name: str,
        call: Callable[[str], R],
        *,
        result: type[R],
        key: str | None = None,
        if_unknown: Literal["hold", "repeat"] | Callable[[str], R | NotDone] = "hold",
        repeat_within: timedelta | Literal["forever"] | None = None,
    ) -> R:
        """Calls an external system and stores the result, so that later attempts return that result instead of calling again.

        Args:
            name: A name for the call that is unique within this handler.
            call: The function that makes the call. It receives an idempotency key, which is the same on every attempt, to pass
                on to the external system.
            result: The return type of ``call``. The result is stored as JSON.
            key: Your own idempotency key, such as ``f"charge-{order.id}"``. By default the key is derived from the message.
            if_unknown: What the next attempt does if the call's outcome is unknown after a crash. ``"hold"`` turns the message
                into a dead letter, so that you can decide. ``"repeat"`` calls again with the same key. You can also pass a
                function that queries the external system and returns the result or ``NOT_DONE``.
            repeat_within: With ``"repeat"``, how long after the first call a repeat is safe, because the external system still
                knows the idempotency key. After that time, an unknown outcome is treated as with ``"hold"``. The default is 23
                hours. Pass ``"forever"`` if a repeat is harmless at any time.

        Raises:
            EffectNotAllowed: If the handler lacks ``effects=True``, has already called ``begin``, or has already used ``name``
                in this attempt, or if ``repeat_within`` is neither a positive ``timedelta`` nor ``"forever"``, or is given
                without ``"repeat"``.
        """
        _check_repeat_within(name, if_unknown, repeat_within)
        value: R = self._scope.once(name, call, result=result, key=key, if_unknown=if_unknown, repeat_within=repeat_within)
        return value


class AsyncContext[D = Any](_MessageContextBase[D]):
    """The ``ctx`` argument of an asynchronous handler. It works like ``Context``, but you await ``begin`` and ``once``, and use
    ``reading`` in ``async with``."""

    @property
    def timers(self) -> AsyncContextTimers:
        """Sets and cancels named timers in the handler's transaction. Await its methods."""
        return AsyncContextTimers(self._scope.extension("timers"))

    async def begin(self) -> D:
        """Begins the transaction, as ``Context.begin`` does."""
        return await self._scope.begin()  # type: ignore[no-any-return]

    def reading(self) -> AbstractAsyncContextManager[D]:
        """Opens a short read-only transaction, as ``Context.reading`` does."""
        return self._scope.reading()  # type: ignore[no-any-return]

    async def once[R](
        self,
        name: str,
        call: Callable[[str], Awaitable[R]],
        *,
        result: type[R],
        key: str | None = None,
        if_unknown: Literal["hold", "repeat"] | Callable[[str], Awaitable[R | NotDone]] = "hold",
        repeat_within: timedelta | Literal["forever"] | None = None,
    ) -> R:
        """Calls an external system at most once, with the parameters of ``Context.once``. ``call`` is awaited, and so is a
        function passed as ``if_unknown``."""
        _check_repeat_within(name, if_unknown, repeat_within)
        calling = self._scope.once(name, call, result=result, key=key, if_unknown=if_unknown, repeat_within=repeat_within)
        value: R = await calling
        return value


class _BatchContextBase[D = Any](_HandlerContextBase[D]):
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
        key: str | UNSET | None = UNSET,
        topic: str | None = None,
        delay: timedelta | None = None,
    ) -> EventId:
        """Adds an event as ``Context.emit`` does, and records which of the batch's events is its ``cause``.

        ``cause`` is one of the handler's events (the object itself, not a copy) or that event's envelope from ``ctx.messages``.
        The new event's id is derived from that message and from the number of events already emitted for it, so the id does not
        depend on the rest of the batch. Raises MissingKey and InvalidEvent, the latter also if ``cause`` is not part of this
        batch.
        """
        return self._scope.emit(event, {"key": key, "topic": topic, "delay": delay, "cause": cause})

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            if name in ("begin", "once", "reading"):
                raise EffectNotAllowed(
                    f"ctx.{name} is not available in a batch handler, because an external call belongs to one message and "
                    "needs its own transaction; make the call in a handler with effects=True, or emit an event for such a "
                    "handler"
                )
            if name == "message":
                raise AttributeError(
                    "a batch handler has no ctx.message; use ctx.messages, which is in the same order as the events"
                )
            raise AttributeError(f"{type(self).__name__} has no {name!r}")


class BatchContext[D = Any](_BatchContextBase[D]):
    """The ``ctx`` argument of a synchronous batch handler, which handles all of its events in one transaction.

    ``messages`` holds the events' envelopes, in the same order as the events. ``attempt`` can be above 1 only if the batch has
    a single message.
    """

    @property
    def timers(self) -> ContextTimers:
        """Sets and cancels named timers as ``Context.timers`` does, except that ``set`` needs a ``cause``."""
        return ContextTimers(self._scope.extension("timers"), is_batch=True)


class AsyncBatchContext[D = Any](_BatchContextBase[D]):
    """The ``ctx`` argument of an asynchronous batch handler. It works like ``BatchContext``."""

    @property
    def timers(self) -> AsyncContextTimers:
        """Sets and cancels named timers as ``AsyncContext.timers`` does, except that ``set`` needs a ``cause``."""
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
            raise InvalidEvent("cause: several messages in this batch share this event object; pass ctx.messages[n]")
        if place < 0:
            raise InvalidEvent(
                f"cause: this {type(cause).__qualname__} is neither one of this batch's events nor one of ctx.messages; pass "
                "the object itself, not a copy"
            )
        return place, self._counts[place]

    def count(self, place: int) -> None:
        self._counts[place] += 1


def second_reply() -> EffectNotAllowed:
    return EffectNotAllowed(
        "ctx.reply was called twice, but a request can have only one reply; use ctx.emit for further events"
    )


def not_allowed(what: str) -> EffectNotAllowed:
    """Makes the error for ``begin``, ``once`` and ``reading`` in a handler whose transaction is already open."""
    return EffectNotAllowed(
        f"ctx.{what} needs a handler without a transaction: register it with @consumer.handle(Event, effects=True), "
        f"and call ctx.{what} before ctx.begin()"
    )
