"""Defines the event that a job's function gets."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from bothends.base.events import event


@event("bothends.job")
@dataclass(frozen=True)
class JobRun:
    """One run of a scheduled job. ``planned`` is the time for which the run was scheduled, with the UTC offset of the job's
    time zone. The value stays the same when the run is retried or redriven."""

    planned: datetime
