"""A statement that waits when its process is stopped leaves nothing on the server."""

import subprocess
import sys
from contextlib import closing

import psycopg
import pytest

from bothends.stores import open_store
from bothends.stores.schema import apply
from bothends.stores.steps import Sql
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

APP = """
import os
from bothends import Service

shop = Service("shop", database=os.environ["SHOP_DATABASE"], broker="embedded:///events.db")
"""
SESSIONS = "select wait_event_type from pg_stat_activity where datname = current_database() and application_name ^@ 'bothends'"


@pytest.mark.parametrize(
    ("arguments", "source", "obstacle"),
    [
        (["relay", "--stop-timeout", "0s"], "poll", "lock table bothends.meta"),
        (["schema", "apply"], "message", "select pg_current_xact_id()"),
    ],
    ids=["a relay waits for a table", "a command waits for its slot"],
)
def test_the_session_ends_with_the_process(pg_database, tmp_path, monkeypatch, arguments, source, obstacle):
    apply(open_store(pg_database))
    (tmp_path / "shop.py").write_text(APP)
    monkeypatch.setenv("SHOP_DATABASE", pg_database)
    monkeypatch.setenv("BOTHENDS_APP", "shop")
    monkeypatch.setenv("BOTHENDS_RELAY_SOURCE", source)
    with psycopg.connect(pg_database, autocommit=True) as db, psycopg.connect(pg_database) as other:
        other.execute(obstacle)
        with subprocess.Popen([sys.executable, "-m", "bothends", *arguments], cwd=tmp_path) as process:
            try:
                until(lambda: ("Lock",) in db.execute(SESSIONS).fetchall())
            finally:
                process.terminate()
                process.wait(HANG_S)
        until(lambda: not db.execute(SESSIONS).fetchall())
        assert db.execute("select slot_name from pg_replication_slots where database = current_database()").fetchall() == []


@pytest.mark.needs("pgbouncer")
def test_a_pooler_passes_the_interval_on_to_no_other_client(pg_database, pooled):
    asked = "select pg_backend_pid(), current_setting('client_connection_check_interval')"
    url = pooled(pg_database, size=1)
    with closing(open_store(pg_database).connect()) as direct, closing(open_store(url).connect()) as behind:
        assert direct.execute(Sql(asked)).rows[0][1] == "1s"
        [(pid, _)] = behind.execute(Sql(asked)).rows
    with psycopg.connect(url, autocommit=True) as other:
        assert other.execute(asked).fetchone() == (pid, "0")
