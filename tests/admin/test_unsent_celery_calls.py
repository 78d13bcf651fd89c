"""Celery calls count in the outbox's figures, findings and gauges until Celery's broker has accepted them."""

from bothends.admin import health, metrics, outbox_numbers
from bothends.admin.status import outbox_status
from tests.admin.celery_rows import add_calls

TOPIC = "celery.default.shop.mail"
DAY_S = 86_400


def status_of(shelf):
    return {"name": "shop", **shelf.run(outbox_status(shelf.admin))}


def findings_of(shelf):
    return {finding.kind: finding for finding in health.of_outbox("shop", status_of(shelf))}


def test_due_calls_are_added_to_those_in_the_outbox(shelf):
    shelf.outbox(2, topic=TOPIC)
    add_calls(shelf, "waiting", 3)
    add_calls(shelf, "waiting", task="mail:welcome", due_s=DAY_S, deadline_s=-DAY_S)  # A relay is sending it.
    add_calls(shelf, "held", 4, deadline_s=-DAY_S)
    status = status_of(shelf)
    assert (status["waiting"], status["held"], status["capped"]) == (6, 4, [])
    welcome, mail = status["topics"]
    assert (mail["topic"], mail["waiting"], mail["held"], mail["unavailable"]) == (TOPIC, 5, 4, True)
    assert (welcome["topic"], welcome["waiting"], "unavailable" in welcome) == ("celery.default.mail_welcome", 1, False)
    assert welcome["oldest_age_s"] >= DAY_S
    gauges = metrics._outbox_gauges(status)
    assert (gauges["outbox_pending", "shop"], gauges["outbox_topic_pending", "shop", TOPIC]) == (10, 9)


def test_countdowns_and_sent_calls_do_not_wait_in_the_outbox(shelf):
    add_calls(shelf, "waiting", due_s=-DAY_S)
    for state in ("sent", "arrived", "started", "dead", "ended"):
        add_calls(shelf, state, due_s=DAY_S)
    status = status_of(shelf)
    assert (status["waiting"], status["held"], status["topics"], status["oldest_age_s"]) == (0, 0, [], None)


def test_a_due_call_needs_a_relay_and_is_late_with_one(shelf):
    add_calls(shelf, "waiting", due_s=DAY_S)
    assert list(findings_of(shelf)) == ["no_relay"]
    shelf.relay("one", left_s=DAY_S)
    assert list(findings_of(shelf)) == ["outbox_late"]


def test_held_calls_are_reported_with_their_reason(shelf):
    shelf.relay("one", left_s=DAY_S)
    add_calls(shelf, "held", 2, note="the queue is full")
    assert findings_of(shelf)["topic_unavailable"].what == f"Celery calls are held in the outbox ({TOPIC}): the queue is full"


def test_counts_of_calls_stop_at_their_limit_and_countdowns_do_not_use_it_up(shelf, monkeypatch):
    monkeypatch.setattr(outbox_numbers, "COUNT_MAX", 3)
    add_calls(shelf, "waiting", 5, due_s=-DAY_S)
    add_calls(shelf, "waiting", 2)
    assert (status_of(shelf)["waiting"], status_of(shelf)["capped"]) == (2, [])
    add_calls(shelf, "waiting", 2)
    add_calls(shelf, "held", 4)
    status = status_of(shelf)
    assert (status["waiting"], status["held"], status["at_least"]) == (3, 3, True)
    assert {"waiting", "held"} <= set(status["capped"])
