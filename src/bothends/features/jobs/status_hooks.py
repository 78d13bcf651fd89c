"""Adds the progress of a scheduled job to the status, with the findings that follow."""

from bothends.admin.console import AdminDatabase
from bothends.admin.hooks import StatusHooks
from bothends.admin.status_types import ConsumerStatus, JobStatus, OptionalFields
from bothends.core.schedule import LATE_S, JobSchedule
from bothends.features.jobs.planning import schedule_in_force
from bothends.service import Consumer
from bothends.stores.common.sequences import EntityVersionSteps
from bothends.stores.consumers import by_name, recorded
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import consumer_counts
from bothends.stores.steps import Steps
from bothends.stores.troubles import HealthProblem


class PeriodicJobStatusHooks(StatusHooks):
    def declared_fields(self, name: str, database: AdminDatabase, declared: Consumer) -> OptionalFields:
        if declared.schedule is None:
            return {}
        return {"job": database.ask(job_status(database.store.admin, name, declared.schedule))}

    def problems(self, consumer: ConsumerStatus) -> list[HealthProblem]:
        """Finds a job that does not run at its planned times."""
        if (job := consumer.get("job")) is None:
            return []
        # Between two runs, the workers may be scaled to zero. A job's schedule begins at its first start.
        is_due = consumer["due"] or (job["next_in_s"] == 0 and not job["open"]) or consumer["worker_seen_age_s"] is None
        if is_due and not consumer["worker_alive"]:
            what = f"no worker runs this job, which is due at {job['next']}"
            fix = "start `bothends work`"
            return [HealthProblem("no_worker", what, fix, consumer["worker_seen_age_s"])]
        if job["clock_back_s"] > LATE_S:
            what = f"the database's clock went back, so the job waits until {job['next']}"
            fix = "correct the clock; if the clock is already correct, wait, or give the job a new name"
            return [HealthProblem("clock_back", what, fix)]
        if job["late_s"] > LATE_S and not consumer["paused"]:
            why = f": the run of {job['open']} has not finished" if job["open"] else ""
            what = f"the job is {job['late_s']} s late{why}"
            fix = "see `bothends status` and the worker's log"
            return [HealthProblem("job_late", what, fix, job["late_s"])]
        return []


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
