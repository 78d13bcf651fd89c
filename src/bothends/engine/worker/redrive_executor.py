"""Executes redrive jobs. The maintenance thread starts a separate thread for this, so that they never delay leases."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from typing import Any

from bothends.engine.repairs.redrive_jobs import due, follow, take_over
from bothends.stores.common.hosts import ConnectionFactory
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import run
from bothends.stores.transactions import in_transaction
from bothends.telemetry import logs

_PATIENCE_S = 1.5
"""Seconds without progress after which a job is left alone until it is due again."""
_JOBS_MAX = 10
_log = logs.get("worker")


def execute_redrive_jobs(admin: AdminSteps, connect: ConnectionFactory, stopping: threading.Event) -> None:
    """Executes the due redrive jobs, one batch of each in turn, until none is left."""
    jobs: dict[int, Iterator[Any]] = {}
    try:
        with closing(connect(name="bothends redrive")) as connection:
            while not stopping.is_set():
                for number in run(due(admin), connection)[: _JOBS_MAX - len(jobs)]:
                    if in_transaction(connection, partial(take_over, admin, number)):
                        jobs.setdefault(number, follow(connection, admin, number, patience_s=_PATIENCE_S))
                jobs = {number: batches for number, batches in jobs.items() if next(batches, None)}
                if not jobs:
                    return
    except Exception as error:
        _log.warning("redrive_interrupted", error=error, effect="a worker resumes the redrive job in a few seconds")
