"""An application whose work waits, in the ways that 0.3.0 has added: for an outage, a limit, a timer and a saga's step.

With ``SHOP_TROUBLE`` the bank is unavailable. Run as a script, it adds its events or sets its timer.
"""

import os
import sqlite3
import sys
from contextlib import closing
from dataclasses import dataclass
from datetime import timedelta

import psycopg

from bothends import AbortRequested, Limit, Retry, Service, StepFailed, TimedOut, Unavailable, command, event

shop = Service("shop")
ONCE = Retry(attempts=1)


@event("order.placed", key="order", topic="orders")
@dataclass
class Placed:
    order: str
    number: int


@event("trip.booked", key="trip", topic="trips")
@dataclass
class Booked:
    trip: str


@event("trip.due", key="trip", topic="reminders")
@dataclass
class Due(Booked): ...


@command("seat.reserve", key="trip", receiver="shop")
@dataclass
class Reserve(Booked): ...


@command("seat.release", key="trip", receiver="shop")
@dataclass
class Release(Booked): ...


@command("card.charge", key="trip", receiver="shop")
@dataclass
class Charge(Booked): ...


@event("step.done")
@dataclass
class Done: ...


@event("card.declined")
@dataclass
class Declined: ...


@dataclass
class Trip:
    is_charging: bool = False


def note(ctx, name):
    ctx.connection.execute(f"insert into handled (name) values ('{name}')")


def call_bank():
    if os.environ.get("SHOP_TROUBLE"):
        raise Unavailable("bank", retry_after=1)


@shop.consumer("payments", retry=ONCE).handle(Placed)
def pay(placed, ctx):
    call_bank()
    note(ctx, f"paid {placed.order} {placed.number}")


@shop.consumer("mail", limit=Limit("mail", rate="1/h", by="order")).handle(Placed)
def mail(placed, ctx):
    note(ctx, f"mailed {placed.order} {placed.number}")


@shop.consumer("reminders").handle(Due)
def remind(due, ctx):
    note(ctx, "reminded")


seats = shop.consumer("seats")


@seats.handle(Reserve)
def reserve(asked, ctx):
    note(ctx, "reserved")
    ctx.reply(Done())


@seats.handle(Release)
def release(asked, ctx):
    note(ctx, "released")


@shop.consumer("cards", retry=ONCE).handle(Charge)
def charge(asked, ctx):
    call_bank()
    ctx.reply(Declined())


trips = shop.saga("trips", state=Trip, key="trip")
trips.step(Reserve, done=Done)
trips.step(Charge, done=Done, refused=Declined)


@trips.starts(Booked)
def start(booked, saga):
    saga.send(Reserve(saga.key), undo=Release(saga.key), within=timedelta(days=1))


@trips.on(Done)
def go_on(done, saga):
    if saga.state.is_charging:
        saga.finish()
    else:
        saga.state.is_charging = True
        saga.send(Charge(saga.key), undo=None, within=timedelta(days=1))


@trips.on(Declined, StepFailed, TimedOut, AbortRequested)
def give_up(cause, saga):
    saga.abort()


if __name__ == "__main__":
    url = os.environ["BOTHENDS_DATABASE_URL"]
    is_file = url.startswith("sqlite")
    with closing(sqlite3.connect("shop.db") if is_file else psycopg.connect(url)) as db:
        if is_file:
            db.execute("begin")
        if sys.argv[1] == "timer":
            shop.timers.set(db, Due("t"), name="due", after=timedelta(seconds=1))
        else:
            db.execute(f"create table handled (n {'integer' if is_file else 'serial'} primary key, name text)")
            for one in (Placed("a", 1), Placed("a", 2), Placed("b", 1), Placed("a", 3), Booked("t")):
                shop.outbox.add(db, one)
        db.commit()
