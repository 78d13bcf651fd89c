"""procrastinate: uvloop, one job for each connection, finished jobs deleted."""

from __future__ import annotations

import asyncio

import procrastinate
import uvloop

from bench.consumers import work


async def main() -> None:
    app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=work.DATABASE, max_size=work.CONNECTIONS))
    producer = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=work.PRODUCER_DATABASE, min_size=1))
    run = await work.coroutine_for_peer()

    @app.task(name="pay")
    async def pay(key: int) -> None:
        await run(key)

    async with app.open_async(), producer.open_async():
        await producer.schema_manager.apply_schema_async()
        deferrer = producer.configure_task("pay")
        await asyncio.gather(
            app.run_worker_async(concurrency=work.CONNECTIONS, delete_jobs="always"),
            work.feed(lambda keys: deferrer.batch_defer_async(*({"key": key} for key in keys))),
        )


if __name__ == "__main__":
    uvloop.run(main())
