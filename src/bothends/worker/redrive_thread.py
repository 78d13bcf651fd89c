"""Executes redrive jobs on a separate thread, so they never delay leases. The thread exists only while a job does."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from typing import Any

from bothends.core.thread_context import empty_context
from bothends.repairs.redrive_jobs import due, follow, take_over
from bothends.stores.common.hosts import Connect
from bothends.stores.connection import Connection
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import run
from bothends.stores.transactions import in_transaction
from bothends.telemetry import logs

__all__ = ["RedriveThread"]

_PATIENCE_S = 1.5
"""Seconds without progress after which a job is left alone until it is due again."""
_JOBS_MAX = 10
_log = logs.get("worker")


class RedriveThread:
    def __init__(self, admin: AdminSteps, connect: Connect, stopping: threading.Event) -> None:
        self._admin = admin
        self._connect = connect
        self._stopping = stopping
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        """Starts the thread, unless it runs. Call it when a job is due."""
        if self._thread is None or not self._thread.is_alive():
            self._thread = threading.Thread(target=self._run, name="bothends-redrive", daemon=True, **empty_context())
            self._thread.start()

    def join(self, timeout_s: float) -> None:
        if self._thread is not None:
            self._thread.join(timeout_s)

    def _run(self) -> None:
        try:
            with closing(self._connect(name="bothends redrive")) as connection:
                self._advance_due_jobs(connection)
        except Exception as error:
            _log.warning("redrive_interrupted", error=error, effect="a worker resumes the redrive job in a few seconds")

    def _advance_due_jobs(self, connection: Connection) -> None:
        """Gives each job one batch in turn."""
        admin = self._admin
        mine: dict[int, Iterator[Any]] = {}
        while not self._stopping.is_set():
            for number in run(due(admin), connection)[: _JOBS_MAX - len(mine)]:
                if in_transaction(connection, partial(take_over, admin, number)):
                    mine.setdefault(number, follow(connection, admin, number, patience_s=_PATIENCE_S))
            mine = {number: batches for number, batches in mine.items() if next(batches, None)}
            if not mine:
                return
