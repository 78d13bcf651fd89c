"""Contexts for unit tests, which call a handler as a plain function without a worker.

They store and send nothing. They raise the same errors as in production: for an event that cannot be encoded, for ``once``
outside of an ``effects=True`` handler, and for an effect's name used twice.

Their timers are kept in memory, and have their own virtual clock.
"""

from __future__ import annotations

import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, overload

from bothends.base.codecs.outbox_rows import outbox_row, reply_row
from bothends.base.codecs.stored_values import decode_stored, encode_call_result, stored_type, with_mark
from bothends.base.contexts import (
    AsyncBatchContext,
    AsyncContext,
    BatchCausationTracker,
    BatchContext,
    Context,
    not_allowed,
    second_reply,
)
from bothends.base.events import NOT_DONE, EventId
from bothends.base.ids import derived_id
from bothends.base.timers import SetTimerArguments, TimerSet, due_and_latest
from bothends.engine.handling.running.once import KEY_MAX, NAME_MAX, effect_key
from bothends.errors import EffectNotAllowed
from bothends.inbox import BoolRejectingCoroutine
from bothends.message import Message

_NEVER = (math.inf, math.inf)

SOURCE = "unit-test"
CONSUMER = "unit-test.handler"
TOPIC = "unit-test.events"

_MESSAGE = Message(id="00000000-0000-7000-8000-000000000001", source=SOURCE, type="unit.test")
_NOTHING = sentinel("_NOTHING")


class InMemoryTimers:
    """In-memory timers for a unit test's handler context. ``waiting`` maps timer names to their events. An entry that the test
    adds there directly never becomes due unless the handler sets that timer."""

    def __init__(self) -> None:
        self.waiting: dict[str, object] = {}
        self._times: dict[str, tuple[float, float]] = {}
        """Each timer's due time and latest allowed time, in the order in which the timers were last set."""
        self._began_s = time.time()
        self._passed = timedelta(0)

    @property
    def _now_s(self) -> float:
        return self._began_s + self._passed.total_seconds()

    def set(self, call: SetTimerArguments, id: str) -> TimerSet:
        moved = call.name in self.waiting
        _, latest_s = self._times.pop(call.name, _NEVER)
        due_s, _ = self._times[call.name] = due_and_latest(call.times, self._now_s, latest_s if moved else math.inf)
        self.waiting[call.name] = call.event
        return TimerSet(id, datetime.fromtimestamp(due_s, UTC), moved)

    def cancel(self, name: str) -> bool:
        self._times.pop(name, None)
        return self.waiting.pop(name, None) is not None

    def advance(self, by: timedelta) -> list[object]:
        if by < timedelta(0):
            raise ValueError(f"the clock can only move forward, not by {by}")
        self._passed += by
        until_s = self._now_s + 1e-6  # sums of seconds are rounded
        due = [name for name, (due_s, _) in self._times.items() if due_s <= until_s and name in self.waiting]
        due.sort(key=lambda name: self._times[name][0])
        for name in due:
            del self._times[name]
        return [self.waiting.pop(name) for name in due]


class TimerRecordingMixin:
    """A mixin that lets tests inspect and fire the timers of a recording context."""

    _unit_timers: InMemoryTimers

    @property
    def waiting_timers(self) -> dict[str, object]:
        """The events of the timers that wait, by name. Put one in before the call, for the handler to move or cancel."""
        return self._unit_timers.waiting

    def advance(self, by: timedelta) -> list[object]:
        """Moves the clock of this context's timers forward, ``by`` 0 or more. Returns the events of those that fire, in order.
        Raises ValueError if ``by`` is negative."""
        return self._unit_timers.advance(by)


class _HandlerContextRecorder:
    """Implements a handler context's methods in a unit test, by recording events, replies, timers and effects in memory.

    ``planned`` maps effect names to the results that the test supplies. It is None for a handler without ``effects=True``.
    """

    is_async = False

    def __init__(self, db: Any, message: Message, planned: Mapping[str, object] | None) -> None:
        self.emitted: list[object] = []
        self.replies: list[object] = []
        self.effects: dict[str, object] = {}
        self.timers = InMemoryTimers()
        self._id_count = 0
        self._db = db
        self._message = message
        self._planned = planned
        self._begun = False
        self._reading = False

    # The methods of a context's scope.

    def session(self) -> Any:
        return self._open("session")

    def connection(self) -> Any:
        return self._open("connection")

    def begin(self) -> Any:
        self._only_effects("begin()")
        if self._begun:
            raise EffectNotAllowed("ctx.begin() was already called in this attempt: the transaction is already open")
        self._begun = True
        return self._given("begin()")

    def reading(self) -> Any:
        self._before_begin("reading()")
        return self._read()

    @contextmanager
    def _read(self) -> Iterator[Any]:
        self._reading = True
        try:
            yield self._given("reading()")
        finally:
            self._reading = False

    def emit(self, event: object, arguments: dict[str, Any]) -> EventId:
        id = self._check_next_event(event, arguments)
        self.emitted.append(event)
        return id

    def _check_next_event(self, event: object, arguments: dict[str, Any]) -> EventId:
        id = derived_id(self._message.source, self._message.id, CONSUMER, self._id_count)
        row = outbox_row(event, source=SOURCE, default_topic=TOPIC, derived_id=id, **arguments)
        self._id_count += 1
        return row.id

    def extension(self, name: str) -> Any:
        return self

    def set_timer(self, call: SetTimerArguments, source: str | None = None) -> Any:
        self._require_transaction("timers")
        id = self._check_next_event(call.event, call.options)
        return self._perform(lambda: self.timers.set(call, id))

    def cancel_timer(self, name: str, source: str | None = None) -> Any:
        self._require_transaction("timers")
        done = self._perform(lambda: self.timers.cancel(name))
        return BoolRejectingCoroutine(done, "timers.cancel") if self.is_async else done

    def _perform(self, call: Callable[[], object]) -> Any:
        async def when_awaited() -> object:
            return call()

        return when_awaited() if self.is_async else call()

    def reply(self, answer: object) -> None:
        if self.replies:
            raise second_reply()
        reply_row(answer)
        self.replies.append(answer)

    def once(
        self,
        name: str,
        call: Callable[[str], Any],
        *,
        result: type[Any],
        key: str | None,
        if_unknown: Literal["hold", "repeat"] | Callable[[str], Any],
        repeat_within: timedelta | Literal["forever"] | None,
    ) -> Any:
        planned = self._plan(name, result)
        idempotency_key = self._key(name, key)
        if planned is not _NOTHING:
            return self._outcome(name, planned, result)
        try:
            value = call(idempotency_key)
        except Exception as error:
            self.effects[name] = error
            raise
        return self._completed(name, value, result)

    # Shared with the asynchronous recorder.

    def _plan(self, name: str, result: Any) -> Any:
        """Returns the result that the test planned for this effect, or ``_NOTHING``."""
        self._before_begin("once()")
        if not 0 < len(name) <= NAME_MAX:
            raise EffectNotAllowed(f"an effect's name must have 1 to {NAME_MAX} characters, not {len(name)}")
        if name in self.effects:
            raise EffectNotAllowed(f"ctx.once({name!r}) twice in one attempt: each effect needs its own name")
        stored_type(result)  # refuses an unfit type before the call is made
        assert self._planned is not None
        return self._planned.get(name, _NOTHING)

    def _outcome(self, name: str, planned: Any, result: type[Any]) -> Any:
        if isinstance(planned, BaseException):
            self.effects[name] = planned
            raise planned
        return self._completed(name, planned, result)

    def _completed(self, name: str, value: Any, result: type[Any]) -> Any:
        """Encodes and decodes a result, so that the first run gets the same value as a later one would read from the
        database."""
        if value is NOT_DONE:
            raise TypeError(f"the call of ctx.once({name!r}) returned NOT_DONE, which only if_unknown may return")
        stored = self.effects[name] = decode_stored(with_mark(*encode_call_result(value, result)), result)
        return stored

    def _key(self, name: str, key: str | None) -> str:
        if key is None:
            return effect_key(CONSUMER, self._message.source, self._message.id, name)
        if not 0 < len(key) <= KEY_MAX:
            raise EffectNotAllowed(f"an idempotency key must have 1 to {KEY_MAX} characters, not {len(key)}")
        return key

    def _only_effects(self, what: str) -> None:
        if self._planned is None:
            raise EffectNotAllowed(
                f"{not_allowed(what)}. For the unit test of such a handler, create the context with effects={{}}, or with "
                "what each effect returns: effects={'charge': receipt}"
            )

    def _before_begin(self, what: str) -> None:
        self._only_effects(what)
        if self._begun:
            raise EffectNotAllowed(
                f"ctx.{what} after ctx.begin(): external calls are not allowed while the transaction is open"
            )
        if self._reading:
            raise EffectNotAllowed(f"ctx.{what} within ctx.reading(): leave the block first")

    def _open(self, what: str) -> Any:
        self._require_transaction(what)
        return self._given(what)

    def _require_transaction(self, what: str) -> None:
        if self._planned is not None and not self._begun:
            raise EffectNotAllowed(f"ctx.{what} before ctx.begin(): effects=True has no transaction until then")

    def _given(self, what: str) -> Any:
        if self._db is _NOTHING:
            raise ValueError(f"ctx.{what} needs a database: give context(...) the test's own session or connection")
        return self._db


class _AsyncContextRecorder(_HandlerContextRecorder):
    is_async = True

    async def begin(self) -> Any:
        return super().begin()

    @asynccontextmanager
    async def _read(self) -> AsyncIterator[Any]:  # type: ignore[override]
        self._reading = True
        try:
            yield self._given("reading()")
        finally:
            self._reading = False

    async def once(
        self,
        name: str,
        call: Callable[[str], Awaitable[Any]],
        *,
        result: type[Any],
        key: str | None,
        if_unknown: Literal["hold", "repeat"] | Callable[[str], Any],
        repeat_within: timedelta | Literal["forever"] | None,
    ) -> Any:
        planned = self._plan(name, result)
        idempotency_key = self._key(name, key)
        if planned is not _NOTHING:
            return self._outcome(name, planned, result)
        try:
            value = await call(idempotency_key)
        except Exception as error:
            self.effects[name] = error
            raise
        return self._completed(name, value, result)


class _BatchContextRecorder(_HandlerContextRecorder):
    """Implements a batch handler's context in a unit test, deriving each emitted event's id from the message that caused it."""

    def __init__(self, db: Any, events: Sequence[object], messages: Sequence[Message]) -> None:
        super().__init__(db, _MESSAGE, None)
        self._causes = BatchCausationTracker(events, messages)
        self._messages = messages

    def _check_next_event(self, event: object, arguments: dict[str, Any]) -> EventId:
        place, ordinal = self._causes.look_up(arguments.pop("cause"))
        message = self._messages[place]
        id = derived_id(message.source, message.id, CONSUMER, ordinal)
        row = outbox_row(event, source=SOURCE, default_topic=TOPIC, derived_id=id, **arguments)
        self._causes.count(place)
        return row.id


class _AsyncBatchContextRecorder(_BatchContextRecorder):
    is_async = True


class RecordingBatchContext[D = Any](TimerRecordingMixin, BatchContext[D]):
    """A ``BatchContext`` that records the handler's events in ``emitted``."""

    emitted: list[object]

    def __init__(self, recorder: _BatchContextRecorder, *, messages: list[Message], attempt: int, resources: Any) -> None:
        super().__init__(recorder, messages=messages, attempt=attempt, resources=resources)
        self._unit_timers = recorder.timers
        self.emitted = recorder.emitted


class AsyncRecordingBatchContext[D = Any](TimerRecordingMixin, AsyncBatchContext[D]):
    """``RecordingBatchContext`` for coroutines."""

    emitted: list[object]

    def __init__(self, recorder: _BatchContextRecorder, *, messages: list[Message], attempt: int, resources: Any) -> None:
        super().__init__(recorder, messages=messages, attempt=attempt, resources=resources)
        self._unit_timers = recorder.timers
        self.emitted = recorder.emitted


class RecordingContext[D = Any](TimerRecordingMixin, Context[D]):
    """A ``Context`` that records the handler's requests: events in ``emitted``, and the results (or exceptions) of ``once``
    by name in ``effects``. ``replies`` has the answer that it gave, if any."""

    emitted: list[object]
    effects: dict[str, object]
    replies: list[object]

    def __init__(self, recorder: _HandlerContextRecorder, *, message: Message, attempt: int, resources: Any) -> None:
        super().__init__(recorder, message=message, attempt=attempt, resources=resources)
        self._unit_timers = recorder.timers
        self.emitted = recorder.emitted
        self.effects = recorder.effects
        self.replies = recorder.replies


class AsyncRecordingContext[D = Any](TimerRecordingMixin, AsyncContext[D]):
    """``RecordingContext`` for coroutines."""

    emitted: list[object]
    effects: dict[str, object]
    replies: list[object]

    def __init__(self, recorder: _AsyncContextRecorder, *, message: Message, attempt: int, resources: Any) -> None:
        super().__init__(recorder, message=message, attempt=attempt, resources=resources)
        self._unit_timers = recorder.timers
        self.emitted = recorder.emitted
        self.effects = recorder.effects
        self.replies = recorder.replies


@overload
def context(
    *, attempt: int = 1, message: Message | None = None, effects: dict[str, object] | None = None, resources: Any = None
) -> RecordingContext[Any]: ...
@overload
def context[D](
    db: D, *, attempt: int = 1, message: Message | None = None, effects: dict[str, object] | None = None, resources: Any = None
) -> RecordingContext[D]: ...
def context(
    db: Any = _NOTHING,
    *,
    attempt: int = 1,
    message: Message | None = None,
    effects: dict[str, object] | None = None,
    resources: Any = None,
) -> RecordingContext[Any]:
    """Creates the context for one call of a synchronous handler. ``db`` is the test's own session or connection.

    ``attempt`` is 1 for the first attempt; ``message`` is the envelope, by default a placeholder.

    ``effects`` makes it the context of an ``effects=True`` handler. It maps the name of an effect to the result of its
    ``once``, or to the exception that it raises. For other names, ``once`` really makes the call. ``resources`` becomes
    ``ctx.resources``.
    """
    envelope = message if message is not None else _MESSAGE
    recorder = _HandlerContextRecorder(db, envelope, effects)
    return RecordingContext(recorder, message=envelope, attempt=attempt, resources=resources)


@overload
def async_context(
    *, attempt: int = 1, message: Message | None = None, effects: dict[str, object] | None = None, resources: Any = None
) -> AsyncRecordingContext[Any]: ...
@overload
def async_context[D](
    db: D, *, attempt: int = 1, message: Message | None = None, effects: dict[str, object] | None = None, resources: Any = None
) -> AsyncRecordingContext[D]: ...
def async_context(
    db: Any = _NOTHING,
    *,
    attempt: int = 1,
    message: Message | None = None,
    effects: dict[str, object] | None = None,
    resources: Any = None,
) -> AsyncRecordingContext[Any]:
    """Creates the context for one call of an asynchronous handler, with the parameters of ``context``."""
    envelope = message if message is not None else _MESSAGE
    recorder = _AsyncContextRecorder(db, envelope, effects)
    return AsyncRecordingContext(recorder, message=envelope, attempt=attempt, resources=resources)


@overload
def batch_context(
    *, events: Sequence[object], attempt: int = 1, messages: Sequence[Message] | None = None, resources: Any = None
) -> RecordingBatchContext[Any]: ...
@overload
def batch_context[D](
    db: D, *, events: Sequence[object], attempt: int = 1, messages: Sequence[Message] | None = None, resources: Any = None
) -> RecordingBatchContext[D]: ...
def batch_context(
    db: Any = _NOTHING,
    *,
    events: Sequence[object],
    attempt: int = 1,
    messages: Sequence[Message] | None = None,
    resources: Any = None,
) -> RecordingBatchContext[Any]:
    """Creates the context for one call of a synchronous batch handler with ``events``. ``db`` is the test's own session or
    connection; ``messages`` are the envelopes, one for each event. ``attempt`` and ``resources`` are as for ``context``."""
    envelopes = _envelopes(events, messages)
    recorder = _BatchContextRecorder(db, events, envelopes)
    return RecordingBatchContext(recorder, messages=envelopes, attempt=attempt, resources=resources)


@overload
def async_batch_context(
    *, events: Sequence[object], attempt: int = 1, messages: Sequence[Message] | None = None, resources: Any = None
) -> AsyncRecordingBatchContext[Any]: ...
@overload
def async_batch_context[D](
    db: D, *, events: Sequence[object], attempt: int = 1, messages: Sequence[Message] | None = None, resources: Any = None
) -> AsyncRecordingBatchContext[D]: ...
def async_batch_context(
    db: Any = _NOTHING,
    *,
    events: Sequence[object],
    attempt: int = 1,
    messages: Sequence[Message] | None = None,
    resources: Any = None,
) -> AsyncRecordingBatchContext[Any]:
    """Creates the context for one call of an asynchronous batch handler, with the parameters of ``batch_context``."""
    envelopes = _envelopes(events, messages)
    recorder = _AsyncBatchContextRecorder(db, events, envelopes)
    return AsyncRecordingBatchContext(recorder, messages=envelopes, attempt=attempt, resources=resources)


def _envelopes(events: Sequence[object], messages: Sequence[Message] | None) -> list[Message]:
    if messages is None:
        return [
            Message(id=f"00000000-0000-7000-8000-{number:012x}", source=SOURCE, type="unit.test")
            for number in range(1, len(events) + 1)
        ]
    if len(messages) != len(events):
        raise ValueError(f"got {len(events)} events but {len(messages)} messages: pass one message for each event")
    return list(messages)
