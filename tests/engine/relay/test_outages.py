"""The database goes away, or only our connection does: the relay comes back by itself, and nothing is charged for it."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from urllib.parse import urlsplit

import psycopg
import pytest

from bothends.base.system.wakeup import RelayWakeUpSocket, database_of, notify, postgresql_of
from bothends.engine.relay.events import (
    PublishRejectedNotice,
    RecordsPublished,
    RelayDatabaseUnavailable,
    RelayLaneOwnershipNotice,
    RelayRegistered,
    RelaySourceSwitchNotice,
)
from bothends.engine.relay.hooks import RelayFeatureHooks
from bothends.engine.relay.pipeline import PublishPipeline
from bothends.errors import StoreUnavailable
from bothends.stores import Store, open_store
from tests.engine.relay.conftest import Rig
from tests.ports import reserved_port
from tests.waiting import HANG_S
from tests.wired import relay_hooks


def end_relays(rig: Rig, name: str = "bothends relay") -> int:
    found = rig.sql(
        "select pg_terminate_backend(pid) from pg_stat_activity where datname = current_database() and "
        "application_name = :name",
        name=name,
    )
    return len(found)


@pytest.mark.slow
def test_a_connection_that_is_cut_costs_duplicates_at_most(pg: Rig) -> None:
    pg.broker.create_topic("t", 2)
    relay = pg.start()
    for n in range(20):
        pg.add("t", b"k", *(b"%d" % m for m in range(n * 50, n * 50 + 50)))
        if n % 5 == 4:
            # Not while it registers: a registration whose answer is lost keeps its share of the lanes for a lease.
            pg.until(lambda n=n: len(relay.saw(RelayRegistered)) > n // 5)
            assert end_relays(pg)
    pg.until(pg.drained)
    assert list(dict.fromkeys(pg.bodies("t"))) == [b"%d" % n for n in range(1000)]
    pg.until(lambda: relay.saw(RelayDatabaseUnavailable))
    pg.until(lambda: len(relay.saw(RelayRegistered)) == 5)
    assert not relay.saw(PublishRejectedNotice)


def test_a_failure_right_after_registering_leaves_no_registration(sqlite: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    """It would count for a share of the lanes, which nobody would publish until its lease has run out."""
    failures = [StoreUnavailable("the connection was lost")]

    def fail_once(store: Store, pipeline: PublishPipeline) -> RelayFeatureHooks:
        if failures:
            raise failures.pop()
        return relay_hooks(store, pipeline)

    monkeypatch.setattr("tests.engine.relay.conftest.relay_hooks", fail_once)
    relay = sqlite.start()
    sqlite.until(lambda: relay.saw(RelayLaneOwnershipNotice))
    assert (len(relay.saw(RelayDatabaseUnavailable)), relay.saw(RelayLaneOwnershipNotice)[0].lanes) == (1, 64)


def test_the_lanes_of_its_former_self_are_free_at_once(pg: Rig) -> None:
    relay = pg.start()
    pg.until(lambda: relay.saw(RelayLaneOwnershipNotice))
    end_relays(pg)
    pg.until(lambda: len(relay.saw(RelayLaneOwnershipNotice)) == 2)
    assert pg.sql("select count(*) from bothends.relays") == [(1,)]


def test_a_ring_reaches_only_its_own_database(short_path: Path) -> None:
    mine, other = RelayWakeUpSocket("mine", str(short_path)), RelayWakeUpSocket("other", str(short_path))
    notify("mine", str(short_path))
    assert mine.wait(HANG_S)
    assert not other.was_notified()
    for each in (mine, other):
        each.close()
    notify("mine", str(short_path))
    assert list(short_path.iterdir()) == []


def test_rings_never_wait_and_never_raise(short_path: Path) -> None:
    wake_up = RelayWakeUpSocket("mine", str(short_path))
    for _ in range(2000):
        notify("mine", str(short_path))
    assert wake_up.wait(HANG_S)
    assert not wake_up.was_notified()
    wake_up.close()
    notify("mine", str(short_path / "not there" / "at all"))
    (short_path / "a file").touch()
    notify("mine", str(short_path / "a file"))
    (short_path / "not ours to read").mkdir(mode=0)
    notify("mine", str(short_path / "not ours to read"))


def test_the_socket_of_a_dead_relay_is_removed(short_path: Path) -> None:
    wake_up = RelayWakeUpSocket("mine", str(short_path))
    wake_up._socket.close()  # type: ignore[union-attr]
    assert len(list(short_path.iterdir())) == 1
    notify("mine", str(short_path))
    assert list(short_path.iterdir()) == []


def test_names_of_one_database_agree() -> None:
    assert database_of("postgresql://u:p@localhost:5432/shop") == postgresql_of("127.0.0.1", "5432", "shop")
    assert database_of("postgresql+asyncpg://u@/shop?host=/run/postgresql") == postgresql_of("", "", "shop")
    assert database_of("postgresql://db.example/shop") == postgresql_of("db.example", "5432", "shop")
    assert database_of("postgresql://db.example/shop", "other") != database_of("postgresql://db.example/shop")
    assert database_of("sqlite:///a/../b.db") == database_of("sqlite:///b.db")


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://u:p@a:1,b:5432/shop?target_session_attrs=read-write",
        "postgresql://b,a:1/shop",
        "postgresql:///shop?host=a,b&port=1,5432",
        "postgresql://u@/?host=a,b&port=1,&dbname=shop",
    ],
)
def test_names_of_one_database_with_several_hosts_agree(url: str) -> None:
    assert database_of(url) == postgresql_of("a,b", "1,5432", "shop") != database_of("postgresql://a:1/shop")
    assert database_of("postgresql://[::1]:1,[::2]:2/shop") == postgresql_of("::2,localhost", "2,1", "shop")


def test_a_relay_with_several_hosts_works_on_the_one_that_answers(pg_log: Rig, rig_of: Callable[..., Rig]) -> None:
    """As for a failover: the first host is down. Rows are read from the log, over the second connection."""
    parts = urlsplit(pg_log.store.url)
    with reserved_port() as down:
        several = parts._replace(
            netloc=f"{parts.username}:secret@127.0.0.1:{down},{parts.hostname}:{parts.port}",
            query="target_session_attrs=read-write",
        ).geturl()
        rig = rig_of(open_store(several), "wal")
        rig.broker.create_topic("t", 1)
        relay = rig.start()
        rig.until(lambda: any(event.source == "wal" for event in relay.saw(RelaySourceSwitchNotice)))
        rig.add("t", b"k", b"1")
        rig.until(lambda: rig.bodies("t") == [b"1"])
        relay.stop()


@pytest.mark.slow
def test_an_outage_of_the_database_ends_with_everything_published(pg: Rig, postgresql_url: str) -> None:
    """No connection is let in for a while."""
    pg.broker.create_topic("t", 1)
    relay = pg.start()
    pg.add("t", b"k", b"1")
    pg.until(lambda: relay.saw(RecordsPublished))
    name = pg.sql("select current_database()")[0][0]
    with psycopg.connect(postgresql_url, autocommit=True) as server:
        server.execute(f'alter database "{name}" allow_connections false')
        end_relays(pg)
        pg.until(lambda: len(relay.saw(RelayDatabaseUnavailable)) >= 3)
        pg.add("t", b"k", b"2")
        server.execute(f'alter database "{name}" allow_connections true')
    pg.until(pg.drained)
    assert list(dict.fromkeys(pg.bodies("t"))) == [b"1", b"2"]
    pg.until(lambda: sum(p.records for p in relay.saw(RecordsPublished)) == 2)
    assert len(relay.stopping.pauses) == len(relay.saw(RelayDatabaseUnavailable)), "it asked without pause"
    assert min(relay.stopping.pauses) > 0.03
