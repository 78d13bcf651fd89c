"""Lets today's code take over the depot as its operator would, and audits the outcome. It runs in the site's folder.

With the argument ``restored`` it runs as ``bothends run --adopt`` does, which data from a dump needs.
"""

import os
import shlex
import sys
import time
from collections import defaultdict
from unittest.mock import patch

from bothends.runtime.assembly import RelayAndWorkerBuilder
from tests.releases.stored import rows
from tests.releases.stored.depot import app, story
from tests.releases.stored.depot.sites import tables
from tests.releases.stored.depot.story import command, send, slowly, sql, wait_for

_LONG_AGO = "1" if app.DATABASE.startswith("sqlite") else "to_timestamp(1)"
_MAY_GROW = ("django_migrations", "django_content_type", "auth_permission")
"""A later migration of Django's may add rows to these."""


def same(found, expected):
    assert found == expected, f"found {found}, expected {expected}"


def check_every_kind_is_there(found):
    def column(table, name):
        return sorted(rows.text(row[name]) for row in found[table])

    same(sum(b"waiting" in row["body"] for row in found["outbox"]), 2 + app.DJANGO)
    same(column("handled", "name"), ["done-1", *["done-2"] * app.DJANGO, "overtaking-1"])
    same([len(found[table]) for table in ("parked", "dead_letters", "delayed")], [2 + app.DJANGO, 1 + app.DJANGO, app.DJANGO])
    same(sum(column("kept", "count")), 10 + 4 * app.DJANGO)
    same([row["count"] for row in found["kept"] if row["manifest"] is None], [1])
    same(sum(row["count"] for row in found["manifests"] if row["missing"]), 2)
    assert app.TOPIC in column("sources", "topic")
    same(column("sources", "topic"), column("kept_topics", "topic"))
    if app.DJANGO:
        assert {"0001_tables", "0002_permissions", "0003_verification"} <= {*column("django_migrations", "name")}


def upgrade(before):
    """Migrates, and checks that all has arrived before anything runs."""
    story.make_tables()
    command("schema", "status")
    counters = [row for row in before["counters"] if not any(table in str(row) for table in _MAY_GROW)]
    rows.check_nothing_is_lost(before | {"counters": counters}, tables(app.DATABASE), may_grow=_MAY_GROW)
    if app.DJANGO:
        from django.contrib.auth.models import Group
        from django.db import connection
        from django.db.migrations.loader import MigrationLoader

        loader = MigrationLoader(connection)
        same(set(loader.applied_migrations), set(loader.disk_migrations))
        same({one.codename for one in Group.objects.get().permissions.all()}, {"view_dashboard", "operate_dashboard"})
    lags = {one["consumer"]: None if one.get("uncounted") else one["lag"] for one in command("status")["consumers"]}
    counts = not os.environ.get("BOTHENDS_BROKER_URL", "").startswith(("mqtt:", "pubsub:"))
    same(lags, {story.SHELVES: 3 if counts else None} | ({f"{app.NAME}.tasks.default": 1} if app.DJANGO else {}))
    missing = command("missing", "list")
    same((missing["missing"], len(missing["events"]), missing["manifests_missing"]), (2, 2, 0))
    return missing["repairs"]


def handled():
    found = defaultdict(list)
    for key, name in sql("select key, name from handled order by n"):
        found[key].append(name)
    return dict(found)


def expected():
    """The copy of ``lost-2`` comes after a later event of its key, so it runs only when the operator says so."""
    parcels = {key: names.split() for key, names in story.PARCELS.items()} | {"e": ["overtaking-1", "lost-2"]}
    return parcels | {name: [name] for name in story.TASKS}


def wait_until_handled(wanted):
    def lacking():
        found = handled()
        return {key: found.get(key) for key, names in wanted.items() if len(found.get(key, ())) < len(names)}

    slowly(lambda: not lacking(), lambda: (lacking(), command("dead", "list"), command("status")))


def redrive(*reasons):
    wait_for("select reason from {s}dead_letters where state = 'open'", *reasons)
    sql(f"update {{s}}dead_letters set changed_at = {_LONG_AGO}")
    command("dead", "redrive", *(number for (number,) in sql("select id from {s}dead_letters where state = 'open'")), "--yes")


def wait_until_verified():
    """Waits until the manifests of everything so far have been compared, with nothing missing."""
    wait_for("select count(*) from {s}kept where manifest is null", 0)
    for topic, listed in sql("select topic, listed from {s}kept_topics"):
        slowly(
            lambda topic=topic, listed=listed: sql(f"select 1 from {{s}}sources where topic = '{topic}' and number >= {listed}")
        )
    wait_for("select count(*) from {s}manifests", 0)
    verified = command("missing", "list")["verified"]
    same({(one["missing"], one["manifests_missing"], one["unverified"]) for one in verified}, {(0, 0, 0)})


def repair(repairs):
    [resend] = repairs
    same(command(*shlex.split(resend)[1:], "--yes")["events"], 2)
    redrive("late", *["permanent"] * (1 + app.DJANGO))
    sql(f"update {{s}}delayed set deliver_at = {_LONG_AGO}")  # the day has come
    wait_until_handled(expected())
    same(handled(), expected())


def deliver_again():
    """Resends every event that either code has kept. A last parcel of each key shows that its copies have been read."""
    count = sum(map(len, expected().values()))
    wait_for("select sum(count) from {s}kept", count)
    same(command("outbox", "resend", "--all-consumers", "--since", "2000-01-01T00:00:00Z", "--yes")["events"], count)
    with app.transaction() as add:
        for key in story.PARCELS:
            add(app.Parcel(key, "last"))
    in_the_end = {key: names + ["last"] * (key in story.PARCELS) for key, names in expected().items()}
    wait_until_handled(in_the_end)
    wait_for("select sum(count) from {s}kept", count + len(story.PARCELS))
    wait_until_verified()

    def busy():
        status = command("status")
        return [one for one in status["outboxes"] if one["waiting"] or one["held"]] + [
            one for one in status["consumers"] if one["lag"] or one["parked"]
        ]

    slowly(lambda: not busy(), busy)
    same(handled(), in_the_end)
    same(sql("select state from {s}dead_letters"), [("done",)] * (2 + app.DJANGO))


def take_over():
    before = tables(app.DATABASE)
    check_every_kind_is_there(before)
    repairs = upgrade(before)
    if max(at for (at,) in sql("select at from {s}kept")) > time.time():  # this machine's clock is behind the recording's
        sql(f"update {{s}}blocked_keys set next_at = {_LONG_AGO} where next_at is not null")
    send("new")

    def go_on():
        repair(repairs)
        deliver_again()

    story.while_running(go_on)


if __name__ == "__main__":
    threads, adopt = RelayAndWorkerBuilder.threads, sys.argv[1:] == ["restored"]
    with (
        story.set_up(),
        patch.object(RelayAndWorkerBuilder, "threads", lambda self, task: threads(self, task | {"adopt": adopt})),
    ):
        take_over()
    print("taken over")
