"""Makes spans by OpenTelemetry's conventions for messaging. Keys, bodies and headers must never be attributes (ADR 44)."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any

from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.trace import Link, NonRecordingSpan, Span, SpanContext, SpanKind, StatusCode
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from bothends.base.codecs.cloudevents import carrier_of
from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.core.consuming import FailureDecision
from bothends.core.error_texts import describe_error, plain, traceback_of
from bothends.core.message_names import subtype_of, task_from
from bothends.message import Message
from bothends.telemetry import logs

__all__ = ["Span", "SpanRecorder", "spans_of"]

_W3C = TraceContextTextMapPropagator()
_KINDS = {"create": SpanKind.PRODUCER, "send": SpanKind.CLIENT, "process": SpanKind.CONSUMER, "settle": SpanKind.CLIENT}
_TRACESTATE_MAX = 512
"""Characters that W3C asks to pass on. A longer one is left out."""
_TASK = "bothends.task"
"""The attribute with the name of a task. Its spans are named after it, since all tasks of a queue share a topic."""
LINKS_MAX = 128
_WARN_AGAIN_S = 60.0
_log = logs.get("traces")


def spans_of(provider: trace.TracerProvider) -> SpanRecorder | None:
    """Returns a ``SpanRecorder`` for the tracer provider, or None if the provider records nothing: there is no SDK, or
    ``OTEL_SDK_DISABLED`` is set."""
    if isinstance(provider, trace.ProxyTracerProvider):
        return None
    tracer = provider.get_tracer("bothends")
    return None if isinstance(tracer, trace.NoOpTracer) else SpanRecorder(tracer)


class SpanRecorder:
    """Records OpenTelemetry spans for adding, sending and handling events. An error in the application's sampler loses only the
    span, never the event."""

    def __init__(self, tracer: trace.Tracer) -> None:
        self._tracer = tracer
        self._warn_at = 0.0

    def create(self, row: OutboxRow, cause: Message | None = None) -> None:
        """Records the span for a new event, and writes the span's context into the event's outbox row.

        The parent is the current span, unless the row has a ``traceparent`` of its own, or its ``cause`` belongs to another
        trace, as in a batch handler.
        """
        current = trace.get_current_span().get_span_context()
        traceparent = row.attributes.get("traceparent")
        inherited = cause is not None and traceparent == cause.traceparent
        parent = _context(carrier_of(cause) if inherited else row.attributes)
        if not parent.is_valid or (inherited and parent.trace_id == current.trace_id):
            parent = current
        attributes = {
            "messaging.message.id": row.id,
            "messaging.message.conversation_id": row.attributes.get("correlationid"),
            "messaging.message.body.size": len(row.body or b""),
            "cloudevents.event_type": row.type,
            _TASK: task_from(row.type, row.attributes.get("subject")),
            "cloudevents.event_source": row.source,
        }
        span = self._start("create", row.topic, parent, [] if parent is current else [current], attributes)
        _W3C.inject(row.attributes, trace.set_span_in_context(span))
        if len(row.attributes.get("tracestate", "")) > _TRACESTATE_MAX:
            del row.attributes["tracestate"]
        span.end()

    def send(self, system: str, topic: str, headers: Sequence[tuple[str, bytes]], began_ns: int) -> Span | None:
        """Starts the span of one record on its way to the broker. None if its trace is not recorded."""
        envelope = {name[3:]: value.decode(errors="replace") for name, value in headers if name.startswith("ce_")}
        parent = _context(envelope)
        if not parent.trace_flags.sampled:
            return None
        attributes = {
            "messaging.system": system,
            "messaging.message.id": envelope.get("id"),
            "cloudevents.event_type": envelope.get("type"),
            _TASK: task_from(envelope.get("type", ""), envelope.get("subject")),
        }
        return self._start("send", topic, parent, [parent], attributes, began_ns)

    def process(self, consumer: str, messages: Sequence[Message], attempt: int, redrives: int) -> AbstractContextManager[Span]:
        """Returns the span for one call of a handler, as a context manager. A call with several messages begins a trace of its
        own, linked to their traces."""
        first = messages[0]
        links = [_context(carrier_of(message)) for message in messages[:LINKS_MAX]]
        attributes: dict[str, Any] = {
            "messaging.consumer.group.name": consumer,
            "cloudevents.event_type": first.type,
            "bothends.attempt": attempt,
        }
        if len(messages) == 1:
            parent = links[0]
            attributes |= _message_attributes(first) | {"bothends.redrives": redrives}
        else:
            parent = trace.INVALID_SPAN_CONTEXT
            attributes["messaging.batch.message_count"] = len(messages)
        return _current(self._start("process", first.topic, parent, links, attributes))

    def once(self, name: str) -> AbstractContextManager[Span]:
        """Returns the span for one call of ``ctx.once``, as a context manager."""
        parent = trace.get_current_span().get_span_context()
        return _current(self._begin("once", parent, SpanKind.INTERNAL, {"bothends.effect": plain(name)}))

    def set_aside(self, consumer: str, message: Message, operation: str, failure: FailureDecision | None) -> None:
        """Records that a message was parked or became a dead letter, also if no handler has run."""
        parent = _context(carrier_of(message))
        attributes = {"messaging.consumer.group.name": consumer, **_message_attributes(message)}
        span = self._start(operation, message.topic, parent, [], attributes)
        if failure is not None:
            span.set_attributes({"error.type": failure.reason, "bothends.fingerprint": failure.fingerprint})
            span.set_status(StatusCode.ERROR, failure.error)
        span.end()

    def fail(self, span: Span, error: BaseException, hide: Callable[[str], str] = str) -> None:
        """Marks a span as failed, with the error's redacted text and traceback. ``record_exception`` is not used, since it
        would not redact."""
        if span.is_recording():
            error_type = type(error).__qualname__
            text = describe_error(error, hide)
            span.set_attribute("error.type", error_type)
            span.set_status(StatusCode.ERROR, text)
            details = {"exception.type": error_type, "exception.message": text}
            span.add_event("exception", {**details, "exception.stacktrace": traceback_of(error, hide)})

    def current_ids(self) -> dict[str, str | None]:
        current = trace.get_current_span().get_span_context()
        return {"trace_id": f"{current.trace_id:032x}", "span_id": f"{current.span_id:016x}"} if current.is_valid else {}

    def _begin(self, name: str, parent: SpanContext, *details: Any) -> Span:
        try:
            return self._tracer.start_span(name, trace.set_span_in_context(NonRecordingSpan(parent)), *details)
        except Exception as error:
            if time.monotonic() >= self._warn_at:
                self._warn_at = time.monotonic() + _WARN_AGAIN_S
                _log.warning("span_lost", error=error, do="fix your sampler")
            return NonRecordingSpan(parent)

    def _start(
        self,
        operation: str,
        topic: str,
        parent: SpanContext,
        links: Sequence[SpanContext],
        attributes: Mapping[str, Any],
        began_ns: int | None = None,
    ) -> Span:
        type_ = operation if operation in _KINDS else "settle"
        span_name = f"{operation} {attributes.get(_TASK) or topic}"
        all_attributes = {
            "messaging.system": "bothends",
            "messaging.operation.name": operation,
            "messaging.operation.type": type_,
            "messaging.destination.name": topic,
            **{name: value for name, value in attributes.items() if value is not None},
        }
        valid_links = [Link(link) for link in links if link.is_valid]
        return self._begin(span_name, parent, _KINDS[type_], all_attributes, valid_links, began_ns)


def _message_attributes(message: Message) -> dict[str, Any]:
    return {
        "messaging.message.id": message.id,
        "messaging.message.conversation_id": message.correlation_id,
        "messaging.destination.partition.id": str(message.partition) if message.partition >= 0 else None,
        "cloudevents.event_type": message.type,
        _TASK: subtype_of(message),
        "cloudevents.event_source": message.source,
    }


def _context(carrier: Mapping[str, str]) -> SpanContext:
    return trace.get_current_span(_W3C.extract(carrier, Context())).get_span_context()


def _current(span: Span) -> AbstractContextManager[Span]:
    return trace.use_span(span, end_on_exit=True, record_exception=False, set_status_on_exception=False)
