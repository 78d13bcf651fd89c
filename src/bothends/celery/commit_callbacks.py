"""Finds the line that registered the running ``on_commit`` callback. A ``partial`` has no frame that would show it.

Django keeps each callback in a tuple with a set of savepoint ids. The line is noted on that set, not in a wrapper around the
callback, because applications look for their own callbacks in ``run_on_commit``.
"""

import os
import sys
from collections.abc import Callable
from functools import wraps
from traceback import walk_stack
from typing import Any

_PACKAGES = tuple(sys.modules[name].__path__[0] + os.sep for name in ("bothends", "celery", "django"))
"""Any other code counts as the application's, which may itself be installed in ``site-packages``."""
_UNKNOWN = "unknown"


class _SavepointIdsWithPlace(set[str]):
    place = _UNKNOWN


def noting_places(on_commit: Callable[..., None], ignored: type) -> Callable[..., None]:
    """Wraps the ``on_commit`` method of Django's connections. Callbacks of the class ``ignored`` get no place."""

    @wraps(on_commit)
    def register(connection: Any, func: Any, *args: Any, **kwargs: Any) -> None:
        on_commit(connection, func, *args, **kwargs)
        entries = connection.run_on_commit
        if entries and entries[-1][1] is func and not isinstance(func, ignored):  # outside a transaction it has run already
            savepoint_ids = _SavepointIdsWithPlace(entries[-1][0])
            savepoint_ids.place = _place_of_caller()
            entries[-1] = (savepoint_ids, *entries[-1][1:])

    return register


def _place_of_caller() -> str:
    for frame, line in walk_stack(sys._getframe(1)):
        if not frame.f_code.co_filename.startswith(_PACKAGES):
            return f"{frame.f_code.co_filename}:{line}"
    return _UNKNOWN


def place_of_running_callback() -> str | None:
    """Returns the file and line that registered the callback which Django is running, or None if it is running none."""
    for frame, _ in walk_stack(sys._getframe(1)):
        if frame.f_code.co_name == "run_and_clear_commit_hooks":
            return next((ids.place for ids in frame.f_locals.values() if type(ids) is _SavepointIdsWithPlace), _UNKNOWN)
    return None
