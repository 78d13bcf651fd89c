"""pgqueuer: asyncpg and uvloop, batches of 100, or of 500 without an ORM."""

from __future__ import annotations

import asyncio
from typing import Any

import asyncpg
import uvloop
from pgqueuer import AsyncpgDriver, Queries, QueueManager

from bench.consumers import work


async def main() -> None:
    queries, producer = [Queries(AsyncpgDriver(await asyncpg.connect(work.DATABASE))) for _ in range(2)]
    await queries.install()
    manager, run = QueueManager(queries), await work.coroutine_for_peer()

    @manager.entrypoint("pay")
    async def pay(job: Any) -> None:
        await run(int(job.payload))

    batch, count = 500 if work.HANDLER == "driver" else 100, len(work.KEYS)
    await asyncio.gather(
        manager.run(batch_size=batch, max_concurrent_tasks=4 * batch),
        work.feed(lambda: producer.enqueue(["pay"] * count, [b"%d" % key for key in work.KEYS], [0] * count)),
    )


if __name__ == "__main__":
    uvloop.run(main())
