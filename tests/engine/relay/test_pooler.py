"""A relay behind PgBouncer 1.18, which passes no replication connection on."""

import pytest

from bothends.core.sources import WalUnavailableReason, poll_reason_of
from bothends.engine.relay.events import RelaySourceSwitchNotice
from bothends.stores import open_store
from bothends.stores.postgresql import PostgresqlStore

pytestmark = [pytest.mark.needs("postgresql", "pgbouncer"), pytest.mark.slow]


@pytest.mark.parametrize("source", ["auto", "wal", "message"])
def test_a_relay_behind_a_pooler_polls_and_says_why_once(pooled, pg_log, rig_of, monkeypatch, source):
    tries, replicate = [], PostgresqlStore.replicate
    monkeypatch.setattr(PostgresqlStore, "replicate", lambda store, name: tries.append(name) or replicate(store, name=name))
    rig = rig_of(open_store(pooled(pg_log.store.url, size=3, opened=3)), source)
    rig.broker.create_topic("t", 1)
    running = rig.start()
    rig.add("t", b"k", b"1", b"2")
    rig.until(lambda: len(tries) > 2 and rig.bodies("t") == [b"1", b"2"])
    running.stop()
    [said] = [one for one in running.saw(RelaySourceSwitchNotice) if WalUnavailableReason.POOLED.text in one.reason]
    assert (said, said.source) == (running.saw(RelaySourceSwitchNotice)[-1], "poll")
    assert "server's own URL" in poll_reason_of(said.reason).remedy
    assert rig.sql("select pubname from pg_publication") == []
