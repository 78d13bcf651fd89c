"""Finds out whether the application records traces, and reads a message's trace context. Needs no OpenTelemetry."""

from __future__ import annotations

import re
import sys
from typing import TYPE_CHECKING

from bothends.base.codecs.cloudevents import carrier_of

if TYPE_CHECKING:
    from bothends.message import Message
    from bothends.telemetry.spans import SpanRecorder


_TRACEPARENT = re.compile(r"[0-9a-f]{2}-(?!0{32})([0-9a-f]{32})-[0-9a-f]{16}-[0-9a-f]{2}")
_known: tuple[object, SpanRecorder | None] = (None, None)
"""The tracer provider that was seen last, and its ``SpanRecorder``."""


def active() -> SpanRecorder | None:
    """Returns the ``SpanRecorder`` if the application has set a tracer provider, otherwise None. Called for every event."""
    global _known
    if (api := sys.modules.get("opentelemetry.trace")) is None:
        return None
    if _known[0] is not None and getattr(api, "_TRACER_PROVIDER", api) is None:
        return None  # only a short cut: without a provider, the public function reads the environment each time
    try:
        provider = api.get_tracer_provider()
    except AttributeError:  # another thread is still importing it
        return None
    if provider is not _known[0]:
        from bothends.telemetry.spans import spans_of

        _known = provider, spans_of(provider)
    return _known[1]


def trace_id(traceparent: str | None) -> str | None:
    """Returns the 32 digits by which a tracing backend finds the trace. None if the text is no ``traceparent``."""
    match = _TRACEPARENT.match(traceparent or "")
    return match[1] if match else None


def log_fields(message: Message | None) -> dict[str, str | None]:
    """Returns the ids of the current span, or without one the message's ``trace_id``."""
    spans = active()
    return (spans and spans.current_ids()) or {"trace_id": trace_id(carrier_of(message).get("traceparent"))}
