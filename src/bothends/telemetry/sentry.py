"""Gives each handler run its own Sentry scopes, and reports dead letters to Sentry, if the application has initialised
``sentry_sdk`` 2 or later. This module never imports the SDK."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import copy_context
from typing import Any, NamedTuple

from bothends.telemetry import logs
from bothends.telemetry.sentry_redaction import SentryEventRedactor

_log = logs.get("sentry")
_TAGS = ("consumer", "type", "task")
_TASK_LOGGERS = ("django_tasks", "django.tasks")
_DEAD_EVENTS = ("message_dead", "on_dead_failed")
_HOOKS = ("before_send", "before_send_transaction", "before_send_log", "before_send_metric", "before_send_span")
"""The client options whose hooks see everything just before it is sent. A scope's processors see only events, and a message's
stack is not attached yet."""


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
        current.set_transaction_name(name, source="task")
        known = {field: value for field, value in fields.items() if value is not None}
        isolation.set_context("bothends", known)
        for tag in known.keys() & _TAGS:
            isolation.set_tag(f"bothends.{tag}", known[tag])
        isolation.add_event_processor(_SentryEventProcessor(hiding))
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
        _log.warning("sentry_failed", error=type(error).__name__, effect="Sentry may lack an event, or a run's scope")


class _SentryEventProcessor(NamedTuple):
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
            if isinstance(run, _SentryEventProcessor) and run.hiding is not None:
                item = run.hiding.shown(item, hint)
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
