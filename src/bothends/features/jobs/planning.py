"""Parks the next run of a scheduled job when it is due. From then on the run is a message like any other (ADR 38)."""

from __future__ import annotations

import time
from collections.abc import Callable
from datetime import UTC, datetime

from bothends.base.codecs.json import encode
from bothends.base.events import describe
from bothends.core.consuming import KeyBlockReason
from bothends.core.schedule import JobSchedule
from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
from bothends.engine.handling.transactions.delivery import read
from bothends.message import Record, RecordPosition
from bothends.service.jobs import JobRun
from bothends.stores.common.hosts import PolledConsumerState
from bothends.stores.common.sequences import JOB, PeriodicJobState
from bothends.stores.connection import Connection
from bothends.stores.dialect import SqlBuilder
from bothends.stores.inbox_types import NewInboxEntry
from bothends.stores.operations.consumer_counts import last_processed_id
from bothends.stores.rows import BlockedKey, OrderingKey
from bothends.stores.steps import Steps, run
from bothends.telemetry import logs

_JOB_RUNS_KEY = OrderingKey(JOB.topic, False, JOB.key.encode())
"""All runs of a job wait under this key, so its lease lets one worker at a time run them."""
_RECORD_SCHEDULE_S = 60.0
"""Seconds after which a worker records its job's schedule again, in case a worker of another release has replaced it."""
_log = logs.get("worker")


class JobRunPlanner:
    """Plans the runs of one job for a worker, as its ``JobMessageGenerator``. ``now_s`` returns the database's time."""

    def __init__(self, config: ConsumerRuntime, schedule: JobSchedule, now_s: Callable[[], float]) -> None:
        self._config = config
        self._schedule = schedule
        self._now_s = now_s
        self._started_s = int(now_s())
        self._plan_at = 0.0

    def is_due(self, state: PolledConsumerState) -> bool:
        if not state.planned_s or time.monotonic() >= self._plan_at:
            return True
        is_held = state.has_parked and state.due_s is None
        return not is_held and self._schedule.after(state.planned_s) <= self._now_s()

    def plan(self, connection: Connection, *, again_s: float) -> None:
        now = time.monotonic()
        is_recorded = plan(self._config, connection, started_s=self._started_s)
        self._plan_at = now + (_RECORD_SCHEDULE_S if is_recorded else again_s)


def plan(config: ConsumerRuntime, connection: Connection, now_s: int | None = None, *, started_s: int | None = None) -> bool:
    """Parks the job's next run if it is due. Plans at most one run, and none while another one is unfinished. In tests,
    ``now_s`` replaces the database's clock.

    A changed schedule applies from ``started_s``, the start of this worker. Returns False as long as an earlier schedule is
    still recorded.
    """
    declared = config.consumer.schedule
    inbox = config.store.inbox
    sequences = config.store.sequences
    assert declared is not None
    job = run(sequences.job(config.number), connection)
    last_s, now_s = job.planned_s, job.now_s if now_s is None else now_s
    is_recorded = job.schedule == declared.key
    if last_s and (job.is_open or (is_recorded and declared.after(last_s) > now_s)):
        return is_recorded
    since_s = now_s if started_s is None else min(started_s, now_s)
    schedule = run(schedule_in_force(config.store.admin, config.number, declared, job, since_s), connection)
    first_s = schedule.after(last_s or now_s)
    planned_s = schedule.due(last_s or now_s, now_s)
    if planned_s is not None:
        reached_s = planned_s
    elif not last_s or first_s <= now_s:
        reached_s = now_s
    else:
        reached_s = last_s if schedule is declared else max(last_s, since_s)
    key = job.schedule if job.schedule is not None and schedule is not declared and reached_s < since_s else declared.key
    connection.begin()
    try:
        admitted = run(inbox.admit(config.number, (), lock_timeout_ms=None, lease_s=config.lease_s), connection)
        if run(sequences.lock(config.number, [JOB]), connection)[JOB] != last_s:
            return False  # another worker was faster
        if planned_s is not None:
            run(_park_job_run(config, schedule.local(planned_s)), connection)
        run(sequences.advance_job(config.number, reached_s, key), connection)
        run(inbox.check_commit(None, admitted.transaction, last=True), connection)
        connection.commit()
    finally:
        connection.rollback()
    if first_s <= now_s and first_s != planned_s:
        _log.warning(
            "job_runs_missed",
            consumer=config.consumer.name,
            since=schedule.local(first_s).isoformat(),
            effect="the missed runs are skipped" if planned_s is None else "only the latest missed run is executed",
        )
    return key == declared.key


def schedule_in_force(
    texts: SqlBuilder, consumer: int, declared: JobSchedule, job: PeriodicJobState, since_s: int
) -> Steps[JobSchedule]:
    """Returns the schedule that applies to a job: ``declared``, unless the job had another schedule before, which then applies
    up to ``since_s``. If no schedule is recorded, the only sign of a change is a last run at a time that ``declared`` does not
    include."""
    if job.schedule is not None:
        return declared if job.schedule == declared.key else declared.replacing(job.schedule, since_s)
    if not job.planned_s or declared.after(job.planned_s - 1) == job.planned_s:
        return declared
    has_run = (yield from last_processed_id(texts, consumer)) == _id_of(job.planned_s)
    return declared.replacing(None, since_s) if has_run else declared


def _id_of(planned_s: int) -> str:
    return f"{datetime.fromtimestamp(planned_s, UTC):%Y-%m-%dT%H:%M:%SZ}"


def _park_job_run(config: ConsumerRuntime, planned: datetime) -> Steps[None]:
    inbox = config.store.inbox
    planned_s = int(planned.timestamp())
    envelope = {"id": _id_of(planned_s), "source": config.group, "type": describe(JobRun).type}
    headers = [(f"ce_{name}", value.encode()) for name, value in envelope.items()]
    record = Record(RecordPosition(JOB.topic, 0, planned_s), None, encode(JobRun(planned)), headers, planned_s * 1000)
    delivery = read(config.consumer, record)
    entry = NewInboxEntry(*delivery.name, delivery.hash)
    yield from inbox.admit(config.number, [entry], lock_timeout_ms=None, lease_s=config.lease_s)
    stored = delivery.to_stored(reason="planned", error="", fingerprint="")._replace(queue=_JOB_RUNS_KEY)
    yield from inbox.park(config.number, [stored], [BlockedKey(_JOB_RUNS_KEY, KeyBlockReason.RETRYING.value, 0.0)])
