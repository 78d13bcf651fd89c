"""How long ``schema apply`` takes to carry over the first release's tables with a full inbox: for planning, no goal."""

from __future__ import annotations

import contextlib
import sqlite3
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psycopg

from bench import places
from bench.figures import figure, ratios, report
from bothends.stores import open_store, schema

ROUNDS = 3
INBOX, INBOX_QUICK = 300_000, 2_000
CHECKS = 20
RECORDED = Path(__file__).parents[1] / "tests" / "releases" / "stored" / "data" / "deacb9c"


def measure(rounds: int | None = None, quick: bool = False) -> dict[str, Any]:
    rows = INBOX_QUICK if quick else INBOX
    found = [on_postgresql(rows) | on_sqlite(rows) for _ in range(rounds or (1 if quick else ROUNDS))]
    values = {name: [each[name] for each in found] for name in found[0]}
    return report(
        "Upgrade from the first release",
        """Tables that deacb9c wrote get more inbox rows, with random ids, and are carried over. The limit on PostgreSQL is
        VACUUM FULL of the same inbox just before, which writes it anew as the migration must. The check is that of each start
        and each command: whether the tables fit, on an open connection.""",
        """Other tables are small. No application adds events meanwhile.""",
        setting={"inbox_rows": rows, "rounds": len(found)},
        figures={name: figure(some, name.rpartition("_")[2], 2) for name, some in values.items()}
        | {"ratio": figure(ratios(values["postgresql_s"], values["rewrite_s"]), "times the rewrite", 2)},
    )


def on_postgresql(rows: int) -> dict[str, float]:
    with places.database(tables=False) as url, psycopg.connect(url, autocommit=True) as connection:
        connection.execute((RECORDED / "postgresql" / "shop.sql").read_bytes())
        connection.execute("set session_replication_role = replica")  # no trigger: these rows are no worker's
        connection.execute(
            "insert into bothends.inbox (consumer, source, id, hash) "
            "select 1, 'shop', gen_random_uuid(), sha256(int8send(n)) from generate_series(1, %s) n",
            [rows],
        )
        connection.execute("vacuum bothends.inbox")
        connection.execute("checkpoint")
        rewrite_s = timed(lambda: connection.execute("vacuum full bothends.inbox"))
        connection.execute("checkpoint")
        store = open_store(url)
        migrate_s = timed(lambda: schema.apply(store))
        with contextlib.closing(store.connect()) as own:
            check_s = sum(timed(lambda: schema.need(store, connection=own)) for _ in range(CHECKS)) / CHECKS
    return {"rewrite_s": rewrite_s, "postgresql_s": migrate_s, "check_ms": check_s * 1e3}


def on_sqlite(rows: int) -> dict[str, float]:
    with tempfile.TemporaryDirectory(prefix="bothends-bench-") as folder:
        with contextlib.closing(sqlite3.connect(f"{folder}/shop.db")) as connection, connection:
            connection.executescript((RECORDED / "sqlite" / "shop.sql").read_text("utf-8"))
            connection.execute(
                "with recursive numbers (n) as (select 1 union all select n + 1 from numbers where n < ?) "
                "insert into bothends_inbox (consumer, source, id, hash) "
                "select 1, 'shop', hex(randomblob(18)), randomblob(32) from numbers order by 3",
                [rows],
            )
        return {"sqlite_s": timed(lambda: schema.apply(open_store(f"sqlite:///{folder}/shop.db")))}


def timed(work: Callable[[], object]) -> float:
    began = time.perf_counter()
    work()
    return time.perf_counter() - began
