"""Leaves every kind of stored state in the shop's database and broker. A release's own code runs this, in an empty folder."""

import asyncio
import contextlib
import io
import json
import os
import socket
import sys
from contextlib import closing
from importlib.util import find_spec
from pathlib import Path
from unittest.mock import patch

import shop

import bothends
from bothends import cli
from bothends.brokers import open_broker
from tests.releases.stored import story
from tests.waiting import HANG_S, until

SQLITE = os.environ["BOTHENDS_DATABASE_URL"].startswith("sqlite")


def command(*arguments):
    with contextlib.redirect_stdout(io.StringIO()) as out:
        assert cli.run([str(one) for one in arguments]) == 0, (arguments, out.getvalue())
    return out.getvalue()


def change(*arguments):
    command(*arguments, "--by", "operator", "--reason", "before the upgrade", *([] if arguments[1] == "hold" else ["--yes"]))


def column(query):
    with closing(shop.connect()) as connection:
        return [row[0] for row in connection.execute(query.format(s="bothends_" if SQLITE else "bothends.")).fetchall()]


def wait_for(query, *values):
    until(lambda: sorted(column(query)) == sorted(values), said=lambda: f"{query}: {column(query)}, not {values}")


def letter(key, what="id"):
    keys = map(bytes, column("select coalesce(key, record_key) from {s}dead_letters order by id"))
    return dict(zip(keys, column(f"select {what} from {{s}}dead_letters order by id"), strict=True))[key.encode()]


def file_with(key, name):
    Path("body.json").write_text(story.body(key, name))
    return "body.json"


def while_running(act, **roles):
    async def main():
        async with shop.shop.running(**roles) if shop.FIRST_RELEASE else bothends.running(shop.shop, **roles):
            await asyncio.to_thread(act)

    asyncio.run(main())


def lags():
    return {one["consumer"].rpartition(".")[2]: one["lag"] for one in json.loads(command("status", "--json"))["consumers"]}


def has_stored_its_positions():
    """A lag of None says that the broker has not answered in time."""
    found = lags()
    return found["receipts"] == 0 and not any(lag for name, lag in found.items() if name != "mails")


def has_stored_its_cursor():
    """A relay that reads the log stores it a while after publishing. If it stops before that, the next one sends copies."""
    [outbox] = json.loads(command("status", "--json"))["outboxes"]
    return outbox["waiting"] == 0


def with_a_low_limit():
    """Makes the broker refuse the oversized events for a while. The embedded log has no setting for that."""
    if (url := os.environ["BOTHENDS_BROKER_URL"]).startswith("kafka"):
        return patch.dict(os.environ, BOTHENDS_BROKER_URL=f"{url}?message.max.bytes={story.RECORD_BYTES_MAX}")
    package = "logs" if shop.FIRST_RELEASE else "log"
    module = "refusing" if find_spec(f"bothends.brokers.{package}.refusing") else "log"
    return patch(f"bothends.brokers.{package}.{module}.RECORD_BYTES_MAX", story.RECORD_BYTES_MAX)


def make_tables():
    command("schema", "apply")
    with shop.transaction() as connection:
        number = "integer" if SQLITE else "serial"
        connection.execute(f"create table handled (n {number} primary key, consumer text, key text, name text, id text)")


def handle_and_fail():
    story.send(shop, "unavailable")
    if not shop.FIRST_RELEASE:
        shop.shop.ask(shop.Quote("asked-1"), reply=shop.Step, timeout_s=HANG_S, id="asked-1")
        wait_for("select distinct consumer from handled where consumer = 'tick'", "tick")
        wait_for("select name from handled where consumer = 'versions'", "1")
    wait_for("select state from {s}held where state not in ('place', 'unavailable')", "dead", "dead", "behind", "behind")
    wait_for("select count(*) from {s}held", 6)
    wait_for("select count(*) from {s}delayed", 1)
    wait_for("select count(*) from {s}dead_letters", 9)
    wait_for("select count(*) from {s}parked", 12 if shop.FIRST_RELEASE else 14)
    wait_for("select state from {s}effects", *["completed"] * 6, "not_sent", "not_sent", "unknown")
    wait_for("select count(*) from handled where consumer in ('ledger', 'archive', 'receipts', 'mails')", 4 + 11 + 2 + 2)
    until(has_stored_its_cursor)
    until(has_stored_its_positions, said=lags)
    until(lambda: not story.unread("shop.receipts", shop.PREFIX + "receipts"))
    until(lambda: not story.unread("shop.mails", shop.PREFIX + "mails"))
    if shop.FIRST_RELEASE:
        until(lambda: any(b"parked-3" in record.value for record in story.unread("shop.mails", shop.PREFIX + "mails.retry")))


def operate():
    change("dead", "discard", letter("d"))
    change("dead", "edit", letter("e"), "--body", file_with("e", "edited"))
    change("consumers", "pause", "shop.archive")
    # The relay retries this event for as long as its topic is away.
    change("keys", "retry", "x", "--outbox")
    with closing(open_broker(os.environ["BOTHENDS_BROKER_URL"])) as broker:
        broker.delete_topic(shop.PREFIX + "deleted")
        until(lambda: broker.topic(shop.PREFIX + "deleted").state == "missing")
    if not shop.FIRST_RELEASE:
        change("dead", "redrive", letter("f"), "--detach", "--rate", 100)
        change("dead", "hold", letter("q", "fingerprint"), "--consumer", "shop.partner", "--until", "3d")
        command("contracts", "write", "--dir", "contracts")
        with shop.transaction() as connection:
            assert shop.shop.inbox.add(connection, "loop", id="marked-1", source="elsewhere", body=b"marked")


def publish_unread():
    story.send(shop, "unread")
    wait_for("select state from {s}held where state in ('retrying', 'dead')", "retrying", "dead")
    until(lambda: (lags()["ledger"], lags()["payments"]) == (2, 2), said=lags)


def add_versions(*numbers):
    if not shop.FIRST_RELEASE:
        with shop.transaction() as connection:
            for number in numbers:
                shop.shop.outbox.add(connection, shop.Version("z", number))


def leave_everything():
    make_tables()
    with closing(open_broker(os.environ["BOTHENDS_BROKER_URL"])) as broker:
        for topic in ("large", "deleted"):
            broker.create_topic(shop.PREFIX + topic, partitions=1)
    command("topics", "create")
    story.send(shop, "first")
    add_versions(1, 3)
    with with_a_low_limit():
        while_running(handle_and_fail)
    operate()
    while_running(publish_unread, workers=False)
    story.send(shop, "waiting")
    add_versions(2)


def leave_messages():
    """Leaves events that are nowhere but in PostgreSQL's write-ahead log, after some that were handled."""

    def add(*names):
        with shop.transaction() as connection:
            for name in names:
                shop.shop.outbox.add(connection, shop.Step("a", name), topic=shop.PREFIX + "orders")

    make_tables()
    command("topics", "create")
    add("done-1")
    while_running(lambda: wait_for("select name from handled where consumer <> 'tick'", "done-1", "done-1"))
    add("waiting-1", "waiting-2")


if __name__ == "__main__":
    socket.gethostname = lambda: "shop-1"
    {"everything": leave_everything, "messages": leave_messages}[sys.argv[1]]()
