"""pgqueuer: an entrypoint for each consumer, and a pool of up to eight for handlers.

Verbs: install, add FIRST COUNT, add-singly FIRST COUNT TRAFFIC, work.
"""

from __future__ import annotations

import asyncio
import signal
import sys
from typing import Any

import asyncpg
import uvloop
from pgqueuer import AsyncpgDriver, Queries, QueueManager

from bench.replicas.shape import database, given, say_ready, single_messages, wait_outside


async def main(verb: str, *words: str) -> None:
    shape, queries = given(), Queries(AsyncpgDriver(await asyncpg.connect(database())))

    async def enqueue(jobs: list[tuple[int, int]]) -> None:
        await queries.enqueue([f"c{number}" for number, _ in jobs], [b"%d %d" % job for job in jobs], [0] * len(jobs))

    if verb == "install":
        await queries.install()
    elif verb == "add":
        first, count = map(int, words)
        await enqueue([(number, id) for id in range(first, first + count) for number in range(shape.consumers)])
    elif verb == "add-singly":
        for id, topics in single_messages(*words):
            await enqueue([(number, id) for number in shape.consumers_of(topics)])
    else:
        manager, pool = QueueManager(queries), await asyncpg.create_pool(database(), min_size=0, max_size=8)

        async def run(job: Any) -> None:
            consumer, id = map(int, job.payload.split())
            began = await wait_outside(consumer, id, shape.wait_s)
            await pool.execute("insert into done values ($1, $2, $3)", consumer, id, began)

        for number in range(shape.consumers):
            manager.entrypoint(f"c{number}")(run)
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, manager.shutdown.set)
        say_ready()
        await manager.run(batch_size=min(100, max(1, shape.at_once // 2)), max_concurrent_tasks=max(2, shape.at_once))


if __name__ == "__main__":
    uvloop.run(main(sys.argv[1], *sys.argv[2:]))
