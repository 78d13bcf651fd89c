"""A relay stops while the server makes its slot."""

import psycopg
import pytest

from bothends.engine.relay.wal.source import WalSource
from tests.engine.relay.test_log import slots

pytestmark = [pytest.mark.needs("postgresql"), pytest.mark.slow]
WAITING = "select pid from pg_stat_activity where datname = current_database() and backend_type = 'walsender'"


@pytest.mark.parametrize("source", ["auto", "wal", "message"])
def test_a_slot_that_waits_for_a_transaction_is_given_up(pg_log, source, caplog):
    pg_log.source = source
    with psycopg.connect(pg_log.store.url) as other:
        other.execute("select pg_current_xact_id()")
        running = pg_log.start()
        pg_log.until(lambda: slots(pg_log))
        running.stop()
        pg_log.until(lambda: not pg_log.sql(WAITING))
        assert slots(pg_log) == []
    assert ("slot_missing" in caplog.text) == (source == "message")


def test_a_slot_that_gets_ready_during_the_stop_is_on_record(pg_log, monkeypatch):
    """Relays that poll would not keep it to the budget otherwise."""
    monkeypatch.setattr(WalSource, "_poll_slot_creation", lambda source, now: source._connection.answer())
    running = pg_log.start()
    pg_log.until(lambda: [name for name, pid in slots(pg_log) if pid is None])
    running.stop()
    assert pg_log.sql("select slot, null from bothends.relay_log where not messages") == slots(pg_log)
