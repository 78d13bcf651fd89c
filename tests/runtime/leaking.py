"""The application of ``computing.py``, with consumers that leak, have no inbox, hang, or leave a thread behind."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from bothends import Retry
from tests.runtime.computing import EFFECT, Task, begin, must_wait, service

LEAK_MB = 200
kept: list[bytes] = []


def run(consumer: str, task: Task, ctx: Any) -> None:
    begin(consumer, task, ctx)
    ctx.connection.execute(EFFECT, [consumer, task.id, ctx.attempt])
    while must_wait(task):
        threading.Event().wait(0.01)


@service.consumer("single", topic=os.environ.get("SINGLE", "single"), concurrency=1, batch_max=1).handle(Task)
def single(task: Task, ctx: Any) -> None:
    if task.id == "quick-leak":
        kept.append(b"x" * (LEAK_MB * 1024**2))
    if task.id == "quick-thread":
        threading.Thread(target=threading.Event().wait, daemon=False).start()
    run("single", task, ctx)


@service.consumer("bare", topic="bare", inbox=False, timeout_s=3600).handle(Task)
def bare(task: Task, ctx: Any) -> None:
    run("bare", task, ctx)


@service.consumer("hanging", topic="hanging", timeout_s=0.5, retry=Retry(attempts=2, first_s=0)).handle(Task, effects=True)
def hanging(task: Task, ctx: Any) -> None:
    begin("hanging", task, ctx)
    ThreadPoolExecutor().submit(threading.Event().wait).result()
