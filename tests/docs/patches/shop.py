"""A service whose handlers do what makes a worker patch something. The last handler writes down the patches of its process."""

import asyncio
import json
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from multiprocessing.pool import ThreadPool  # noqa: F401  (patched only if the application has imported it)
from pathlib import Path
from threading import Semaphore

from bothends import Service, event
from tests.docs.patches.scanning import find_patches, read_attributes, read_objects

shop = Service("shop")
handled = Semaphore(0)


@event("placed", key="id", topic="shop.events")
@dataclass
class Placed:
    id: str


@event("charged", key="id", topic="shop.events")
@dataclass
class Charged:
    id: str
    reports: bool


@shop.consumer("payments", owner="tests").handle(Placed, effects=True)
def charge(placed: Placed, ctx) -> None:
    import sqlalchemy  # late, so that a worker's import hook sees it

    sqlalchemy.create_engine("sqlite://").dispose()
    ctx.once("charge", lambda key: "receipt", result=str)
    ctx.emit(Charged(placed.id, reports=placed.id == "worker"))


@shop.consumer("reports", owner="tests").handle(Charged)
async def report(charged: Charged, ctx) -> None:
    if charged.reports:
        attributes = read_attributes() | read_objects({"loop": asyncio.get_running_loop()})
        await asyncio.to_thread(Path("worker.json").write_text, json.dumps(sorted(find_patches({}, attributes))) + "\n")
    handled.release()


def place(database: Path, id: str) -> None:
    with closing(sqlite3.connect(database)) as connection, connection:
        shop.outbox.add(connection, Placed(id))
