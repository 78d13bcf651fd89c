"""Records a ``send`` span for each traced record, from its hand-over to the broker's answer."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

from bothends.brokers.contract import BatchReport, Outgoing, Publisher
from bothends.errors import Blame, PublishError

if TYPE_CHECKING:
    from bothends.telemetry.spans import Span, SpanRecorder


_SYSTEMS = {"amqp": "rabbitmq", "amqps": "rabbitmq", "rediss": "redis"}


class TracedPublisher:
    """Wraps the publisher of the broker at ``url``, and records a tracing span for each traced record until the broker
    answers."""

    def __init__(self, inner: Publisher, spans: SpanRecorder, url: str) -> None:
        scheme = url.partition(":")[0]
        self._inner = inner
        self._spans = spans
        self._system = _SYSTEMS.get(scheme, scheme)
        self._open_spans: dict[int, list[Span | None]] = {}

    def send(self, batch: int, records: Sequence[Outgoing]) -> None:
        began_ns = time.time_ns()
        # Send before opening the spans. A full publisher raises and sends nothing, and its spans would never be ended.
        self._inner.send(batch, records)
        self._open_spans[batch] = [self._spans.send(self._system, record.topic, record.headers, began_ns) for record in records]

    def poll(self, timeout_s: float) -> list[BatchReport]:
        return self._end_reported_spans(self._inner.poll(timeout_s))

    def pending(self) -> int:
        return self._inner.pending()

    def broken(self) -> PublishError | None:
        return self._inner.broken()

    def abandon(self) -> None:
        self._inner.abandon()
        self._fail_open_spans()

    def close(self, timeout_s: float) -> list[BatchReport]:
        reports = self._end_reported_spans(self._inner.close(timeout_s))
        self._fail_open_spans()
        return reports

    def _fail_open_spans(self) -> None:
        error = PublishError("the broker has not answered, so the event is sent again", blame=Blame.BROKER, reason="abandoned")
        failed = [BatchReport(batch, dict.fromkeys(range(len(spans)), error)) for batch, spans in self._open_spans.items()]
        self._end_reported_spans(failed)

    def _end_reported_spans(self, reports: list[BatchReport]) -> list[BatchReport]:
        for batch, failures in reports:
            for index, span in enumerate(self._open_spans.pop(batch, ())):
                if span is not None:
                    if index in failures:
                        self._spans.fail(span, failures[index])
                    span.end()
        return reports
