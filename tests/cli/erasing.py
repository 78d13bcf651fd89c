"""An application that stores what its customers write in every place that it can, and the means to look for it."""

import asyncio
import sys
import threading
from contextlib import closing, contextmanager
from datetime import timedelta

from bothends import running
from bothends.brokers import open_broker
from bothends.brokers.contract import DatabaseId
from bothends.service.application import load
from bothends.stores import open_store
from bothends.stores.steps import run
from tests.admin.shelf import Shelf
from tests.waiting import HANG_S, until

APP = """
from dataclasses import dataclass
from datetime import timedelta
from bothends import Permanent, Retry, RetryAfter, Service, Unavailable, command, event

@event("customer.wrote", key="customer", topic="customers")
@dataclass(frozen=True)
class Wrote:
    customer: str
    text: str
    fate: str = "ok"

@event("customer.moved", key="customer", sequence="version", topic="moves")
@dataclass(frozen=True)
class Moved:
    customer: str
    text: str
    version: int

@command("customer.greet", key="customer", topic="greetings")
@dataclass(frozen=True)
class Greet:
    customer: str
    text: str
    fate: str = "ok"

@event("customer.greeting")
@dataclass(frozen=True)
class Greeting:
    text: str

shop = Service("shop", replies="shop.replies", outbox_keep=timedelta(days=30))
handled, calls, mended = [], [], set()

def meet_fate(message):
    if message.fate == "dead" and message.text not in mended:
        raise Permanent(f"cannot reach {message.text}")
    if message.fate == "parked":
        raise RetryAfter(3600, message.text)
    if message.fate == "not sent":
        raise Unavailable("crm", retry_after=3600, not_sent=True)

mail = shop.consumer("mail", retry=Retry(then="hold"), dead_letter_topic="dead")

@mail.handle(Wrote, effects=True)
def send(wrote: Wrote, ctx) -> None:
    def call(key):
        calls.append(wrote.text)
        if wrote.fate == "unknown":
            raise TimeoutError(wrote.text)
        return wrote.text
    ctx.once("send", call, result=str, key=f"send-{wrote.customer}")
    meet_fate(wrote)
    handled.append(wrote.text)

@shop.consumer("addresses").handle(Moved)
def move(moved: Moved) -> None:
    handled.append(moved.text)

@shop.consumer("greeter", reply_to=["shop.replies"]).handle(Greet)
def greet(request: Greet, ctx) -> None:
    meet_fate(request)
    ctx.reply(Greeting(f"Dear {request.text}"))
"""


class Shop:
    """``code`` is the application's module."""

    def __init__(self, bothends, database_url, broker_url="embedded:///events.db", app=APP):
        (bothends.folder / "shop.py").write_text(app)
        (bothends.folder / "bothends.toml").write_text(
            f'app = "shop"\ndatabase_url = "{database_url}"\nbroker_url = "{broker_url}"\npartitions = 1\n'
        )
        self.cli = bothends
        bothends("schema", "apply")
        bothends("topics", "create")
        [self.service] = load("shop").services
        self.code = sys.modules["shop"]
        self.store = open_store(database_url)
        self.shelf = Shelf(self.store, self.store.connect())

    def close(self):
        self.shelf.connection.close()

    @contextmanager
    def working(self, **roles):
        started, stop = threading.Event(), threading.Event()

        async def work():
            async with running(self.service, **roles):
                started.set()
                await asyncio.to_thread(stop.wait)

        thread = threading.Thread(target=lambda: asyncio.run(work()))
        thread.start()
        try:
            assert started.wait(HANG_S)
            yield
            until(self._is_all_relayed)  # a relay that reads the log stores its cursor later than it publishes
        finally:
            stop.set()
            thread.join(HANG_S)

    def _is_all_relayed(self):
        seqs = {seq for (seq,) in self.shelf.sql("select seq from {s}.outbox where topic not like '%manifests'")}
        return seqs == run(self.store.erasure.passed_by_relays(list(seqs)), self.shelf.connection)

    @contextmanager
    def transaction(self):
        with closing(self.store.connect()) as connection:
            connection.begin()
            yield connection.driver
            connection.commit()

    def add(self, event, *, hours=None, **options):
        with self.transaction() as tx:
            return str(self.service.outbox.add(tx, event, delay=hours and timedelta(hours=hours), **options))

    def write(self, key, text, fate="ok", **options):
        return self.add(self.code.Wrote(key, text, fate), **options)

    def count(self, rows):
        return self.shelf.one(f"select count(*) from {{s}}.{rows}")

    def wait_for(self, rows, count=1):
        until(lambda: self.count(rows) == count, said=lambda: f"{self.count(rows)} rows in {rows}")

    def erase(self, key, *options, status=0):
        return self.cli.json("erase", "--key", key, "--yes", *options, status=status)

    def tables(self):
        """Returns every row of every table."""
        names = [name.removeprefix("bothends_") for name in run(self.store.admin.columns(), self.shelf.connection)]
        return {name: self.shelf.sql(f"select * from {{s}}.{name}") for name in names}

    def tables_with(self, text):
        return {name for name, rows in self.tables().items() if text in repr(rows)}


def add_other_application(broker_url):
    """Makes the broker one that a consumer of another application reads from."""
    with closing(open_broker(broker_url)) as broker, closing(broker.open_records()) as records:
        records.owner("crm.contacts", DatabaseId("another", "postgresql://crm"))


def states(unhandled):
    return sorted(one["state"] for one in unhandled)
