"""Work: what each contender does for a message, in each of the ways that people write it. It adds 1 to one of 1,000 rows.

The environment names database, handler and backlog, since the contenders are processes with command lines of their own.
Each line of a contender's input asks for one backlog, or for as many messages as it says.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from typing import Any

ROWS = 1000
UPDATE = "update account set balance = balance + 1 where id = %s"
WAIT_S = 0.02
DATABASE, HANDLER = os.environ["BENCH_DATABASE"], os.environ["BENCH_HANDLER"]
PRODUCER_DATABASE = os.environ["BENCH_PRODUCER_DATABASE"]
"""The same database, without the delay that the worker may have."""
KEYS = [number % ROWS for number in range(int(os.environ["BENCH_MESSAGES"]))]
"""The row of each message of a backlog."""
CONNECTIONS = int(os.environ["BENCH_CONNECTIONS"])
"""Of a peer that runs several messages at once."""

if HANDLER.startswith("sqlalchemy"):
    import sqlalchemy
    from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
    from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

    class Base(DeclarativeBase):
        pass

    class Account(Base):
        __tablename__ = "account"
        id: Mapped[int] = mapped_column(primary_key=True)
        balance: Mapped[int]

    _url = DATABASE.replace("postgresql://", "postgresql+psycopg://")
    engine: Any = (create_async_engine if HANDLER.endswith("async") else sqlalchemy.create_engine)(_url, pool_size=CONNECTIONS)
    sessions: Any = (async_sessionmaker if HANDLER.endswith("async") else sessionmaker)(engine)

elif HANDLER == "django":
    import django
    from django.conf import settings
    from django.db import models, transaction
    from psycopg.conninfo import conninfo_to_dict

    _parts = conninfo_to_dict(DATABASE)
    settings.configure(
        BOTHENDS={"SERVICE": "bench"},
        DATABASES={
            "default": {
                "ENGINE": "django.db.backends.postgresql",
                "CONN_MAX_AGE": None,
                "NAME": _parts.pop("dbname"),
                "OPTIONS": _parts,
            }
        },
    )
    django.setup()

    class Row(models.Model):
        balance = models.IntegerField()

        class Meta:
            app_label, db_table = "bench", "account"


def with_sqlalchemy(session: Any, key: int) -> None:
    session.get(Account, key, with_for_update=True).balance += 1


async def with_async_sqlalchemy(session: Any, key: int) -> None:
    (await session.get(Account, key, with_for_update=True)).balance += 1


def with_django(key: int) -> None:
    row = Row.objects.select_for_update().get(pk=key)
    row.balance += 1
    row.save()


def atomic() -> AbstractContextManager[None]:
    return transaction.atomic()


def in_own_transaction(key: int) -> None:
    """Does the work of a synchronous ORM for a peer, which gives its handlers no transaction."""
    if HANDLER == "django":
        with atomic():
            with_django(key)
    else:
        with sessions.begin() as session:
            with_sqlalchemy(session, key)


def keys_for(line: str) -> list[int]:
    return KEYS[: int(line)] if line.strip() else KEYS


async def feed(add: Callable[[list[int]], Awaitable[object]]) -> None:
    while line := await asyncio.to_thread(sys.stdin.readline):
        await add(keys_for(line))


async def coroutine_for_peer() -> Callable[[int], Awaitable[object]]:
    """Returns the work for a peer that runs on an event loop."""
    if HANDLER == "driver":
        import asyncpg

        pool = await asyncpg.create_pool(DATABASE, min_size=CONNECTIONS, max_size=CONNECTIONS, reset=lambda _: asyncio.sleep(0))
        return lambda key: pool.execute(UPDATE.replace("%s", "$1"), key)

    async def work(key: int) -> None:
        if HANDLER == "sqlalchemy-async":
            async with sessions.begin() as session:
                await with_async_sqlalchemy(session, key)
        else:
            await asyncio.get_running_loop().run_in_executor(threads, in_own_transaction, key)

    threads = ThreadPoolExecutor(CONNECTIONS)
    return work
