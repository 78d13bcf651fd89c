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
from typing import Any, NoReturn

from bothends.errors import ConfigError, PayloadConflict, Permanent
from bothends.events import find_event_type
from bothends.explorer.databases.connections import Scene
from bothends.explorer.databases.saved_states import SavedState, texts
from bothends.explorer.world.boundaries import Crash, Fault, Kind
from bothends.explorer.world.recording import Runaway
from bothends.explorer.world.workers import DELIVERING_S
from bothends.testing.guard import Where

__all__ = ["PRODUCED", "Calls", "OwnCode", "OwnRun"]

DELIVERIES_MAX = 15
"""Deliveries of one message after which the code counts as stuck."""
PRODUCED = "event from a Producer"


@dataclass(slots=True)
class OwnCode:
    """The function of ``calls=`` or ``loop=``, and the messages that reach it without an outbox."""

    function: Callable[..., object]
    is_loop: bool
    messages: list[object] = field(default_factory=list)

    @classmethod
    def of(cls, calls: Callable[..., object] | None, loop: Callable[..., object] | None) -> OwnCode | None:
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
    def where(self) -> Where | None:
        code = getattr(self.written, "__code__", None)
        return Where(code.co_filename, code.co_firstlineno, code.co_name) if code else None

    def take(self, given: Sequence[object]) -> list[object]:
        """Keeps the messages of a case, and returns those that the relay must publish: a loop's declared events."""
        events: list[object] = []
        for one in given:
            is_event = self.is_loop and (isinstance(one, tuple) or find_event_type(type(one)) is not None)
            (events if is_event else self.messages).append(one)
        return events


class OwnRun(ABC):
    """The common part of calls and loops in one run."""

    def __init__(self, code: OwnCode, scene: Scene, changed: Callable[[], Sequence[str]]) -> None:
        self.code, self.scene, self.recording, self._changed = code, scene, scene.recording, changed
        self.is_running = False
        self.unsent: deque[Callable[[], None]] = deque()
        """Sends the records that a Kafka Producer has in memory."""
        self.reports: deque[Callable[[], None]] = deque()
        """Delivery callbacks that wait for the Producer's ``poll`` or ``flush``."""
        self.produced: dict[tuple[object, ...], None] = {}
        """Topic, key and value of sent records. Equal ones count once, since a reader must expect copies."""
        self._deliveries: Counter[str] = Counter()
        self._runaway: Runaway | None = None

    @abstractmethod
    def work(self) -> bool:
        """Gives the code the messages that wait. Returns whether there were any. Raises Crash and Runaway."""

    def call(self, *arguments: object) -> BaseException | None:
        """Runs the function, and returns its error."""
        recording = self.recording
        recording.handler, recording.running, self.is_running = self.code.where, True, True
        self.scene.guard.begin()
        error: BaseException | None = None
        try:
            if inspect.iscoroutine(result := self.code.function(*arguments)):
                self.scene.run_async(result)
        except (Exception, SystemExit, BaseExceptionGroup) as raised:
            error = raised
        finally:
            self.scene.guard.end()
            recording.running = self.is_running = False
            for name in self._changed():
                recording.note("remembers", name)
        if recording.dead:  # also if the code has caught the Crash, or has wrapped it
            raise Crash
        if self._runaway is not None:
            raise self._runaway
        return error

    def note_error(self, error: BaseException) -> None:
        self.recording.raised_at = self.recording.line_of(error)
        first_line = str(error).partition("\n")[0]
        self.recording.note("raises", f"{type(error).__name__}: {first_line}")

    def arrive(self, kind: Kind, name: str) -> Fault | None:
        """Records a boundary of the message ``name`` at which nothing durable happens."""
        self.recording.message = name
        fault = self.recording.arrive(kind, name, users=self.is_running)
        if fault is Fault.CRASH_AFTER:
            self.recording.die()
        return fault

    def count(self, name: str) -> None:
        """Counts a delivery, and lets time pass."""
        self._deliveries[name] += 1
        self.scene.clock.forward(DELIVERING_S)
        if self._deliveries[name] > DELIVERIES_MAX:
            self.give_up(f"{name} was delivered {DELIVERIES_MAX} times, and is still not done")

    def give_up(self, reason: str) -> NoReturn:
        self._runaway = self._runaway or Runaway(reason)
        raise self._runaway

    def send(self) -> None:
        while self.unsent:
            self.unsent.popleft()()

    def forget(self) -> None:
        """Drops the memory of Kafka Producers, since their process has ended."""
        self.unsent.clear()
        self.reports.clear()

    def save(self, saved_state: SavedState) -> None:
        saved_state.put(PRODUCED, ("topic", "key", "value"), map(texts, self.produced))


class Calls(OwnRun):
    """Calls a function as a task queue or a webhook's sender does: again and again, until it has returned."""

    def __init__(self, code: OwnCode, scene: Scene, changed: Callable[[], Sequence[str]]) -> None:
        super().__init__(code, scene, changed)
        self._waiting = deque((f"message #{number}", message) for number, message in enumerate(code.messages, 1))

    def work(self) -> bool:
        moved = bool(self._waiting)
        while self._waiting:
            self._deliver(*self._waiting[0])
        return moved

    def _deliver(self, name: str, message: object) -> None:
        recording = self.recording
        self.count(name)
        fault = self.arrive(Kind.RECEIVE, name)
        if fault is not None:
            self._waiting.insert(1 if fault is Fault.DUPLICATE else len(self._waiting), (name, message))
        error = self.call(copy.deepcopy(message))
        if isinstance(error, Permanent | PayloadConflict):
            recording.note("outcome", f"refused: {error}")
        elif error is not None:
            self.note_error(error)
            return
        fault = recording.arrive(Kind.ACK, name, durable=True)
        if fault is not Fault.LOST_ACK:
            self._waiting.popleft()
        if fault is Fault.CRASH_AFTER:
            recording.die()
        self.send()
