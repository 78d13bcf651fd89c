"""Parks the next run of a job when its time has come. From there on the run is a message like any other (ADR 38)."""

from __future__ import annotations

from datetime import UTC, datetime

from bothends.codecs.json import encode
from bothends.core.states import KeyState
from bothends.events import describe
from bothends.handling.transactions.consumer_config import ConsumerConfig
from bothends.handling.transactions.delivery import read
from bothends.jobs import JobRun
from bothends.message import Record, RecordPosition
from bothends.stores.common.sequences import JOB
from bothends.stores.connection import Connection
from bothends.stores.inbox_types import Entry
from bothends.stores.rows import BlockedKey, OrderingKey
from bothends.stores.steps import Steps, run
from bothends.telemetry import logs

__all__ = ["plan"]

_JOB_RUNS_KEY = OrderingKey(JOB.topic, False, JOB.key.encode())
"""All runs of a job wait under this key, so its lease lets one worker at a time run them."""
_log = logs.get("worker")


def plan(config: ConsumerConfig, connection: Connection, now_s: int | None = None) -> None:
    """Plans at most one run, and none while another one is open. A test's ``now_s`` replaces the database's clock."""
    schedule = config.consumer.schedule
    inbox = config.store.inbox
    sequences = config.store.sequences
    assert schedule is not None
    last_s, is_open, database_s = run(sequences.job(config.number), connection)
    now_s = database_s if now_s is None else now_s
    if last_s and (is_open or schedule.after(last_s) > now_s):
        return
    planned_s = schedule.due(last_s, now_s) if last_s else None
    connection.begin()
    try:
        admitted = run(inbox.admit(config.number, (), lock_timeout_ms=None, lease_s=config.lease_s), connection)
        if run(sequences.lock(config.number, [JOB]), connection)[JOB] != last_s:
            return  # another worker was faster
        if planned_s is not None:
            run(_park_job_run(config, schedule.local(planned_s)), connection)
        run(sequences.advance(config.number, {JOB: planned_s or now_s}), connection)
        run(inbox.check_commit(None, admitted.transaction, last=True), connection)
        connection.commit()
    finally:
        connection.rollback()
    if last_s and (first_s := schedule.after(last_s)) != planned_s:
        _log.warning(
            "job_runs_missed",
            consumer=config.consumer.name,
            since=schedule.local(first_s).isoformat(),
            effect="they are skipped" if planned_s is None else "only the latest one runs",
        )


def _park_job_run(config: ConsumerConfig, planned: datetime) -> Steps[None]:
    inbox = config.store.inbox
    planned_s = int(planned.timestamp())
    envelope = {"id": f"{planned.astimezone(UTC):%Y-%m-%dT%H:%M:%SZ}", "source": config.group, "type": describe(JobRun).type}
    delivery = read(
        config.consumer,
        Record(
            RecordPosition(JOB.topic, 0, planned_s),
            None,
            encode(JobRun(planned)),
            [(f"ce_{name}", value.encode()) for name, value in envelope.items()],
            planned_s * 1000,
        ),
    )
    yield from inbox.admit(config.number, [Entry(*delivery.name, delivery.hash)], lock_timeout_ms=None, lease_s=config.lease_s)
    stored = delivery.to_stored(reason="planned", error="", fingerprint="")._replace(queue=_JOB_RUNS_KEY)
    yield from inbox.park(config.number, [stored], [BlockedKey(_JOB_RUNS_KEY, KeyState.RETRYING.value, 0.0)])
