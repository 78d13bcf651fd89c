"""No statement that recurs reads more because the tables are full (ADR 15).

The statements are those that a running application sends, so a new one is checked without being named here."""

import re
from contextlib import closing, contextmanager

import pytest

from bothends.brokers import open_broker
from tests.conftest import fresh_database
from tests.stores.plans import filling, meter
from tests.stores.plans.shop import Shop

pytestmark = pytest.mark.slow

ROWS = 10_000
BLOCKS_MAX, ROWS_MAX, STEPS_MAX = 1_000, ROWS // 5, 2 * ROWS

SMALL = {
    *("consumers", "consumer_hours", "group_members", "group_positions", "kept_topics", "sources", "runs", "sessions"),
    *("relays", "relay_lanes", "relay_log", "dead_counts", "dead_holds", "outages", "parked_seq", "limit_counters"),
    "celery_workers",
}
"""Tables that grow with the number of processes, topics or causes, and not with the events."""

READ_WHOLE = {
    r"sum\(size\)": "measures a consumer's parked messages, up to parked_max",
    r"select state, since from|select 1 from \S+parked where consumer = \S+ (and reason \S+ \S+ )?limit|due join \S+parked": (
        "count them likewise"
    ),
    r"reason \S+ \S+ and attempts > 0": "searches them for a thousand that have failed",
    r"state = '(schema|gap)'|order by (k.state = 'waiting', )?k.since": (
        "no index has the state or age of a key, and parked_max limits the keys"
    ),
    r"min\(since\)|^select number, null": "sum up a consumer's open manifests, and name the missing ones",
    r"owner_request, \S+held_at|strftime\(\S+ held_at": "no index has the state of held events, which the dashboard lists",
    r"^delete from \S+(resent_keys|redrive_jobs)": "no index has the age of these rows, which only operators' acts make",
    r"key > \S+ and closed is null and alarm_at": "`sagas list --stuck` goes through the open instances by key",
}
"""The statements that may read more, each with the reason. ``docs/reference/health.md`` names those that users can notice."""
READ_WHOLE_IF_GENERIC = r"limit p_most \+ 1|k.lease_until is not null"
"""A generic plan may read all keys that wait: in ``inbox_admit``, which only a migration can change, and, until the table has
statistics, to renew leases."""
OF_MEMBERS = ("with renewed as (update", "bothends_broker.ends(name)", "bothends_broker.owner(name")
"""Parts of the statements that all members of a process send together. The application must live long enough for them."""
OF_SAGAS = ("sagas as g", "sagas where id ", "and fire_at <=", "sagas set fire_at", "order by id, position", "and closed < (")
"""Parts of the statements of a saga's handler, its deadlines and its purge."""


@contextmanager
def full_shop(database, broker):
    with pytest.MonkeyPatch.context() as monkeypatch:
        shop = Shop(monkeypatch, database, broker)
        if shop.store.dialect.has_server:
            with closing(open_broker(broker)) as opened:
                opened.create_topic("orders", 2)  # makes the broker's tables
            filling.keep_autovacuum_away(shop.store)
        shop.live(relay_source="poll")
        ids = dict(shop.sql("select name, id from {s}.consumers"))
        [(origin,)] = shop.sql("select id from {s}.sources where consumer = :id", id=ids["shop.full"])
        shop.numbers = {"full": ids["shop.full"], "job": ids["shop.job"], "saga": ids["shop.trips"], "origin": origin}
        with closing(shop.store.connect()) as connection:
            filling.fill(shop.store, connection, ROWS, **shop.numbers)
        yield shop


@pytest.fixture(scope="module")
def on_postgresql(postgresql_url):
    with fresh_database(postgresql_url) as url, full_shop(url, url) as shop:
        for table, topic in shop.sql("select stored_in, topic from bothends_broker.segments"):
            shop.sql(f"insert into {table} select g % 2, -g, 0, null, '', '', {topic} from generate_series(1, {ROWS}) g")
        yield shop


@pytest.fixture(scope="module")
def on_sqlite(tmp_path_factory):
    folder = tmp_path_factory.mktemp("plans")
    with full_shop(f"sqlite:///{folder}/shop.db", f"embedded:///{folder}/events.db") as shop:
        yield shop


def too_costly(shop, monkeypatch, *excused, source="poll", **settings):
    with closing(shop.store.connect()) as connection:
        filling.add_expired(shop.store, connection, **shop.numbers)
    reads = meter.record(monkeypatch, **settings)
    shop.live(relay_source=source)
    worst = {one.text: one for one in sorted(reads, key=lambda one: (one.rows, one.steps))}
    unread = [table for table in filling.ROWS if not any(re.search(rf"[._]{table}\b", text) for text in worst)]
    assert unread == ["redrive_letters"], "only a redrive reads those"
    assert [part for part in OF_SAGAS if not any(part in text for text in worst)] == []
    if shop.store.dialect.has_server:
        assert [part for part in OF_MEMBERS if not any(part in text for text in worst)] == []
    assert {one.text: one.cost for one in reads if one.cost > meter.JIT_ABOVE_COST} == {}, "PostgreSQL would compile these"
    excuse = re.compile("|".join([*READ_WHOLE, *excused]))
    costly = [one for one in reads if one.blocks > BLOCKS_MAX or one.rows > ROWS_MAX or one.steps > STEPS_MAX]
    return "\n".join(str(worst[text]) for text in {one.text for one in costly} if not excuse.search(text))


@pytest.mark.parametrize(("plans", "source"), [("auto", "poll"), ("force_generic_plan", "wal")])
@pytest.mark.parametrize("statistics", [False, True], ids=["without statistics", "with statistics"])
def test_no_recurring_statement_reads_more_from_full_tables_on_postgresql(
    on_postgresql, monkeypatch, statistics, plans, source
):
    if statistics:
        on_postgresql.sql("analyze")
    excused = [READ_WHOLE_IF_GENERIC] * (plans != "auto")
    monkeypatch.setattr("bothends.brokers.log.groups.OWNER_EVERY_S", 0.0)
    found = too_costly(on_postgresql, monkeypatch, *excused, source=source, plan_cache_mode=plans)
    assert not found, f"these statements read too much:\n{found}"


@pytest.mark.parametrize("statistics", [False, True], ids=["without statistics", "with statistics"])
def test_no_recurring_statement_reads_more_from_full_tables_on_sqlite(on_sqlite, monkeypatch, statistics):
    if statistics:
        on_sqlite.sql("analyze")
    found = too_costly(on_sqlite, monkeypatch)
    assert not found, f"these statements read too much:\n{found}"


def test_every_table_that_grows_is_filled(on_sqlite):
    tables = {
        name.removeprefix("bothends_") for (name,) in on_sqlite.sql("select name from sqlite_master where type = 'table'")
    }
    assert tables - {"sqlite_sequence", "sqlite_stat1", "sqlite_stat4"} - SMALL == {
        *filling.ROWS,
        *filling.PUBLISHED,
        *filling.CELERY,
    }
