"""Shape: the service that each contender runs. The environment names it, since contenders have command lines of their own."""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from collections.abc import Container, Iterator
from typing import Literal, NamedTuple

__all__ = [
    "DONE",
    "INSERT",
    "RATE",
    "TRAFFICS",
    "Shape",
    "database",
    "given",
    "note",
    "single_messages",
    "say_ready",
    "wait_outside",
]

DONE = "create table done (consumer int not null, id int not null, at double precision not null)"
INSERT = "insert into done values (%s, %s, %s)"
"""The effect of each message. ``at`` is when its handler began, in monotonic seconds."""
TOPICS_MAX = 10
THREADS = 4
"""What a consumer of bothends runs at once by default. The peers get as much for each consumer."""
RATE = 2
"""Messages a second for each consumer, when they come one at a time."""
TRAFFICS = ("simultaneous", "spread")
"""All topics get their message in one transaction, or one topic after the other."""


class Shape(NamedTuple):
    consumers: int = 1
    """Kinds of tasks, for a task queue."""
    handler: Literal["transaction", "call"] = "transaction"
    """A plain handler that waits within its transaction, or a coroutine with ``effects=True``. The peers wait in coroutines."""
    wait_s: float = 0.0
    concurrency: int | None = None
    prefix: str = ""
    """Begins the names of topics and groups."""

    @property
    def topics(self) -> list[str]:
        return [f"{self.prefix}work{number}" for number in range(min(self.consumers, TOPICS_MAX))]

    @property
    def at_once(self) -> int:
        return self.consumers * (self.concurrency or THREADS)

    def consumers_of(self, topics: Container[int]) -> list[int]:
        """Returns the numbers of the consumers that read the topics with these numbers."""
        return [number for number in range(self.consumers) if number % TOPICS_MAX in topics]


def given() -> Shape:
    return Shape(*json.loads(os.environ["BENCH_SHAPE"]))


def database() -> str:
    return os.environ["BENCH_DATABASE"]


def single_messages(first: str, count: str, traffic: str) -> Iterator[tuple[int, list[int]]]:
    """Yields each id with the numbers of the topics that must get it now. Takes the arguments of the verb ``add-singly``."""
    topics = list(range(len(given().topics)))
    groups = [topics] if traffic == "simultaneous" else [[topic] for topic in topics]
    due = time.monotonic()
    for id in range(int(first), int(first) + int(count)):
        for group in groups:
            time.sleep(max(0.0, due - time.monotonic()))
            yield id, group
            due += 1 / RATE / len(groups)


def note(what: Literal["began", "ended"], consumer: int, id: int) -> None:
    """Notes a wait outside the database, which no rollback takes back."""
    with open("notes", "a", encoding="ascii") as notes:
        notes.write(f"{what} {consumer} {id}\n")


async def wait_outside(consumer: int, id: int, seconds: float) -> float:
    """Returns when it began."""
    began = time.monotonic()
    note("began", consumer, id)
    await asyncio.sleep(seconds)
    note("ended", consumer, id)
    return began


def say_ready() -> None:
    print(json.dumps({"event": "ready"}), file=sys.stderr, flush=True)
