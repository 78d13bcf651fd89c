"""Calls a plain function with sample arguments. The callers for frameworks derive from this one."""

from __future__ import annotations

import copy
import inspect
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any

from bothends.explorer.functions.moved import Moved
from bothends.explorer.functions.samples import Arguments
from bothends.explorer.loops.code import OwnCode, Rejected

__all__ = ["Caller"]


class Caller(OwnCode):
    def __init__(self, function: Any, samples: list[object]) -> None:
        super().__init__(function, messages=samples, is_plain=True)
        self.notes: list[str] = []
        """Where the check and the framework differ."""
        self.reached: dict[Any, None] = {}
        """The views or routes to which the requests have led."""
        self.moved: Callable[[Any], Any] = lambda value: None
        """Returns what stands for a connection or a session in the check."""
        self.unrecorded: Callable[[], AbstractContextManager[None]] = nullcontext
        """Keeps faults from what a process does when it starts."""

    def label(self, number: int) -> str:
        return f"call #{number}"

    def what_ran_instead(self) -> str:
        written = [inspect.unwrap(getattr(one, "view_class", None) or getattr(one, "cls", one)) for one in self.reached]
        if not written or self.written in written or self.function in self.reached or not hasattr(self.written, "__qualname__"):
            return ""
        names = [getattr(one, "__qualname__", "<") for one in written]
        return "" if any("<" in name or name == self.name for name in names) else ", ".join(names)

    def id_of(self, message: object) -> str:
        """Returns the id that a message keeps when it is delivered again."""
        return f"00000000-0000-4000-8000-{[one is message for one in self.messages].index(True) + 1:012}"

    def roots(self) -> list[object]:
        """Returns containers of the framework in which the user's code keeps something."""
        return []

    def invoke(self, message: Any, acknowledge: Callable[[], None]) -> object:
        positional, named = self.fresh(message)
        if inspect.iscoroutinefunction(self.written):
            return self._awaiting(lambda: self.function(*positional, **named), [*positional, *named.values()])
        with _committing([*positional, *named.values()]):
            return _accepted(self.function(*positional, **named))

    async def _awaiting(self, call: Callable[[], Awaitable[Any]], arguments: list[Any]) -> None:
        with _committing(arguments):
            _accepted(await call())

    def fresh(self, message: Arguments) -> tuple[list[Any], dict[str, Any]]:
        """Returns copies of the arguments, as a new delivery has them."""
        return [*map(self._fresh, message.positional)], {name: self._fresh(value) for name, value in message.named.items()}

    def _fresh(self, value: Any) -> Any:
        if (moved := self.moved(value)) is not None:
            return moved
        if type(value) in (list, tuple, set):
            return type(value)(map(self._fresh, value))
        if type(value) is dict:
            return {key: self._fresh(part) for key, part in value.items()}
        return copy.deepcopy(value) if hasattr(type(value), "refresh_from_db") else value  # a model of Django's


@contextmanager
def _committing(arguments: list[Any]) -> Iterator[None]:
    """Ends the transaction of a connection or a session that is an argument, as its owner would."""
    owned = [one for one in arguments if type(one) is Moved and hasattr(one, "rollback") and hasattr(one, "commit")]
    try:
        yield
        for one in owned:
            one.commit()
    except Exception:
        for one in owned:
            one.rollback()
        raise


def _accepted(result: Any) -> Any:
    """Raises Rejected for a response with an error's status, such as that of a test client."""
    status = getattr(result, "status_code", None)
    if isinstance(status, int) and status >= 400:
        raise Rejected(status, "")
    return result
