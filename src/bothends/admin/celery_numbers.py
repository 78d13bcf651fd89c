"""Reads the status figures of Celery's calls and workers. They all come from the database, so they need neither Celery's broker
nor the application's Celery setup."""

from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from typing import Literal

from bothends.admin import waits
from bothends.admin.console import AdminDatabase, AdminSession
from bothends.admin.status_types import (
    CeleryStatus,
    CeleryTaskStatus,
    CeleryWorkerStatus,
    ConsumerStatus,
    OutboxNumbers,
    OutboxStatus,
    TopicStatus,
    UnreadableOutboxStatus,
)
from bothends.base.celery_topics import celery_topic
from bothends.core.display import CappedCount, at_least, capped_names, rounded
from bothends.core.message_names import CELERY_TOPICS
from bothends.service import Consumer, Service
from bothends.stores.celery_calls import counting
from bothends.stores.consumers import by_name, recorded
from bothends.stores.contract import AdminSteps
from bothends.stores.fetched_ages import MessageAge
from bothends.stores.operations.queries import COUNT_MAX
from bothends.stores.steps import Steps

LISTED_MAX = 1_000
_Count = Literal["waiting", "unsent", "scheduled", "running", "failed"]
_Place = Literal["outbox", "queue", "worker"]
_PLACES: dict[str, _Place] = {"sent": "queue", "arrived": "worker"}
_COUNTS_BY_STATE: dict[str, tuple[_Count, ...]] = {
    "waiting": ("scheduled",),
    "held": (),
    "sent": ("waiting", "scheduled"),
    "arrived": ("waiting", "scheduled"),
    "started": ("running",),
}
"""The counts that each state adds to. The outbox's topics already count the due calls that are waiting or held."""


def is_for_celery(consumer: Consumer) -> bool:
    """Returns whether a consumer is the one that has Celery's dead letters."""
    return consumer.built_in and not consumer.reads_broker


def add_to_outbox(console: AdminSession, service: Service, database: AdminDatabase, outbox: OutboxNumbers) -> None:
    """Adds ``celery`` to the status of an outbox, unless neither the application nor the database shows any use of Celery."""
    admin = database.store.admin
    places = {one: (console.app.settings[one.name].database_url, one.schema) for one in console.app.services}
    declared = [
        console.app.full_name(consumer)
        for consumer in console.app.declared()
        if is_for_celery(consumer) and places[consumer.service] == places[service]
    ]
    is_used = database.ask(counting.is_used(admin))
    if declared or is_used:
        name = declared[0] if declared else f"{console.prefix(service)}celery"
        outbox["celery"] = database.ask(read(admin, name, outbox["topics"]))


def read(admin: AdminSteps, consumer: str, topics: Sequence[TopicStatus]) -> Steps[CeleryStatus]:
    """Returns the calls by task and queue, and the live workers. ``consumer`` has the dead letters, and ``topics`` are those
    of the outbox."""
    tally = _CeleryCallTally()
    for state in _COUNTS_BY_STATE:
        tally.add_open(state, (yield from counting.open_calls(admin, state, COUNT_MAX)))
    if (row := by_name((yield from recorded(admin.table)), consumer)) is not None:
        tally.add_dead((yield from counting.dead_calls(admin, row.id, COUNT_MAX)))
    reading = yield from counting.live_workers(admin, COUNT_MAX)
    workers_by_queue = Counter(queue for _, queue in reading)
    tally.add_unsent([topic for topic in topics if topic["topic"].startswith(CELERY_TOPICS)], workers_by_queue)
    tasks = tally.finish(workers_by_queue, has_all_workers=len(reading) < COUNT_MAX)
    ages = [task["oldest_wait_s"] for task in tasks]
    status: CeleryStatus = {
        "consumer": consumer,
        "waiting": tally.total("waiting"),
        "unsent": tally.total("unsent"),
        "scheduled": tally.total("scheduled"),
        "running": tally.total("running"),
        "failed": tally.total("failed"),
        "oldest_wait_s": max(filter(None, ages), default=None if None in ages else 0.0),
        "tasks": tasks[:LISTED_MAX],
        "workers": _workers(reading),
        "capped": [],
    }
    status["capped"] = capped_names(status) + ["tasks"] * (len(tasks) > LISTED_MAX) + ["workers"] * (len(reading) >= COUNT_MAX)
    return status


def _workers(reading: Sequence[tuple[str, str]]) -> list[CeleryWorkerStatus]:
    queues = defaultdict[str, list[str]](list)
    for name, queue in sorted(reading):
        queues[name].append(queue)
    return [{"name": name, "queues": names} for name, names in queues.items()]


class _CeleryCallTally:
    """Adds up the calls of each queue and task. A count that has stopped at its limit is a lower bound for every task."""

    def __init__(self) -> None:
        self._tasks: dict[tuple[str, str], CeleryTaskStatus] = {}
        self._capped: set[_Count] = set()

    def add_open(self, state: str, counts: Sequence[counting.OpenCallCount]) -> None:
        if sum(count.calls for count in counts) >= COUNT_MAX:
            self._capped.update(_COUNTS_BY_STATE[state])
        for count in counts:
            task = self._task(count.queue, count.task)
            if state in ("arrived", "started") and count.deadline_s > 0:
                task["lapsed_s"] = max(task["lapsed_s"] or 0.0, rounded(count.deadline_s))
            if state == "started":
                task["running"] += count.calls
            elif not count.is_due:
                task["scheduled"] += count.calls
            elif state in _PLACES:
                _add_waiting(task, count.calls, _PLACES[state], count.due_s)

    def add_dead(self, counts: Sequence[tuple[str, str, int, int]]) -> None:
        if sum(calls for _, _, calls, _ in counts) >= COUNT_MAX:
            self._capped.add("failed")
        for queue, task, _, failed in counts:
            self._task(queue, task)["failed"] += failed

    def add_unsent(self, topics: Sequence[TopicStatus], queues: Collection[str]) -> None:
        """Adds the calls that the outbox counts by topic. The calls that were added before, and the ``queues`` of workers,
        show which queue and task a topic stands for."""
        known = {celery_topic(*names): names for names in self._tasks}
        prefixes = {celery_topic(queue, ""): queue for queue in {*queues, *(queue for queue, _ in self._tasks)}}
        for topic in topics:
            if isinstance(calls := topic["waiting"] + topic["held"], CappedCount):
                self._capped.update(("waiting", "unsent"))
            if calls:
                task = self._task(*(known.get(topic["topic"]) or _split_topic(topic["topic"], prefixes)))
                task["unsent"] += calls
                _add_waiting(task, calls, "outbox", topic["oldest_age_s"])

    def total(self, name: _Count) -> int:
        return at_least(sum(task[name] for task in self._tasks.values()), name in self._capped)

    def finish(self, workers_by_queue: Counter[str], *, has_all_workers: bool) -> list[CeleryTaskStatus]:
        """Returns the tasks that have any calls, those with the longest delay first."""
        tasks = [
            task for task in self._tasks.values() if task["waiting"] + task["scheduled"] + task["running"] + task["failed"]
        ]
        for task in tasks:
            task["workers"] = workers_by_queue[task["queue"]] if task["queue"] and has_all_workers else None
            for name in self._capped:
                task[name] = CappedCount(task[name])
            task["capped"] = capped_names(task)
        return sorted(tasks, key=lambda task: (-delay_s(task), -task["failed"], -task["running"], task["task"], task["queue"]))

    def _task(self, queue: str, task: str) -> CeleryTaskStatus:
        empty: CeleryTaskStatus = {
            "task": task,
            "queue": queue,
            "waiting": 0,
            "unsent": 0,
            "scheduled": 0,
            "running": 0,
            "failed": 0,
            "oldest_wait_s": 0.0,
            "waits_in": None,
            "lapsed_s": None,
            "workers": None,
            "capped": [],
        }
        return self._tasks.setdefault((queue, task), empty)


def _add_waiting(task: CeleryTaskStatus, calls: int, place: _Place, age_s: float | None) -> None:
    if not task["waiting"] or (age_s or 0.0) > (task["oldest_wait_s"] or 0.0):
        task["oldest_wait_s"], task["waits_in"] = rounded(age_s), place
    task["waiting"] += calls


def _split_topic(topic: str, prefixes: dict[str, str]) -> tuple[str, str]:
    """Returns the queue and task of a topic. Both may contain dots, so the queue is the longest known one that fits, and
    otherwise ends at the first dot."""
    for end in range(len(topic), 0, -1):
        if (queue := prefixes.get(topic[:end])) is not None:
            return queue, topic[end:]
    queue, _, task = topic.removeprefix(CELERY_TOPICS).partition(".")
    return queue, task


def delay_s(task: CeleryTaskStatus) -> float:
    """Returns the longest time for which one of a task's calls has waited to start, or has been without a worker."""
    return max(task["oldest_wait_s"] or 0.0, task["lapsed_s"] or 0.0)


def longest_delay_s(celery: CeleryStatus) -> float | None:
    """Returns the greatest ``delay_s`` of all tasks, or None if it is unknown."""
    return max(map(delay_s, celery["tasks"]), default=0.0) or celery["oldest_wait_s"]


def add_to_consumers(outboxes: Sequence[OutboxStatus | UnreadableOutboxStatus], consumers: Sequence[ConsumerStatus]) -> None:
    """Gives the consumer of Celery's dead letters, which reads no topic, the lag and the longest wait of the calls."""
    by_consumer = {calls["consumer"]: calls for outbox in outboxes if "error" not in outbox and (calls := outbox["celery"])}
    for consumer in consumers:
        if (celery := by_consumer.get(consumer["consumer"])) is None or consumer["topics"] or "job" in consumer:
            continue
        consumer["celery_workers"] = len(celery["workers"])
        consumer["lag"] = lag = at_least(celery["waiting"] - celery["unsent"], "waiting" in celery["capped"])
        consumer["drain_s"] = None if lag else 0.0
        consumer["capped"] = capped_names(consumer)
        ages = [
            MessageAge(celery_topic(task["queue"], task["task"]), delay_s(task), None)
            for task in celery["tasks"][:1]
            if delay_s(task)
        ]
        waits.add_at_broker(consumer, ages, is_known=celery["oldest_wait_s"] is not None, may_run=False)


def own_lag(consumer: ConsumerStatus) -> int | None:
    """Returns the lag that ``bothends work`` has to handle. Celery's calls wait for Celery's workers instead."""
    return 0 if "celery_workers" in consumer else consumer["lag"]
