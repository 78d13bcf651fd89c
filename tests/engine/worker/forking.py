"""Processes whose handler forks, run by ``test_forks``: each prints what its worker has done, once."""

from __future__ import annotations

import asyncio
import os
import sys
from pathlib import Path
from typing import Any

from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.stores import open_store
from tests.engine.worker.conftest import Desk, Placed


def leave(how: str, ctx: Any) -> None:
    if how == "use the connection":
        ctx.connection.execute("select 1")
    if how == "sys.exit":
        sys.exit(7)
    if how == "raise":
        raise ValueError("of the child")
    if how == "close stderr and raise":
        sys.stderr.close()
        raise ValueError("unheard")


def main(url: str, how: str, kind: str) -> None:
    desk = Desk(open_store(url))
    children: list[int] = []

    def fork(ctx: Any) -> bool:
        """False in the child, which then goes on as if nothing were."""
        child = os.fork()
        if not child:
            leave(how, ctx)
            return False
        children.append(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
        return True

    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        if fork(ctx):
            desk.note(ctx)

    async def coroutine(event: Placed, ctx: Any) -> None:
        await ctx.connection.execute("select 1")
        fork(ctx)

    desk.declare(coroutine if kind == "async" else handler)
    deliveries = desk.read(desk.record("1", "a"), desk.record("2", "b"))
    if kind == "async":
        asyncio.run(_drive(desk, deliveries))
    else:
        runner = desk.runner()
        runner.drive(FetchedBatchProcessor(runner.config, deliveries).commands())
        runner.close()
    print([d.outcome.value for d in deliveries if d.outcome], children, desk.effects(), flush=True)


async def _drive(desk: Desk, deliveries: Any) -> None:
    runner = AsyncHandlerRunner(desk.config)
    await runner.drive(FetchedBatchProcessor(desk.config, deliveries).commands())
    await runner.close()


def each(url: str, folder: str, *cases: str) -> None:
    """One process for each ``how,kind``, with files for its output. They share the time that imports take."""
    for case in cases:
        if child := os.fork():
            os.waitpid(child, 0)
            continue
        for number, name in enumerate(("out", "err"), 1):
            with Path(folder, f"{case}.{name}").open("w") as file:
                os.dup2(file.fileno(), number)
        main(url, *case.split(","))
        return


if __name__ == "__main__":
    each(*sys.argv[1:])
