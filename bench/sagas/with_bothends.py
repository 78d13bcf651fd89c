"""bothends: the relay, the saga and a consumer for each step, with PostgreSQL as the broker.

``bothends`` places each order in a transaction of its own, ``bothends_backlog`` all in one. So does ``bothends_tuned``, which
alone departs from the defaults, as ``bothends_poll`` and ``bothends_wal`` do by naming the relay's source.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from dataclasses import dataclass, make_dataclass
from datetime import timedelta
from typing import Any

import psycopg

from bench.sagas import work
from bothends import SagaContext, Service, StepFailed, TimedOut, command, event, running

URL, WAY = sys.argv[1:]
if WAY == "bothends_tuned":
    os.environ["BOTHENDS_TRANSACTION_S"] = "0.5"
if WAY in ("bothends_poll", "bothends_wal"):
    os.environ["BOTHENDS_RELAY_SOURCE"] = WAY.removeprefix("bothends_")
_LOOK_S, _LOOK_ALONE_S = 0.05, 0.005


@event("placed", key="number", topic="orders")
@dataclass
class Placed:
    number: int


@event("done")
@dataclass
class Done: ...


@event("refused")
@dataclass
class Refused: ...


@dataclass
class Checkout:
    sent: int = 0


service = Service("bench", database=URL, broker=URL)
checkout = service.saga("checkout", state=Checkout, key="number")


def declare(step: str) -> tuple[type, type]:
    take, undo = (
        command(f"{step}.{verb}", key="number", topic=step)(make_dataclass(f"{step}_{verb}", [("number", int)]))
        for verb in ("take", "undo")
    )
    checkout.step(take, done=Done, refused=Refused)
    receiver = service.consumer(step, concurrency=1 if WAY == "bothends_tuned" else None)

    @receiver.handle(take)
    def taken(asked: Any, ctx: Any) -> None:
        if work.is_refused(asked.number, step):
            ctx.reply(Refused())
        else:
            ctx.connection.execute(work.BOOK, (asked.number, step, 1))
            ctx.reply(Done())

    @receiver.handle(undo)
    def undone(asked: Any, ctx: Any) -> None:
        ctx.connection.execute(work.BOOK, (asked.number, step, -1))

    return take, undo


COMMANDS = [declare(step) for step in work.STEPS]


@checkout.starts(Placed)
@checkout.on(Done)
def go_on(e: object, s: SagaContext[Checkout]) -> None:
    if s.state.sent == len(COMMANDS):
        s.finish()
        return
    take, undo = COMMANDS[s.state.sent]
    s.state.sent += 1
    s.send(take(int(s.key)), undo=undo(int(s.key)), within=timedelta(hours=1))


@checkout.on(Refused, StepFailed, TimedOut)
def give_up(e: object, s: SagaContext[Checkout]) -> None:
    s.abort()


async def main() -> None:
    def run_orders(numbers: range) -> None:
        for together in [[number] for number in numbers] if WAY == "bothends" else [numbers]:
            with connection.transaction():
                service.outbox.add_many(connection, map(Placed, together))
        while connection.execute("select count(closed) from bothends.sagas").fetchall()[0][0] < numbers.stop:
            time.sleep(_LOOK_S if len(numbers) > 1 else _LOOK_ALONE_S)

    with psycopg.connect(URL, autocommit=True) as connection:
        async with running(service):
            await asyncio.to_thread(work.take_turns, run_orders)


if __name__ == "__main__":
    asyncio.run(main())
