"""Lets the application log from INFO on, without turning on the INFO lines of its libraries.

Python's root logger has one level for both, and libraries log secrets at INFO: httpx, for example, logs every URL. So a
library's line is dropped if it passes only because bothends has lowered that level.
"""

import logging
import re
from collections.abc import Callable, Iterable
from typing import Any, Self

_INSTALLED = re.compile(r"/(?:site-packages|dist-packages|lib/python3\.\d+t?(?!/(?:site|dist)-packages))/([^/.]+)")
"""Finds the top-level package in the path of an installed module."""
_BELOW_ALL_HANDLERS = logging.NOTSET - 1

_own_packages = {"bothends"}


class _LevelOfBothends(int):
    """The level that bothends has given the root logger. A level that the application sets later is a plain ``int``."""

    replaced: int
    """The root logger's level without bothends."""

    def __new__(cls, level: int, replaced: int) -> Self:
        made = super().__new__(cls, level)
        made.replaced = replaced
        return made

    def __reduce__(self) -> tuple[type[int], tuple[int]]:
        return int, (int(self),)


class _LogRecordFactory:
    """Creates log records with the previous factory, and keeps every handler from taking a library's unwanted lines. A filter
    could not do that for the handlers of named loggers, or for Sentry."""

    def __init__(self, previous: Callable[..., logging.LogRecord]) -> None:
        self._previous = previous

    def __call__(self, *args: Any, **kwargs: Any) -> logging.LogRecord:
        record = self._previous(*args, **kwargs)
        if record.name and _is_unwanted(record):  # ``makeLogRecord`` gives no name
            record.levelno = _BELOW_ALL_HANDLERS
        return record


def _is_unwanted(record: logging.LogRecord) -> bool:
    level = logging.getLogger(record.name).getEffectiveLevel()
    if not isinstance(level, _LevelOfBothends) or record.levelno >= level.replaced:
        return False
    packages = _INSTALLED.findall(record.pathname)
    return bool(packages) and _own_packages.isdisjoint((packages[-1], record.name.partition(".")[0]))


def set_root_level(level: int) -> None:
    """Sets the level of the root logger. Libraries log at ``level`` only if the root logger would let them without bothends."""
    root = logging.getLogger()
    root.setLevel(_LevelOfBothends(level, root.level.replaced if isinstance(root.level, _LevelOfBothends) else root.level))
    if not isinstance(factory := logging.getLogRecordFactory(), _LogRecordFactory):
        logging.setLogRecordFactory(_LogRecordFactory(factory))


def add_own_modules(modules: Iterable[str]) -> None:
    """Counts the top-level packages of ``modules`` as the application's, even if they are installed among its libraries."""
    _own_packages.update(module.partition(".")[0] for module in modules)
