"""The application of ``computing.py``, with coroutines that no timeout ends. A run is overdue after a second, not a minute."""

import asyncio
import contextlib
import subprocess
import threading
from pathlib import Path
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


def export() -> None:
    program = subprocess.Popen(["sleep", "600"])
    with Path("programs").open("a") as programs:
        print(program.pid, file=programs)
    program.wait()


@service.consumer("exports", topic="exports", timeout_s=2, retry=Retry(attempts=2, first_s=0)).handle(Task, effects=True)
async def exports(task: Task, ctx: Any) -> None:
    begin("exports", task, ctx)
    if task.id == "once":
        await ctx.once("export", lambda key: asyncio.to_thread(export), result=bool)
    elif ctx.attempt == 1:
        await asyncio.to_thread(export)
