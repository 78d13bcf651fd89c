"""An embedded log of format 1 upgrades itself."""

import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from bothends.base.system.processes import boot_clock, boot_id
from bothends.brokers import embedded, embedded_formats
from bothends.brokers.embedded import EmbeddedBroker
from tests.releases.listed import RELEASES
from tests.releases.stored.record import load
from tests.releases.stored.sites import Site
from tests.waiting import HANG_S


@pytest.fixture
def log(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(embedded, "_OPEN_TIMEOUT_S", HANG_S)
    load(Site(RELEASES[0], tmp_path))
    with closing(sqlite3.connect("events.db", isolation_level=None)) as connection:
        yield connection


def opened(path="events.db"):
    return closing(EmbeddedBroker(f"embedded:///{path}"))


def tables(connection):
    return connection.execute("select t.name, c.* from sqlite_master t, pragma_table_info(t.name) c order by 1, 2").fetchall()


def test_an_upgraded_log_has_its_old_identity_and_positions_and_the_tables_of_a_new_one(log):
    [(identity,)] = log.execute("select value from meta where name = 'id'")
    positions = log.execute("select grp, name, number, offset from positions join topics on id = topic").fetchall()
    with opened() as broker, opened("anew.db") as anew, closing(sqlite3.connect("anew.db")) as new_log:
        assert broker.cluster_id() == identity != anew.cluster_id()
        assert positions
        for group, topic, number, offset in positions:
            assert broker.lag(group, [topic])[number].position == offset
        assert tables(log) == tables(new_log)


def test_processes_that_open_it_at_once_see_the_same_topic_ids(log):
    together = threading.Barrier(4)

    def ids(_):
        with opened() as broker:
            together.wait(HANG_S)
            return broker.topic_ids(["orders", "payments"])

    with ThreadPoolExecutor(4) as pool:
        first, *others = pool.map(ids, range(4))
    assert len(set(first.values())) == 2
    assert others == [first] * 3


def test_the_lease_of_a_killed_member_does_not_delay_the_upgrade(log):
    log.execute("insert into members values ('g', 'm', 't', '[]', ?, ?, 1)", [boot_id(), boot_clock()])
    with opened() as broker:
        broker.cluster_id()
    assert log.execute("pragma user_version").fetchone() == (embedded_formats.FORMAT,)
