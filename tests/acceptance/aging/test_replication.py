"""A second server follows by logical replication, which copies no sequence, and takes over."""

import psycopg
import pytest

from tests.acceptance.aged import AgedServer
from tests.acceptance.aging import shop
from tests.waiting import until

pytestmark = [pytest.mark.needs("postgresql"), pytest.mark.slow]


def subscribe(site, ids_ahead):
    """Returns the first server and its follower."""
    blue, green = site.server, AgedServer(15, site.servers, "green")
    green.up()
    green.create("shop")
    if ids_ahead:
        site.server = green
        site.burn_transaction_ids(ids_ahead)
        site.server = blue
    green.restore(blue.dump("shop", "schema", "--schema-only", "--no-publications"), "shop")
    site.sql("alter table effects replica identity full")
    site.sql("create publication everything for all tables")
    source, site.server = site.url, green
    site.sql(f"create subscription everything connection '{source}' publication everything")
    until(lambda: site.sql("select bool_and(srsubstate = 'r') from pg_subscription_rel") == [True])
    site.server = blue
    return blue, green


def cut(site, blue, green):
    site.server = blue
    [last] = site.sql("select max(id) from bothends.relay_progress")
    site.sql("insert into effects (id) values ('cut')")
    site.server = green
    until(lambda: "cut" in site.effects())
    assert site.sql("select max(id) from bothends.relay_progress") == [last]
    site.sql("drop subscription everything")
    site.sql("delete from effects where id = 'cut'")
    site.sql("alter table effects alter n restart with 1000")


@pytest.mark.parametrize("ids_ahead", [0, 10_000], ids=["younger", "older"])
def test_the_application_is_switched_before_the_old_relay_has_finished(site, ids_ahead):
    site.rewrite('Service("shop")', 'Service("shop", outbox_keep=timedelta(days=7))')
    site.command("topics", "create")
    site.burn_transaction_ids(3_000)
    site.place("a", "b")
    site.work_until("b")
    blue, green = subscribe(site, ids_ahead)
    site.place("c")
    site.place("left")
    site.server = green
    site.place("on-green")
    with psycopg.connect(site.url) as connection, connection.transaction(), connection.transaction():
        shop.place(connection, "in-a-savepoint")
    site.server = blue
    site.work_until("left")
    cut(site, blue, green)
    with site.at_work() as running:
        site.until(lambda: "in-a-savepoint" in site.effects())
        site.place("last")
        site.until(lambda: "last" in site.effects())
    assert site.effects() == site.published() == ["a", "b", "c", "left", "on-green", "in-a-savepoint", "last"]
    assert "duplicate key" not in running.said()
