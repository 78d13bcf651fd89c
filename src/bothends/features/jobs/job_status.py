"""Reads the progress of a scheduled job, for ``status`` and ``health``."""

from __future__ import annotations

from bothends.admin.status_types import JobStatus
from bothends.core.schedule import JobSchedule
from bothends.features.jobs.planning import schedule_in_force
from bothends.stores.common.sequences import EntityVersionSteps
from bothends.stores.consumers import by_name, recorded
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import consumer_counts
from bothends.stores.steps import Steps


def job_status(admin: AdminSteps, name: str, schedule: JobSchedule) -> Steps[JobStatus]:
    """Returns the planned times of a job's last successful run, of its unfinished run, and of its next run."""
    row = by_name((yield from recorded(admin.table)), name)
    number = 0 if row is None else row.id
    job = yield from EntityVersionSteps(admin).job(number)
    last_s, now_s = job.planned_s, job.now_s
    last_success = yield from consumer_counts.last_processed_id(admin, number)
    open_run, error = (yield from consumer_counts.first_parked(admin, number)) or (None, "")
    next_s = (yield from schedule_in_force(admin, number, schedule, job, now_s)).after(last_s or now_s)
    return {
        "schedule": schedule.text,
        "last_success": last_success,
        "open": open_run,
        "error": error,
        "next": schedule.local(next_s).isoformat(),
        "late_s": max(0, now_s - next_s),
        "clock_back_s": max(0, last_s - now_s),
        "next_in_s": max(0, next_s - now_s),
    }
