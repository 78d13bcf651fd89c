"""procrastinate: uvloop, eight jobs at once, finished jobs deleted."""

from __future__ import annotations

import asyncio

import procrastinate
import uvloop

from bench.consumers import work


async def main() -> None:
    app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=work.DATABASE, max_size=work.CONNECTIONS))
    run = await work.coroutine_for_peer()

    @app.task(name="pay")
    async def pay(key: int) -> None:
        await run(key)

    async with app.open_async():
        await app.schema_manager.apply_schema_async()
        await asyncio.gather(
            app.run_worker_async(concurrency=work.CONNECTIONS, delete_jobs="always"),
            work.feed(lambda: pay.batch_defer_async(*({"key": key} for key in work.KEYS))),
        )


if __name__ == "__main__":
    uvloop.run(main())
