"""The application of the case ``timers``. As a program it is a caller, which sets timers, or cancels and moves them.

A caller writes each answer into ``told``, in the transaction of the call. The handler writes a row for each event that it gets.
"""

from __future__ import annotations

import os
import random
import sys
import time
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import psycopg

from bothends import Context, Service, event

TABLES = """
create table told (seq bigint generated always as identity, timer int not null, act text not null, answer boolean, id text);
create index on told (timer) where act = 'set';
create table changes (timer int primary key, at timestamptz not null);
create index on changes (at);
create table fired (timer int not null, id text not null, late_s float8 not null);
"""
AFTER = timedelta(seconds=1)
AROUND_S = 0.1
"""A change is planned up to so long before or after the due time."""
SETS_AT_ONCE, CHANGES_AT_ONCE = 50, 10
ROLLED_BACK = 0.1


@event("prove.rung", key="timer", topic=os.environ.get("PROVE_TOPIC", "prove.events"))
@dataclass(frozen=True)
class Rung:
    timer: int


service = Service("prove")


@service.consumer("ledger").handle(Rung)
def note(rung: Rung, ctx: Context[Any]) -> None:
    ctx.connection.execute(
        "insert into fired values (%s, %s, extract(epoch from clock_timestamp() - %s::timestamptz))",
        (rung.timer, ctx.message.id, ctx.message.time),
    )


def _tell(db: psycopg.Connection[Any], *row: object) -> None:
    db.execute("insert into told (timer, act, answer, id) values (%s, %s, %s, %s)", row)


def set_some(db: psycopg.Connection[Any], count: int) -> bool:
    """Sets the next timers, and plans a change for every second one. Waits while changes are behind their plan."""
    [(first, is_behind)] = db.execute(
        "select (select coalesce(max(timer) + 1, 0) from told where act = 'set'), "
        "exists (select from changes where at < clock_timestamp() - interval '50 ms')"
    )
    timers = range(0) if is_behind else range(first, min(count, first + SETS_AT_ONCE))
    for timer in timers:
        done = service.timers.set(db, Rung(timer), name=f"timer {timer}", after=AFTER)
        _tell(db, timer, "set", done.moved, done.id)
        if timer % 2:
            at = done.due_at + timedelta(seconds=random.uniform(-AROUND_S, AROUND_S))
            db.execute("insert into changes values (%s, %s)", (timer, at))
    return bool(timers)


def change_some(db: psycopg.Connection[Any]) -> bool:
    due = db.execute(
        "delete from changes where timer = any(array(select timer from changes where at <= (select clock_timestamp()) "
        "order by at limit %s for update skip locked)) returning timer",
        (CHANGES_AT_ONCE,),
    ).fetchall()
    for (timer,) in due:
        if timer % 4 == 1:
            _tell(db, timer, "cancel", service.timers.cancel(db, f"timer {timer}"), None)
        else:
            done = service.timers.set(db, Rung(timer), name=f"timer {timer}", after=AFTER / 4)
            _tell(db, timer, "move", done.moved, done.id)
    return bool(due)


def main(role: str, count: int, rate: float) -> None:
    with psycopg.connect(os.environ["BOTHENDS_DATABASE_URL"]) as db:
        if role == "change-repeatably":
            db.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        if role == "set":
            db.execute("select pg_advisory_lock(1)")  # a killed caller's COMMIT may still be on its way
        while True:
            began = time.monotonic()
            try:
                worked = set_some(db, count) if role == "set" else change_some(db)
            except psycopg.errors.SerializationFailure:
                db.rollback()
                continue
            if random.random() < ROLLED_BACK:
                db.rollback()
            else:
                db.commit()
            pause_s = 0.01 if not worked else SETS_AT_ONCE / rate if role == "set" else 0.0
            time.sleep(max(0.0, began + pause_s - time.monotonic()))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), float(sys.argv[3]))
