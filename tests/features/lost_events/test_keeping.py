"""A relay does not wait for the insert of kept events, but records nothing as done before it has succeeded."""

# ruff: noqa: F811

from contextlib import closing
from hashlib import sha256

import msgspec
import psycopg
import pytest

from bothends.base.codecs import manifests
from bothends.engine.relay import Relay
from bothends.engine.relay.events import (
    PublishingPausedNotice,
    RelayDatabaseUnavailable,
    RelayLaneOwnershipNotice,
    RelaySourceSwitchNotice,
)
from bothends.engine.relay.lease import LeasedRelayLoop
from bothends.engine.relay.records import BODY
from bothends.errors import StoreUnavailable
from bothends.features.lost_events.event_archiver import ResendArchiveWriter
from bothends.stores import open_store
from bothends.stores.lost_events import kept_events
from bothends.stores.steps import Sql, run
from tests.engine.relay.conftest import pg, pg_store, rig_of, sqlite  # noqa: F401

FAILS_ONCE = [
    "create sequence inserts",
    "create function fails_once() returns trigger language plpgsql as $$ begin "
    "if nextval('inserts') = 1 then raise disk_full; end if; return new; end $$",
]
REFUSES_TWICE = (
    "create or replace function fails_once() returns trigger language plpgsql as $$ begin "
    "if nextval('inserts') <= 2 then raise insufficient_privilege; end if; return new; end $$"
)
TRIGGERS = {
    "insert": "create trigger fails before insert on bothends.kept for each row execute function fails_once()",
    "commit": "create constraint trigger fails after insert on bothends.kept initially deferred "
    "for each row execute function fails_once()",
}
UNDO = [
    "drop function fails_once cascade",
    "drop sequence inserts",
    "truncate bothends.kept, bothends.kept_topics",
    "delete from bothends.meta where name like 'keep:%'",
]


def kept_bodies(rig):
    pages = rig.sql(f"select events from {rig.table('kept')} where count > 0 order by id")
    return list(dict.fromkeys(row[BODY] for (events,) in pages for row in msgspec.msgpack.decode(events)))


@pytest.fixture(params=TRIGGERS)
def failing(pg, request):
    for topic in ("orders", manifests.topic_for("orders")):  # a relay that stalls lists what it has kept
        pg.broker.create_topic(topic, 1)
    for text in (*FAILS_ONCE, TRIGGERS[request.param]):
        pg.connection.execute(Sql(text, rows=False))
    yield pg
    for relay in pg.running:
        relay.stop()
    for text in UNDO:
        pg.connection.execute(Sql(text, rows=False))


@pytest.mark.slow
@pytest.mark.parametrize("source", ["poll", "wal"])
@pytest.mark.parametrize("count", [5, 35])
def test_events_are_kept_before_the_cursor_is_stored(failing, source, count):
    """Of several pages, the next one's insert may meet the failure first. After a single page only the cursor can."""
    rig = failing
    relay = rig.start(source=source, keeps={"test": 3600.0}, batch_max=10)
    rig.until(
        lambda: (
            relay.ready.is_set() and (source == "poll" or "wal" in [one.source for one in relay.saw(RelaySourceSwitchNotice)])
        )
    )
    bodies = [b"%d" % n for n in range(count)]
    rig.add("orders", b"k", *bodies)
    rig.until(rig.drained)
    assert kept_bodies(rig) == bodies
    assert relay.saw(RelayDatabaseUnavailable)


@pytest.mark.slow
@pytest.mark.parametrize("failing", ["insert"], indirect=True)
def test_a_refused_insert_is_not_forgotten_when_the_reader_of_the_log_meets_it_first(failing):
    """That reader takes a refusal for its own, and lets the relay go on."""
    rig = failing
    rig.sql(REFUSES_TWICE)
    for name in ("STORE_BUSY_S", "STORE_IDLE_S"):
        rig.haste.setattr(f"bothends.engine.relay.wal.reader.{name}", 0.0)
    relay = rig.start(source="message", keeps={"test": 3600.0}, batch_max=10)
    rig.until(lambda: "message" in [one.source for one in relay.saw(RelaySourceSwitchNotice)])
    rig.sql(  # at once: pages of a transaction that a poll has seen open store no cursor
        "insert into bothends.outbox (id, source, type, topic, key, body, time) "
        "select n, 'test', 't', 'orders', 'k', n::text::bytea, '' from generate_series(0, 34) n"
    )
    rig.until(rig.drained)
    assert kept_bodies(rig) == [b"%d" % n for n in range(35)]


def lanes_of(relay):
    return [0, *(one.lanes for one in relay.saw(RelayLaneOwnershipNotice))][-1]


def wait_s(rig, seconds):
    """By the database's clock, which is simulated."""
    end = run(kept_events.now_s(rig.store.admin), rig.connection) + seconds
    rig.until(lambda: run(kept_events.now_s(rig.store.admin), rig.connection) >= end)


def is_kept_without_a_gap(rig):
    keep = run(kept_events.keeps(rig.store.admin), rig.connection)["test"]
    return keep.on and keep.whole_since == 0.0


def test_a_relay_that_gains_lanes_keeps_what_their_former_relay_kept(sqlite):
    """A resend of the first event would not know the second, and run after it."""
    rig = sqlite
    rig.broker.create_topic("orders", 1)
    old = rig.start(keeps={"test": None}, renew_s=0.1)
    rig.until(lambda: lanes_of(old) == 64)
    new = rig.start(keeps={"test": 3600.0}, renew_s=0.1)
    rig.until(lambda: lanes_of(new) == 32)
    new.stop()
    rig.until(lambda: lanes_of(old) == 64)
    rig.add("orders", b"k", b"second")
    rig.until(lambda: rig.bodies("orders"))
    old.stop()
    assert kept_bodies(rig) == [b"second"]


@pytest.mark.slow
def test_an_outage_of_the_broker_does_not_end_the_keeping(sqlite, monkeypatch):
    """After a gap in the keeping, resent events from before it are dead letters."""
    monkeypatch.setattr("bothends.features.lost_events.event_archiver.OFF_S", 12.0)
    rig = sqlite
    for topic in ("orders", manifests.topic_for("orders")):
        rig.broker.create_topic(topic, 1)
    new = rig.start(keeps={"test": 3600.0}, poll_idle_s=0.5)
    rig.until(new.ready.is_set)
    rig.broker.down.set()
    rig.add("orders", b"k", b"0")
    rig.until(lambda: new.saw(PublishingPausedNotice))
    old = rig.start(keeps={"test": None}, poll_idle_s=0.5)
    rig.until(old.ready.is_set)
    wait_s(rig, 31.0)
    assert is_kept_without_a_gap(rig)


@pytest.fixture
def cut_off(monkeypatch):
    """The names of the relays for which the database is away."""
    names = set()

    def refusing(method):
        def refuse(self, *arguments, **options):
            if self._name in names:
                raise StoreUnavailable("away")
            return method(self, *arguments, **options)

        return refuse

    monkeypatch.setattr(Relay, "_check_tables", refusing(Relay._check_tables))
    monkeypatch.setattr(LeasedRelayLoop, "_do_iteration", refusing(LeasedRelayLoop._do_iteration))
    return names


def test_an_outage_of_the_database_does_not_end_the_keeping(sqlite, cut_off, monkeypatch):
    """The relay without the option is back first."""
    monkeypatch.setattr("bothends.features.lost_events.event_archiver.OFF_S", 12.0)
    rig = sqlite
    for name, seconds in (("new", 3600.0), ("old", None)):
        rig.until(rig.start(name=name, keeps={"test": seconds}, poll_idle_s=0.5).ready.is_set)
    cut_off |= {"new", "old"}
    wait_s(rig, 14.0)
    cut_off.remove("old")
    wait_s(rig, 2.5)
    cut_off.remove("new")
    wait_s(rig, 3.0)
    assert is_kept_without_a_gap(rig)


@pytest.mark.parametrize(
    ("looks_s", "declared_s", "is_on"),
    [
        pytest.param(range(0, 65, 5), None, True, id="for a minute"),
        pytest.param(range(0, 70, 5), None, False, id="for longer"),
        pytest.param(range(0, 70, 5), 30, True, id="declared meanwhile"),
        pytest.param([0, 5, 3600, 3605], None, True, id="the database stood still"),
        pytest.param(range(0, 600, 100), None, False, id="a slow relay"),
        pytest.param([3600, *range(0, 70, 5)], None, False, id="the clock was set back"),
    ],
)
def test_keeping_ends_when_a_relay_has_itself_seen_no_declaration_for_a_minute(sqlite, monkeypatch, looks_s, declared_s, is_on):
    def declare(keeper, seconds, at_s):
        def now_s(_):
            yield from ()
            return 1e9 + at_s

        monkeypatch.setattr(kept_events, "now_s", now_s)
        run(keeper.declare({"test": seconds}), sqlite.connection)

    new, old = (ResendArchiveWriter(me, sqlite.store.admin, sqlite.store.relay.held, begin=None) for me in (1, 2))
    declare(new, 3600.0, 0)
    for at_s in looks_s:
        if at_s == declared_s:
            declare(new, 3600.0, at_s)
        declare(old, None, at_s)
    assert is_kept_without_a_gap(sqlite) == is_on


@pytest.mark.slow
@pytest.mark.needs("pgbouncer")
def test_a_pooler_gets_no_statement_while_one_still_runs(pg_store, pooled):
    """At the first answer PgBouncer 1.18 would give the server to a stranger, in the middle of the second statement."""
    store = open_store(pooled(pg_store.url, size=1))
    with (
        closing(store.connect(factory=store.relay.connection_factory)) as connection,
        closing(psycopg.connect(store.url, autocommit=True)) as stranger,
    ):
        executor, page = store.relay.executor(connection), bytes(2**25)
        slow = executor.ask(Sql("select count(*) from generate_series(1, 3000000)"))
        stranger.pgconn.send_query(b"select 'mine'")
        large = executor.ask(Sql("select sha256(:page::bytea)", {"page": page}))
        assert (slow().rows, large().rows) == ([(3_000_000,)], [(sha256(page).digest(),)])
        assert stranger.pgconn.get_result().get_value(0, 0) == b"mine"
