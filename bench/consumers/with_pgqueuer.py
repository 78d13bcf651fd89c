"""pgqueuer: asyncpg and uvloop, batches of 100, or of 500 without an ORM."""

from __future__ import annotations

import asyncio
from typing import Any

import asyncpg
import uvloop
from pgqueuer import AsyncpgDriver, Queries, QueueManager

from bench.consumers import work


async def main() -> None:
    queries, producer = [Queries(AsyncpgDriver(await asyncpg.connect(url))) for url in (work.DATABASE, work.PRODUCER_DATABASE)]
    await producer.install()
    manager, run = QueueManager(queries), await work.coroutine_for_peer()

    @manager.entrypoint("pay")
    async def pay(job: Any) -> None:
        await run(int(job.payload))

    batch = 500 if work.HANDLER == "driver" else 100
    await asyncio.gather(
        manager.run(batch_size=batch, max_concurrent_tasks=4 * batch),
        work.feed(lambda keys: producer.enqueue(["pay"] * len(keys), [b"%d" % key for key in keys], [0] * len(keys))),
    )


if __name__ == "__main__":
    uvloop.run(main())
