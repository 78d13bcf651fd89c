"""The application whose state is stored. Every release runs it, so it uses only what they share, or asks first.

Each handler writes a row into ``handled``, which has no unique constraint. What leaves the database goes into ``outside.txt``.
With ``SHOP_TROUBLE`` a step fails as the first word of its name says.
"""

import os
import sqlite3
import threading
from contextlib import closing, contextmanager
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

import bothends
from bothends import NOT_DONE, ForeignJson, NotSent, Permanent, Retry, Service, event

PREFIX = os.environ["SHOP_PREFIX"]
TROUBLE = "SHOP_TROUBLE" in os.environ
FIRST_RELEASE = "SHOP_FIRST_RELEASE" in os.environ
"""The data is that of the first release, which had retry topics, and no commands, sequences or jobs."""
OUTSIDE = Path("outside.txt")
PATIENT = {"attempts": None, "first_s": 0.3, "factor": 1}


@event("shop.step", key="key")
@dataclass(frozen=True)
class Step:
    key: str
    name: str
    padding: str = ""


def connect():
    url = os.environ["BOTHENDS_DATABASE_URL"]
    if url.startswith("sqlite"):
        return sqlite3.connect(url.removeprefix("sqlite:///"), timeout=90)
    import psycopg

    return psycopg.connect(url)


@contextmanager
def transaction():
    with closing(connect()) as connection:
        if isinstance(connection, sqlite3.Connection):
            connection.execute("begin immediate")
        yield connection
        connection.commit()


def write(connection, consumer, key, name, id):
    mark = "?" if isinstance(connection, sqlite3.Connection) else "%s"
    connection.execute(
        f"insert into handled (consumer, key, name, id) values ({mark}, {mark}, {mark}, {mark})", (consumer, key, name, id)
    )


def tell(*words):
    with OUTSIDE.open("a") as file:
        file.write(" ".join(words) + "\n")


def fail_if_told(step):
    if TROUBLE and step.name.startswith("parked"):
        raise RuntimeError("not now")
    if TROUBLE and step.name.startswith("dead"):
        raise Permanent("never")
    if os.environ.get("SHOP_HANG_IN") == step.name:
        Path("hangs").touch()
        threading.Event().wait()


def charge(consumer, step, ctx):
    """Calls outside, writes and emits. A step that fails does so after all three."""

    def call(key):
        if TROUBLE and step.name.startswith("unsent"):
            tell("unsent", step.name, key)
            raise NotSent("no connection")
        tell("call", step.name, key)
        if TROUBLE and step.name.startswith("unknown"):
            raise TimeoutError("no answer")
        return f"receipt-of-{step.name}"

    def find(key):
        return f"receipt-of-{step.name}" if f"call {step.name} {key}\n" in OUTSIDE.read_text() else NOT_DONE

    receipt = ctx.once("charge", call, result=str, if_unknown="hold" if TROUBLE else find)
    write(ctx.begin(), consumer, step.key, step.name, ctx.message.id)
    tell("emit", step.name, ctx.emit(Step(step.key, receipt), topic=PREFIX + "receipts"))
    fail_if_told(step)


shop = Service("shop", **({} if FIRST_RELEASE else {"replies": PREFIX + "shop.replies"}))


def consumer(name, *topics, **options):
    return shop.consumer(name, topic=[PREFIX + topic for topic in topics], owner="team-shop", **options)


@consumer("ledger", "orders", retry=Retry(**PATIENT)).handle(Step)
def book(step, ctx):
    write(ctx.connection, "ledger", step.key, step.name, ctx.message.id)
    fail_if_told(step)


@consumer("archive", "orders").handle(Step)
def archive(step, ctx):
    write(ctx.connection, "archive", step.key, step.name, ctx.message.id)


@consumer("payments", "payments", retry=Retry(**PATIENT, then="hold")).handle(Step, effects=True)
def pay(step, ctx):
    charge("payments", step, ctx)


@consumer(
    "partner", "partner", retry=Retry(**PATIENT), format=ForeignJson(id=ForeignJson.POSITION, type="shop.step", key="key")
).handle(Step, effects=True)
def pay_partner(step, ctx):
    charge("partner", step, ctx)


@consumer("receipts", "receipts").handle(Step)
def keep_receipt(step, ctx):
    write(ctx.connection, "receipts", step.key, step.name, ctx.message.id)


@consumer("mails", "mails", retry=Retry(**PATIENT, **({"mode": "topic"} if FIRST_RELEASE and TROUBLE else {}))).handle(Step)
def mail(step, ctx):
    if TROUBLE and step.name.startswith("retried") and ctx.attempt == 1:
        raise RuntimeError("not at once")
    write(ctx.connection, "mails", step.key, step.name, ctx.message.id)
    fail_if_told(step)


if not TROUBLE:  # before the upgrade, nothing reaches these topics

    @consumer("late", "large", "deleted", "missing").handle(Step)
    def catch_up(step, ctx):
        write(ctx.connection, "late", step.key, step.name, ctx.message.id)


if not FIRST_RELEASE:

    @bothends.command("shop.quote", receiver="shop", topic=PREFIX + "quotes")
    @dataclass(frozen=True)
    class Quote:
        name: str

    @event("shop.version", key="key", sequence="number", topic=PREFIX + "versions")
    @dataclass(frozen=True)
    class Version:
        key: str
        number: int

    @consumer("quotes", "quotes").handle(Quote)
    def quote(request, ctx):
        write(ctx.connection, "quotes", "quote", request.name, ctx.message.id)
        ctx.reply(Step("quote", f"answer-to-{request.name}"))

    @consumer("versions", "versions").handle(Version)
    def count(version, ctx):
        write(ctx.connection, "versions", version.key, str(version.number), ctx.message.id)

    @shop.job("tick", every=timedelta(seconds=1), owner="team-shop")
    def tick(run, ctx):
        write(ctx.connection, "tick", "tick", run.planned.isoformat(), ctx.message.id)
