"""Finds wait queues of limits that make no progress. Waiting for a limit is not a problem by itself."""

from __future__ import annotations

from bothends.admin.hooks import ConsumerHealthProblem
from bothends.admin.status_types import ConsumerStatus
from bothends.core.display import amount


def find_stuck_wait_queues(status: ConsumerStatus) -> list[ConsumerHealthProblem]:
    """Returns a problem for each limit whose wait queue is stuck. Returns none for a consumer without a live worker, which has
    a finding of its own."""
    return [
        ConsumerHealthProblem(
            what=f"{amount(wait['keys'], 'key waits', 'keys wait')} for the limit {wait['limit']}, and a run is overdue",
            fix="see that its workers are of a release that knows limits, and in `bothends running` whether they are all busy",
            kind="limit_stuck",
            since_s=wait["stuck_s"],
            subject=wait["limit"],
        )
        for wait in status.get("limits", ())
        if wait["stuck_s"] is not None and status["worker_alive"]
    ]
