"""The application of ``computing.py``, with coroutines that no timeout ends. A run is overdue after a second, not a minute."""

import asyncio
import contextlib
import threading
from typing import Any

from bothends import Retry
from bothends.engine.worker import maintenance, overdue_runs
from tests.runtime.computing import Task, begin, service

overdue_runs.STALLED_S = 1.0
maintenance._STALL_S = 1.0


@service.consumer("endless", topic="endless", timeout_s=0.5, retry=Retry(crashes=1)).handle(Task)
async def endless(task: Task, ctx: Any) -> None:
    begin("endless", task, ctx)
    if task.id == "blocks":
        threading.Event().wait()
    while True:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
