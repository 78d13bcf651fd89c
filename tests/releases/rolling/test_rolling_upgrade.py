"""Upgrades from the latest release without a stop: its processes and today's work side by side on the migrated database."""

from collections import Counter, defaultdict

import pytest

from tests.brokers.patience import be_patient
from tests.releases.listed import RELEASES
from tests.releases.rolling.deployment import CONSUMERS, deployed

pytestmark = [pytest.mark.history, pytest.mark.slow]
needs = pytest.mark.needs
LATEST = RELEASES[-1]


@pytest.fixture(autouse=True)
def _patient(monkeypatch):
    """For the test's own requests to the broker. It is no member, and forgets the groups when all members have ended."""
    be_patient(monkeypatch)
    monkeypatch.setattr("bothends.brokers.log.groups.LEASE_S", 0)


@pytest.mark.parametrize(
    ("database", "broker", "source", "runs"),
    [
        pytest.param(None, None, "poll", 2, id="sqlite-embedded"),
        pytest.param("pg_database", "kafka_url", "poll", 2, id="postgresql-kafka", marks=needs("postgresql", "kafka")),
        pytest.param(None, "redis_url", "poll", 1, id="sqlite-redis", marks=needs("redis")),
        pytest.param("pg_database", "amqp_url", "wal", 1, id="postgresql-rabbitmq", marks=needs("postgresql", "amqp")),
    ],
)
def test_nothing_is_lost_or_doubled(request, tmp_path, topic_prefix, database, broker, source, runs):
    database = request.getfixturevalue(database) if database else f"sqlite:///{tmp_path}/shop.db"
    broker = request.getfixturevalue(broker) if broker else f"embedded:///{tmp_path}/events.db"
    with deployed(LATEST, tmp_path, f"{topic_prefix}shop", database, broker, source) as shop:
        shop.command("old", "schema", "apply")
        shop.command("old", "topics", "create")
        shop.start("old", runs)
        shop.see_work("old")
        park_keys(shop, "old")

        columns = shop.columns()
        shop.command("new", "schema", "apply")
        assert columns - shop.columns() == set(), "the release may use these columns, also where this test does not"
        shop.see_work("old")
        shop.start("new", runs)
        shop.see_work("old", "new")

        take_over(shop, "old", by="new")
        shop.start("old", runs)
        shop.see_work("old", "new")

        park_keys(shop, "new")
        take_over(shop, "new", by="old")
        shop.start("new", runs)
        shop.see_work("old", "new")

        shop.stop_producer("old")
        shop.stop("old")
        shop.see_work("new")
        shop.stop_producer("new")
        shop.until_none_left(lambda: unfinished(shop))
        shop.see_all_read()
        shop.stop("new")
        audit(shop)


@needs("postgresql")
@pytest.mark.parametrize(("leaving", "joining"), [("old", "new"), ("new", "old")], ids=["upgrade", "rollback"])
def test_slow_handlers_take_effect_once_while_the_other_code_takes_over(tmp_path, pg_database, leaving, joining):
    """One handler waits in its call and one in its transaction, from before the other code joins until their process stops.
    PostgreSQL is the broker."""
    with deployed(LATEST, tmp_path, "shop", pg_database, pg_database, "poll") as shop:
        shop.command("old", "schema", "apply")
        shop.command("old", "topics", "create")
        shop.command("new", "schema", "apply")
        shop.slow_down(leaving)
        shop.start(leaving, 1)
        shop.until(lambda: all(shop.journal(f"{consumer} slow") for consumer in CONSUMERS))
        shop.start(joining, 1)
        shop.see_work(joining)

        shop.stop_producer(leaving)
        with shop.stopping(leaving):
            shop.see_work(joining)
            shop.speed_up(leaving)
        shop.stop_producer(joining)
        shop.until_none_left(lambda: unfinished(shop))
        shop.see_all_read()
        shop.stop(joining)
        audit(shop)


def orders_of(lines):
    return {line.order for line in lines}


def park_keys(shop, code):
    """Waits until each consumer has a message that this code has begun and will not finish, one with its outside call made."""
    shop.jam(code)
    shop.until(
        lambda: (
            shop.journal("ledger jammed", code)
            and orders_of(shop.journal("charge jammed", code)) & orders_of(shop.journal("called", code))
        )
    )
    shop.until(lambda: shop.ours("1", "parked"))


def take_over(shop, killed, *, by):
    """Leaves one code alone with the other's parked keys, stored results and inbox rows."""
    shop.kill(killed)
    shop.until_none_left(
        lambda: sum(len(orders_of(shop.journal(f"{one} jammed", killed)) - orders_of(shop.rows(one))) for one in CONSUMERS)
    )
    shop.unjam(killed)
    finished = orders_of(row for row in shop.rows("charge") if row.code == by)
    assert finished & orders_of(shop.journal("called", killed)) & orders_of(shop.journal("emitted", killed))
    shop.deliver_again()
    shop.see_work(by)


def unfinished(shop):
    orders = shop.rows("orders")
    declined = [row for row in orders if row.value]
    unbooked = orders_of(orders) - orders_of(declined) - orders_of(shop.rows("ledger"))
    return len(unbooked) + max(len(declined) - len(shop.ours("1", "dead_letters")), 0)


def audit(shop):
    orders = shop.rows("orders")
    paid = sorted(row.order for row in orders if not row.value)
    for consumer in CONSUMERS:
        in_sequence = sorted((row.order for row in shop.rows(consumer)), key=lambda order: order[0])
        assert in_sequence == paid, f"{consumer} handles each order once, and those of an account in their order"
    assert shop.ours("reason", "dead_letters") == [("declined",)] * (len(orders) - len(paid))
    assert shop.ours("id", "parked") == shop.ours("id", "held") == []

    # A worker that stalls beyond its lease may still make a call that the gateway has told its successor to make.
    calls, missed = (Counter(line.order for line in shop.journal(what)) for what in ("called", "not found"))
    assert sorted(calls) == paid
    assert [order for order, count in calls.items() if count > 1 + missed[order]] == [], "an outside call was repeated"

    keys, ids = values_of(shop.journal("called")), values_of(shop.journal("emitted"))
    assert [row for row in shop.rows("charge") if {row.value.removeprefix("receipt of ")} != keys[row.order]] == []
    assert [row for row in shop.rows("ledger") if {row.value} != ids[row.order]] == [], "each run of an order emits the same id"


def values_of(lines):
    values = defaultdict(set)
    for line in lines:
        values[line.order].add(line.value)
    return values
