"""Implements ``ctx.once``: calls to other systems that must not be repeated when a message runs again.

"In progress" is committed before the call, and "completed" with the result after it. A later run of the message gets the
stored result and makes no call. If the process dies in between, the outcome is *unknown*, and ``if_unknown`` says what to
do. ``core/effect_states.py`` makes that decision.
"""

import inspect
import math
import shlex
import uuid
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from types import FunctionType
from typing import Any, Literal

from bothends.base.codecs import erased
from bothends.base.codecs.json import Codec, codec_for
from bothends.base.events import NotDone
from bothends.core.consuming import OutcomeUnknown, is_not_sent
from bothends.core.effect_states import OutsideCallNextAction, OutsideCallStatus, next_move, pause_s
from bothends.core.error_texts import describe_error
from bothends.engine.handling.transactions.commands import SleepCommand
from bothends.errors import EffectNotAllowed, InvalidEvent, NotAwaited, Permanent, StoreUnavailable, Undecodable
from bothends.stores.contract import ExternalCallSteps
from bothends.stores.on_dead import RESERVED_NAMES
from bothends.stores.rows import ExternalCallPrimaryKey, ExternalCallRow
from bothends.stores.steps import Sql, Steps

NAME_MAX = 100
KEY_MAX = 255
RESULT_MAX = 900_000
"""Most bytes of a stored result."""
_WAIT_S = 0.1
_UNFIT = "its result does not fit result=: "
"""The prefix of the stored error if a call has returned, but its result could not be encoded."""
_QUOTED_MAX = 300
_KEY_NAMESPACE = uuid.UUID("5f0c9d4e-6c2b-5d0e-9d52-3c8a1c1f7b11")

IfUnknown = Literal["hold", "repeat"] | Callable[[str], Any]


class RunIsVoid(StoreUnavailable):
    """Raised instead of starting a ``ctx.once`` call when the run is out of date, for example after a failover."""


def effect_key(consumer: str, source: str, id: str, name: str) -> str:
    """Returns the default idempotency key of a ``ctx.once`` call. It is a UUIDv5 that is the same in every run of the
    message."""
    return str(uuid.uuid5(_KEY_NAMESPACE, "\n".join((consumer, source, id, name))))


_Script = Generator[Sql | SleepCommand | Callable[[], Any], Any, Any]
"""Yields statements, pauses, and calls of the user's functions. The answer to a call is its result (awaited, if it is a
coroutine)."""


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
    unknown: dict[str, OutcomeUnknown] = field(default_factory=dict)
    """The calls with ``if_unknown="hold"`` that this run has begun, and whose outcome is not known, by name."""
    has_on_dead: bool = False
    """Whether the consumer has an ``on_dead`` callback, which reserves some names of calls."""
    key_digest: bytes | None = None
    """Ties the calls to the message's key, for ``bothends erase``."""
    _repeated_names: set[str] = field(default_factory=set)
    """The calls that this run repeats after an unknown outcome. If one of them fails, its outcome stays unknown, because the
    earlier call may have happened."""
    answered: set[str] = field(default_factory=set)
    """The names of this run's calls that have returned or were permanently refused."""
    _used_names: set[str] = field(default_factory=set)
    _running_names: set[str] = field(default_factory=set)

    def once(
        self,
        name: str,
        call: Callable[[str], Any],
        *,
        result: type[Any],
        key: str | None,
        if_unknown: IfUnknown,
        refusal: Callable[[], Exception | None] = lambda: None,
    ) -> _Script:
        """Makes the call, or returns its stored result. The connection must not be in a transaction.

        ``refusal`` is called just before the call, and any error that it returns is raised. Also raises the errors of ``call``,
        EffectNotAllowed, and OutcomeUnknown (with ``if_unknown="hold"``).
        """
        self._check_name_and_key(name, key)
        _check_signature(name, call)
        codec: Codec = codec_for(result)  # type: ignore[arg-type]
        effect = ExternalCallPrimaryKey(self.consumer, self.source, self.message_id, name)
        wanted_key = key if key is not None else effect_key(self.consumer_name, self.source, self.message_id, name)
        run: int | None = yield from self._record_call_started(effect, wanted_key)
        if run is None:
            stored = yield from self._resume_earlier_call(effect, wanted_key, if_unknown, codec)
            if not isinstance(stored, int):
                return _decode_result(codec, stored, name)
            run = stored
        if (refused := refusal()) is not None:
            yield from self._refuse_call(effect, run, refused)
        if if_unknown == "hold":
            self.unknown[name] = _build_unknown_outcome_error(name, wanted_key)
        self._running_names.add(name)
        try:
            with self.calling(effect):
                encoded: bytes = yield from self._call_and_store_outcome(effect, wanted_key, call, codec, run)
        finally:
            self._running_names.discard(name)
        self.unknown.pop(name, None)
        return _decode_result(codec, encoded, name)

    def _record_call_started(self, effect: ExternalCallPrimaryKey, key: str) -> Steps[int | None]:
        return self.steps.start(effect, key=key, worker=self.worker, lease_s=self.lease_s, key_digest=self.key_digest)

    def _refuse_call(self, effect: ExternalCallPrimaryKey, run: int, refused: Exception) -> _Script:
        """Records that a call was refused, and raises ``refused``. It first waits for the run's other calls, whose outcome
        would be unknown if the handler ended now."""
        with self.calling(effect):
            yield from self._record_call_failed(effect, run, OutsideCallStatus.NOT_SENT, str(refused))
        for _ in range(math.ceil(self.timeout_s / _WAIT_S)):
            if not self._running_names:
                break
            yield SleepCommand(_WAIT_S)
        raise refused

    def _resume_earlier_call(
        self, effect: ExternalCallPrimaryKey, key: str, if_unknown: IfUnknown, codec: Codec
    ) -> Generator[Any, Any, int | bytes]:
        """Handles a call that an earlier run has already recorded. Returns its stored result, or the number of this run if this
        run may make the call now."""
        policy: Literal["hold", "repeat", "find_out"] = "find_out" if callable(if_unknown) else if_unknown
        while True:
            row: ExternalCallRow | None = yield from self.steps.read(effect, worker=self.worker, lease_s=self.lease_s)
            if row is None:  # an operator has deleted the row meanwhile
                run: int | None = yield from self._record_call_started(effect, key)
                if run is not None:
                    return run
                continue
            if not row.key and row.error == erased.ERROR:
                raise _build_erased_error(effect.name)
            if row.key != key:
                raise EffectNotAllowed(
                    f"ctx.once({effect.name!r}) was called with the idempotency key {row.key!r} before, and with {key!r} now: "
                    "derive the key from the event alone, so that every attempt uses the same key"
                )
            state = OutsideCallStatus(row.state)
            move = next_move(state, leased=row.leased, if_unknown=policy)
            if move is OutsideCallNextAction.RETURN:
                return _require_stored_result(row, effect.name)
            if move is OutsideCallNextAction.WAIT:
                yield from self._wait_for_other_worker(effect, row)
                continue
            claimed: int | None = yield from self.steps.claim(effect, worker=self.worker, lease_s=self.lease_s, runs=row.runs)
            if claimed is None:
                continue
            if move is OutsideCallNextAction.HOLD:
                error_text = row.error or "the worker died during the call"
                yield from self._record_call_failed(effect, claimed, OutsideCallStatus.UNKNOWN, error_text)
                raise _build_unknown_outcome_error(effect.name, key, row.error)
            if move is OutsideCallNextAction.CALL:
                if state in (OutsideCallStatus.UNKNOWN, OutsideCallStatus.IN_PROGRESS):
                    self._repeated_names.add(effect.name)
                return claimed
            result = yield from self._look_up_unknown_outcome(effect, claimed, key, if_unknown)
            if result is NotDone.NOT_DONE:
                return claimed
            return (yield from self._store_result(effect, _encode_result(codec, result, effect.name)))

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

    def _store_result(self, effect: ExternalCallPrimaryKey, result: bytes) -> Generator[Any, Any, bytes]:
        """Stores the result as completed. Returns the result that counts, which is the first one that was stored."""
        if (yield from self.steps.complete(effect, result=result)):
            return result
        row = yield from self.steps.read(effect, worker=self.worker, lease_s=self.lease_s)
        return _require_stored_result(row, effect.name)

    def _look_up_unknown_outcome(self, effect: ExternalCallPrimaryKey, run: int, key: str, ask: Any) -> _Script:
        try:
            with self.calling(effect):
                return (yield partial(ask, key))
        except Exception as error:
            yield from self._record_call_failed(effect, run, OutsideCallStatus.UNKNOWN, describe_error(error, self.hide))
            raise

    def _call_and_store_outcome(
        self, effect: ExternalCallPrimaryKey, key: str, call: Callable[[str], Any], codec: Codec, run: int
    ) -> _Script:
        returned = False
        try:
            value = yield partial(call, key)
            returned = True
            self.answered.add(effect.name)
            stored = _encode_result(codec, value, effect.name)
        except Permanent as error:
            self.answered.add(effect.name)
            yield from self._record_call_failed(effect, run, OutsideCallStatus.REFUSED, describe_error(error, self.hide))
            raise
        except Exception as error:
            if is_not_sent(error):
                yield from self._record_call_failed(effect, run, OutsideCallStatus.NOT_SENT, describe_error(error, self.hide))
                raise
            # A timeout, a lost connection, a bug after the answer: the effect may have happened.
            error_text = (_UNFIT if returned and isinstance(error, InvalidEvent) else "") + describe_error(error, self.hide)
            if effect.name in self.unknown:
                self.unknown[effect.name] = _build_unknown_outcome_error(effect.name, key, error_text)
            yield from self._record_call_failed(effect, run, OutsideCallStatus.UNKNOWN, error_text)
            raise
        return (yield from self._store_result(effect, stored))

    def _record_call_failed(
        self, effect: ExternalCallPrimaryKey, run: int, state: OutsideCallStatus, error: str
    ) -> Steps[None]:
        if effect.name in self._repeated_names and state is not OutsideCallStatus.UNKNOWN:
            state, error = OutsideCallStatus.UNKNOWN, f"an unknown outcome; its repeat then failed with {error}"
        yield from self.steps.fail(effect, worker=self.worker, runs=run, state=state.value, error=error)
        if state is not OutsideCallStatus.UNKNOWN:
            self.unknown.pop(effect.name, None)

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


def _check_signature(name: str, call: Callable[[str], Any]) -> None:
    """Raises EffectNotAllowed if ``call`` cannot take the idempotency key as its argument. Otherwise its TypeError would be
    mistaken for an unknown outcome."""
    if type(call) is FunctionType and call.__code__.co_argcount == 1 and not call.__code__.co_kwonlyargcount:
        return  # ``inspect.signature`` costs as much as a statement
    try:
        signature = inspect.signature(call, follow_wrapped=False)  # a decorator may give the other arguments
    except (TypeError, ValueError):  # some built-in functions have no signature
        return
    try:
        signature.bind("key")
    except TypeError as error:
        raise EffectNotAllowed(
            f"the function for ctx.once({name!r}) must take one argument, the idempotency key ({error}); no call was made: "
            f"write `lambda key: ...`"
        ) from None


def _build_unknown_outcome_error(name: str, key: str, error: str | None = None) -> OutcomeUnknown:
    """Returns the error that asks an operator to decide. ``error`` is what the call has ended with, redacted."""
    quoted = (error or "")[:_QUOTED_MAX]
    if quoted.startswith(_UNFIT):
        return OutcomeUnknown(
            f"{name!r} (key {key}) has returned, but {quoted}. Correct the handler, look up the result, then run `bothends "
            f"dead redrive ID --effect {shlex.quote(name)}=done:JSON`"
        )
    ending = f". The call ended with {quoted}" if quoted else ""
    return OutcomeUnknown(
        f"it is unknown whether {name!r} (key {key}) took effect: find out, then run `bothends dead redrive ID "
        f"--effect {shlex.quote(name)}=repeat|not-done|done:JSON`" + ending
    )


def _decode_result(codec: Codec, stored: bytes, name: str) -> Any:
    try:
        return codec.decode(stored)
    except Undecodable as error:
        raise OutcomeUnknown(
            f"the call {name!r} took effect, but its stored result does not fit result= ({error}): correct the type and "
            f"redrive; if an operator gave the result, `bothends dead redrive ID --effect {shlex.quote(name)}=done:JSON` "
            "replaces it"
        ) from error


def _encode_result(codec: Codec, value: Any, name: str) -> bytes:
    if value is NotDone.NOT_DONE:
        raise TypeError(f"the call of ctx.once({name!r}) returned NOT_DONE, which only if_unknown may return")
    if inspect.iscoroutine(value):
        value.close()
        raise NotAwaited(f"the function for ctx.once({name!r}) returned a coroutine, which has not run: write await there")
    stored: bytes = codec.encode(value)
    if len(stored) > RESULT_MAX:
        raise EffectNotAllowed(
            f"the result of ctx.once({name!r}) has {len(stored)} bytes; the limit is {RESULT_MAX}, so return a smaller result"
        )
    return stored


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
