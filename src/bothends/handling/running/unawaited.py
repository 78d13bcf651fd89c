"""Finds coroutines that a handler has got from its session or connection and not awaited, and fails its run.

One that never began has written nothing, although the message would count as processed. One that a task still runs would
write in another message's transaction. (Python itself only warns of the first kind, once per line of code.)
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from bothends.errors import NotAwaited

__all__ = ["CONNECTION", "SESSION", "Unawaited"]

T = TypeVar("T")

SESSION = ("execute", "scalar", "scalars", "get", "flush", "delete", "merge", "refresh", "stream")
CONNECTION = ("execute", "executemany", "executescript", "execute_insert", "execute_fetchall")
"""Methods of psycopg's and aiosqlite's connections. Neither has all."""
_MOST = 100
"""Coroutines that are remembered at once. Above that, those that have ended are dropped."""


class Unawaited:
    """Remembers the coroutines of one run at a time."""

    def __init__(self) -> None:
        self._made: list[tuple[str, Any]] = []

    def watch(self, owner: Any, called: str, names: Sequence[str]) -> Any:
        """Remembers the coroutines of these methods from now on. ``called`` is the handler's name for ``owner``, for
        error texts."""
        for name in names:
            if hasattr(owner, name):
                setattr(owner, name, self._expecting(f"{called}.{name}", getattr(owner, name)))
        owner.bothends_expects = self.expect  # for ``add_async``
        return owner

    def _expecting(self, what: str, method: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any, **options: Any) -> Any:
            return self.expect(what, method(*arguments, **options))

        return call

    def expect(self, what: str, made: T) -> T:
        if len(self._made) >= _MOST:
            self._made = [one for one in self._made if _state(one[1]) != inspect.CORO_CLOSED]
        self._made.append((what, made))
        return made

    def take(self) -> NotAwaited | None:
        """Forgets the coroutines at the end of a run. Returns an error if one was not awaited."""
        made, self._made = self._made, []
        names = set()
        for what, one in made:
            if (state := _state(one)) != inspect.CORO_CLOSED:
                names.add(what)
                if state == inspect.CORO_CREATED:
                    one.close()
        if not names:
            return None
        return NotAwaited(f"the handler called {', '.join(sorted(names))} without await, or did not wait for it: write await")


def _state(made: Any) -> str:
    coroutine = getattr(made, "_coro", made)  # aiosqlite wraps its coroutines
    return inspect.getcoroutinestate(coroutine) if inspect.iscoroutine(coroutine) else inspect.CORO_CLOSED
