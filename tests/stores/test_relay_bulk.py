"""Large transactions cost the polling relay nothing while they are open, and the same for each event when they have ended."""

import random

import pytest

from bothends.core import spans
from bothends.core.lanes import lane
from bothends.core.relay_rules import EVERY_LANE
from bothends.core.snapshots import PostgresqlSnapshot
from tests.stores.test_relay_cursor import reader, store, writers

pytestmark = pytest.mark.slow

__all__ = ["reader", "store", "writers"]

BULK = (
    "insert into bothends.outbox (id, source, type, topic, key, body, time) select gen_random_uuid()::text, 's', 't', 'topic', "
    "('k' || g %% 1000)::bytea, repeat('b', 100)::bytea, '' from generate_series(1, %s) g"
)
BLOCKS = "select sum(pg_stat_get_xact_blocks_fetched(oid))::bigint from pg_class where relname like 'outbox%'"


def blocks_of(reader, work):
    """Counts the reader's own blocks of the outbox and its indexes."""
    driver = reader.connection.driver
    with driver.transaction():
        [(before,)] = driver.execute(BLOCKS)
        work()
        [(after,)] = driver.execute(BLOCKS)
    return after - before


def overtake(reader, other):
    other.execute(BULK, [1])
    other.commit()
    reader.all()


def drain(reader, limit):
    while reader.page(limit) or any(stream.target for stream in reader.streams):
        pass


def blocks_an_event(reader, writers, events, limit):
    bulk, other, *_ = writers
    bulk.execute(BULK, [events])
    overtake(reader, other)
    bulk.commit()
    reader.seen.clear()
    blocks = blocks_of(reader, lambda: drain(reader, limit))
    assert len({seq for seq, _, _ in reader.seen}) == len(reader.seen) == events
    return blocks / events


def test_ten_times_the_events_cost_the_same_each(reader, writers):
    small, large = (blocks_an_event(reader, writers, events, 100) for events in (1_000, 10_000))
    assert large <= 2 * small


@pytest.mark.parametrize("store", [pytest.param("postgresql_url", marks=pytest.mark.needs("postgresql"))], indirect=True)
def test_half_a_million_events_cost_the_same_each(reader, writers):
    small, large = (blocks_an_event(reader, writers, events, 2_000) for events in (50_000, 500_000))
    print(f"blocks an event: {small:.3f} of 50,000, {large:.3f} of 500,000")
    assert large <= 2 * small


@pytest.mark.parametrize("overtaken", [False, True], ids=["newest", "overtaken"])
def test_a_poll_does_not_read_an_open_transaction(reader, writers, overtaken):
    """Any transaction of the server that ends overtakes it, so the least of some polls counts."""
    bulk, other, *_ = writers
    overtake(reader, other)
    bulk.execute(BULK, [10_000])
    if overtaken:
        overtake(reader, other)
    assert min(blocks_of(reader, reader.page) for _ in range(5)) < 30


@pytest.mark.parametrize("analysed", [False, True], ids=["fresh", "analysed"])
def test_the_events_between_the_rows_of_a_long_transaction_are_not_read_again(reader, writers, analysed):
    long, other, *_ = writers
    for _ in range(10):
        long.execute(BULK, [3])
        other.execute(BULK, [2_000])
        other.commit()
    drain(reader, 2_000)
    if analysed:
        reader.connection.driver.execute("analyze bothends.outbox")
    long.commit()
    reader.seen.clear()
    assert blocks_of(reader, lambda: drain(reader, 12)) < 250  # the table has 500
    assert len(reader.seen) == 30


@pytest.mark.parametrize("seed", range(3))
def test_interleaved_transactions_come_whole_and_in_order_while_lanes_are_given_up(reader, writers, monkeypatch, seed):
    monkeypatch.setattr(spans, "SPANS_MAX", 3)
    monkeypatch.setattr("bothends.stores.postgresql.relay_rows.SPANS_MAX", 3)
    chance = random.Random(seed)
    for _ in range(30):
        chance.choice(writers).execute(BULK, [chance.choice((1, 5, 150))])
    reader.all()
    for writer in writers[:3]:
        writer.commit()
    reader.page(7), reader.page(7)
    kept = chance.getrandbits(64) & chance.getrandbits(64) & chance.getrandbits(64) & EVERY_LANE
    reader.streams = [stream._replace(lanes=kept) for stream in reader.streams]
    drain(reader, 7)
    committed = reader.connection.driver.execute("select seq, key from bothends.outbox order by seq").fetchall()
    assert [seq for seq, key, _ in reader.seen if kept >> lane(key) & 1] == [s for s, key in committed if kept >> lane(key) & 1]


def test_the_transactions_that_have_ended_between_two_snapshots():
    chance = random.Random(0)
    for _ in range(200):
        ends = {xid: chance.randrange(3) for xid in range(1, 12)}
        snapshots = []
        for moment in (0, 1):
            xmax = max((xid for xid, end in ends.items() if end <= moment), default=0) + 1
            running = frozenset(xid for xid in range(1, xmax) if ends[xid] > moment)
            snapshots.append(PostgresqlSnapshot(min(running, default=xmax), xmax, running))
        found = [xid for first, last in snapshots[1].ended_since(snapshots[0]) for xid in range(first, last + 1)]
        assert found == [xid for xid, end in ends.items() if end == 1]
