"""Gives each handler run its own Sentry scopes, applies ``Service(redact=...)`` to what Sentry receives from it, and reports
dead letters to Sentry, if the application has initialised ``sentry_sdk`` 2 or later. This module never imports the SDK."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import copy_context
from datetime import datetime
from typing import Any, NamedTuple

from bothends.core.credentials import mask_credentials
from bothends.core.redaction import HIDDEN, SEARCHED_MAX, Redactor
from bothends.telemetry import logs

_log = logs.get("sentry")
_TAGS = ("consumer", "type", "task")
_TASK_LOGGERS = ("django_tasks", "django.tasks")
_DEAD_EVENTS = ("message_dead", "on_dead_failed")
_HOOKS = ("before_send", "before_send_transaction", "before_send_log", "before_send_metric", "before_send_span")
"""The client options whose hooks see everything just before it is sent. A scope's processors see only events, and a message's
stack is not attached yet."""
_DEPTH_MAX = 20
_CUT_MIN = 30
"""A longer text that ends with three dots counts as cut by Sentry, maybe within a hidden value."""
_SENTRYS_OWN = frozenset(
    {"event_id", "type", "level", "platform", "sdk", "modules", "release", "environment", "server_name", "timestamp"}
    | {"start_timestamp", "transaction_info", "mechanism", "lineno", "trace_id", "span_id", "parent_span_id"}
    | {"severity_number", "severity_text", "time_unix_nano", "unit"}
)
"""Fields that a hidden value may equal by chance, and without which Sentry would refuse the event."""
_APPLICATIONS = frozenset({"vars", "extra", "tags", "user", "request", "data", "params", "attributes"})
"""Fields below which the application chooses the names."""
_PROBE = "a value to try"
_TEXT = r"""'(?:[^'\\]++|\\.)*+'|"(?:[^"\\]++|\\.)*+\""""
_TOKEN = re.compile(rf"""(?P<name>\b\w++)=|['"](?P<key>[\w.-]++)['"]: ?|{_TEXT}|[][(){{}}<>,]""")

Path = tuple[str, ...]


def active() -> SentryReporter | None:
    """Returns a ``SentryReporter`` if the application has initialised Sentry, otherwise None. Adds the hooks of bothends to a
    client that lacks them. Called for every handler run."""
    if (sdk := sys.modules.get("sentry_sdk")) is None:
        return None
    get_client = getattr(sdk, "get_client", None)  # missing in version 1, and while another thread imports it
    if get_client is None or not (client := get_client()).is_active():
        return None
    options = client.options
    for name in _HOOKS:
        if not isinstance(application_hook := options.get(name), _SentryBeforeSendHook):
            experiments = options.get("_experiments") or {}  # older SDK releases look for new hooks here
            application_hook = application_hook or experiments.get(name)
            options[name] = hook = _SentryBeforeSendHook(
                sdk, _never_dropping(application_hook) if application_hook and name == "before_send_span" else application_hook
            )
            options["_experiments"] = experiments | {name: hook}
    return SentryReporter(sdk)


def flush() -> None:
    """Sends the pending Sentry events, within Sentry's ``shutdown_timeout``. For exits that skip ``atexit``."""
    if (sentry := active()) is not None:
        with guarded():
            sentry.sdk.flush()


class SentryScopes(NamedTuple):
    """The Sentry scopes and the transaction name of one handler run."""

    isolation: Any
    current: Any
    name: str


class SentryReporter(NamedTuple):
    """Creates Sentry scopes for handler runs and reports dead letters, through the application's ``sentry_sdk`` module."""

    sdk: Any

    def scopes(self, name: str, fields: Mapping[str, object], hiding: SentryEventRedactor | None) -> SentryScopes:
        """Returns new Sentry scopes for one run. They inherit what the application has set at its start, except for
        breadcrumbs."""
        isolation = self.sdk.Scope.get_isolation_scope().fork()
        current = self.sdk.Scope.get_current_scope().fork()
        isolation.clear_breadcrumbs()
        isolation.set_new_propagation_context()
        current.clear_breadcrumbs()
        # Version 3 of the SDK renames the scope after each span that has no parent. A dead letter's event keeps this name.
        current.set_transaction_name(name, source="task")
        known = {field: value for field, value in fields.items() if value is not None}
        isolation.set_context("bothends", known)
        for tag in known.keys() & _TAGS:
            isolation.set_tag(f"bothends.{tag}", known[tag])
        isolation.add_event_processor(_SentryProcessorWithRedactor(hiding))
        return SentryScopes(isolation, current, name)

    def enter(self, scopes: SentryScopes) -> None:
        """Makes ``scopes`` the Sentry scopes of the current ``contextvars`` context. The previous scopes are not restored."""
        self.sdk.Scope.set_isolation_scope(scopes.isolation)
        self.sdk.Scope.set_current_scope(scopes.current)

    def dead(self, scopes: SentryScopes, reason: str, error: BaseException | str, group: str) -> None:
        """Reports a dead letter to Sentry. Reports without a traceback are grouped into one issue if they have the same
        ``group``."""
        context = copy_context()
        current = scopes.current.fork()
        named = {"transaction": scopes.name, "transaction_info": {"source": "task"}}
        current.add_event_processor(lambda event, _: event | named)  # each span without a parent has renamed the scope
        context.run(self.enter, scopes._replace(current=current))
        more: dict[str, object] = {"tags": {"bothends.dead": reason}}
        if isinstance(error, str) or error.__traceback__ is None:
            more["fingerprint"] = ["bothends", group]
        if isinstance(error, str):
            context.run(self.sdk.capture_message, error, level="error", **more)
        else:
            # The handler may have logged this error already. Without this, Sentry would drop the report as a duplicate.
            vars(error).pop("_handled_by_sentry", None)
            context.run(self.sdk.capture_exception, error, **more)


@contextmanager
def guarded() -> Iterator[None]:
    """Logs and suppresses errors from the use of Sentry. An incompatible SDK version or a failing transport must not stop the
    work."""
    try:
        yield
    except Exception as error:
        _log.warning(
            "sentry_failed", error=type(error).__name__, effect="a Sentry event, or the scope of a handler call, may be missing"
        )


class _SentryProcessorWithRedactor(NamedTuple):
    """The Sentry event processor of one handler run. It carries the run's redactor and, unlike a context variable, also reaches
    the threads that the handler starts."""

    hiding: SentryEventRedactor | None

    def __call__(self, event: dict[str, Any], hint: object) -> dict[str, Any] | None:
        return None if event.get("logger") in _TASK_LOGGERS else event  # Django logs each failed attempt, the last one too


class _SentryBeforeSendHook(NamedTuple):
    """A Sentry ``before_send`` hook that runs after the application's own hook. It redacts the item, and drops log lines about
    dead letters. Sentry drops an event if this raises an error."""

    sdk: Any
    own: Callable[[Any, Any], Any] | None

    def __call__(self, item: Any, hint: Any) -> Any:
        record = hint.get("log_record")
        if record is not None and _is_dead_letter_log(record):
            return None  # the dead letter has an event of its own
        if (item := item if self.own is None else self.own(item, hint)) is None:
            return None
        for frame in _frames(item):
            # Frames of bothends can hold URLs, and messages of other runs, which would not be redacted.
            if _is_ours(frame.get("module")):
                frame.pop("vars", None)
        for run in self.sdk.Scope.get_isolation_scope()._event_processors:
            if isinstance(run, _SentryProcessorWithRedactor):
                item = item if run.hiding is None else run.hiding.shown(item, hint)
                for exception in (item.get("exception") or {}).get("values") or ():
                    exception["value"] = mask_credentials(str(exception.get("value") or ""))
        return item


def _never_dropping(hook: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    """Wraps the application's span hook so that it always returns a span. If a hook drops a span or fails, Sentry sends the
    span as it was, so it must be redacted in that case too."""

    def keeping(span: Any, hint: Any) -> Any:
        with guarded():
            if isinstance(changed := hook(span, hint), dict) and "name" in changed:
                return changed
        return span

    return keeping


def _is_dead_letter_log(record: Any) -> bool:
    return hasattr(record, "_dead_letter") or (_is_ours(record.name) and getattr(record, "event", "") in _DEAD_EVENTS)


def _is_ours(module: str | None) -> bool:
    return (module or "").partition(".")[0] == "bothends"


def _frames(event: Mapping[str, Any]) -> Iterator[dict[str, Any]]:
    for part in ("exception", "threads"):
        for entry in (event.get(part) or {}).get("values") or ():
            yield from (entry.get("stacktrace") or {}).get("frames") or ()


class SentryEventRedactor:
    """Redacts the data that Sentry sends for one handler run. ``hide`` redacts a text that may quote the run's messages.

    Secret values of the run's messages are removed from all texts. In the application's own data, such as local variables,
    values are also removed by field name, in dicts and within a ``repr``, because there a value such as a date no longer looks
    as it did in JSON.
    """

    def __init__(self, redactor: Redactor, hide: Callable[[str], str]) -> None:
        self._redactor = redactor
        self._hide = hide

    def shown(self, item: dict[str, Any], hint: dict[str, Any]) -> Any:
        """Redacts an event, a log line, a metric or a span, and the attachments in its ``hint``."""
        if hint.get("attachments"):
            hint["attachments"] = [self._attachment(attachment) for attachment in hint["attachments"]]
        # `_meta` is left out because it repeats the keys of dicts, which may be secret.
        return self._part({name: value for name, value in item.items() if name != "_meta"})

    def _attachment(self, attachment: Any) -> Any:
        body = self._redactor.body(attachment.to_envelope_item().get_bytes())
        return type(attachment)(bytes=body, filename=self._text(attachment.filename), content_type=attachment.content_type)

    def _part(self, value: Any, depth: int = 0) -> Any:
        """Redacts a part of a Sentry event whose field names are defined by Sentry, not by the application."""
        if depth > _DEPTH_MAX:
            return HIDDEN
        if isinstance(value, dict):
            return {name: self._field(name, item, depth + 1) for name, item in value.items()}
        if isinstance(value, list | tuple):
            return [self._part(item, depth + 1) for item in value]
        if value is None or isinstance(value, bool | int | float | datetime):
            return value
        return self._text(_as_text(value))

    def _field(self, name: str, value: Any, depth: int) -> Any:
        if name in _SENTRYS_OWN:
            return value
        if name == "dynamic_sampling_context" and isinstance(value, dict):  # becomes a header of the envelope
            return {key: self._part(item, depth) if key == "transaction" else item for key, item in value.items()}
        if name in ("pre_context", "context_line", "post_context") and value:  # source code, where ``email=`` is no value
            return [self._hide(str(line)) for line in value] if isinstance(value, list) else self._hide(str(value))
        if name == "contexts":
            return {
                key: self._part(context, depth) if key in ("trace", "bothends") else self._data(context, (key,), depth)
                for key, context in value.items()
            }
        return self._data(value, (), 0) if name in _APPLICATIONS else self._part(value, depth)

    def _data(self, value: Any, path: Path, depth: int) -> Any:
        """Redacts data of the application. The result is a copy, since the application may still use it."""
        if value is None:
            return None
        if depth > _DEPTH_MAX:
            return HIDDEN
        if isinstance(value, Mapping):
            return {self._text(str(key)): self._data(item, (*path, str(key)), depth + 1) for key, item in value.items()}
        if isinstance(value, list | tuple | set | frozenset):
            return [self._data(item, path, depth + 1) for item in value]
        text = _as_text(value)
        shown = self._redactor.text(self._text(text, path), path)
        return value if shown == text and isinstance(value, bool | int | float) else shown

    def _text(self, text: str, path: Path = ()) -> str:
        if len(text) > SEARCHED_MAX or (len(text) > _CUT_MIN and text.endswith("...")):
            return HIDDEN
        return self._in_repr(self._hide(text), path)

    def _in_repr(self, text: str, path: Path) -> str:
        """Hides the values of hidden fields in a text such as ``User(born=date(1990, 1, 2), tags={'email': 'a'})``."""
        parts: list[str] = []
        around = [path]
        field = path
        shown_from: int | None = 0
        hidden_at = 0
        for token in _TOKEN.finditer(text):
            if shown_from is None and len(around) == hidden_at and token[0] in ",)]}>":
                shown_from = token.start()
            if token[0] in "([{<":
                around.append(field)
            elif token[0] in ")]}>" and len(around) > 1:
                field = around.pop()
            elif token[0] == ",":
                field = around[-1]
            elif shown_from is not None and (name := token["name"] or token["key"]):
                field = (*around[-1], name)
                if self._redactor.text(_PROBE, field) != self._redactor.text(_PROBE):
                    parts += [text[shown_from : token.end()], HIDDEN]
                    shown_from = None
                    hidden_at = len(around)
        return "".join(parts) + ("" if shown_from is None else text[shown_from:])


def _as_text(value: object) -> str:
    if isinstance(value, bytes | bytearray):
        return value.decode(errors="replace")
    try:
        return value if isinstance(value, str) else repr(value)
    except Exception:
        return f"<{type(value).__name__}>"
