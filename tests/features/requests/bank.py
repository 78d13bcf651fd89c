"""A shop that asks a bank, for tests with real servers and processes.

``python -m tests.features.requests.bank ROLE PREFIX BROKER SHOP_DATABASE BANK_DATABASE`` runs the bank (``serve``), only its
worker (``work``), or a worker that dies after ``ctx.reply`` (``die``). ``ask`` runs the shop, which asks for each number that
it reads and prints the outcome.
"""

import asyncio
import json
import os
import signal
import sys
import time
from contextlib import closing
from dataclasses import dataclass
from typing import Any

from bothends import ReplyTimeout, RequestFailed, Service, command, event, running
from bothends.brokers import open_broker
from bothends.stores import open_store
from bothends.stores.schema import apply
from bothends.stores.steps import Sql
from tests.waiting import HANG_S


@event("card.authorized")
@dataclass(frozen=True)
class Authorized:
    number: int


class Deployment:
    def __init__(self, prefix: str, broker: str, shop: str, bank: str) -> None:
        self.arguments, self.broker, self.dies = [prefix, broker, shop, bank], broker, False
        self.topics = (f"{prefix}cards", f"{prefix}shop.replies")
        self.shop = Service("shop", database=shop, broker=broker, replies=self.topics[1])
        self.bank = Service("bank", database=bank, broker=broker)

        @command("card.authorize", topic=self.topics[0])
        @dataclass(frozen=True)
        class Authorize:
            number: int

        @self.bank.consumer("cards").handle(Authorize)
        def authorize(request: Authorize, ctx: Any) -> None:
            ctx.connection.execute(f"insert into holds values ({request.number})")
            ctx.reply(Authorized(request.number))
            if self.dies:
                os.kill(os.getpid(), signal.SIGKILL)

        self.request = Authorize

    def create(self) -> None:
        for url in self.arguments[2:]:
            apply(open_store(url))
        self.sql(self.bank, "create table holds (number int)")
        with closing(open_broker(self.broker)) as broker:
            for topic in self.topics:
                broker.create_topic(topic, 2)

    def sql(self, service: Service, text: str) -> list[tuple[Any, ...]]:
        store = open_store(str(service.database))
        with closing(store.connect()) as connection:
            return connection.execute(Sql(store.admin.write(text))).rows

    def holds(self) -> list[int]:
        return [number for (number,) in self.sql(self.bank, "select number from holds order by 1")]

    def program(self, role: str) -> list[str]:
        return [sys.executable, "-m", "tests.features.requests.bank", role, *self.arguments]

    async def ask(self, number: int, timeout_s: float = HANG_S) -> int:
        return (await self.shop.ask_async(self.request(number), reply=Authorized, timeout_s=timeout_s, id=f"r{number}")).number


async def _tell(here: Deployment, number: int, timeout_s: float) -> None:
    outcome: int | str
    try:
        outcome = await here.ask(number, timeout_s)
    except ReplyTimeout:
        outcome = "timeout"
    except RequestFailed as failed:
        outcome = failed.reason
    print(json.dumps([number, outcome, time.monotonic()]), flush=True)


async def main(role: str, here: Deployment) -> None:
    here.dies = role == "die"
    async with running(here.shop if role == "ask" else here.bank, relay=role in ("ask", "serve")), asyncio.TaskGroup() as tasks:
        while line := await asyncio.to_thread(sys.stdin.readline):
            tasks.create_task(_tell(here, *json.loads(line)))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], Deployment(*sys.argv[2:])))
