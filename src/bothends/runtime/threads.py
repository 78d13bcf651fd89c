"""Starts, watches and stops the relays and workers of one process together. Each has a thread while it needs one."""

import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

from bothends.core.error_texts import quote_error
from bothends.core.thread_context import Suspension, empty_context
from bothends.errors import ConfigError, PositionLost
from bothends.telemetry import logs, sentry

type Run = Callable[[threading.Event, threading.Event], Iterator[Suspension] | None]

_log = logs.get("threads")


class _CallbackThreadingEvent(threading.Event):
    """A ``threading.Event`` that also calls ``changed`` when it is set for the first time."""

    def __init__(self, changed: Callable[[], None]) -> None:
        super().__init__()
        self._changed = changed

    def set(self) -> None:
        if not self.is_set():
            super().set()
            self._changed()


@dataclass(eq=False)
class RelayOrWorkerRunHandle:
    """One relay or worker, or a helper of them. ``run(stop, ready)`` sets ``ready`` once it has begun, works until ``stop`` is
    set, finishes its current messages, and returns. If it is a generator, it has no thread while it is suspended."""

    name: str
    run: Run
    helps: bool = False
    """Whether the component is only a helper of the relays and workers. The process ends when only helpers are left."""
    problem: Callable[[], str | None] = lambda: None
    """Returns why the component does no work although it is running, or None."""
    join_timeout_s: Callable[[], float] | None = None
    """Set only for a helper that the process can end without. Returns how long a stop waits for that helper."""
    ready: threading.Event = field(default_factory=threading.Event)
    error: BaseException | None = None
    has_ended: threading.Event = field(default_factory=threading.Event)
    may_end: bool = False
    """Whether the component was told to end before the others."""

    @property
    def ended(self) -> bool:
        return self.has_ended.is_set()


class ComponentThreadGroup:
    """Runs each component in a thread. Calls ``changed``, from any thread, when a component is ready or has ended."""

    def __init__(
        self,
        components: Sequence[RelayOrWorkerRunHandle],
        changed: Callable[[], None] = lambda: None,
        describes: Mapping[str, object] | None = None,
    ) -> None:
        self.components = list(components)
        self.describes = dict(describes or {})
        """Fields for the log line ``ready``."""
        self.stop_event = threading.Event()
        self._changed = changed

    def start(self) -> None:
        # Install the Sentry hooks now. Otherwise an error logged by these threads would be sent with their local variables.
        sentry.active()
        for component in self.components:
            component.ready = _CallbackThreadingEvent(self._changed)
            self._start_thread(component)

    def _start_thread(self, component: RelayOrWorkerRunHandle, steps: Iterator[Suspension] | None = None) -> None:
        name = f"bothends-{component.name}"[:60]
        try:
            threading.Thread(target=self._work, args=(component, steps), name=name, daemon=True, **empty_context()).start()
        except RuntimeError as error:
            self._end(component, error)

    def _work(self, component: RelayOrWorkerRunHandle, steps: Iterator[Suspension] | None) -> None:
        try:
            steps = steps or component.run(self.stop_event, component.ready)
            if isinstance(steps, Iterator) and (suspend := next(steps, None)) is not None:
                suspend(partial(self._start_thread, component, steps))
                return
        except BaseException as error:
            self._end(component, error)
        else:
            self._end(component, None)

    def _end(self, component: RelayOrWorkerRunHandle, error: BaseException | None) -> None:
        component.error = error
        try:
            if isinstance(error, ConfigError | PositionLost):
                _log.error("member_stopped", member=component.name, error=error)
            elif error is not None:
                _log.critical("broke", exc_info=error, member=component.name)
        finally:
            component.has_ended.set()
            self._changed()

    def is_ready(self) -> bool:
        return all(component.ready.is_set() or component.ended for component in self.components)

    def is_alive(self) -> bool:
        """Returns False if a component has ended unexpectedly. Errors that an operator must fix do not count, since a restart
        would not help."""
        return self.stop_event.is_set() or not any(
            m.ended and not m.may_end and not isinstance(m.error, ConfigError | PositionLost) for m in self.components
        )

    def has_work(self) -> bool:
        """Returns whether a relay or worker still runs."""
        return any(not component.ended and not component.helps for component in self.components)

    def problems(self) -> list[str]:
        """Describes each component that has ended unexpectedly or is stuck. A component that waits for a server is left out,
        since it continues by itself."""
        problems = []
        for component in self.components:
            if component.error is not None:
                problems.append(f"{component.name}: {quote_error(component.error)}")
            elif component.ended and not self.stop_event.is_set():
                problems.append(f"{component.name} has ended")
            elif (problem := component.problem()) is not None:
                problems.append(f"{component.name}: {problem}")
        return problems

    def first_error(self) -> BaseException | None:
        """Returns the first error of a component, a ConfigError before all others. None if there is none."""
        errors = [component.error for component in self.components if component.error is not None]
        return next((e for e in errors if isinstance(e, ConfigError)), errors[0] if errors else None)

    def stop(self, timeout_s: float) -> bool:
        """Stops all components after their current messages. Returns False if one still runs after ``timeout_s`` seconds."""
        self.stop_event.set()
        began_s = time.monotonic()
        for component in self.components:
            limit_s = timeout_s if component.join_timeout_s is None else min(timeout_s, component.join_timeout_s())
            component.has_ended.wait(max(0.0, began_s + limit_s - time.monotonic()))
        return all(component.ended or component.join_timeout_s is not None for component in self.components)
