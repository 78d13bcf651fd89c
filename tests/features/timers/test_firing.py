"""Relays fire timers with every source of events, and workers do under Debezium."""

import asyncio
import math
from dataclasses import dataclass
from datetime import timedelta

import psycopg
import pytest

from bothends import ForeignJson, Service, event, running
from bothends.base.codecs import resent
from bothends.base.codecs.cloudevents import from_record
from bothends.engine.relay.events import PublishingPausedNotice, RelayLaneOwnershipNotice
from bothends.features.timers.firing import SWEEP_S, TimerFiringSchedule
from bothends.stores import open_store, restores
from bothends.stores.schema import apply
from bothends.stores.steps import run
from bothends.stores.timers.timer_rows import BATCH_MAX, EVER_S
from bothends.testing.clock import clock_forward
from tests.engine.relay.conftest import NEVER_S
from tests.engine.relay.test_debezium import database, waiting  # noqa: F401
from tests.waiting import until

SOON = timedelta(seconds=0.05)


@event("rung", key="name", topic="t")
@dataclass
class Rung:
    name: str


def set_timers(rig, service=None, **delays):
    rig.connection.begin()
    ids = [
        (service or Service("shop")).timers.set(rig.connection.driver, Rung("k"), name=name, after=after).id
        for name, after in delays.items()
    ]
    rig.connection.commit()
    return ids


def published(rig):
    return [from_record(record).id for record in rig.records("t")]


def none_waits(rig):
    return rig.sql(f"select count(*) from {rig.table('timers')}") == [(0,)]


def test_two_relays_publish_each_timer_once_in_the_order_of_due_times(rig):
    rig.broker.create_topic("t", 1)
    relays = [rig.start(name=name) for name in "ab"]
    rig.until(lambda: sum(bool(one.saw(RelayLaneOwnershipNotice)) for one in relays) >= 1)
    ids = set_timers(rig, **{f"t{n}": SOON * (n + 1) for n in range(5)})
    rig.until(lambda: len(set(published(rig))) == 5)
    assert list(dict.fromkeys(published(rig))) == ids
    assert none_waits(rig)


@pytest.mark.needs("postgresql")
def test_a_timer_is_published_where_other_events_are_only_in_the_log(pg_log):
    pg_log.broker.create_topic("t", 1)
    pg_log.start(source="message")
    pg_log.until(lambda: pg_log.sql("select source from bothends.relays") == [("message",)])
    ids = set_timers(pg_log, Service("shop", relay_source="message"), t=SOON)
    pg_log.until(lambda: published(pg_log) == ids)


def test_a_timer_fires_at_its_time_and_not_with_the_next_renewal(sqlite):
    sqlite.broker.create_topic("t", 1)
    set_timers(sqlite, t=timedelta(seconds=50))
    clock = sqlite.stage.simulation.clock
    began = clock.now_s()
    sqlite.start(lease_s=NEVER_S, renew_s=NEVER_S / 4, poll_idle_s=40.0)
    until(lambda: published(sqlite), meanwhile=sqlite.stage.step)
    assert 49.9 < clock.now_s() - began < 51


def test_timers_fire_while_the_broker_is_away(sqlite):
    sqlite.broker.create_topic("t", 1)
    relay = sqlite.start()
    sqlite.until(lambda: relay.saw(RelayLaneOwnershipNotice))
    sqlite.broker.down.set()
    sqlite.add("t", b"k", b"{}")
    sqlite.until(lambda: relay.saw(PublishingPausedNotice))
    set_timers(sqlite, t=SOON)
    sqlite.until(lambda: none_waits(sqlite))


def test_a_timer_that_appears_long_after_its_time_is_found_by_a_sweep(sqlite):
    sqlite.broker.create_topic("t", 1)
    relay = sqlite.start()
    sqlite.until(lambda: relay.saw(RelayLaneOwnershipNotice))
    ids = set_timers(sqlite, t=timedelta(hours=1))
    run(clock_forward(sqlite.store, 7_200), sqlite.connection)
    sqlite.until(lambda: published(sqlite) == ids)


def test_a_timer_that_the_original_of_a_backup_may_have_fired_is_marked(sqlite):
    sqlite.broker.create_topic("t", 1)
    set_timers(sqlite, old=timedelta(hours=1), new=timedelta(hours=2) + SOON)
    run(clock_forward(sqlite.store, 7_200), sqlite.connection)
    run(restores.note_if_quiet(sqlite.store.admin), sqlite.connection)
    sqlite.start()
    sqlite.until(lambda: len(published(sqlite)) == 2)
    assert [resent.find(record.headers) is not None for record in sqlite.records("t")] == [True, False]


@pytest.mark.parametrize("ending", ["+00:00", ".120000+00:00", ".1200000Z", ".120000000Z"])
def test_an_event_with_an_old_time_that_is_added_after_a_restore_is_not_taken_for_a_timer(sqlite, ending):
    sqlite.broker.create_topic("t", 1)
    set_timers(sqlite, t=timedelta(days=1))
    run(restores.note_if_quiet(sqlite.store.admin), sqlite.connection)
    sqlite.add("t", b"k", b"{}", time=f"2020-01-01T00:00:00{ending}")
    sqlite.start()
    sqlite.until(lambda: published(sqlite))
    assert resent.find(sqlite.records("t")[0].headers) is None


@pytest.mark.needs("postgresql")
def test_a_role_that_cannot_fire_still_publishes(pg, caplog):
    pg.broker.create_topic("t", 1)
    set_timers(pg, t=timedelta(0))
    pg.sql("create function refuse() returns trigger language plpgsql as 'begin raise insufficient_privilege; end'")
    pg.sql("create trigger refuse before update or delete on bothends.timers execute function refuse()")
    try:
        pg.start()
        pg.until(lambda: "timers_not_fired" in caplog.text)
        pg.add("t", b"k", b"{}")
        pg.until(lambda: pg.bodies("t") == [b"{}"])
    finally:
        pg.sql("drop function refuse cascade")
        pg.sql("delete from bothends.timers")


def test_a_probe_looks_back_only_to_the_first_timer_that_was_waiting():
    schedule = TimerFiringSchedule()
    assert schedule.back_s(100.0) == EVER_S
    schedule.record_probe(100.0, EVER_S, -50.0)
    assert 51 < schedule.back_s(101.0) < 60
    schedule.record_batch(101.0, BATCH_MAX)
    assert schedule.fire_at == 101.0
    schedule.record_batch(101.0, 0)
    schedule.record_probe(101.0, 53.0, -51.0)
    assert schedule.fire_at > 101.0, "a locked timer is tried without a pause"
    schedule.record_probe(102.0, 54.0, None)
    assert (schedule.fire_at, schedule.back_s(103.0) < 5, schedule.back_s(100.0 + SWEEP_S)) == (math.inf, True, EVER_S)


async def test_running_fires_a_timer_in_a_foreign_format_whose_event_is_kept(tmp_path, monkeypatch):
    monkeypatch.setenv("BOTHENDS_CREATE_TOPICS", "true")
    envelope = ForeignJson(id="id", type_field="type", data="data")
    url = f"sqlite:///{tmp_path}/shop.db"
    service = Service("shop", database=url, broker=f"memory://{tmp_path.name}", format=envelope, outbox_keep=timedelta(days=7))
    got = []
    service.consumer("bell", format=envelope).handle(Rung)(lambda rung, ctx: got.append((rung, ctx.message.id)))
    apply(store := open_store(url))
    connection = store.connect()
    connection.begin()
    done = service.timers.set(connection.driver, Rung("k"), name="t", after=SOON)
    connection.commit()
    async with running(service):
        await asyncio.to_thread(until, lambda: got)
    kept = connection.execute(store.admin.sql("select sum(count) from {s}.kept")).rows
    connection.close()
    assert (got, kept) == ([(Rung("k"), done.id)], [(1,)])


@pytest.mark.slow
async def test_under_debezium_workers_fire(database, monkeypatch):  # noqa: F811
    monkeypatch.setenv("BOTHENDS_CREATE_TOPICS", "true")
    service = Service("shop", database=database, broker="memory://timers-debezium", debezium=True)
    service.consumer("bell").handle(Rung)(lambda rung: None)
    with psycopg.connect(database) as db:
        service.timers.set(db, Rung("k"), name="t", after=SOON)
    async with running(service, relay=False):
        await asyncio.to_thread(until, lambda: waiting(database) == 1)
