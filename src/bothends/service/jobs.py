"""Defines the event that a job's function gets."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from bothends.base.events import event


@event("bothends.job")
@dataclass(frozen=True)
class JobRun:
    """One run of a job. ``planned`` is the time for which it was planned, with the offset of the job's time zone. It stays
    the same through retries and redrives."""

    planned: datetime
