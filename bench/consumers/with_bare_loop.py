"""The limit: the handler's statements in a loop, 100 messages to a transaction, without broker or inbox."""

from __future__ import annotations

import asyncio
import sys

import psycopg

from bench.consumers import work

BATCHES = (work.KEYS[first : first + 100] for _ in sys.stdin for first in range(0, len(work.KEYS), 100))


def driver() -> None:
    with psycopg.connect(work.DATABASE, autocommit=True) as connection:
        for batch in BATCHES:
            with connection.transaction():
                for key in batch:
                    connection.execute(work.UPDATE, [key])


def sqlalchemy() -> None:
    for batch in BATCHES:
        with work.engine.begin() as connection:
            for key in batch:
                with work.sessions(bind=connection) as session:
                    work.with_sqlalchemy(session, key)
                    session.flush()


async def async_sqlalchemy() -> None:
    for batch in BATCHES:
        async with work.engine.begin() as connection:
            for key in batch:
                session = work.sessions(bind=connection)
                await work.with_async_sqlalchemy(session, key)
                await session.flush()
                await session.close()  # `async with` would start a task for this


def django() -> None:
    for batch in BATCHES:
        with work.atomic():
            for key in batch:
                work.with_django(key)


if __name__ == "__main__":
    {"driver": driver, "sqlalchemy": sqlalchemy, "sqlalchemy-async": lambda: asyncio.run(async_sqlalchemy()), "django": django}[
        work.HANDLER
    ]()
