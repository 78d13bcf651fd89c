"""Stand-ins for systems whose work cannot be rolled back: a payment gateway, a mail server, an HTTP server (``http.py``).

``recorded(port)`` returns an object with the methods of ``port``, which is an object that the test provides. While the
crash explorer runs handlers, it can make each call fail or repeat it. At all other times calls just pass through.
"""

from __future__ import annotations

import copy
import enum
import inspect
import io
import pickle
import re
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Protocol, cast

from bothends.core.signatures import signature_of
from bothends.errors import ConfigError

KEY_NAMES = ("idempotency_key", "request_id", "key")
"""Parameters that can carry an idempotency key if ``key=`` names none. A parameter called ``key`` may also be a record's or a
cache's key. It counts as an idempotency key only if a second call with it does not change the port."""
_EVICTING = frozenset({"invalidate", "evict", "purge"})
_DELETING = frozenset({"delete", "remove", "unlink", "rmtree", *_EVICTING})
_SETTING = frozenset({"set", "setex", "hset", "upsert", "overwrite", "replace", "expire"})
_STORING = frozenset({"put", "write", "save", "store", "upload", "index"})
"""Method name prefixes that may mean either overwrite or append. Only a change in the stand-in's data shows which."""
_VALUES = re.compile("value|body|data|text|content|doc|payload|ttl|timeout|seconds|^ex$", re.IGNORECASE)
"""Matches the names of parameters that hold the value to store, as opposed to its key or path."""
_QUEUEING = frozenset({"delay", "apply_async", "send_task", "enqueue"})


class CallFailed(ConnectionError):
    """The connection error that the explorer injects into a call to an external system."""


class CallTimedOut(CallFailed, TimeoutError):
    """The timeout that the explorer injects after an external call has taken effect, to simulate a lost response."""


class DuplicateCallCountMode(enum.Enum):
    """How the explorer counts an external call that is repeated without an idempotency key."""

    EACH = "each one counts"
    LAST = "the last one for its target counts"
    LAST_IF_SEEN = "as LAST, if the stand-in's data shows that a repetition changes nothing"
    ONCE = "equal ones count once, since their receiver must expect copies"
    NONE = "it is not compared"
    FILE = "it changes a file, and the files are compared in its place"


class CommitDependentCallKind(enum.Enum):
    """The kind of an external call that must not happen before the transaction commits."""

    TASK = "task"
    EVICTION = "eviction"
    DELETION = "deletion"


@dataclass(frozen=True, slots=True)
class RecordedExternalCall:
    """A recorded call from a handler to an external system."""

    name: str
    """Name of port and method, such as ``gateway.charge``."""
    key: str | None
    """The call's idempotency key."""
    arguments: tuple[tuple[str, str], ...]
    reads: bool
    doubtful: bool = False
    """Whether ``key`` may not be an idempotency key, since its parameter is just called ``key``."""
    effect: DuplicateCallCountMode = DuplicateCallCountMode.EACH
    target: str = ""
    """What the call overwrites or deletes, with the name of its port."""
    role: CommitDependentCallKind | None = None
    scope: str = ""
    """The HTTP server, on which ``key`` must be unique. Empty for a port, where each method has keys of its own."""
    task: Callable[[], object] | None = field(default=None, compare=False)
    """Runs the task that the call has queued."""
    delay_s: float | None = field(default=None, compare=False)
    """Seconds until that task is due. None if the call has queued none."""
    obstacle: str = field(default="", compare=False)
    """Why the real task queue would behave differently from simply running ``task``. Empty if it would not."""


class ExternalCallRecorder(Protocol):
    """Records the calls that handlers make to stand-ins, and decides which of those calls fail."""

    def is_handling(self) -> bool:
        """Returns whether a handler runs now. Calls by the test itself are not recorded."""

    def call(self, call: RecordedExternalCall, do: Callable[[], Any], held: Callable[[], bytes | None] = ...) -> Any:
        """Records ``call`` and performs it by running ``do``. ``held`` returns the stand-in's serialised data, for
        comparison."""

    def call_async(
        self, call: RecordedExternalCall, do: Callable[[], Awaitable[Any]], held: Callable[[], bytes | None]
    ) -> Awaitable[Any]: ...


class _CallRecorderHolder:
    """Holds the process's active call recorder, so that stand-ins can find it from any module and thread.

    There is at most one, since the explorer's ``clock.installed`` allows only one exploration at a time.
    """

    now: ExternalCallRecorder | None = None


WATCHING = _CallRecorderHolder()


def make_call(call: RecordedExternalCall, do: Callable[[], Any] = lambda: None) -> Any:
    """Returns ``do()``, which is recorded as ``call`` if a handler runs."""
    watcher = WATCHING.now
    return watcher.call(call, do) if watcher is not None and watcher.is_handling() else do()


class CallRecordingProxy:
    """A proxy, created by ``recorded``, that records the calls to a test's stand-in for an external system."""

    def __init__(self, port: Any, name: str, key: str | None, reads: frozenset[str]) -> None:
        self._port = port
        self._name = name
        self._key = key
        self._reads = reads

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._port, name)
        if name.startswith("_") or not callable(value):
            return value
        return self._recording(name, value)

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        return self._recording("", self._port)(*arguments, **options)

    def __repr__(self) -> str:
        return f"recorded({self._port!r})"

    # `with` looks these methods up in the class. Most ports return themselves; their calls within the block are recorded too.

    def __enter__(self) -> Any:
        return self._given(self._port.__enter__())

    def __exit__(self, *reason: Any) -> Any:
        return self._port.__exit__(*reason)

    async def __aenter__(self) -> Any:
        return self._given(await self._port.__aenter__())

    async def __aexit__(self, *reason: Any) -> Any:
        return await self._port.__aexit__(*reason)

    def _given(self, entered: Any) -> Any:
        return self if entered is self._port else CallRecordingProxy(entered, self._name, self._key, self._reads)

    def _recording(self, name: str, method: Callable[..., Any]) -> Callable[..., Any]:
        label = f"{self._name}.{name}" if name else self._name

        def call(*arguments: Any, **options: Any) -> Any:
            watcher = WATCHING.now
            if watcher is None or not watcher.is_handling():
                return method(*arguments, **options)
            outside_call = self._describe(label, name, method, arguments, options)
            held = self._serialise_state if outside_call.doubtful or outside_call.target else lambda: None
            if inspect.iscoroutinefunction(method):
                return watcher.call_async(outside_call, lambda: method(*arguments, **options), held)
            return watcher.call(outside_call, lambda: method(*arguments, **options), held)

        return call

    def _describe(
        self, label: str, called: str, method: Callable[..., Any], arguments: tuple[Any, ...], options: dict[str, Any]
    ) -> RecordedExternalCall:
        try:
            bound = dict(signature_of(method).bind(*arguments, **options).arguments)
        except TypeError, ValueError:  # wrong arguments: the port itself raises the error
            bound = {str(n): value for n, value in enumerate(arguments)} | options
        names = (self._key,) if self._key else KEY_NAMES
        key_parameter = next((name for name in names if bound.get(name) is not None), None)
        shown = tuple((name, repr(value)) for name, value in bound.items())
        doubtful = not self._key and key_parameter == KEY_NAMES[-1]
        verb, *noun = re.split("_|(?<=[a-z])(?=[A-Z])", called or self._name)
        effect, role = _classify_method(verb.lower(), self._name, called or self._name)
        place = shown if role is not None else _place(shown)
        target = f"{self._name} {verb if verb == 'expire' else ''}{noun} {[value for _, value in place]}"
        has_target = effect is not DuplicateCallCountMode.EACH and bool(shown) and (key_parameter is None or doubtful)
        return RecordedExternalCall(
            label,
            str(bound[key_parameter]) if key_parameter else None,
            shown,
            called in self._reads,
            doubtful,
            effect if has_target else DuplicateCallCountMode.EACH,
            target if has_target else "",
            role,
        )

    def _serialise_state(self) -> bytes | None:
        """Returns the data of the port as bytes, for comparison. None if it cannot be serialised."""
        into = io.BytesIO()
        pickler = pickle.Pickler(into)
        pickler.fast = True  # compares values, whether or not some of them are the same object
        try:
            pickler.dump(self.held())
        except Exception:  # for example an object that holds a connection or a lock
            return None
        return into.getvalue()

    # Used by the explorer

    def state(self) -> Any:
        """Returns a copy of the port's data."""
        return copy.deepcopy(self.held())

    def put(self, state: Any) -> None:
        """Restores the port's data from a copy made by ``state``, before a new run."""
        held = self.held()
        fresh = copy.deepcopy(state)
        if held is not None:
            held.clear()
            if isinstance(held, list):
                held.extend(fresh)
            else:
                held.update(fresh)

    def held(self) -> Any:
        """Returns the container with the port's data."""
        port = self._port
        return port if isinstance(port, list | dict | set) else getattr(port, "__dict__", None)


def _place(arguments: tuple[tuple[str, str], ...]) -> tuple[tuple[str, str], ...]:
    """Returns the arguments that say where a call stores something: those before the value, which is by default the last."""
    first_value = next((n for n, (name, _) in enumerate(arguments) if n and _VALUES.search(name)), len(arguments) - 1)
    return arguments[: max(first_value, 1)]


def _classify_method(verb: str, port: str, method: str) -> tuple[DuplicateCallCountMode, CommitDependentCallKind | None]:
    """Guesses from the first word of a method's name whether the method is idempotent, and whether it must wait for the
    commit."""
    if verb in _DELETING:
        evicts = verb in _EVICTING or re.search("cache|redis", port + method)
        return DuplicateCallCountMode.LAST, CommitDependentCallKind.EVICTION if evicts else CommitDependentCallKind.DELETION
    if verb in _QUEUEING or method in _QUEUEING:
        return DuplicateCallCountMode.EACH, CommitDependentCallKind.TASK
    if verb in _SETTING:
        return DuplicateCallCountMode.LAST, None
    if verb in _STORING:
        return DuplicateCallCountMode.LAST_IF_SEEN, None
    return DuplicateCallCountMode.EACH, None


def recorded[P](port: P, *, name: str | None = None, key: str | None = None, reads: Iterable[str] = ()) -> P:
    """Returns ``port`` with its calls recorded while the explorer runs. ``port`` may also be a function.

    ``key`` names the parameter that carries the idempotency key. By default that is ``idempotency_key`` or ``request_id``.
    A parameter called ``key`` counts only if its value came from ``ctx.once``, or if a second call with the same value does
    not change the port's data. ``reads`` names methods that change nothing. ``name`` is the name in reports, by default the
    class's name.

    Calls with the same key count once, since the real system must honour the key. Of methods that overwrite or delete
    (``set``, ``delete_file``), the last call for each key or path counts. The port's data is restored before each
    run. Raises ConfigError if ``reads`` names a method that does not exist.
    """
    called = name or (getattr(port, "__name__", None) or type(port).__name__).lower()
    wanted = frozenset(reads)
    if missing := sorted(method_name for method_name in wanted if not callable(getattr(port, method_name, None))):
        raise ConfigError(f"recorded({called}): reads= names {missing[0]!r}, which is not a method of that object")
    return cast(P, CallRecordingProxy(port, called, key, wanted))
