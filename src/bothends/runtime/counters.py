"""Counts the results of the relays and workers of a process, and logs the numbers at intervals.

Counts are grouped by consumer and outcome, never by id, key or text. Important events (a failed run, a dead letter, an
unavailable topic) are logged at once, and each dead letter has its own line. Failures with the same fingerprint are logged
at most every ten seconds, with the number of those in between.
"""

import threading
import time
from collections import Counter
from dataclasses import dataclass

from bothends.core.message_names import SUBTYPE_LABEL
from bothends.core.sources import ON_THE_WAY, POLLING_IS_NORMAL, is_normal_reason, shown_reason
from bothends.engine.relay import events as relayed
from bothends.engine.worker.events import BatchHandled, MessageFailed
from bothends.telemetry import logs, sentry

_log = logs.get("counters")
FAILURE_EVERY_S = 10.0
_FAILURES_MAX = 1000


@dataclass(slots=True)
class _RepeatedFailureCount:
    """A failure that was logged ``at`` (monotonic seconds), and the number of equal failures since then."""

    at: float
    since: int = 0


def _log_source(notice: relayed.RelaySourceSwitchNotice) -> None:
    """Logs where a relay reads from. The steps on the way to reading the WAL are logged only at the debug level."""
    polls, reason = notice.source == "poll", shown_reason(notice.reason) or None
    if polls and reason and notice.reason in ON_THE_WAY:
        _log.debug("relay_source", source=notice.source, reason=reason)
    else:
        is_normal = polls and notice.is_wal_optional and is_normal_reason(notice.reason)
        effect = f"the relay polls the outbox table, {POLLING_IS_NORMAL}" if is_normal else None
        _log.info("relay_source", source=notice.source, reason=reason, effect=effect)


class MessageCountLogger:
    """Counts published and handled messages, and logs the counts every ``every_s`` seconds. Also logs failures, limiting
    repeated ones. Thread-safe."""

    def __init__(self, every_s: float) -> None:
        self._every_s = every_s
        self._lock = threading.Lock()
        self._delivered: dict[str, Counter[str]] = {}
        self._published = 0
        self._failures: dict[tuple[str, str, str, str | None], _RepeatedFailureCount] = {}

    def observe(self, record: object) -> None:
        if isinstance(record, BatchHandled):
            with self._lock:
                self._delivered.setdefault(record.consumer, Counter()).update(record.outcomes)
        elif isinstance(record, MessageFailed):
            self._failed(record)
        elif isinstance(record, relayed.RecordsPublished):
            with self._lock:
                self._published += record.records
        elif isinstance(record, relayed.RelaySourceSwitchNotice):
            _log_source(record)
        elif isinstance(record, relayed.OutboxEventDeadLettered):
            _log.warning("event_dead", **record._asdict())
            if (reporting := sentry.active()) is not None:
                description = f"the broker has refused an event for {record.topic}: {record.reason}"
                with sentry.guarded():
                    reporting.dead(reporting.scopes("relay", record._asdict(), None), record.reason, description, description)
        elif isinstance(record, relayed.TopicBecameUnavailable):
            _log.warning("topic_unavailable", **record._asdict())
        elif isinstance(record, relayed.TopicBecameAvailable):
            _log.info("topic_available", **record._asdict())

    def _failed(self, record: MessageFailed) -> None:
        fields = record._asdict()
        fields[SUBTYPE_LABEL] = fields.pop("subtype")
        fields["attempt"] = fields.pop("attempts") or None
        if record.outcome == "dead":
            _log.error("message_dead", **fields, do="bothends dead list")
            return
        failure_key = (record.consumer, record.outcome, record.fingerprint, record.subtype)
        now = time.monotonic()
        with self._lock:
            seen = self._failures.get(failure_key)
            if seen is not None and now - seen.at < FAILURE_EVERY_S:
                seen.since += 1
                return
            if len(self._failures) >= _FAILURES_MAX:
                self._failures.clear()
            self._failures[failure_key] = _RepeatedFailureCount(now)
        fields["more_since"] = seen.since or None if seen else None
        if record.outcome == "apart":
            _log.warning("batch_failed", **fields, effect="the batch's messages are handled one by one")
        else:
            _log.warning("run_failed", **fields, effect="the message is retried")

    def run(self, stop: threading.Event, ready: threading.Event) -> None:
        ready.set()
        while not stop.wait(self._every_s):
            self.flush()

    def flush(self) -> None:
        """Logs the numbers since the last call. Logs nothing if they are all zero."""
        with self._lock:
            delivered, self._delivered = self._delivered, {}
            published, self._published = self._published, 0
            repeated = [(failure_key, seen.since) for failure_key, seen in self._failures.items() if seen.since]
            for seen in self._failures.values():
                seen.since = 0
        for (consumer, outcome, fingerprint, task), more in repeated:
            _log.warning(
                "failures_repeated", consumer=consumer, task=task, outcome=outcome, fingerprint=fingerprint, more_since=more
            )
        if published:
            _log.info("counts", published=published)
        for consumer, outcomes in sorted(delivered.items()):
            if outcomes:
                _log.info("counts", consumer=consumer, **outcomes)
