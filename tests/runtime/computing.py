"""An application in which one handler holds the interpreter's lock while others wait. ``HOLDING`` is a ``Holding`` as JSON.

A message's id says what its handler does: ``holds`` waits for the file ``go`` and then holds the lock; ``retried`` fails once;
all but ``holds`` and ``quick`` wait for the file ``others_wait_for``.
"""

import asyncio
import ctypes
import json
import os
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from bothends import Retry, Service, event

EFFECT = "insert into effects values (%s, %s, %s)"


class Holding(NamedTuple):
    seconds: int
    timeout_s: float
    """Of the consumer whose handler holds the lock."""
    holder: str = "plain"
    others_timeout_s: float = 3600.0
    once: bool = False
    """Whether a second run holds nothing."""
    others_wait_for: str = "held"
    """A file. The holder makes ``held`` when it has let the lock go."""


@event("task.given", key="id")
@dataclass(frozen=True)
class Task:
    id: str


def password() -> str:
    note("password", "asked")
    return "any"


def note(consumer: str, what: str) -> None:
    with Path("notes").open("a") as notes:
        notes.write(f"{consumer} {what} {os.getpid()}\n")


def must_wait(task: Task) -> bool:
    return not task.id.startswith("quick") and not Path("go" if task.id == "holds" else given.others_wait_for).exists()


def begin(consumer: str, task: Task, ctx: Any) -> None:
    if task.id == "retried" and ctx.attempt == 1:
        raise ConnectionError
    note(consumer, task.id)


def hold(task: Task) -> None:
    if task.id == "holds" and not (given.once and Path("holding").exists()):
        Path("holding").touch()
        ctypes.PyDLL(None).sleep(given.seconds)
        Path("held").touch()


def plain(task: Task, ctx: Any) -> None:
    begin("plain", task, ctx)
    ctx.connection.execute(EFFECT, ["plain", task.id, ctx.attempt])
    while must_wait(task):
        time.sleep(0.01)
    hold(task)


async def coroutine(task: Task, ctx: Any) -> None:
    begin("coroutine", task, ctx)
    await ctx.connection.execute(EFFECT, ["coroutine", task.id, ctx.attempt])
    while must_wait(task):  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    hold(task)


def calling(task: Task, ctx: Any) -> None:
    def call(key: str) -> str:
        while must_wait(task):
            time.sleep(0.01)
        return key

    begin("calling", task, ctx)
    ctx.once("call", call, result=str, if_unknown="repeat")
    ctx.begin().execute(EFFECT, ["calling", task.id, ctx.attempt])


async def awaiting(task: Task, ctx: Any) -> None:
    async def call(key: str) -> str:
        while must_wait(task):  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        return key

    begin("awaiting", task, ctx)
    await ctx.once("call", call, result=str, if_unknown="repeat")
    await (await ctx.begin()).execute(EFFECT, ["awaiting", task.id, ctx.attempt])


given = Holding(*json.loads(os.environ.get("HOLDING", "[0, 1]")))
service = Service("shop")
for handler in (plain, coroutine, calling, awaiting):
    name = handler.__name__
    timeout_s = given.timeout_s if name == given.holder else given.others_timeout_s
    consumer = service.consumer(name, topic=name, timeout_s=timeout_s, retry=Retry(attempts=2, first_s=0.01, crashes=1))
    consumer.handle(Task, effects=handler in (calling, awaiting))(handler)
