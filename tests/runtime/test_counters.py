"""Counts in the log: deltas, by consumer and outcome; news at once; labels without ids or keys."""

import threading
from types import SimpleNamespace

import pytest

from bothends.core import sources
from bothends.engine.relay import events
from bothends.engine.worker.events import BatchHandled, MessageFailed
from bothends.runtime import counters as counting
from bothends.runtime.counters import MessageCountLogger
from tests.waiting import HANG_S, until


def said(caplog: pytest.LogCaptureFixture, *names: str) -> list[tuple[object, ...]]:
    rows = [(record.event, *(getattr(record, name, None) for name in names)) for record in caplog.records]
    caplog.clear()
    return rows


@pytest.fixture(autouse=True)
def level(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "bothends")


def test_counts_are_what_came_since_the_last_line(caplog: pytest.LogCaptureFixture) -> None:
    counters = MessageCountLogger(60)
    for outcomes in ({"processed": 3, "duplicate": 1}, {"processed": 2}):
        counters.observe(BatchHandled("a.b", outcomes, 0.1))
    counters.observe(BatchHandled("a.c", {"dead": 1}, 0.1))
    counters.observe(events.RecordsPublished(7))
    counters.flush()
    assert said(caplog, "consumer", "processed", "duplicate", "dead", "published") == [
        ("counts", None, None, None, None, 7),
        ("counts", "a.b", 5, 1, None, None),
        ("counts", "a.c", None, None, 1, None),
    ]
    counters.flush()
    assert said(caplog) == []


def test_what_a_relay_reads_is_said_with_the_reason(caplog: pytest.LogCaptureFixture) -> None:
    counters = MessageCountLogger(60)
    counters.observe(events.RelaySourceSwitchNotice(7, "wal", ""))
    counters.observe(events.RelaySourceSwitchNotice(7, "poll", "the slot was dropped"))
    assert said(caplog, "source", "reason", "relay") == [
        ("relay_source", "wal", None, None),
        ("relay_source", "poll", "the slot was dropped", None),
    ]


def test_a_relay_that_may_poll_logs_one_line_which_asks_for_nothing(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "bothends")
    counters, final = MessageCountLogger(60), sources.WalUnavailableReason.WAL_LEVEL.text
    for reason in (sources.LEAD, sources.BEGINS, final):
        counters.observe(events.RelaySourceSwitchNotice(7, "poll", reason, is_wal_optional=True))
    counters.observe(events.RelaySourceSwitchNotice(8, "poll", final))
    counters.observe(events.RelaySourceSwitchNotice(9, "standby", sources.STANDS_BY, is_wal_optional=True))
    assert said(caplog, "reason", "effect") == [
        ("relay_source", final, "the relay polls the outbox table, which is normal and needs no action"),
        ("relay_source", final, None),
        ("relay_source", sources.STANDS_BY, None),
    ]


def test_news_is_logged_at_once(caplog: pytest.LogCaptureFixture) -> None:
    counters = MessageCountLogger(60)
    counters.observe(events.TopicBecameUnavailable("orders", "missing"))
    counters.observe(events.TopicBecameAvailable("orders"))
    counters.observe(events.OutboxEventDeadLettered("orders", "too_large", True))
    assert said(caplog, "topic", "reason", "consumer") == [
        ("topic_unavailable", "orders", "missing", None),
        ("topic_available", "orders", None, None),
        ("event_dead", "orders", "too_large", None),
    ]


def test_each_message_that_dies_has_a_line_with_its_id(caplog: pytest.LogCaptureFixture) -> None:
    counters = MessageCountLogger(60)
    for id in ("17", "18", "19"):
        counters.observe(MessageFailed("a.b", "dead", "order.created", id, 5, "handler_error", "ValueError: x", "f1"))
    assert said(caplog, "id", "more_since") == [("message_dead", id, None) for id in ("17", "18", "19")]


def test_runs_that_failed_alike_are_counted_although_no_other_follows(caplog: pytest.LogCaptureFixture) -> None:
    counters = MessageCountLogger(60)
    for id in ("17", "18", "19"):
        counters.observe(MessageFailed("a.b", "parked", "order.created", id, 1, "handler_error", "ValueError: x", "f1"))
    counters.flush()
    counters.flush()
    assert said(caplog, "id", "fingerprint", "more_since") == [
        ("run_failed", "17", "f1", None),
        ("failures_repeated", None, "f1", 2),
    ]


def test_a_failure_is_logged_once_and_then_counted(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    now = 100.0
    monkeypatch.setattr(counting, "time", SimpleNamespace(monotonic=lambda: now))
    counters = MessageCountLogger(60)
    parked = MessageFailed("a.b", "parked", "order.created", "17", 1, "handler_error", "ValueError: " + "x" * 400, "f1")
    for _ in range(3):
        counters.observe(parked)
    counters.observe(parked._replace(outcome="dead", attempts=5))
    assert [(r.levelname, r.event, r.attempt, len(r.error)) for r in caplog.records] == [  # type: ignore[attr-defined]
        ("WARNING", "run_failed", 1, 412),
        ("ERROR", "message_dead", 5, 412),
    ]
    caplog.clear()
    counters.observe(parked._replace(outcome="apart"))
    assert [row[0] for row in said(caplog)] == ["batch_failed"]
    caplog.clear()
    now += counting.FAILURE_EVERY_S
    counters.observe(parked)
    assert said(caplog, "consumer", "fingerprint", "more_since") == [("run_failed", "a.b", "f1", 2)]


@pytest.mark.slow
def test_failures_that_are_remembered_are_bounded(caplog: pytest.LogCaptureFixture) -> None:
    counters = MessageCountLogger(60)
    for n in range(3000):
        counters.observe(MessageFailed("a.b", "parked", "t", "1", 1, "handler_error", "e", f"f{n}"))
    assert len(counters._failures) <= counting._FAILURES_MAX


def test_counters_are_flushed_until_their_thread_is_stopped(caplog: pytest.LogCaptureFixture) -> None:
    counters, stop, ready = MessageCountLogger(0.01), threading.Event(), threading.Event()
    thread = threading.Thread(target=counters.run, args=(stop, ready))
    thread.start()
    try:
        assert ready.wait(HANG_S)
        counters.observe(events.RecordsPublished(1))
        until(lambda: caplog.records)
    finally:
        stop.set()
        thread.join(HANG_S)
    assert not thread.is_alive()
    assert said(caplog, "published") == [("counts", 1)]
