"""Finds lines that do not move. Waiting for a limit is no finding by itself."""

from __future__ import annotations

from bothends.admin.hooks import Problem
from bothends.admin.status_types import ConsumerStatus
from bothends.core.display import amount

__all__ = ["find_stuck_lines"]


def find_stuck_lines(status: ConsumerStatus) -> list[Problem]:
    """A consumer without a worker has a finding of its own."""
    return [
        Problem(
            what=f"{amount(wait['keys'], 'key waits', 'keys wait')} for the limit {wait['limit']}, and a run is overdue",
            fix="see that its workers are of a release that knows limits, and in `bothends running` whether they are all busy",
            kind="limit_stuck",
            since_s=wait["stuck_s"],
            subject=wait["limit"],
        )
        for wait in status.get("limits", ())
        if wait["stuck_s"] is not None and status["worker_alive"]
    ]
