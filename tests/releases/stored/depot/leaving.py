"""Leaves the depot's state in its database and broker. A release's own code runs this, in an empty folder."""

import os
import socket
from contextlib import closing
from unittest.mock import patch

from bothends.brokers import open_broker
from bothends.brokers.contract import StartAt
from bothends.stores import open_store
from tests.releases.stored.depot import app, story
from tests.releases.stored.depot.story import command, send, sql, wait_for, while_running
from tests.waiting import until

try:
    from bothends.base.config.resolving import resolve
except ImportError:  # 0.3.0
    from bothends.config.resolving import resolve

_IMPATIENT = {"worker.verifier.REPORTED_S": 0.0, "worker.verifier.QUIET_S": 3.0, "worker.comparing._START_S": 0.0}
"""With these an absent event soon counts as missing."""


def broker_url():
    return resolve(app.service()).broker_url


def create():
    story.make_tables()
    sql(f"create table handled (n {'integer' if 'sqlite' in app.DATABASE else 'serial'} primary key, key text, name text)")
    url = broker_url()  # PostgreSQL keeps a retention with each topic
    with patch.dict(os.environ, {"BOTHENDS_BROKER_URL": f"{url}?retention_days=0"} if url.startswith("postgresql") else {}):
        command("topics", "create")
    if app.DJANGO:
        from django.contrib.auth.models import Group, Permission

        Group.objects.create(name="operators").permissions.set(Permission.objects.filter(content_type__app_label="bothends"))


def wait_until_kept(count):
    wait_for(f"select coalesce(sum(count), 0) from {{s}}kept where topic = '{app.TOPIC}'", count)


def wait_until_listed(count):
    """Waits until that many parcels are kept, and the broker has their manifests."""
    wait_until_kept(count)
    wait_for("select count(*) from {s}kept where manifest is null", 0)
    wait_for("select count(*) from {s}kept_topics where added < listed", 0)
    story.slowly(lambda: not any(one["waiting"] for one in command("status")["outboxes"]))


def handle_and_fail():
    send("done", "parked", "behind", "dead", "delayed")
    wait_for("select name from handled", "done-1", *["done-2"] * app.DJANGO)
    wait_for("select count(*) from {s}parked", 2 + app.DJANGO)
    wait_for("select count(*) from {s}dead_letters", 1 + app.DJANGO)
    wait_for("select count(*) from {s}delayed", int(app.DJANGO))
    wait_until_listed(4)
    wait_until_compared()


def wait_until_compared():
    wait_for("select topic from {s}sources", *(topic for (topic,) in sql("select topic from {s}kept_topics")))
    wait_for("select count(*) from {s}sources s join {s}kept_topics k on k.topic = s.topic where s.number < k.listed", 0)
    wait_for("select count(*) from {s}manifests where not missing", 0)


def publish_lost():
    send("lost")
    wait_until_listed(6)


def lose():
    """Takes the two unread parcels from the broker, as another program in the consumer's group would."""
    with closing(open_broker(broker_url())) as own:
        broker = own.grouped(open_store(app.service().database))
        reading = broker.subscribe(story.SHELVES, [app.TOPIC], start=StartAt(), assigned=id, revoked=lambda *_: None)
        taken = set()

        def has_both():
            records = reading.poll(10, 0.05)
            reading.ack([record.origin for record in records])
            taken.update(record.value for record in records if b"lost" in record.value)
            return len(taken) == 2

        with closing(reading):
            until(has_both)


def find_the_loss():
    send("overtaking")
    wait_for("select name from handled where key = 'e'", "overtaking-1")
    wait_until_listed(7)
    wait_until_compared()
    wait_for("select sum(count) from {s}manifests where missing", 2)


def publish_unread():
    send("unread")
    wait_until_listed(9)
    wait_for("select coalesce(sum(count), 0) from {s}kept", 9 + 4 * app.DJANGO)
    wait_until_listed(9)


def publish_unlisted():
    send("unlisted")
    wait_until_kept(10)


def leave():
    create()
    while_running(handle_and_fail)
    while_running(publish_lost, workers=False)
    lose()
    with story.changed(_IMPATIENT):
        while_running(find_the_loss)
    while_running(publish_unread, workers=False)
    with story.changed({"relay.listing.EVERY_S": 3_600.0}):
        while_running(publish_unlisted, workers=False)
    send("waiting")


if __name__ == "__main__":
    socket.gethostname = lambda: "depot-1"
    with story.set_up():
        leave()
