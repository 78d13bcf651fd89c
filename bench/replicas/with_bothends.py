"""bothends: the application of `bothends work`. It uses only public names, so that older commits run it too.

``add FIRST COUNT [RATE]`` gives each consumer so many events. With a rate it prints when each COMMIT returned.
``add-singly FIRST COUNT TRAFFIC`` gives them one at a time.
"""

from __future__ import annotations

import json
import sys
import time
from dataclasses import dataclass
from functools import partial
from typing import Any

import psycopg

from bench.replicas.shape import INSERT, database, given, note, single_messages, wait_outside
from bothends import Service, event

shape = given()


@event("task.given", key="id")
@dataclass(frozen=True)
class Task:
    id: int


def transaction(consumer: int, task: Task, ctx: Any) -> None:
    began = time.monotonic()
    if shape.wait_s:
        note("began", consumer, task.id)
        ctx.connection.execute("select 1")
        time.sleep(shape.wait_s)
        note("ended", consumer, task.id)
    ctx.connection.execute(INSERT, [consumer, task.id, began])


async def call(consumer: int, task: Task, ctx: Any) -> None:
    async def outside(key: str) -> float:
        return await wait_outside(consumer, task.id, shape.wait_s)

    began = await ctx.once("call", outside, result=float, if_unknown="repeat")
    await (await ctx.begin()).execute(INSERT, [consumer, task.id, began])


service = Service(f"{shape.prefix}shop")
for number in range(shape.consumers):
    declared = service.consumer(f"c{number}", topic=shape.topics[number % len(shape.topics)], concurrency=shape.concurrency)
    declared.handle(Task, effects=shape.handler == "call")(partial(globals()[shape.handler], number))


def add(first: int, count: int, rate: int = 0) -> None:
    ids, committed = range(first, first + count), []
    with psycopg.connect(database()) as connection:
        start = time.monotonic()
        for some in [[id] for id in ids] if rate else [list(ids)]:
            if rate:
                time.sleep(max(0.0, start + len(committed) / rate - time.monotonic()))
            service.outbox.add_many(connection, [(Task(id), {"topic": topic}) for id in some for topic in shape.topics])
            connection.commit()
            committed.append(time.monotonic())
    print(json.dumps(committed))


def add_singly(*words: str) -> None:
    with psycopg.connect(database()) as connection:
        for id, topics in single_messages(*words):
            service.outbox.add_many(connection, [(Task(id), {"topic": shape.topics[number]}) for number in topics])
            connection.commit()


if __name__ == "__main__":
    if sys.argv[1] == "add-singly":
        add_singly(*sys.argv[2:])
    else:
        add(*map(int, sys.argv[2:]))
