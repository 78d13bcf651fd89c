"""Writes log lines, one per event, as JSON or as ``name=value``, through the standard library's loggers below ``bothends``.

An event has a short constant name (``run_failed``), so that lines can be grouped and counted, and fields with the details.
While a message is handled, every line also has the message's fields, including lines that the handler itself writes. Bodies
and headers of messages must never be a field. Long values are cut.
"""

from __future__ import annotations

import contextlib
import json
import logging
import os
import sys
import traceback
import warnings
from base64 import b64encode
from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from datetime import UTC, datetime
from functools import partialmethod
from typing import Any, TextIO

from bothends.core.credentials import mask_credentials
from bothends.core.display import escape_for_terminal
from bothends.core.error_texts import describe_error, is_small, text_of, traceback_of
from bothends.errors import hint
from bothends.telemetry.library_logs import is_silenced, set_root_level

__all__ = [
    "StructuredLogger",
    "JsonFormatter",
    "MessageFields",
    "TextLogFormatter",
    "LogFieldsContext",
    "get",
    "importing",
    "mute",
    "one_line",
    "setup",
]

VALUE_MAX = 2_000
TRACE_MAX = 8_000
FIELDS_MAX = 40
_NEVER = {"body", "payload", "value", "headers", "data"}
_QUOTING = {"error", "reason", "why", "warning"}
"""The fields that may quote the text of an error."""
_STANDARD = set(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"}
_NUMBERS = (bool, int, float)
_JSON = json.JSONEncoder(separators=(",", ":"))
"""Writes ASCII, since a key with a lone surrogate would make the line unprintable."""

Fields = Mapping[str, object]
_about: ContextVar[LogFieldsContext | None] = ContextVar("bothends_log_about", default=None)


class StructuredLogger:
    """Writes structured log lines: ``log.warning("run_failed", consumer="shop.stock", error=error)``. Fields that are None are
    left out.

    An application that has set up its own logging gets the fields twice: in the text, for people, and as attributes of the log
    record, for formatters that use them.
    """

    def __init__(self, name: str) -> None:
        self.logger = logging.getLogger(name)
        self.logger.addFilter(mask_traceback)

    def _write(self, level: int, event: str, /, *, exc_info: Any = None, **fields: object) -> None:
        self.logger.disabled = False  # `dictConfig` and `fileConfig` disable each logger that they do not name
        if not self.logger.isEnabledFor(level):
            return
        hide = getattr(_about.get(), "hide", None) or str
        values = {name: _plain(value, hide) for name, value in fields.items() if value is not None}
        for name in values.keys() & _QUOTING:
            if isinstance(text := values[name], str):
                values[name] = mask_credentials(hide(text))
        if isinstance(do := values.get("do"), str):
            values["do"] = hint(do)
        # The template must be the same each time, since log collectors such as Sentry group lines by it.
        template = " ".join([event, *(f"{name}=%({name})s" for name in values)])
        # An application's formatter prints the text as it is, so escape control characters here. Redact first, because an
        # escaped secret would no longer be found.
        shown = {name: one_line(hide(v)) if isinstance(v, str) and not v.isprintable() else v for name, v in values.items()}
        arguments = [shown] if shown else []
        self.logger.log(level, template, *arguments, exc_info=exc_info, extra={"event": event, **values}, stacklevel=2)

    debug = partialmethod(_write, logging.DEBUG)
    info = partialmethod(_write, logging.INFO)
    warning = partialmethod(_write, logging.WARNING)
    error = partialmethod(_write, logging.ERROR)
    critical = partialmethod(_write, logging.CRITICAL)


def mask_traceback(record: logging.LogRecord) -> bool:
    """Replaces a record's exception with its masked traceback if it quotes a credential, since formatters print it as it is."""
    error = record.exc_info[1] if record.exc_info else None
    if error is not None and (not is_small(error) or mask_credentials(text := _format_exception(error)) != text):
        hide = getattr(_about.get(), "hide", None) or str
        record.exc_info, record.exc_text = None, traceback_of(error, hide)
        vars(record).setdefault("error", describe_error(error, hide))
    return True


def _format_exception(error: BaseException) -> str:
    return "".join(traceback.format_exception(error)).removesuffix("\n")


def get(name: str = "") -> StructuredLogger:
    """Returns the ``StructuredLogger`` for the logger ``bothends.<name>``, or for ``bothends`` without a name."""
    return StructuredLogger(f"bothends.{name}" if name else "bothends")


class LogFieldsContext:
    """A context manager that adds fields to every log line which this thread or task writes within the block. ``hide`` redacts
    the texts of these lines. It is a class because it surrounds each run of a handler, and a generator would be slower."""

    def __init__(self, fields: Callable[[], Fields], hide: Callable[[str], str] | None = None) -> None:
        self.fields = fields
        self.hide = hide

    def __enter__(self) -> None:
        self._token = _about.set(self)

    def __exit__(self, *_: object) -> None:
        _about.reset(self._token)


class _ExcludeThreadsLogFilter(logging.Filter):
    """Drops the log records of threads whose names begin with the filter's name."""

    def filter(self, record: logging.LogRecord) -> bool:
        return not (record.threadName or "").startswith(self.name)


def mute(package: str, threads: str) -> None:
    """Drops the log lines of a client library in threads whose names begin with ``threads``. These belong to bothends, and
    ``outages`` reports their connection errors. Lines from the application's own use of the library stay."""
    for name in list(logging.root.manager.loggerDict):
        logger = logging.getLogger(name)
        if name.partition(".")[0] == package and not any(
            isinstance(log_filter, _ExcludeThreadsLogFilter) for log_filter in logger.filters
        ):
            logger.addFilter(_ExcludeThreadsLogFilter(threads))


class MessageFields(logging.Filter):
    """Adds the fields of the message that is being handled to each record: consumer, type, task, id, source, key,
    attempt, correlation_id, trace_id and span_id. Redacts the record by the rules of ``Service(redact=...)``.

    Processes that bothends starts have this filter. An application with its own logging must add it to the *handler*.
    Fields that a line already has are not changed.
    """

    def filter(self, record: logging.LogRecord) -> bool:
        if (handled := _about.get()) is not None:
            if handled.hide is not None and not hasattr(record, "_redacted"):
                _redact(record, handled.hide)
            for name, value in handled.fields().items():
                if value is not None:
                    vars(record).setdefault(name, value)
        return True


def _redact(record: logging.LogRecord, hide: Callable[[str], str]) -> None:
    """Redacts a log record in place. Changes only the parts that contain a secret, since log collectors group records by
    template and exception."""
    attributes = vars(record)
    attributes["_redacted"] = True
    try:
        if (hidden := hide(text := record.getMessage())) != text:
            record.msg = hidden
            record.args = None
        for name in attributes.keys() - _STANDARD:
            if (hidden := hide(text := str(attributes[name]))) != text:
                attributes[name] = hidden
    except Exception as error:  # a wrong log call must not fail the handler
        record.msg = f"(line {record.lineno} of {record.filename} cannot be logged: {type(error).__name__})"
        record.args = None
        attributes |= dict.fromkeys(attributes.keys() - _STANDARD)
    if record.exc_info and (raised := record.exc_info[1]) is not None:
        # Python's own formatter indents the texts in an exception group, so a secret of several lines would be missed.
        hidden = traceback_of(raised, hide)
        if not is_small(raised) or hidden != traceback_of(raised) or hide(text := _format_exception(raised)) != text:
            record.exc_info = None
            record.exc_text = hidden


def setup(format: str = "auto", level: str = "info", stream: TextIO | None = None, **always: object) -> None:
    """Sends all log lines of this process to ``stream`` (default: stderr). ``always`` are fields of every line.

    Called only in processes that bothends starts. Inside an application's own process, its logging stays as it is. The
    application's root handlers are kept, except those that write to stderr or stdout and would repeat each line there.

    The application's loggers write from ``level`` on, and those of its libraries as they would without bothends. Neither writes
    below ``info``, since debug lines may contain passwords and bodies, unless the application sets the level of that logger.
    """
    stream = sys.stderr if stream is None else stream
    as_json = format == "json" or (format == "auto" and not stream.isatty())
    handler = _PipeSafeStreamHandler(stream)
    handler.addFilter(MessageFields())
    handler.setFormatter(JsonFormatter(always) if as_json else TextLogFormatter(always))
    warnings.showwarning = _log_warning
    get().logger.setLevel(level.upper())
    _install(handler, max(logging.INFO, get().logger.level))


@contextlib.contextmanager
def importing() -> Iterator[None]:
    """Surrounds the import of the application, after ``setup``. The application's ``logging.basicConfig`` would do nothing
    while the root logger has a handler, so the handler of bothends is moved to ``logging.lastResort`` meanwhile."""
    root, last_resort = logging.getLogger(), logging.lastResort
    handler = next(candidate for candidate in root.handlers if isinstance(candidate, _PipeSafeStreamHandler))
    logging.lastResort = handler
    level, own_level = root.level, get().logger.level
    root.removeHandler(handler)
    try:
        yield
    finally:
        logging.lastResort = last_resort
        get().logger.setLevel(own_level)
        _install(handler, level)


def _install(handler: _PipeSafeStreamHandler, level: int) -> None:
    """Makes ``handler`` the first handler of the root logger, so that its filter has redacted a record before the application's
    handlers get it."""
    root = logging.getLogger()
    handlers: list[logging.Handler] = [handler]
    for existing in root.handlers:
        if isinstance(existing, _PipeSafeStreamHandler):
            handler.replaces_console |= existing.replaces_console
        elif _writes_to_console(existing):
            handler.replaces_console = True
        else:
            is_wrapped = isinstance(existing, _ForwardToAppLogHandler)
            handlers.append(existing if is_wrapped else _ForwardToAppLogHandler(existing, root.level))
    root.handlers[:] = handlers
    set_root_level(level)


def _writes_to_console(handler: logging.Handler) -> bool:
    console = getattr(handler, "console", None)  # Rich has a console
    stream: Any = getattr(console, "file", None) or getattr(handler, "stream", None)
    try:
        return stream in (sys.stdout, sys.stderr) or any(os.path.sameopenfile(stream.fileno(), fd) for fd in (1, 2))
    except AttributeError, OSError, ValueError:  # it has no open file
        return False


class _ForwardToAppLogHandler(logging.Handler):
    """Passes records to a root handler of the application, as if the root logger still had the application's level.

    A handler that sends mails gets no records of bothends: it would send one for each dead letter, while the worker waits.
    """

    def __init__(self, target: logging.Handler, root_level: int) -> None:
        super().__init__()
        self._target = target
        self._root_level = root_level
        self._sends_mails = any(base.__name__ in ("SMTPHandler", "AdminEmailHandler") for base in type(target).__mro__)

    def handle(self, record: logging.LogRecord) -> bool:
        logger, has_level = logging.getLogger(record.name), False
        while logger.parent is not None:
            if self._target in logger.handlers or (self._sends_mails and logger.name == "bothends"):
                return False
            # `setup` has set the level of "bothends", not the application
            has_level |= bool(logger.level) and logger.name != "bothends"
            logger = logger.parent
        if record.levelno < max(self._target.level, 0 if has_level else self._root_level):
            return False
        try:
            return bool(self._target.handle(record))
        except Exception:  # a log file that cannot be opened must not end a worker's thread
            self.handleError(record)
            return False


def _log_warning(
    message: Warning | str,
    category: type[Warning],
    filename: str,
    lineno: int,
    file: TextIO | None = None,
    line: str | None = None,
) -> None:
    """Writes a Python warning as a log line, with the fields of the message that is being handled."""
    get("python").warning("python_warning", category=category.__name__, warning=str(message), where=f"{filename}:{lineno}")


class _PipeSafeStreamHandler(logging.StreamHandler[TextIO]):
    """A stream handler that ignores write errors, so that a closed pipe does not stop the process."""

    replaces_console = False
    """Whether it stands in for a root handler of the application, which would have printed the lines of every library."""

    def filter(self, record: logging.LogRecord) -> bool | logging.LogRecord:
        passed = super().filter(record)  # it also redacts the record for the application's handlers
        return passed if self.replaces_console or not is_silenced(record) else False

    def handleError(self, record: logging.LogRecord) -> None:
        if not isinstance(sys.exc_info()[1], OSError):
            super().handleError(record)


def _record_fields(record: logging.LogRecord, always: dict[str, object]) -> dict[str, object]:
    at = datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds")
    is_event = record.name.startswith("bothends") and hasattr(record, "event")
    line: dict[str, object] = {
        "at": at.replace("+00:00", "Z"),
        "level": record.levelname.lower(),
        "event": getattr(record, "event", "") if is_event else _cut(record.getMessage()),
        **always,
    }
    if not record.name.startswith("bothends"):
        line["logger"] = record.name
    for name, value in vars(record).items():
        if name in _STANDARD or name.startswith("_") or (is_event and name == "event"):
            continue
        if value is not None and len(line) < FIELDS_MAX:
            line[name if name not in line else f"{name}_"] = "(not logged)" if name in _NEVER else _plain(value)
    if record.exc_info and (error := record.exc_info[1]) is not None:
        line.setdefault("error", _plain(error))
        trace = mask_credentials(_format_exception(error)) if is_small(error) else traceback_of(error)
        line["traceback"] = trace[-TRACE_MAX:]
    elif record.exc_text:
        line["traceback"] = record.exc_text[-TRACE_MAX:]
    return line


def _plain(value: Any, hide: Callable[[str], str] = str) -> object:
    """Converts a log field's value into JSON types of limited length. Text is redacted before it is truncated, since
    ``MessageFields`` could not recognise a truncated secret."""
    if (type(value) is str and len(value) <= VALUE_MAX) or isinstance(value, _NUMBERS):
        return value
    if isinstance(value, bytes):
        with contextlib.suppress(UnicodeDecodeError):
            return _cut(value.decode(), hide)
        return _cut(f"base64:{b64encode(value).decode()}")  # the form in which commands accept a key
    if isinstance(value, list | tuple | set | frozenset):
        return [_plain(v, hide) for v in list(value)[:FIELDS_MAX]]
    if isinstance(value, BaseException):
        return describe_error(value, hide)
    return _cut(text_of(value), hide)


def _cut(text: str, hide: Callable[[str], str] = str) -> str:
    if len(text) > VALUE_MAX:
        text = hide(text)
    return text if len(text) <= VALUE_MAX else text[:VALUE_MAX] + "…"


class JsonFormatter(logging.Formatter):
    """Formats each log record as one line of JSON."""

    def __init__(self, always: dict[str, object] | None = None) -> None:
        super().__init__()
        self._always = always or {}

    def format(self, record: logging.LogRecord) -> str:
        return _JSON.encode(_record_fields(record, self._always))


class TextLogFormatter(JsonFormatter):
    """Formats a line as ``at level event key=value ...``, with a traceback on the lines below."""

    def format(self, record: logging.LogRecord) -> str:
        line = _record_fields(record, self._always)
        trace = line.pop("traceback", None)
        head = f"{line.pop('at')} {str(line.pop('level')).ljust(7)} {one_line(str(line.pop('event')))}"
        tail = "".join(f" {name}={_quoted(value)}" for name, value in line.items())
        return escape_for_terminal(head + tail + (f"\n{trace}" if trace else ""))


def one_line(text: str) -> str:
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)


def _quoted(value: object) -> str:
    if isinstance(value, list):
        value = ",".join(str(v) for v in value)
    text = str(value)
    if text and text.isprintable() and not any(c in text for c in ' "='):
        return text
    return json.dumps(text)
