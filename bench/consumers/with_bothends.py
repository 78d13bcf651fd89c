"""bothends: `bothends run` with relay and worker, and PostgreSQL as the broker."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from dataclasses import dataclass
from typing import Any

import psycopg

from bench.consumers import work
from bothends import Service, event


@event("paid", key="account", topic="payments")
@dataclass
class Paid:
    account: int


def driver(paid: Paid, ctx: Any) -> None:
    ctx.connection.execute(work.UPDATE, [paid.account])


def waiting(paid: Paid, ctx: Any) -> None:
    time.sleep(work.WAIT_S)
    driver(paid, ctx)


def sqlalchemy(paid: Paid, ctx: Any) -> None:
    work.with_sqlalchemy(ctx.session, paid.account)


async def sqlalchemy_async(paid: Paid, ctx: Any) -> None:
    await work.with_async_sqlalchemy(ctx.session, paid.account)


def django(paid: Paid, ctx: Any) -> None:
    work.with_django(paid.account)


if work.HANDLER == "django":
    from bothends.django.app import service
else:
    service = Service("bench", database=work.DATABASE, broker=work.DATABASE, session_factory=getattr(work, "sessions", None))
accounts = service.consumer("accounts", concurrency=int(os.environ.get("BENCH_CONCURRENCY", 0)) or None)
accounts.handle(Paid)(globals()[work.HANDLER.replace("-", "_")])

if __name__ == "__main__":
    command = [sys.executable, "-m", "bothends", "run", "--app", "bench.consumers.with_bothends:service"]
    subprocess.Popen(command, env=os.environ | {"BOTHENDS_CREATE_TOPICS": "true"}, stdin=subprocess.DEVNULL)
    with psycopg.connect(work.PRODUCER_DATABASE) as connection:
        for line in sys.stdin:
            service.outbox.add_many(connection, [Paid(key) for key in work.keys_for(line)])
            connection.commit()
