"""Implements ``ctx.once``: calls to other systems that must not be repeated when a message runs again.

"In progress" is committed before the call, and "completed" with the result after it. A later run of the message gets the
stored result and makes no call. If the process dies in between, the outcome is *unknown*, and ``if_unknown`` says what to
do. ``core/effect_states.py`` makes that decision, and ``core/open_calls.py`` says what happens if no later run gets to it.
"""

import asyncio
import inspect
import math
import shlex
import uuid
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from types import FunctionType
from typing import Any, Literal, NamedTuple

from bothends.base.codecs import erased
from bothends.base.codecs.call_outputs import CallOutputs, UnstoredEvent, decode_outputs, encode_outputs
from bothends.base.codecs.stored_values import decode_stored, encode_call_result, stored_type, with_mark
from bothends.base.contexts import RUNNING
from bothends.base.events import NotDone
from bothends.base.started_work import find_owner
from bothends.core.consuming import OutcomeUnknown, is_not_sent
from bothends.core.effect_states import OutsideCallNextAction, OutsideCallStatus, next_move, pause_s
from bothends.core.error_texts import describe_error
from bothends.core.open_calls import UNFIT, MessageCalls, OpenCall
from bothends.core.signatures import signature_of
from bothends.engine.handling.transactions.commands import SleepCommand
from bothends.engine.handling.transactions.unstored_results import CallResult, LateEvent, UnstoredResults
from bothends.errors import EffectNotAllowed, InvalidEvent, NotAwaited, Permanent, StoreUnavailable, Transient, Undecodable
from bothends.stores.contract import ExternalCallSteps
from bothends.stores.on_dead import RESERVED_NAMES
from bothends.stores.rows import ExternalCallPrimaryKey, ExternalCallRow
from bothends.stores.steps import Sql, Steps

NAME_MAX = 100
KEY_MAX = 255
RESULT_MAX = 900_000
"""Most bytes of a stored result."""
_REPEAT_WITHIN = timedelta(hours=23)
"""The default of ``repeat_within``, which also bounds the repeat that an operator has allowed. Many providers forget an
idempotency key after 24 hours."""
_WAIT_S = 0.1
_KEY_NAMESPACE = uuid.UUID("5f0c9d4e-6c2b-5d0e-9d52-3c8a1c1f7b11")

IfUnknown = Literal["hold", "repeat"] | Callable[[str], Any]


class RunIsVoid(StoreUnavailable):
    """Raised instead of starting a ``ctx.once`` call when the run is out of date, for example after a failover."""


def effect_key(consumer: str, source: str, id: str, name: str) -> str:
    """Returns the default idempotency key of a ``ctx.once`` call. It is a UUIDv5 that is the same in every run of the
    message."""
    return str(uuid.uuid5(_KEY_NAMESPACE, "\n".join((consumer, source, id, name))))


class UserFunctionCall(NamedTuple):
    """A command to call a function of the user, and to note in ``outputs`` what it adds to the handler's transaction."""

    call: Callable[[], Any]
    outputs: CallOutputs
    effect: ExternalCallPrimaryKey


_Script = Generator[Sql | SleepCommand | UserFunctionCall, Any, Any]
"""Yields statements, pauses, and calls of the user's functions. The answer to a call is its result (awaited, if it is a
coroutine)."""


class _CallAttempt(NamedTuple):
    """The arguments of one ``ctx.once`` call in one run."""

    effect: ExternalCallPrimaryKey
    key: str
    result_type: Any
    if_unknown: IfUnknown
    repeat_within_s: float
    outputs: CallOutputs
    is_concurrent: bool

    @property
    def policy(self) -> Literal["hold", "repeat", "find_out"]:
        return "find_out" if callable(self.if_unknown) else self.if_unknown


@dataclass(eq=False)
class OnceCallExecutor:
    """Makes the ``ctx.once`` calls of one run of one message. Only one thread at a time may use it."""

    steps: ExternalCallSteps
    """``store.effects``."""
    consumer: int
    """The consumer's number."""
    consumer_name: str
    """The consumer's group name, which stays the same when the consumer is renamed."""
    source: str
    message_id: str
    worker: str
    """An id of this process that no other process, past or present, has."""
    lease_s: float
    """After so many seconds without a renewal, "in progress" counts as unknown."""
    hide: Callable[[str], str] = str
    """Redacts the text of an error."""
    calling: Callable[[ExternalCallPrimaryKey], AbstractContextManager[object]] = nullcontext
    """Returns a context manager that is entered for each call until its outcome is stored, which may wait for a connection. It
    must keep the call's lease renewed."""
    timeout_s: float = 0.0
    """The maximum seconds that a refused call waits for the other calls of its run."""
    waiting: list[None] = field(default_factory=list)
    """Has one entry for each call, in all runs of the consumer, that is waiting for another worker's lease."""
    calls: MessageCalls = field(default_factory=MessageCalls)
    """Starts with the calls that earlier runs have left open, and is kept up to date."""
    running_calls: set[ExternalCallPrimaryKey] = field(default_factory=set)
    """The calls that any run of the consumer is making in this process."""
    unstored_results: UnstoredResults = field(default_factory=UnstoredResults)
    has_on_dead: bool = False
    """Whether the consumer has an ``on_dead`` callback, which reserves some names of calls."""
    key_digest: bytes | None = None
    """Ties the calls to the message's key, for ``bothends erase``."""
    _repeated_names: set[str] = field(default_factory=set)
    """The calls that this run repeats after an unknown outcome. If one of them fails, its outcome stays unknown, because the
    earlier call may have happened."""
    _allowed_to_repeat: set[str] = field(default_factory=set)
    """The open calls that this run repeats by an operator's decision. A failure leaves them open, and the decision in force."""
    is_in_transaction: bool = False
    """Set once a call's function has begun the handler's transaction. The call's result must then commit or roll back together
    with the function's writes."""
    answered: set[str] = field(default_factory=set)
    """The names of this run's calls that have returned or were permanently refused."""
    _failed_names: set[str] = field(default_factory=set)
    _used_names: set[str] = field(default_factory=set)
    running_names: set[str] = field(default_factory=set)

    def once(
        self,
        name: str,
        call: Callable[[str], Any],
        *,
        result: type[Any],
        key: str | None,
        if_unknown: IfUnknown,
        repeat_within: timedelta | Literal["forever"] | None = None,
        refusal: Callable[[], Exception | None] = lambda: None,
        add_again: Callable[[CallOutputs], None] = lambda outputs: None,
        is_concurrent: bool = False,
    ) -> _Script:
        """Makes the call, or returns its stored result. The connection must not be in a transaction.

        ``refusal`` is called just before the call, and any error that it returns is raised. A run that gets a stored
        result passes the outputs that were stored with it to ``add_again``. ``is_concurrent`` says that the handler may be
        making other calls meanwhile. Also raises the errors of ``call``, EffectNotAllowed, and OutcomeUnknown.
        """
        self._check_name_and_key(name, key)
        _check_signature(name, call)
        stored_type(result)  # type: ignore[arg-type]  # refuses an unfit type before the call is made
        attempt = _CallAttempt(
            ExternalCallPrimaryKey(self.consumer, self.source, self.message_id, name),
            key if key is not None else effect_key(self.consumer_name, self.source, self.message_id, name),
            result,
            if_unknown,
            math.inf if repeat_within == "forever" else (repeat_within or _REPEAT_WITHIN).total_seconds(),
            CallOutputs(),
            is_concurrent,
        )
        if self.calls.open:
            self.calls.note_going_on(self.running_names)
            yield from self._refuse_if_it_may_replace_open_call(attempt)
        if attempt.effect in self.running_calls:
            yield from self._wait_for_earlier_run(attempt.effect)
        run: int | None = yield from self._record_call_started(attempt.effect, attempt.key)
        if run is None:
            stored = yield from self._resume_earlier_call(attempt, add_again)
            if not isinstance(stored, int):
                self.calls.open.pop(name, None)
                return _decode_result(attempt.result_type, stored, name)
            run = stored
        if (refused := refusal()) is not None:
            yield from self._refuse_call(attempt.effect, run, refused)
        open_call = self.calls.open.setdefault(name, OpenCall(name, attempt.key, policy=attempt.policy))
        self.running_names.add(name)
        self.running_calls.add(attempt.effect)
        if (owner := find_owner() if is_concurrent else None) is not None:
            owner.add_call(attempt.effect)
        try:
            with self.calling(attempt.effect):
                encoded: bytes = yield from self._call_and_store_outcome(attempt, call, run, open_call)
        finally:
            self.running_names.discard(name)
            self.running_calls.discard(attempt.effect)
            if owner is not None:
                owner.note_finished(attempt.effect)
            if (started := getattr(RUNNING.get(), "started", None)) is not None:
                started.resume_cancellation(attempt.outputs)
        return _decode_result(attempt.result_type, encoded, name)

    def _refuse_if_it_may_replace_open_call(self, attempt: _CallAttempt) -> _Script:
        """Raises OutcomeUnknown for a call with a new name while this run has not reached an open call, since a release may
        have renamed that call. Only a call that is always harmless to repeat may be made then."""
        if (own := self.calls.open.get(attempt.effect.name)) is not None:
            own.policy = attempt.policy if own.key == attempt.key else None
        elif (
            attempt.repeat_within_s < math.inf
            and self.calls.find_unreached() is not None
            and (yield from self.steps.read(attempt.effect, worker=self.worker, lease_s=self.lease_s)) is None
        ):
            # Another task of the handler may be about to reach the open call.
            yield from _pause_while(self.calls.find_unreached, self.timeout_s / 2 if attempt.is_concurrent else 0.0)
            if (unreached := self.calls.find_unreached()) is not None:
                raise unreached.as_error(f"The handler went on to the new call {attempt.effect.name!r}, which was not made")

    def _wait_for_earlier_run(self, effect: ExternalCallPrimaryKey) -> _Script:
        """Waits until a thread or task of an earlier run in this process has ended the same call. Its row looks like that of a
        call which was cut off."""
        yield from _pause_while(lambda: effect in self.running_calls, self.timeout_s / 2)
        if effect in self.running_calls:
            raise Transient(f"an earlier attempt is still making the call {effect.name!r}; set a timeout on that call")
        yield from self.unstored_results.store_for((effect.source, effect.message_id))

    def _record_call_started(self, effect: ExternalCallPrimaryKey, key: str) -> Steps[int | None]:
        return self.steps.start(effect, key=key, worker=self.worker, lease_s=self.lease_s, key_digest=self.key_digest)

    def _refuse_call(self, effect: ExternalCallPrimaryKey, run: int, refused: Exception) -> _Script:
        """Records that a call was refused, and raises ``refused``. It first waits for the run's other calls, whose outcome
        would be unknown if the handler ended now."""
        with self.calling(effect):
            yield from self._record_call_failed(effect, run, OutsideCallStatus.NOT_SENT, str(refused))
        yield from self.wait_for_running_calls()
        raise refused

    def wait_for_running_calls(self) -> _Script:
        for call in list(self.calls.open.values()):
            call.is_left_running |= call.name in self.running_names
        return _pause_while(lambda: self.running_names, self.timeout_s)

    def _resume_earlier_call(
        self, attempt: _CallAttempt, add_again: Callable[[CallOutputs], None]
    ) -> Generator[Any, Any, int | bytes]:
        """Handles a call that an earlier run has already recorded. Returns its stored result, or the number of this run if this
        run may make the call now."""
        effect, key = attempt.effect, attempt.key
        while True:
            row: ExternalCallRow | None = yield from self.steps.read(effect, worker=self.worker, lease_s=self.lease_s)
            if row is None:  # an operator has deleted the row meanwhile
                run: int | None = yield from self._record_call_started(effect, key)
                if run is not None:
                    return run
                continue
            _check_same_call(row, attempt)
            state = OutsideCallStatus(row.state)
            # An operator who allows a repeat after ``repeat_within`` has passed overrides it, so it starts again.
            is_overridden = row.decided_s is not None and row.age_s - row.decided_s > attempt.repeat_within_s
            is_too_late = ((row.decided_s or 0.0) if is_overridden else row.age_s) > attempt.repeat_within_s
            if is_too_late and row.is_open and not row.leased:
                state = OutsideCallStatus.UNKNOWN
            # A call that has returned is never repeated, but a lookup function may still supply a result that can be stored.
            has_returned = state is OutsideCallStatus.UNKNOWN and (row.error or "").startswith(UNFIT)
            must_hold = (is_too_late or has_returned) and attempt.policy == "repeat"
            move = next_move(state, leased=row.leased, if_unknown="hold" if must_hold else attempt.policy)
            if move is OutsideCallNextAction.RETURN:
                result = _require_stored_result(row, effect.name)
                add_again(decode_outputs(row.outputs))
                return result
            if move is OutsideCallNextAction.WAIT:
                yield from self._wait_for_other_worker(effect, row)
                continue
            if state in (OutsideCallStatus.UNKNOWN, OutsideCallStatus.IN_PROGRESS):
                open_call = self.calls.open[effect.name] = OpenCall(effect.name, key, row.error, attempt.policy)
                if move is OutsideCallNextAction.HOLD:
                    yield from self._hold(attempt, row, open_call)
                is_looked_up = move is OutsideCallNextAction.FIND_OUT
                try:
                    found = (yield from self._look_up_unknown_outcome(attempt, row, open_call)) if is_looked_up else None
                finally:
                    if (started := getattr(RUNNING.get(), "started", None)) is not None:
                        started.resume_cancellation(attempt.outputs)
                if found is not None:
                    return found
                if has_returned:
                    yield from self._hold(attempt, row, open_call)
            # The claim fails if anybody has made the call since the row was read, which would also outdate the lookup.
            restarts = is_overridden or (state is OutsideCallStatus.NOT_SENT and not row.is_open)
            claimed: int | None = yield from self.steps.claim(
                effect, worker=self.worker, lease_s=self.lease_s, runs=row.runs, restarts=restarts
            )
            if claimed is None:
                continue
            if move is OutsideCallNextAction.FIND_OUT:
                del self.calls.open[effect.name]
            elif state in (OutsideCallStatus.UNKNOWN, OutsideCallStatus.IN_PROGRESS):
                self._repeated_names.add(effect.name)
            elif row.is_open:
                self._allowed_to_repeat.add(effect.name)
            return claimed

    def _hold(self, attempt: _CallAttempt, row: ExternalCallRow, open_call: OpenCall) -> _Script:
        """Raises OutcomeUnknown for a call that must not be repeated."""
        yield from self.steps.mark_unknown(attempt.effect, runs=row.runs, error=row.error or "the worker died during the call")
        open_call.policy = "hold"
        error = open_call.as_error()
        if attempt.policy == "repeat" and not (row.error or "").startswith(UNFIT):
            error = OutcomeUnknown(
                f"{error}. The call was not repeated, because repeat_within ({attempt.repeat_within_s / 3600:g} h) has passed; "
                'if a repeat is harmless at any time, pass repeat_within="forever"'
            )
        raise error

    def _wait_for_other_worker(self, effect: ExternalCallPrimaryKey, leased: ExternalCallRow) -> _Script:
        """Waits until another worker's call has ended or its lease has expired."""
        row: ExternalCallRow | None = leased
        self.waiting.append(None)
        try:
            while row is not None and row.leased:
                yield SleepCommand(pause_s(len(self.waiting), row.left_s))
                row = yield from self.steps.read(effect, worker=self.worker, lease_s=self.lease_s)
        finally:
            self.waiting.pop()

    def _store_result(self, attempt: _CallAttempt, value: bytes) -> Generator[Any, Any, bytes]:
        """Stores the result as completed. Returns the result that counts, which is the first one that was stored. If this
        fails, the result stays in ``unstored_results``."""
        result = CallResult(attempt.effect, attempt.key, self.key_digest, value, encode_outputs(attempt.outputs))
        if not self.is_in_transaction:
            self.unstored_results.add(result, self.steps)
        self.calls.open.pop(attempt.effect.name, None)
        earlier = yield from result.store(self.steps)
        self.unstored_results.discard(attempt.effect)
        return value if earlier is None else _require_stored_result(earlier, attempt.effect.name)

    def note_late_event(self, effect: ExternalCallPrimaryKey, event: UnstoredEvent) -> None:
        """Has an event noted in a call whose function has already returned. Does no I/O, and any thread may call it."""
        self.unstored_results.add_late_event(LateEvent(effect, event), self.steps)

    def _look_up_unknown_outcome(
        self, attempt: _CallAttempt, row: ExternalCallRow, open_call: OpenCall
    ) -> Generator[Any, Any, bytes | None]:
        """Calls the lookup function. Stores and returns the result that it has found, or returns None for ``NOT_DONE``."""
        assert callable(attempt.if_unknown)
        with self.calling(attempt.effect):
            try:
                found = yield UserFunctionCall(partial(attempt.if_unknown, attempt.key), attempt.outputs, attempt.effect)
            except Exception as error:
                open_call.was_raised = isinstance(error, TimeoutError)  # any other error is about the lookup, not the call
                if not (row.error or "").startswith(UNFIT):  # that error is the record that the call has returned
                    open_call.error = f"an unknown outcome; its lookup then failed with {describe_error(error, self.hide)}"
                yield from self.steps.mark_unknown(attempt.effect, runs=row.runs, error=open_call.error)
                raise
            if found is NotDone.NOT_DONE:
                return None
            return (yield from self._store_result(attempt, _encode_result(attempt.result_type, found, attempt.effect.name)))

    def _call_and_store_outcome(
        self, attempt: _CallAttempt, call: Callable[[str], Any], run: int, open_call: OpenCall
    ) -> _Script:
        effect = attempt.effect
        failures = len(self._failed_names)
        returned = False
        try:
            value = yield UserFunctionCall(partial(call, attempt.key), attempt.outputs, effect)
            returned = True
            self.answered.add(effect.name)
            stored = _encode_result(attempt.result_type, value, effect.name)
        except Permanent as error:
            self.answered.add(effect.name)
            yield from self._record_call_failed(effect, run, OutsideCallStatus.REFUSED, describe_error(error, self.hide))
            raise
        except Exception as error:
            if not returned and is_not_sent(error):
                yield from self._record_call_failed(effect, run, OutsideCallStatus.NOT_SENT, describe_error(error, self.hide))
                raise
            # A timeout, a lost connection, a bug after the answer: the effect may have happened.
            is_unfit = returned and isinstance(error, InvalidEvent | EffectNotAllowed)
            open_call.error = (UNFIT if is_unfit else "") + describe_error(error, self.hide)
            if is_unfit and open_call.policy == "repeat":
                open_call.policy = "hold"
            open_call.was_raised = True
            if attempt.is_concurrent and len(self._failed_names) > failures:  # ``asyncio.gather`` raises only the first error
                _count_only_if_task_goes_on(open_call)
            yield from self._record_call_failed(effect, run, OutsideCallStatus.UNKNOWN, open_call.error)
            raise
        except asyncio.CancelledError:
            # A handler that cancels its own call, as with ``asyncio.timeout``, knows that the outcome is unknown. But a task
            # group cancels its tasks when another one fails, and tells the handler only of that failure.
            open_call.was_raised = True
            _count_only_if_task_goes_on(open_call, only_in_group=True)
            raise
        return (yield from self._store_result(attempt, stored))

    def _record_call_failed(
        self, effect: ExternalCallPrimaryKey, run: int, state: OutsideCallStatus, error: str
    ) -> Steps[None]:
        self._failed_names.add(effect.name)
        if effect.name in self._repeated_names and state is not OutsideCallStatus.UNKNOWN:
            state, error = OutsideCallStatus.UNKNOWN, f"an unknown outcome; its repeat then failed with {error}"
        yield from self.steps.fail(effect, worker=self.worker, runs=run, state=state.value, error=error)
        if state is OutsideCallStatus.UNKNOWN:
            return
        if effect.name in self._allowed_to_repeat:
            self.calls.open[effect.name].policy = None  # the operator's decision applies, and not the handler's policy
        else:
            self.calls.open.pop(effect.name, None)

    def _check_name_and_key(self, name: str, key: str | None) -> None:
        if not 0 < len(name) <= NAME_MAX:
            raise EffectNotAllowed(f"an effect's name must have 1 to {NAME_MAX} characters, not {len(name)}")
        if self.has_on_dead and name in RESERVED_NAMES:
            raise EffectNotAllowed(f"ctx.once({name!r}): that name is reserved in a consumer with on_dead; choose another name")
        if name in self._used_names:
            raise EffectNotAllowed(f"ctx.once({name!r}) twice in one attempt: each effect needs its own name")
        if key is not None and not 0 < len(key) <= KEY_MAX:
            raise EffectNotAllowed(f"an idempotency key must have 1 to {KEY_MAX} characters, not {len(key)}")
        self._used_names.add(name)


def _pause_while(condition: Callable[[], object], most_s: float) -> _Script:
    for _ in range(math.ceil(most_s / _WAIT_S)):
        if not condition():
            break
        yield SleepCommand(_WAIT_S)


def _count_only_if_task_goes_on(open_call: OpenCall, *, only_in_group: bool = False) -> None:
    """Takes back ``was_raised`` if the exception ends the current asyncio task, because the handler may then never see it."""

    def check(task: asyncio.Task[Any]) -> None:
        open_call.was_raised &= not (task.cancelled() or (not only_in_group and task.exception() is not None))

    with suppress(RuntimeError):  # a plain handler has no event loop
        # Only the names of its callbacks show that a task belongs to a group, of asyncio or of anyio.
        if (task := asyncio.current_task()) is not None and (not only_in_group or "TaskGroup" in repr(task)):
            task.add_done_callback(check)


def _check_signature(name: str, call: Callable[[str], Any]) -> None:
    """Raises EffectNotAllowed if ``call`` cannot take the idempotency key as its argument. Otherwise its TypeError would be
    mistaken for an unknown outcome."""
    if type(call) is FunctionType and call.__code__.co_argcount == 1 and not call.__code__.co_kwonlyargcount:
        return  # reading a signature costs as much as a statement
    try:
        signature = signature_of(call, follow_wrapped=False)  # a decorator may give the other arguments
    except TypeError, ValueError:  # some built-in functions have no signature
        return
    try:
        signature.bind("key")
    except TypeError as error:
        raise EffectNotAllowed(
            f"the function for ctx.once({name!r}) must take one argument, the idempotency key ({error}); no call was made: "
            f"write `lambda key: ...`"
        ) from None


def _check_same_call(row: ExternalCallRow, attempt: _CallAttempt) -> None:
    name = attempt.effect.name
    if not row.key and row.error == erased.ERROR:
        raise _build_erased_error(name)
    if row.key != attempt.key:
        raise EffectNotAllowed(
            f"ctx.once({name!r}) was called with the idempotency key {row.key!r} before, and with {attempt.key!r} now: "
            "derive the key from the event alone, so that every attempt uses the same key"
        )


def _decode_result(result_type: Any, stored: bytes, name: str) -> Any:
    try:
        return decode_stored(stored, result_type)
    except Undecodable as error:
        raise OutcomeUnknown(
            f"the call {name!r} took effect, but its stored result does not fit result= ({error}): correct the type and "
            f"redrive; if an operator gave the result, `bothends dead redrive ID --effect {shlex.quote(name)}=done:JSON` "
            "replaces it"
        ) from error


def _encode_result(result_type: Any, value: Any, name: str) -> bytes:
    if value is NotDone.NOT_DONE:
        raise TypeError(f"the call of ctx.once({name!r}) returned NOT_DONE, which only if_unknown may return")
    if inspect.iscoroutine(value):
        value.close()
        raise NotAwaited(f"the function for ctx.once({name!r}) returned a coroutine, which has not run: write await there")
    stored, mark = encode_call_result(value, result_type)
    if len(stored) > RESULT_MAX:
        raise EffectNotAllowed(
            f"the result of ctx.once({name!r}) has {len(stored)} bytes; the limit is {RESULT_MAX}, so return a smaller result"
        )
    return stored if mark is None else with_mark(stored, mark)


def _build_erased_error(name: str) -> Permanent:
    return Permanent(
        f"{name!r} was called before, and an operator has erased its result; it is not called again: discard this message",
        reason="erased",
    )


def _require_stored_result(row: ExternalCallRow | None, name: str) -> bytes:
    if row is not None and row.result is None and row.error == erased.ERROR:
        raise _build_erased_error(name)
    if row is None or row.result is None:
        raise LookupError(f"the result of ctx.once({name!r}) is missing in the effects table: find out what deletes its rows")
    return bytes(row.result)
