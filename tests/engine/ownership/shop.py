"""An application under ``bothends.running``, whose handlers do what their message says. It uses only what each release has.

``python -m tests.engine.ownership.shop OPTIONS`` runs it in the current folder; OPTIONS is JSON with the fields of ``Options``.
The process answers each line of its input with ``service.problems()``, and stops at the end of the input.
"""

import asyncio
import contextlib
import json
import os
import signal
import sys
import time
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any, NamedTuple

from bothends import Retry, Service, command, event, running
from bothends.telemetry import logs
from tests.waiting import HANG_S

EFFECT = "insert into effects values (%s, %s)"
LOCK = "select from stock where id = %s for update"
IMPATIENCE = "set local idle_in_transaction_session_timeout = 1"
SLEEP = "select pg_sleep(3600)"


class Options(NamedTuple):
    consumers: list[str]
    """Of ``sync``, ``async``, ``asking``, ``answering`` and ``job``."""
    relay: bool = False
    attempts: int = 1
    timeout_s: float = 3600.0


@event("task.given", key="id")
@dataclass(frozen=True)
class Task:
    id: str
    does: str


@command("price.asked", topic="answering")
@dataclass(frozen=True)
class AskPrice:
    id: str


@event("price.told")
@dataclass(frozen=True)
class Price:
    cents: int


class Unreadable(Exception):
    def __str__(self) -> str:
        raise RuntimeError


def note(what: str, id: str) -> None:
    with Path("notes").open("a") as notes:
        notes.write(f"{what} {id}\n")


def wait_at_gate(id: str) -> None:
    while not Path(f"gate-{id}").exists():
        time.sleep(0.01)


def is_cut_short(task: Task) -> bool:
    return task.does == "wait for the backstop" and not Path(f"gate-{task.id}").exists()


def act(task: Task) -> None:
    """Does the part of a task that needs no database."""
    note("began", task.id)
    if task.does.startswith("wait"):
        wait_at_gate(task.id)
    elif task.does == "ignore the interrupt":
        with contextlib.suppress(BaseException):
            wait_at_gate(task.id)
        wait_at_gate(task.id)
    elif task.does == "freeze":
        signal.raise_signal(signal.SIGSTOP)  # stops this very thread at once; after os.kill it may run on for a while
    elif task.does == "raise a huge text":
        raise ValueError("x\0\ud800👅" * 1_500_000)
    elif task.does == "fail slowly":
        time.sleep(1.2)  # longer than the turn of a key that is retried
        raise ConnectionError
    elif task.does == "raise no text":
        raise Unreadable
    note("ended", task.id)


def handle(task: Task, ctx: Any) -> None:
    ctx.connection.execute(LOCK, [task.id])
    ctx.connection.execute(EFFECT, [task.id, ctx.attempt])
    if is_cut_short(task):
        ctx.connection.execute(IMPATIENCE)
    act(task)
    if task.does == "sleep in the database":
        ctx.connection.execute(SLEEP)


async def handle_async(task: Task, ctx: Any) -> None:
    await ctx.connection.execute(LOCK, [task.id])
    await ctx.connection.execute(EFFECT, [task.id, ctx.attempt])
    if is_cut_short(task):
        await ctx.connection.execute(IMPATIENCE)
    await asyncio.to_thread(act, task)
    if task.does == "sleep in the database":
        await ctx.connection.execute(SLEEP)


def declare(options: Options) -> Service:
    service = Service("shop", replies="shop.replies" if "asking" in options.consumers else None)
    retry = Retry(attempts=options.attempts, crashes=1, first_s=0.01)

    def ask(task: Task, ctx: Any) -> None:
        service.ask(AskPrice(task.id), reply=Price, timeout_s=HANG_S, id=f"{task.id}-{os.getpid()}")
        act(task)
        ctx.begin()
        ctx.connection.execute(EFFECT, [task.id, ctx.attempt])

    for name, handler in {"sync": handle, "async": handle_async, "asking": ask}.items():
        if name in options.consumers:
            consumer = service.consumer(name, topic=name, retry=retry, timeout_s=options.timeout_s, batch_max=1)
            consumer.handle(Task, effects=handler is ask)(handler)
    if "answering" in options.consumers:
        service.consumer("answering").handle(AskPrice)(lambda _, ctx: ctx.reply(Price(7)))
    if "job" in options.consumers:
        service.job("job", every=timedelta(seconds=1), retry=retry)(lambda _, ctx: handle(Task("job", "wait"), ctx))
    return service


async def main(options: Options) -> None:
    logs.setup("text", "info")
    service = declare(options)
    async with running(service, relay=options.relay, workers=bool(options.consumers)):
        while await asyncio.to_thread(sys.stdin.readline):
            print(json.dumps(service.problems()), flush=True)


if __name__ == "__main__":
    asyncio.run(main(Options(**json.loads(sys.argv[1]))))
