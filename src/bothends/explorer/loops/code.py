"""Runs code that no worker runs: a function that is called once per message, or a whole consumer loop.

It is one more part of the simulated worker process. Its statements and outside calls are recorded like those of a handler.
"""

from __future__ import annotations

import copy
import functools
import inspect
from abc import ABC, abstractmethod
from collections import Counter, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, ClassVar, NamedTuple, NoReturn

from bothends.base.events import find_event_type
from bothends.errors import ConfigError, PayloadConflict, Permanent
from bothends.explorer.databases.connections import DbSimulationStateProtocol
from bothends.explorer.databases.saved_states import CheckerStateSnapshot, texts
from bothends.explorer.world.boundaries import Crash, Fault, FaultPointKind
from bothends.explorer.world.meetings import COPY
from bothends.explorer.world.recorder import EndlessRun
from bothends.explorer.world.workers import DELIVERING_S, defined_at
from bothends.testing.guard import SourceLocation

DELIVERIES_MAX = 15
"""Deliveries of one message after which the code counts as stuck."""
PRODUCED = "event from a Producer"
_STATUS_IN = {"starlette.exceptions.HTTPException": "status_code", "werkzeug.exceptions.HTTPException": "code"}
_STATUS_OF = {
    "django.http.response.Http404": 404,
    "django.core.exceptions.PermissionDenied": 403,
    "django.core.exceptions.BadRequest": 400,
    "django.core.exceptions.SuspiciousOperation": 400,
}


class Rejected(Exception):
    """Raised if the checked code answers with an HTTP error status."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(f"status {status} {text}".strip())
        self.status = status


def _status_of(error: BaseException) -> int:
    """Returns the HTTP status with which a web framework would answer ``error``, also if a view's helper raises it. The default
    is 500."""
    if isinstance(error, Rejected):
        return error.status
    for cls in type(error).__mro__:
        name = f"{cls.__module__}.{cls.__name__}"
        if name in _STATUS_OF:
            return _STATUS_OF[name]
        if attribute := _STATUS_IN.get(name):
            return getattr(error, attribute, None) or 500
    return 500


class UnreachedCodeReason(NamedTuple):
    """The reason why the sample calls never reached the code to check, and how to fix that."""

    text: str
    remedy: str


@dataclass
class StandaloneUserCode:
    """User code that no worker runs: the function of ``calls=`` or ``loop=``, with the messages that reach it without an
    outbox. Subclasses call it as a framework does."""

    noun: ClassVar[str] = "message"
    """What reports call one of ``messages``."""

    function: Any
    is_loop: bool = False
    messages: list[object] = field(default_factory=list)
    is_plain: bool = False
    """Whether the code is checked without a Service, so that remedies must do without one."""
    acknowledges_first: bool = False
    late_remedy: str = ""
    """Advice on how to make the code's framework acknowledge only after the work."""
    may_be_periodic: bool = False
    """Whether the code is a task without arguments, which a schedule may start."""

    def invoke(self, message: Any, acknowledge: Callable[[], None]) -> object:
        """Calls the function with one message, and returns a coroutine if that is still to be awaited. Subclasses call
        ``acknowledge`` if the sender gets its answer before the function ends."""
        return self.function(copy.deepcopy(message))

    def in_context(self, function: Callable[[], object]) -> Callable[[], object]:
        """Wraps another ``function`` of the user's, so that it runs in the same context as the checked calls."""
        return function

    def label(self, number: int) -> str:
        return f"{self.noun} #{number}"

    def obstacle(self, *, has_failed: bool) -> UnreachedCodeReason | None:
        """Returns why the messages never reached this code, or None if they did. ``has_failed`` says that an error or a refusal
        already explains that."""
        return None

    def forget(self) -> None:
        """Drops the state that the framework keeps per process, because the simulated process has ended."""

    @classmethod
    def of(cls, calls: Callable[..., object] | None, loop: Callable[..., object] | None) -> StandaloneUserCode | None:
        if calls is not None and loop is not None:
            raise ConfigError("calls= and loop= are both given; write a case for each")
        function = loop if calls is None else calls
        if function is not None and not callable(function):
            raise ConfigError(f"calls= and loop= take a function, not {function!r}; leave out its parentheses")
        return None if function is None else cls(function, loop is not None)

    @property
    def written(self) -> Any:
        """The function as the user has written it, without decorators."""
        return inspect.unwrap(self.function.func if isinstance(self.function, functools.partial) else self.function)

    @property
    def name(self) -> str:
        return str(getattr(self.written, "__name__", type(self.written).__name__))

    @property
    def modules(self) -> list[str]:
        """The modules that count as the user's, even if they belong to a library."""
        return [self.written.__module__]

    @property
    def where(self) -> SourceLocation | None:
        return defined_at(self.written)

    def take(self, given: Sequence[object]) -> list[object]:
        """Stores the messages that a case has ``given`` for direct delivery. Returns those that the relay must publish instead:
        the declared events of a loop."""
        events: list[object] = []
        for item in given:
            is_event = self.is_loop and (isinstance(item, tuple) or find_event_type(type(item)) is not None)
            if is_event:
                events.append(item)
            else:
                self.messages.append(item)
        return events


class UserConsumerRunner(ABC):
    """Base class of the runners that deliver messages to the user's own function or consumer loop during one run."""

    def __init__(
        self, code: StandaloneUserCode, scene: DbSimulationStateProtocol, changed: Callable[[], Sequence[str]]
    ) -> None:
        self.code = code
        self.scene = scene
        self.recording = scene.recording
        self._changed = changed
        self.is_running = False
        self.unsent: deque[Callable[[], None]] = deque()
        """A function for each record that a Kafka Producer has buffered. Calling it sends the record."""
        self.reports: deque[Callable[[], None]] = deque()
        """Delivery callbacks that wait for the Producer's ``poll`` or ``flush``."""
        self.produced: dict[tuple[object, ...], None] = {}
        """Topic, key and value of sent records. Equal ones count once, since a reader must expect copies."""
        self._deliveries: Counter[str] = Counter()
        self._runaway: EndlessRun | None = None

    @abstractmethod
    def work(self) -> bool:
        """Gives the code the messages that wait. Returns whether there were any. Raises Crash and Runaway."""

    def call(self, do: Callable[[], object]) -> BaseException | None:
        """Calls ``do``, which runs the user's code, under the guard. Returns the error that it raised, or None. Raises Crash
        and EndlessRun."""
        recording = self.recording
        was_running = self.is_running
        recording.handler = self.code.where
        recording.running = True
        self.is_running = True
        self.scene.guard.begin()
        error: BaseException | None = None
        try:
            if inspect.iscoroutine(result := do()):
                self.scene.run_async(result)
        except (Exception, SystemExit, BaseExceptionGroup) as raised:
            error = raised
        finally:
            self.scene.guard.end()
            recording.running = False
            self.is_running = was_running
            for name in self._changed():
                recording.note("remembers", name)
        if recording.dead or recording.over or recording.is_moot:  # also if the code has caught the Crash, or has wrapped it
            raise Crash
        if self._runaway is not None:
            raise self._runaway
        return error

    def arrive(self, kind: FaultPointKind, name: str) -> Fault | None:
        """Records a non-durable step of the message ``name``, such as receiving it, and returns the fault that is planned
        there."""
        self.recording.message = name
        fault = self.recording.arrive(kind, name, users=self.is_running)
        if fault is Fault.CRASH_AFTER:
            self.recording.die()
        return fault

    def count(self, name: str) -> None:
        """Counts a delivery of the message ``name``, and advances the clock. Retries back off, so that a lock with a time limit
        expires. Raises EndlessRun after ``DELIVERIES_MAX`` deliveries."""
        self._deliveries[name] += 1
        self.scene.clock.forward(DELIVERING_S + (2.0 ** self._deliveries[name] if self._deliveries[name] > 3 else 0.0))
        if self._deliveries[name] > DELIVERIES_MAX:
            self.give_up(f"{name} was tried {DELIVERIES_MAX} times, and is still not done")

    def give_up(self, reason: str) -> NoReturn:
        self._runaway = self._runaway or EndlessRun(reason)
        raise self._runaway

    def send(self) -> None:
        while self.unsent:
            self.unsent.popleft()()

    def forget(self) -> None:
        """Drops the memory of Kafka Producers and of the framework, since their process has ended."""
        self.unsent.clear()
        self.reports.clear()
        self.code.forget()

    def save(self, saved_state: CheckerStateSnapshot) -> None:
        saved_state.put(PRODUCED, ("topic", "key", "value"), map(texts, self.produced))


@dataclass(eq=False, slots=True)
class _SimulatedDelivery:
    name: str
    message: object
    was_rejected: bool = False


class TaskDeliverySimulator(UserConsumerRunner):
    """Delivers messages to a function as a task queue or a webhook's sender does: again and again, until the function has
    returned."""

    def __init__(
        self, code: StandaloneUserCode, scene: DbSimulationStateProtocol, changed: Callable[[], Sequence[str]]
    ) -> None:
        super().__init__(code, scene, changed)
        self._waiting = deque(
            _SimulatedDelivery(code.label(number), message) for number, message in enumerate(code.messages, 1)
        )

    def work(self) -> bool:
        moved = bool(self._waiting)
        while self._waiting:
            self._deliver(self._waiting[0])
        return moved

    def prefer(self, name: str) -> None:
        """Moves the message ``name`` to the front of the queue."""
        self._waiting = deque(sorted(self._waiting, key=lambda call: call.name != name))

    def deliver_beside(self, name: str) -> None:
        """Delivers the message ``name`` as a second, concurrent call, while the first call is still in progress."""
        if name.startswith(COPY):
            labels = [self.code.label(number) for number in range(1, len(self.code.messages) + 1)]
            self._waiting.append(_SimulatedDelivery(name, self.code.messages[labels.index(name.removeprefix(COPY))]))
        self.recording.consumer = self.code.name
        self._deliver(next((call for call in self._waiting if call.name == name), None) or self.recording.give_up())

    def _deliver(self, pending: _SimulatedDelivery) -> None:
        recording, code = self.recording, self.code
        self.count(pending.name)
        fault = self.arrive(FaultPointKind.RECEIVE, pending.name)
        if fault is Fault.REORDER:
            self._waiting.rotate(-1)
            return
        if fault is not None:
            place = 1 if fault is Fault.DUPLICATE else len(self._waiting)
            self._waiting.insert(place, _SimulatedDelivery(pending.name, pending.message))
        is_answered = False

        def acknowledge() -> None:
            nonlocal is_answered
            if not is_answered:
                is_answered = True
                self._acknowledge(pending)

        if code.acknowledges_first:
            acknowledge()
        error = self.call(lambda: code.invoke(pending.message, acknowledge))
        if error is None:
            recording.accepted.add(pending.name.removeprefix(COPY))
        is_final = error is None or self._is_final(pending, error)
        recording.take_turns(to_the_end=True)
        if is_final:
            acknowledge()
            self.send()
        elif code.acknowledges_first and pending not in self._waiting:  # the error is logged, and a person starts it again
            self._waiting.appendleft(pending)

    def _is_final(self, pending: _SimulatedDelivery, error: BaseException) -> bool:
        """Records the ``error`` of a call, and returns whether the sender gives up. It tries once more after a rejection that a
        fault may have caused."""
        recording = self.recording
        if _status_of(error) < 500:
            is_final, pending.was_rejected = pending.was_rejected or not recording.applied, True
            recording.note("outcome", f"refused: {error}")
            return is_final
        if isinstance(error, Permanent | PayloadConflict):
            recording.note("outcome", f"refused: {error}")
            return True
        recording.note_error(error)
        return False

    def _acknowledge(self, pending: _SimulatedDelivery) -> None:
        fault = self.recording.arrive(FaultPointKind.ACK, pending.name, durable=True)
        if fault is not Fault.LOST_ACK:
            self._waiting.remove(pending)
        if fault is Fault.CRASH_AFTER:
            self.recording.die()
