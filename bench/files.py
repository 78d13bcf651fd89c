"""`python -m bench.files`: lists the source files whose code runs for one plain event on PostgreSQL.

The database is also the broker. A relay and a worker run in this process, and events are sent one at a time. Calls on all
threads are recorded from ``outbox.add`` until the handler's row is committed. A file counts if it runs for more than half of
the events, which leaves out heartbeats and other regular work that only happens to fall into that time.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import time
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from types import FrameType

import psycopg

import bothends
from bench import places
from bothends.brokers import open_broker

__all__ = ["files_of_one_event"]

PACKAGE = Path(bothends.__file__).parent
WARM_UP, EVENTS = 10, 31
TOPIC = "orders"
_PAUSE_S = 0.13
"""Seconds between two events, so that each finds the relay and the worker idle."""
_LIMIT_S = 60.0


@bothends.event("order.placed", topic=TOPIC, key="customer")
@dataclass
class OrderPlaced:
    customer: str
    number: int


class _CallRecorder:
    """A profile function that collects the files of all calls, in the order of their first call."""

    def __init__(self) -> None:
        self.files: dict[str, None] = {}

    def __call__(self, frame: FrameType, event: str, _: object) -> None:
        if event == "call":
            self.files[frame.f_code.co_filename] = None


def files_of_one_event(url: str) -> list[str]:
    """Returns the paths below ``src/bothends``, roughly in the order in which they run."""
    service = bothends.Service("shop", database=url, broker=url)

    @service.consumer("stock").handle(OrderPlaced)
    def reserve(order: OrderPlaced, ctx: bothends.Context) -> None:
        ctx.connection.execute("insert into reserved values (%s)", [order.number])

    broker = open_broker(url)
    broker.create_topic(TOPIC, partitions=1)
    broker.close()
    recorder = _CallRecorder()

    async def run() -> list[list[str]]:
        async with bothends.running(service):
            return await asyncio.to_thread(_send_events, service, url, recorder)

    before = threading.getprofile()
    threading.setprofile(recorder)
    try:
        recordings = asyncio.run(run())[WARM_UP:]
    finally:
        threading.setprofile(before)
    counts = Counter(file for files in recordings for file in files)
    usual = [Path(file) for file, count in counts.items() if count > len(recordings) / 2]
    return [str(path.relative_to(PACKAGE)) for path in usual if path.is_relative_to(PACKAGE)]


def _send_events(service: bothends.Service, url: str, recorder: _CallRecorder) -> list[list[str]]:
    """Returns the files that have run for each event."""
    recordings = []
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute("create table reserved (number int primary key)")
        for number in range(WARM_UP + EVENTS):
            time.sleep(_PAUSE_S)
            recorder.files = {}
            with connection.transaction():
                service.outbox.add(connection, OrderPlaced("ada", number))
            until = time.monotonic() + _LIMIT_S
            while connection.execute("select from reserved where number = %s", [number]).fetchone() is None:
                if time.monotonic() > until:
                    raise TimeoutError(f"event {number} was not handled within {_LIMIT_S:.0f} seconds")
            recordings.append(list(recorder.files.copy()))
    return recordings


if __name__ == "__main__":
    with places.database() as database_url:
        files = files_of_one_event(database_url)
    print(*files, sep="\n")
    print(f"{len(files)} files", file=sys.stderr)
