"""An administrator moves a database whose inbox has forgotten events that its outbox still has."""

from datetime import timedelta

import psycopg
import pytest

from tests.acceptance.aged import AgedServer
from tests.acceptance.aging import shop
from tests.releases.listed import BY_VERSION, RELEASES

pytestmark = [pytest.mark.needs("postgresql"), pytest.mark.slow]

OLD = [f"old-{number}" for number in range(20)]
EARLY = BY_VERSION["0.2.0"]
"""Its broker has a table for each day, and its relays do not record where a cursor is valid."""


def promote(site):
    site.server.fail_over()


def upgrade(site):
    site.server.upgrade()


def restore_into_a_new_database(site):
    dump, site.database = site.server.dump("shop"), "restored"
    site.server.create("restored")
    site.server.restore(dump, "restored")


def restore_over_the_old(site):
    site.server.restore(site.server.dump("shop"), "shop", "--clean", "--if-exists")


def _restore_elsewhere(site, *, ids_ahead):
    dump, site.server = site.server.dump("shop"), AgedServer(15, site.servers, "second")
    site.server.up()
    site.server.create("shop")
    site.burn_transaction_ids(ids_ahead)
    site.server.restore(dump, "shop")


def restore_into_a_younger_cluster(site):
    _restore_elsewhere(site, ids_ahead=0)


def restore_into_an_older_cluster(site):
    _restore_elsewhere(site, ids_ahead=10_000)


def copy_without_the_sequence(site):
    restore_into_a_younger_cluster(site)
    site.sql("alter sequence bothends.outbox_seq restart")


def copy_without_the_sequence_and_set_it_late(site):
    [last] = site.sql("select last_value from bothends.outbox_seq")
    restore_into_an_older_cluster(site)
    site.sql("alter sequence bothends.outbox_seq restart")
    site.place("early")
    site.sql(f"select setval('bothends.outbox_seq', {last})")
    return ["early"]


TOOLS = [promote, upgrade, restore_into_a_new_database, restore_over_the_old]
COPIES = [
    restore_into_a_younger_cluster,
    restore_into_an_older_cluster,
    copy_without_the_sequence,
    copy_without_the_sequence_and_set_it_late,
]


def forget_the_old(site):
    """Ten days pass. The purge counts from activity that is older than its grace."""
    site.age(10)
    site.place("young")
    site.work_until("young")
    site.age(0.01)
    site.command("purge", "--yes")
    assert site.sql("select id from bothends.inbox") == ["young"]


@pytest.mark.parametrize(
    ("move", "broker", "release"),
    [
        *(pytest.param(move, "embedded", None, id=move.__name__) for move in TOOLS + COPIES),
        *(pytest.param(move, "postgresql", EARLY, id=f"{move.__name__}-{EARLY}", marks=pytest.mark.history) for move in TOOLS),
        pytest.param(promote, "postgresql", RELEASES[-1], id=f"promote-{RELEASES[-1]}", marks=pytest.mark.history),
    ],
)
def test_no_effect_is_repeated_or_lost(site, move):
    site.burn_transaction_ids(3_000)
    site.place(*OLD)
    site.work_until(OLD[-1])
    forget_the_old(site)
    with psycopg.connect(site.url) as slow:
        shop.place(slow, "late")
        site.place("passes")
        site.work_until("passes")
    site.place("waits")
    assert site.sql("select count(*) from bothends.outbox where id like 'old-%'") == [20]
    early = move(site) or []
    site.deploy_today()
    with psycopg.connect(site.url) as connection, connection.transaction(), connection.transaction():  # in a savepoint
        shop.place(connection, "new")
    site.work_until("new")
    site.place("last")
    site.work_until("last")
    assert site.effects() == [*OLD, "young", "passes", "late", "waits", *early, "new", "last"]
    assert site.dead() == []
    published = site.published()
    assert len(published) == len(set(published)), "other programs get no copies either"


@pytest.mark.parametrize(
    ("restore", "release"),
    [
        pytest.param(restore_into_a_new_database, None, id="new"),
        pytest.param(restore_over_the_old, None, id="clean"),
        pytest.param(restore_over_the_old, EARLY, id=f"clean-{EARLY}", marks=pytest.mark.history),
    ],
)
def test_events_that_waited_in_an_old_backup_do_not_run_twice(site, restore):
    """Only the producer's tables go back: the consumer stands for another service."""
    site.place("first")
    site.work_until("first")
    site.place("waited")
    site.place("delayed", delay=timedelta(days=1))
    site.place("not-yet-due", delay=timedelta(days=15))
    producer = [f"--table=bothends.{name}" for name in ("outbox*", "relay*", "meta", "held", "delayed")]
    dump = site.server.dump("shop", "old", "--data-only", *producer)
    site.deploy_today()
    site.age(2)
    site.work_until("delayed")
    forget_the_old(site)
    [version] = site.sql("select value from bothends.meta where name = 'schema_version'")
    site.sql("truncate bothends.outbox, bothends.relay_progress, bothends.meta, bothends.delayed, bothends.relays cascade")
    site.server.restore(dump, "shop")
    site.sql(f"update bothends.meta set value = '{version}' where name = 'schema_version'")  # only rows went back, not tables
    restore(site)
    site.place("new")
    with site.at_work():
        site.until(lambda: "new" in site.effects() and len(site.dead()) == 2)
    assert sorted(site.dead()) == ["delayed maybe_handled", "waited maybe_handled"]
    site.age(10)
    site.work_until("not-yet-due")
    assert site.effects() == ["first", "waited", "delayed", "young", "new", "not-yet-due"]


def test_first_deliveries_run_however_old_they_are(site):
    site.place("first")
    site.work_until("first")
    site.place("waited")
    site.age(40)
    promote(site)
    site.command("purge", "--yes")
    site.work_until("waited")
    assert site.effects() == ["first", "waited"]


def test_a_long_failover_makes_no_dead_letter_at_a_consumer_without_an_inbox(site):
    site.rewrite("inbox_keep=timedelta(days=8) if _EMBEDDED else None", "inbox=False")
    site.place("first")
    site.work_until("first")
    site.place("waited")
    site.age(0.1)
    promote(site)
    with site.at_work("relay"):
        site.until(lambda: "waited" in site.published())
    with site.at_work():
        site.until(lambda: "waited" in site.effects() or site.dead())
    assert (site.effects(), site.dead()) == (["first", "waited"], [])
