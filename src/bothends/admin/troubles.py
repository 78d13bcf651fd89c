"""Determines which of the problems that workers and relays have reported still apply, from their stored reports and their start
markers."""

from collections.abc import Collection, Sequence

from bothends.admin.status_types import Finding, TroubleStatus
from bothends.errors import hint
from bothends.stores.consumers import WORKER_GONE_S
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import start_markers
from bothends.stores.steps import Steps
from bothends.stores.troubles import HealthProblem, StoredHealthProblem

_OUTLIVED_S = 60.0
"""A problem that stopped a process counts as solved once other processes have run for this many seconds after it. This is
needed because a worker that is killed does not clear reports."""
RECENT_S = 600.0
"""Seconds for which a worker start or a start marker counts as evidence of crashes. After that, an operator may have skipped
the message."""
STARTS_MIN = 3
"""This many worker starts without progress indicate a crash loop, and not a deployment."""


def as_json(trouble: HealthProblem) -> TroubleStatus:
    return {"kind": trouble.kind, "what": trouble.what, "fix": trouble.fix}


def as_finding(problem: HealthProblem) -> Finding:
    """Returns a problem's JSON form. Commands in ``fix`` are rewritten to the form in which the user's project runs them."""
    return {
        "where": problem.where,
        "what": problem.what,
        "fix": hint(problem.fix),
        "kind": problem.kind,
        "since_s": problem.since_s,
        "owner": problem.owner,
        "runbook": problem.runbook,
    }


def present(noted: Sequence[StoredHealthProblem], places: Collection[str], seen_age_s: float | None) -> list[TroubleStatus]:
    """Returns the latest reported problem of each kind that still applies to the consumers or outboxes in ``places``.
    ``seen_age_s`` is the time since one of their workers or relays was last alive."""
    by_kind: dict[str, TroubleStatus] = {}
    for report in noted:
        outlived = seen_age_s is not None and report.age_s - seen_age_s > _OUTLIVED_S
        if report.place in places and (report.age_s <= WORKER_GONE_S if report.reporter else not outlived):
            by_kind.setdefault(report.trouble.kind, as_json(report.trouble))
    return list(by_kind.values())


def series(ages_s: Sequence[float], patience_s: float) -> list[float]:
    """Returns the ages of the latest worker starts that followed each other closely, the latest first. The gaps may be up to
    ``patience_s`` plus ``RECENT_S``: a worker that lives for longer than ``patience_s`` reports by itself that it is stuck, and
    a supervisor may wait for minutes before a restart."""
    starts: list[float] = []
    for age_s in sorted(ages_s):
        if starts and age_s - starts[-1] > patience_s + RECENT_S:
            break
        starts.append(age_s)
    return starts


def crashes(admin: AdminSteps, consumer: int) -> Steps[list[TroubleStatus]]:
    """Returns a problem report if processes have died at least twice while handling a message that is still not done."""
    if not (yield from start_markers.is_crashing(admin, consumer, RECENT_S)):
        return []
    trouble = HealthProblem(
        "crashing",
        "the worker process has crashed repeatedly while handling the same message",
        "look for `child_died` in the log output, and check for a memory limit; if the crashes continue, the message "
        "becomes a dead letter",
    )
    return [as_json(trouble)]
