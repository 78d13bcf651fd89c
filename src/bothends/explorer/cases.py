"""Cases: functions that give the crash explorer a start state and events."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from types import ModuleType
from typing import Any, overload

from bothends.errors import ConfigError

CASE_MARK = "__bothends_case__"
"""The name of the attribute that the ``case`` decorator sets on a function."""


@dataclass(frozen=True, slots=True)
class CheckCase:
    """A function that is decorated with ``@case``, and the options given to the decorator."""

    name: str
    function: Callable[..., Sequence[object] | Awaitable[Sequence[object]]]
    invariant: Callable[[Any], object] | None
    module: str
    calls: Callable[[Any], object] | None = None
    loop: Callable[[], object] | None = None


@overload
def case[C: Callable[..., Sequence[object] | Awaitable[Sequence[object]]]](fn: C, /) -> C: ...
@overload
def case[C: Callable[..., Sequence[object] | Awaitable[Sequence[object]]]](
    *,
    invariant: Callable[[Any], object] | None = None,
    calls: Callable[[Any], object] | None = None,
    loop: Callable[[], object] | None = None,
) -> Callable[[C], C]: ...
def case(
    fn: Any = None,
    /,
    *,
    invariant: Callable[[Any], object] | None = None,
    calls: Callable[[Any], object] | None = None,
    loop: Callable[[], object] | None = None,
) -> Any:
    """Marks the function ``fn`` as a case for ``bothends check``. The function itself is not changed.

    The function gets a session, in which it creates the start state, and returns the events to check, in order of
    publication. The session is a SQLAlchemy session if a service has a ``session_factory`` (an ``AsyncSession`` for an
    ``async def`` function), else the driver's connection. ``invariant`` gets such a session on the final state of every
    run; it reports a violation by returning False or raising AssertionError.

    For code that no worker runs, ``calls`` names a function that takes one message, or ``loop`` a function that polls a
    ``Consumer`` of confluent-kafka. The case then returns their messages. See ``explore``.

    Raises ConfigError for an object that cannot be called.
    """
    if fn is None:
        return lambda marked: _mark(marked, invariant, calls, loop)
    return _mark(fn, invariant, calls, loop)


def _mark(fn: Any, invariant: Callable[[Any], object] | None, calls: Any, loop: Any) -> Any:
    if not callable(fn):
        raise ConfigError(f"@case must decorate a function that returns events, not {fn!r}")
    name = getattr(fn, "__name__", type(fn).__name__)
    setattr(fn, CASE_MARK, CheckCase(name, fn, invariant, getattr(fn, "__module__", ""), calls, loop))
    return fn


def cases_in(modules: Iterable[ModuleType]) -> list[CheckCase]:
    """Returns the ``@case`` functions that these modules hold, without duplicates, in order of definition."""
    cases: dict[int, CheckCase] = {}
    for module in modules:
        for value in vars(module).values():
            marked = getattr(value, "__dict__", {}).get(CASE_MARK) if callable(value) else None
            if isinstance(marked, CheckCase):
                cases[id(value)] = marked
    return list(cases.values())
