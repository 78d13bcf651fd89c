"""Lets the application log from INFO on, without turning on the INFO lines of its libraries.

Python's root logger has one level for both, and libraries log secrets at INFO: httpx, for example, logs every URL. So a
library's line is dropped if it passes only because bothends has lowered that level. The same goes for a line that is printed
only because bothends has added a handler, such as the warning in which urllib3 quotes the URL that it retries.
"""

import logging
import re
import sys
from collections.abc import Callable, Iterable
from functools import lru_cache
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
    return isinstance(level, _LevelOfBothends) and record.levelno < level.replaced and _is_of_library(record)


def is_silenced(record: logging.LogRecord) -> bool:
    """Returns whether a library has kept Python from printing this line by giving its logger a ``NullHandler``, and the
    application has not asked for it by setting a level."""
    logger = logging.getLogger(record.name)
    if not isinstance(logger.getEffectiveLevel(), _LevelOfBothends):
        return False
    handlers: list[logging.Handler] = []
    while logger.parent is not None:
        handlers += logger.handlers
        logger = logger.parent
    return bool(handlers) and all(isinstance(handler, logging.NullHandler) for handler in handlers) and _is_of_library(record)


def _is_of_library(record: logging.LogRecord) -> bool:
    """Returns whether an installed package has written the line on a logger that is not the application's. A library such as
    tenacity, or a thread pool, may write on the application's behalf."""
    writer, owner = _package_at(record.pathname), record.name.partition(".")[0]
    if writer is None or not _own_packages.isdisjoint((writer, owner)):
        return False
    if writer in sys.stdlib_module_names:
        return writer == owner
    file = getattr(sys.modules.get(owner), "__file__", None)
    return file is None or _package_at(file) is not None


@lru_cache(maxsize=1024)
def _package_at(path: str | None) -> str | None:
    """Returns the top-level package of an installed module's file, or None for any other file."""
    return next(reversed(_INSTALLED.findall(str(path))), None)


def set_root_level(level: int) -> None:
    """Sets the level of the root logger. Libraries log at ``level`` only if the root logger would let them without bothends."""
    root = logging.getLogger()
    root.setLevel(_LevelOfBothends(level, root.level.replaced if isinstance(root.level, _LevelOfBothends) else root.level))
    if not isinstance(factory := logging.getLogRecordFactory(), _LogRecordFactory):
        logging.setLogRecordFactory(_LogRecordFactory(factory))


def add_own_modules(modules: Iterable[str]) -> None:
    """Counts the top-level packages of ``modules`` as the application's, even if they are installed among its libraries."""
    _own_packages.update(module.partition(".")[0] for module in modules)
