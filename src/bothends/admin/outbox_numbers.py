"""Reads the status figures of one outbox."""

from __future__ import annotations

import time
from datetime import datetime

from bothends.admin import troubles
from bothends.admin.status_types import DebeziumStatus, OutboxCounts, OutboxNumbers, TopicStatus
from bothends.base.celery_topics import celery_topic
from bothends.core.capacity import drain_s, rate_per_s
from bothends.core.display import at_least, capped_names, rounded
from bothends.stores.celery_calls import counting
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import audit_log, outbox_counts
from bothends.stores.operations.outbox_counts import debezium_status
from bothends.stores.operations.queries import COUNT_MAX, SCAN_MAX
from bothends.stores.steps import Steps
from bothends.stores.timers.scheduled_rows import TimerCounts, count_timers
from bothends.stores.timers.timer_problems import timer_troubles
from bothends.stores.troubles import OUTBOX, noted, unreadable

_RECENT_MAX = 1_000
_WINDOW_S = 60.0


def outbox_status(admin: AdminSteps) -> Steps[OutboxNumbers]:
    """Returns the waiting events of one outbox by topic, its rates in and out, and its live relays.

    ``in_log_bytes`` is the write-ahead log that the slot of a ``relay_source="message"`` relay retains. The events in it
    cannot be counted, and the time until they are published is unknown. ``debezium`` is None unless Debezium publishes.
    """
    timers = yield from count_timers(admin)
    topics, counts = yield from _count_events(admin, timers)
    rate_in, rate_out = yield from _rates(admin)
    relays = yield from outbox_counts.live_relays(admin)
    slots = yield from outbox_counts.slots(admin)
    in_log = [
        slot["retained_bytes"] or 0 for slot in slots if slot["carries"] == "messages" and slot["wal_status"] != "missing"
    ]
    lost = yield from audit_log.lost_slots(admin, _RECENT_MAX)
    debezium, late = yield from debezium_status(admin, COUNT_MAX)
    late += timer_troubles(timers, has_relay=bool(relays), has_debezium=debezium is not None)
    damaged = yield from unreadable(admin)
    present = troubles.present((yield from noted(admin)), [OUTBOX], 0.0 if relays else None)
    ages = [topic["oldest_age_s"] for topic in topics if topic["oldest_age_s"] is not None]
    return {
        **counts,
        "celery": None,  # ``celery_numbers.add_to_outbox`` needs the application
        "oldest_age_s": rounded(max(ages, default=None)),
        "in_per_s": rounded(rate_in),
        "out_per_s": rounded(rate_out),
        "in_log_bytes": sum(in_log) if in_log else None,
        "debezium": _debezium(debezium["unconfirmed"]) if debezium else None,
        "drain_s": None if in_log or debezium else rounded(drain_s(counts["waiting"], rate_in, rate_out)),
        "topics": [{**topic, "oldest_age_s": rounded(topic["oldest_age_s"])} for topic in topics],
        "relays": relays,
        "troubles": [*present, *map(troubles.as_json, [*late, *damaged])],
        "slots": slots,
        "slots_lost": [
            {"at": at, "slot": slot, "why": why, "after": detail["after"], "until": detail["until"]}
            for at, slot, why, detail in lost[:10]
        ],
    }


def _debezium(unconfirmed: int | None) -> DebeziumStatus:
    status: DebeziumStatus = {"unconfirmed": None}
    if unconfirmed is not None:
        status["unconfirmed"] = at_least(unconfirmed, unconfirmed >= COUNT_MAX)
        status["capped"] = capped_names(status)
    return status


def _count_events(admin: AdminSteps, timers: TimerCounts) -> Steps[tuple[list[TopicStatus], OutboxCounts]]:
    """Returns the event counts by topic, and those of the whole outbox. If counting has stopped at its limit, every topic's
    count is only a lower bound. Celery calls count until Celery's broker has accepted them, also after a relay has moved them
    to their own table."""
    waiting = yield from outbox_counts.waiting(admin, COUNT_MAX, SCAN_MAX)
    held = yield from outbox_counts.held(admin, COUNT_MAX)
    waiting_calls = yield from counting.due_calls(admin, "waiting", COUNT_MAX)
    held_calls = yield from counting.due_calls(admin, "held", COUNT_MAX)
    total, unsent = sum(entry.events for entry in waiting), sum(entry.calls for entry in waiting_calls)
    more_events = total >= COUNT_MAX or not all(entry.is_whole for entry in waiting)
    more_wait = more_events or unsent >= COUNT_MAX
    no_held = at_least(0, max(sum(entry.events for entry in held), sum(entry.calls for entry in held_calls)) >= COUNT_MAX)

    def topic_with(name: str, events: int, age_s: float | None) -> TopicStatus:
        return {"topic": name, "waiting": at_least(events, more_wait), "held": no_held, "dead": no_held, "oldest_age_s": age_s}

    topics = {entry.topic: topic_with(entry.topic, entry.events, _age_s(entry.oldest)) for entry in waiting}
    for topic, state, count, oldest in held:
        row = topics.setdefault(topic, topic_with(topic, 0, None))
        if state == "dead":
            row["dead"] += count
            continue
        row["held"] += count
        row["oldest_age_s"] = max(row["oldest_age_s"] or 0.0, _age_s(oldest) or 0.0)
        if state == "unavailable":
            row["unavailable"] = True
    for calls, is_held in (*((entry, False) for entry in waiting_calls), *((entry, True) for entry in held_calls)):
        name = celery_topic(calls.queue, calls.task)
        _add_calls(topics.setdefault(name, topic_with(name, 0, None)), calls, is_held=is_held)
    if more_events:
        total = max(total, (yield from outbox_counts.backlog(admin)))
    due, later = yield from outbox_counts.delayed(admin)
    counts: OutboxCounts = {
        "waiting": at_least(total + unsent, more_wait),
        "held": sum((status["held"] for status in topics.values()), no_held),
        "dead": sum((status["dead"] for status in topics.values()), no_held),
        "at_least": more_wait,
        "delayed": due + later,
        "delayed_due": due,
        "timers": timers.waiting,
        "timers_due": timers.due,
        "capped": [],
    }
    counts["capped"] = capped_names(counts)
    return [topics[name] for name in sorted(topics)], counts


def _add_calls(topic: TopicStatus, calls: counting.CeleryCallCount, *, is_held: bool) -> None:
    topic["oldest_age_s"] = max(topic["oldest_age_s"] or 0.0, calls.due_s)
    if not is_held:
        topic["waiting"] += calls.calls
        return
    topic["held"] += calls.calls
    topic["unavailable"] = True
    if calls.note:
        topic["reason"] = calls.note


def _age_s(rfc3339: str | None) -> float | None:
    """Returns the age in seconds of an event's timestamp, or None if it is missing or invalid. The application's clock wrote
    it, so the age is only displayed, and never used for decisions. A time before 1970 counts as 1970."""
    if not rfc3339:
        return None
    try:
        return max(0.0, time.time() - max(0.0, datetime.fromisoformat(rfc3339).timestamp()))
    except ValueError, OverflowError, OSError:
        return None


def _rates(admin: AdminSteps) -> Steps[tuple[float, float]]:
    out = yield from outbox_counts.recent_progress(admin, _RECENT_MAX)
    rate_out = rate_per_s([age_s for age_s, _ in out], [published for _, published in out], window_s=_WINDOW_S)
    came = yield from outbox_counts.recent_times(admin, _RECENT_MAX)
    ages = sorted(age for age in map(_age_s, came) if age is not None)
    rate_in = rate_per_s(ages, window_s=_WINDOW_S)
    if not admin.dialect.keeps_published and len(came) < _RECENT_MAX:
        # Published rows are deleted, so the arrivals are undercounted. At least as many events came in as went out.
        rate_in = max(rate_in, rate_out)
    return rate_in, rate_out
