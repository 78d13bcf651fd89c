"""Runs the second of two simultaneous messages in a thread. The two take turns, so only one of them runs at any moment.

The second keeps the turn until it is done, or until the database makes it wait for a lock of the first. It then goes on as it
would in production: with the statement that has waited, and with the snapshot that this statement began with.
"""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from bothends.explorer.world.boundaries import Crash

MEETING_S = 5.0
"""Real seconds that one turn of the second message may take. It takes longer if it waits for a lock outside of the database."""
_LOOK_S = 0.002


class RunningSqlHandle(NamedTuple):
    """An SQL statement that is running on the server, with functions to see whether it waits for a lock and to cancel it."""

    is_blocked: Callable[[], bool]
    cancel: Callable[[], object]


class RacingMessageThread:
    """Runs the second of two concurrent messages in a thread that takes turns with the first. ``_changed`` guards all fields.
    The first message's thread calls every method except ``asking``."""

    def __init__(self, handle: Callable[[], None]) -> None:
        self._handle = handle
        self._changed = threading.Condition()
        self._thread = threading.Thread(target=self._run, name="bothends-concurrent-message", daemon=True)
        self._statement: RunningSqlHandle | None = None
        self._has_turn = self._is_over = self.is_done = False
        self._error: BaseException | None = None

    def _run(self) -> None:
        try:
            self._handle()
        except Crash:
            pass  # the recording knows why the run is over
        except BaseException as error:
            self._error = error
        with self._changed:
            self.is_done = True
            self._changed.notify_all()

    def is_own_thread(self) -> bool:
        return threading.current_thread() is self._thread

    def is_blocked(self) -> bool:
        with self._changed:
            return self._statement is not None and self._statement.is_blocked()

    def go_on(self, *, to_the_end: bool) -> bool:
        """Gives the second message a turn, until it is done or (without ``to_the_end``) waits for a database lock. Returns
        False if the turn does not end in time. Raises the message's error."""
        until_s = time.perf_counter() + MEETING_S
        with self._changed:
            self._has_turn = True
            if self._thread.ident is None:
                self._thread.start()
            self._changed.notify_all()
            while not self.is_done and (to_the_end or not self.is_blocked()):
                if time.perf_counter() > until_s:
                    return False
                self._changed.wait(_LOOK_S)
            self._has_turn = False
        if self._error is not None:
            raise self._error
        return True

    @contextmanager
    def asking(self, statement: RunningSqlHandle) -> Iterator[None]:
        """Surrounds an SQL statement of the second message. If the message lost its turn while the statement was blocked, it
        then waits for its next turn."""
        with self._changed:
            self._statement = statement
        try:
            yield
        finally:
            with self._changed:
                self._statement = None
                self._changed.wait_for(lambda: self._has_turn or self._is_over)

    def end(self) -> None:
        """Cancels a running statement of the second message, and waits for its thread to end, once the run is over."""
        with self._changed:
            self._is_over = True
            if self._statement is not None:
                self._statement.cancel()
            self._changed.notify_all()
        self._thread.join(MEETING_S)
