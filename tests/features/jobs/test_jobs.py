"""Each planned time of a job takes effect once, whichever workers live and die."""

from __future__ import annotations

import signal
import subprocess
import sys
import threading
from contextlib import closing
from datetime import datetime, timedelta
from typing import Any

import pytest

from bothends import JobRun, Retry
from bothends.admin.health import of_consumer
from bothends.admin.status import consumer_status
from bothends.brokers import open_broker
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.redrive import redrive
from bothends.features.jobs.planning import plan
from bothends.features.jobs.status_hooks import PeriodicJobStatusHooks, job_status
from bothends.stores.common.sequences import JOB, EntityVersionSteps
from bothends.stores.consumers import by_name, recorded
from bothends.testing import Harness
from tests.engine.worker.conftest import Booked, Desk
from tests.engine.worker.working import working
from tests.waiting import HANG_S, until

HOUR = timedelta(hours=1)
DYING = """
import datetime, os, signal, sys, threading
from bothends import Service
from bothends.brokers import open_broker
from bothends.stores import open_store
from bothends.engine.worker import Worker
from bothends.features import wiring

service = Service(sys.argv[2])

@service.job("tick", every=datetime.timedelta(seconds=1), missed="all")
def tick(run, ctx):
    ctx.connection.execute(f"insert into log (consumer, id) values ('{service.name}', '{ctx.message.id}')")
    os.kill(os.getpid(), signal.SIGKILL)

worker = Worker(service.consumers["tick"], open_store(sys.argv[1]), open_broker("memory://"), features=wiring)
worker.run(threading.Event(), threading.Event())
"""


def declare(desk: Desk, function: Any, **options: Any) -> None:
    desk.service.consumers.clear()
    desk.service.job("tick", **{"every": HOUR} | options)(function)
    desk.consumer = desk.service.consumers["tick"]


def plan_at(desk: Desk, *hours: int) -> None:
    for hour in hours:
        plan(desk.config, desk.connection, hour * 3600)


def hours(desk: Desk) -> list[int]:
    return [datetime.fromisoformat(id).hour for id in desk.effects()]


def findings(desk: Desk) -> str:
    admin, job = desk.store.admin, desk.consumer
    assert job.schedule is not None
    [row] = [row for row in desk.run(consumer_status(admin)) if row["consumer"] == job.name]
    status = row | {"worker_alive": True, "job": desk.run(job_status(admin, job.name, job.schedule))}
    return str(of_consumer(status, PeriodicJobStatusHooks().problems(status)))


def test_two_workers_take_over_from_a_killed_one(desk: Desk) -> None:
    alone, overlaps = threading.Lock(), []

    def tick(run: JobRun, ctx: Any) -> None:
        overlaps.append(alone.locked())
        with alone:
            ctx.begin()
            desk.note(ctx)

    declare(desk, tick, every=timedelta(seconds=1), missed="all", effects=True)
    plan_at(desk, 1)
    died = subprocess.run([sys.executable, "-c", DYING, desk.store.url, desk.service.name], check=False, timeout=HANG_S)
    assert (died.returncode, desk.effects()) == (-signal.SIGKILL, [])
    desk.forward(10.0)
    with closing(open_broker("memory://")) as broker, working(desk, broker), working(desk, broker):
        until(lambda: len(desk.effects()) >= 10)
    assert desk.effects()[:10] == [f"1970-01-01T01:00:{second:02}Z" for second in range(1, 11)]
    assert not any(overlaps)


def test_a_parked_message_that_ended_its_process_is_a_suspect(desk: Desk) -> None:
    """Otherwise a run that needs too much memory would end each worker, for ever."""
    declare(desk, lambda run: None)
    plan_at(desk, 1, 2)
    inbox, number = desk.store.inbox, desk.config.number
    marker = desk.run(inbox.mark_start(number, "died", f'[["{desk.consumer.name}", "1970-01-01T02:00:00Z"]]'))
    assert [run.id for run in desk.run(inbox.open_runs(number, "next"))] == [marker]


def test_a_failing_run_delays_the_next_until_it_is_dead_and_can_be_redriven(desk: Desk) -> None:
    errors = [OSError(), OSError()]

    def tick(run: JobRun, ctx: Any) -> None:
        desk.note(ctx)
        if errors:
            raise errors.pop()

    declare(desk, tick, retry=Retry(attempts=2))
    plan_at(desk, 1, 2)
    desk.retry_keys()
    plan_at(desk, 3, 4)
    assert "late: the run of 1970-01-01T02:00:00Z has not finished" in findings(desk)
    assert desk.retry_keys() == [("1970-01-01T02:00:00Z", "dead")]
    assert "1 dead letter" in findings(desk)
    plan_at(desk, 4)
    desk.retry_keys()
    desk.run(redrive(desk.store.admin, desk.rows("id", "dead_letters")[0][0], AuditActor("anna", "mended")))
    desk.retry_keys()
    assert hours(desk) == [4, 2]


def release(desk: Desk, *at_hours: float, **options: Any) -> None:
    """Starts a worker with this schedule at the first of the hours, and lets it do all that is due at each."""
    declare(desk, lambda run, ctx: desk.note(ctx), **{"every": None} | options)
    for hour in at_hours:
        while True:
            plan(desk.config, desk.connection, int(hour * 3600), started_s=int(at_hours[0] * 3600))
            if not desk.retry_keys():
                break


def hours_since_1970(desk: Desk) -> list[float]:
    return [datetime.fromisoformat(id).timestamp() / 3600 for id in desk.effects()]


@pytest.mark.slow
def test_a_changed_schedule_holds_from_its_start_and_so_does_a_rollback(desk: Desk) -> None:
    release(desk, 1, 13, cron="0 13 * * *")
    release(desk, 24 + 12, 24 + 13, 24 + 16, cron="0 16 * * *")
    release(desk, 48 + 12, 48 + 14, cron="0 16 * * *", timezone="Europe/Helsinki")
    release(desk, 72 + 12, 72 + 16, cron="0 16 * * *")
    assert hours_since_1970(desk) == [13, 24 + 16, 48 + 14, 72 + 16]


@pytest.mark.slow
@pytest.mark.parametrize(("missed", "expected"), [("all", [10, 20, 30, 35, 36]), ("latest", [10, 30, 36]), ("skip", [10, 36])])
def test_runs_that_the_earlier_schedule_has_missed_are_still_owed(desk: Desk, missed: str, expected: list[int]) -> None:
    release(desk, 1, 10, every=10 * HOUR, missed=missed)
    release(desk, 34.5, 36, every=HOUR, missed=missed)
    assert hours_since_1970(desk) == expected


@pytest.mark.slow
def test_a_more_frequent_earlier_schedule_is_caught_up_at_the_pace_of_the_new_one(desk: Desk, caplog: Any) -> None:
    release(desk, 1, 2, every=HOUR, missed="all")
    release(desk, 24 + 18.5, 48 + 13, cron="0 13 * * *", missed="all")
    assert hours_since_1970(desk) == [2, 13, 24 + 13, 24 + 18, 48 + 13]
    assert "job_runs_missed" in caplog.text


@pytest.mark.slow
def test_workers_with_two_schedules_take_no_runs_from_each_other(desk: Desk) -> None:
    """The old worker restarts during the deployment, and then stops for good. Later the new one is away at its time."""
    old, new = "0 13 * * *", "0 16 * * *"
    release(desk, 1, 13, cron=old)
    release(desk, 24 + 10, cron=new)
    release(desk, 24 + 11, cron=old)
    declare(desk, lambda run, ctx: desk.note(ctx), every=None, cron=new)
    assert plan(desk.config, desk.connection, (24 + 12) * 3600, started_s=(24 + 10) * 3600)
    release(desk, 24 + 17, cron=new)
    assert hours_since_1970(desk) == [13, 24 + 16]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "cron", "expected"),
    [((1, 13), "0 16 * * *", [13]), ((1, 13), "0 13 * * *", [13, 37]), ((14,), "0 13 * * *", [37])],
    ids=["changed", "unchanged", "before its first run"],
)
def test_a_schedule_that_was_not_recorded_is_judged_by_its_last_run(
    desk: Desk, monkeypatch: pytest.MonkeyPatch, before: tuple[int, ...], cron: str, expected: list[int]
) -> None:
    release(desk, 0.5, cron="0 16 * * *")  # before a rollback
    with monkeypatch.context() as as_in_0_3_0:
        as_in_0_3_0.setattr(EntityVersionSteps, "advance_job", lambda self, number, at_s, _: self.advance(number, {JOB: at_s}))
        release(desk, *before, cron="0 13 * * *")
    release(desk, 24 + 14, cron=cron)
    assert hours_since_1970(desk) == expected


def test_a_clock_that_is_set_back_repeats_nothing(desk: Desk) -> None:
    declare(desk, lambda run, ctx: desk.note(ctx))
    for hour in (1, 2, 3, 1, 2, 3, 4):
        plan_at(desk, hour)
        desk.retry_keys()
    assert hours(desk) == [2, 3, 4]
    plan_at(desk, 10**7)
    assert "clock went back" in findings(desk)


@pytest.mark.parametrize(("missed", "runs"), [("latest", 1), ("all", 3)])
def test_the_harness_runs_a_coroutine_when_it_advances(desk: Desk, missed: str, runs: int) -> None:
    async def tick(run: JobRun, ctx: Any) -> None:
        ctx.emit(Booked(desk.service.name))

    declare(desk, tick, missed=missed)
    with Harness(desk.service, database=desk.store.url, deliver_twice=True) as h:
        assert h.settle().published(Booked) == []
        assert h.advance(3 * HOUR).settle().published(Booked) == [Booked(desk.service.name)] * runs


def test_a_renamed_job_keeps_the_group_from_which_idempotency_keys_are_derived(desk: Desk) -> None:
    old, new = f"{desk.service.name}.tick", f"{desk.service.name}.tock"
    for name in (old, new, new):
        registered = desk.run(
            desk.store.inbox.register(
                name=name,
                service=desk.service.name,
                owner="",
                start_at="earliest",
                topics=(),
                find=lambda rows: by_name(rows, new, old),
            )
        )
        assert registered.group == old
    assert by_name(desk.run(recorded(desk.store.admin.table)), old) is not None
