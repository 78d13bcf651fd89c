"""A checkout of three steps across three services, for tests with real servers and processes.

``python -m tests.features.sagas.deployment SERVICE RUNS PREFIX BROKER DATABASE`` runs the relay and workers of one service
until its input ends. Unless RUNS is 0, it gets SIGKILL in that run of a handler, before the commit.
"""

import asyncio
import itertools
import os
import signal
import sqlite3
import sys
from collections.abc import Iterable
from contextlib import closing
from dataclasses import dataclass, make_dataclass
from datetime import timedelta
from typing import Any

import psycopg

from bothends import SagaContext, Service, StepFailed, TimedOut, command, event, running
from bothends.stores import open_store
from bothends.stores.schema import apply
from bothends.stores.steps import Sql

WITHIN = timedelta(hours=1)
LIMITS = {"money": 1_000, "stock": 5, "courier": 50}
"""The steps in their order, each with the largest amount that its receiver grants: cents, pieces and kilometres."""


@dataclass
class Order:
    """A step whose amount is 0 is left out."""

    number: int = 0
    money: int = 0
    stock: int = 0
    courier: int = 0


@dataclass
class Checkout:
    order: Order | None = None


class Step:
    """The messages of one step."""

    def __init__(self, name: str, topic: str) -> None:
        def make(verb: str) -> type:
            return make_dataclass(f"{name}_{verb}", [("number", int), ("amount", int)])

        self.name = name
        self.take = command(f"{name}.take", key="number", topic=topic)(make("take"))
        self.undo = command(f"{name}.undo", key="number", topic=topic)(make("undo"))
        self.taken = event(f"{name}.taken")(make("taken"))
        self.refused = event(f"{name}.refused")(make("refused"))


class Deployment:
    """No table has a unique key, so whatever takes effect twice is seen twice."""

    def __init__(self, prefix: str, broker: str, database: str, dies_in_run: int = 0) -> None:
        self.arguments = [prefix, broker, database]
        self.store = open_store(database)
        self.services = {name: Service(name, database=database, broker=broker) for name in ("orders", "payments", "depot")}
        self.orders, self.payments, self.depot = self.services.values()
        self._dies_in_run, self._runs = dies_in_run, itertools.count(1)

        @event("order.placed", key="number", topic=f"{prefix}orders")
        @dataclass
        class Placed(Order): ...

        @event("order.ended", key="number", topic=f"{prefix}orders")
        @dataclass
        class Ended:
            number: int
            outcome: str

        @self.orders.consumer("ends").handle(Ended)
        def note_end(ended: Ended, ctx: Any) -> None:
            ctx.connection.execute(f"insert into ends values ({ended.number}, '{ended.outcome}')")

        self._placed, self._ended = Placed, Ended
        cards, goods = self.payments.consumer("cards"), self.depot.consumer("goods")
        steps = [Step("money", f"{prefix}cards"), Step("stock", f"{prefix}goods"), Step("courier", f"{prefix}goods")]
        for step, consumer in zip(steps, (cards, goods, goods), strict=True):
            self._declare_receiver(step, consumer)
        self._declare_saga(steps, f"{prefix}checkout.replies")

    def _declare_receiver(self, step: Step, consumer: Any) -> None:
        @consumer.handle(step.take)
        def take(asked: Any, ctx: Any) -> None:
            if is_granted := asked.amount <= LIMITS[step.name]:
                ctx.connection.execute(f"insert into ledger values ({asked.number}, '{step.name}', {asked.amount})")
            ctx.reply((step.taken if is_granted else step.refused)(asked.number, asked.amount))
            self._count_run()

        @consumer.handle(step.undo)
        def undo(asked: Any, ctx: Any) -> None:
            ctx.connection.execute(f"insert into ledger values ({asked.number}, '{step.name}', {-asked.amount})")
            self._count_run()

    def _declare_saga(self, steps: list[Step], replies: str) -> None:
        checkout = self.orders.saga("checkout", state=Checkout, key="number", replies=replies)
        for step in steps:
            checkout.step(step.take, done=step.taken, refused=step.refused)
        successes = [step.taken for step in steps]

        def go_on(s: SagaContext[Checkout], left: list[Step]) -> None:
            for step in left:
                if amount := getattr(s.state.order, step.name):
                    s.send(step.take(int(s.key), amount), undo=step.undo(int(s.key), amount), within=WITHIN)
                    return
            s.finish(self._ended(int(s.key), "confirmed"))

        @checkout.starts(self._placed)
        def placed(e: Any, s: SagaContext[Checkout]) -> None:
            s.state.order = Order(**vars(e))
            go_on(s, steps)

        @checkout.on(*successes)
        def taken(e: Any, s: SagaContext[Checkout]) -> None:
            go_on(s, steps[successes.index(type(e)) + 1 :])
            self._count_run()

        @checkout.on(*(step.refused for step in steps), StepFailed, TimedOut)
        def failed(e: Any, s: SagaContext[Checkout]) -> None:
            s.abort(self._ended(int(s.key), f"cancelled: {type(e).__name__}"))

    def _count_run(self) -> None:
        if next(self._runs) == self._dies_in_run:
            os.kill(os.getpid(), signal.SIGKILL)

    def create_tables(self) -> None:
        apply(self.store)
        self.sql("create table orders (number int, money int, stock int, courier int)")
        self.sql("create table ledger (number int, step text, amount int)")
        self.sql("create table ends (number int, outcome text)")

    def place(self, orders: Iterable[Order]) -> None:
        url = str(self.orders.database)
        db: Any = sqlite3.connect(url.removeprefix("sqlite:///")) if url.startswith("sqlite") else psycopg.connect(url)
        with closing(db):
            for order in orders:
                db.execute(f"insert into orders values {tuple(vars(order).values())}")
                self.orders.outbox.add(db, self._placed(**vars(order)))
            db.commit()

    def sql(self, text: str) -> list[tuple[Any, ...]]:
        with closing(self.store.connect()) as connection:
            return connection.execute(Sql(self.store.admin.write(text))).rows

    def count(self, rows: str) -> int:
        return int(self.sql(f"select count(*) from {rows}")[0][0])

    def count_unpublished(self) -> int:
        admin = self.store.admin
        with closing(self.store.connect()) as connection:
            return len(connection.execute(admin.sql(f"select 1 from {admin.unread_events()} unread", scan_max=1_000)).rows)

    def program(self, service: str, dies_in_run: int) -> list[str]:
        return [sys.executable, "-m", "tests.features.sagas.deployment", service, str(dies_in_run), *self.arguments]


async def main(service: str, runs: str, prefix: str, broker: str, database: str) -> None:
    async with running(Deployment(prefix, broker, database, int(runs)).services[service]):
        await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
