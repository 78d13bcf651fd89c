"""The status shows Celery's calls and workers, and reports each call that neither starts nor ends."""

from contextlib import closing

import pytest
from celery import Celery

from bothends import Service
from bothends.admin import celery_numbers, metrics, status
from bothends.admin.console import AdminSession
from bothends.admin.problems import ProblemWatch
from bothends.celery import install
from bothends.features.wiring import status_hooks
from bothends.service.application import of
from bothends.stores.common.markers import StandaloneInboxKey
from tests.admin.celery_rows import add_calls, add_consumer, add_worker

NAME = "inventory.celery"
DAY_S = 86_400
COUNTS = ("waiting", "unsent", "scheduled", "running", "failed")


class Reading:
    """The status, the problems and the gauges of an application with or without its Celery setup."""

    def __init__(self, shelf, *, with_setup=True):
        service = Service("inventory", database=shelf.store.url)
        if with_setup:
            install(Celery(broker="memory://", set_as_current=False), service)
        with closing(AdminSession(app := of(service))) as console:
            self.numbers = status.read(console, None, status_hooks())
            self.gauges = metrics.gauges(console, self.numbers, status_hooks())
        found = ProblemWatch(app, status_hooks()).look(self.numbers)
        self.findings, self.warnings = ({one.kind: one for one in part} for part in (found.findings, found.warnings))
        self.celery = self.numbers["outboxes"][0]["celery"]

    def tasks(self, *fields):
        return {(task["queue"], task["task"]): tuple(task[name] for name in fields) for task in self.celery["tasks"]}


@pytest.fixture
def relayed(shelf):
    shelf.relay("one", left_s=DAY_S)
    return shelf


def test_a_service_without_celery_has_no_figures_for_it(shelf):
    assert Reading(shelf, with_setup=False).celery is None
    reading = Reading(shelf)
    assert (reading.celery["tasks"], reading.celery["oldest_wait_s"], reading.findings) == ([], 0.0, {})


@pytest.mark.parametrize("with_setup", [True, False])
def test_calls_are_counted_by_task_and_queue_wherever_they_are(relayed, with_setup):
    relayed.outbox(1, topic="celery.default.shop.mail")
    for number, state in enumerate(("waiting", "held", "sent", "arrived", "started", "ended"), 1):
        add_calls(relayed, state, 2**number, deadline_s=-DAY_S)
    add_calls(relayed, "waiting", 3, queue="eu.slow", task="mail:welcome", due_s=-DAY_S)
    add_calls(relayed, "sent", queue="eu.slow", task="mail:welcome", due_s=-DAY_S, deadline_s=0)  # The broker delays it.
    relayed.outbox(5, topic="celery.eu.slow.mail_welcome")
    relayed.outbox(6, topic="celery.eu.slow.shop.report")
    relayed.outbox(7, topic="celery.other.shop.report")
    reading = Reading(relayed, with_setup=with_setup)
    assert reading.tasks(*COUNTS) == {
        ("default", "shop.mail"): (31, 7, 0, 32, 0),
        ("eu.slow", "mail:welcome"): (5, 5, 4, 0, 0),
        ("eu.slow", "shop.report"): (6, 6, 0, 0, 0),
        ("other", "shop.report"): (7, 7, 0, 0, 0),
    }
    assert [reading.celery[name] for name in (*COUNTS, "consumer", "capped")] == [49, 25, 4, 32, 0, NAME, []]


def test_a_call_has_failed_while_its_dead_letter_is_open(relayed):
    add_consumer(relayed)
    for letter in ("open", "discarded"):
        relayed.letter(letter, letter.encode(), consumer=NAME)
        add_calls(relayed, "dead", letter=letter, due_s=DAY_S)
    relayed.sql("update {s}.dead_letters set state = message_id")
    reading = Reading(relayed)
    assert reading.tasks(*COUNTS) == {("default", "shop.mail"): (0, 0, 0, 0, 1)}
    assert "late" not in reading.warnings


def test_dead_letters_are_reported_before_a_bothends_worker_has_ever_run(relayed):
    relayed.run(relayed.store.markers.consumer_number(StandaloneInboxKey(NAME, "inventory", "m1")))  # as a Celery worker does
    relayed.letter(consumer=NAME)
    reading = Reading(relayed)
    [consumer] = reading.numbers["consumers"]
    assert (consumer["dead"], consumer["worker_alive"], reading.numbers["loops"]) == (1, False, [])
    assert list(reading.findings) == ["dead_letters"]


def test_only_live_workers_are_listed_and_an_unknown_queue_has_no_count(relayed):
    add_worker(relayed, "celery@a", "default", "slow")
    add_worker(relayed, "celery@gone", "default", "other", left_s=-1)
    for queue in ("default", "other", ""):
        add_calls(relayed, "sent", queue=queue, task="t")
    reading = Reading(relayed)
    assert reading.celery["workers"] == [{"name": "celery@a", "queues": ["default", "slow"]}]
    assert reading.tasks("workers") == {("default", "t"): (1,), ("other", "t"): (0,), ("", "t"): (None,)}


def test_the_consumer_has_the_lag_of_celerys_queues_which_is_no_work_for_bothends_workers(relayed):
    add_calls(relayed, "sent", 30)
    add_calls(relayed, "waiting")
    reading = Reading(relayed)
    [consumer] = reading.numbers["consumers"]
    assert (consumer["lag"], consumer["drain_s"], consumer["celery_workers"]) == (30, None, 0)
    assert "no_worker" not in reading.findings
    assert (reading.gauges["consumer_lag", NAME], reading.gauges["consumer_work", NAME]) == ([30], [0])
    assert ("consumer_drain_seconds", NAME) not in reading.gauges


@pytest.mark.slow
@pytest.mark.parametrize("with_setup", [True, False])
@pytest.mark.parametrize(
    ("state", "deadline_s", "what"),
    [
        ("waiting", DAY_S, "has waited 24 h to be sent"),
        ("held", -DAY_S, "has waited 24 h to be sent"),
        ("sent", DAY_S, "has waited 24 h to start, and no live worker with bothends reads its queue"),
        ("arrived", -DAY_S, "has waited 24 h to start, and a Celery worker has reserved it"),
        ("started", DAY_S, "lost its worker 24 h ago, and no relay has sent it again or made it a dead letter"),
    ],
)
def test_one_reading_shows_a_late_call(relayed, state, deadline_s, what, with_setup):
    add_calls(relayed, state, due_s=DAY_S, deadline_s=deadline_s)
    reading = Reading(relayed, with_setup=with_setup)
    late = reading.warnings["late"]
    assert (late.where, late.what) == (NAME, f"a call of shop.mail (queue default) {what}")
    assert reading.gauges["consumer_wait_seconds", NAME][0] >= DAY_S


def test_long_tasks_countdowns_and_ended_calls_are_not_late(relayed):
    add_calls(relayed, "started", due_s=DAY_S, deadline_s=-DAY_S)
    add_calls(relayed, "waiting", due_s=-DAY_S)
    add_calls(relayed, "sent", due_s=-DAY_S, deadline_s=DAY_S)
    add_calls(relayed, "ended", due_s=DAY_S)
    reading = Reading(relayed)
    assert (reading.warnings, reading.findings, reading.gauges["consumer_wait_seconds", NAME]) == ({}, {}, [0])


def test_one_stuck_call_is_late_among_more_calls_than_are_counted_or_listed(relayed, monkeypatch):
    monkeypatch.setattr(celery_numbers, "COUNT_MAX", 5)
    monkeypatch.setattr(celery_numbers, "LISTED_MAX", 1)
    add_worker(relayed, "celery@a", "default")
    add_calls(relayed, "sent", 20, task="a.busy")
    add_calls(relayed, "sent", due_s=DAY_S)
    reading = Reading(relayed)
    assert reading.warnings["late"].what == "a call of shop.mail (queue default) has waited 24 h to start"
    assert reading.celery["capped"] == ["waiting", "scheduled", "tasks"]
    assert "lag" in reading.numbers["consumers"][0]["capped"]


def test_an_unknown_wait_is_not_shown_as_zero(relayed):
    topic = {"topic": "celery.default.t", "waiting": 1, "held": 0, "dead": 0, "oldest_age_s": None}
    celery = relayed.run(celery_numbers.read(relayed.admin, NAME, [topic]))
    assert [celery["oldest_wait_s"], celery["tasks"][0]["oldest_wait_s"], celery_numbers.longest_delay_s(celery)] == [None] * 3


@pytest.mark.slow
@pytest.mark.parametrize("state", ["held", "sent", "arrived", "started"])
def test_unfinished_calls_need_a_relay_but_countdowns_do_not(shelf, state):
    add_calls(shelf, "waiting", due_s=-DAY_S)
    assert Reading(shelf, with_setup=False).findings == {}
    add_calls(shelf, state, deadline_s=-DAY_S)
    what = Reading(shelf, with_setup=False).findings["no_relay"].what
    assert what == "1 Celery call has not finished, and no relay is alive"
