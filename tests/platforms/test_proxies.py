"""Stand-ins for what sits in front of a managed PostgreSQL: RDS Proxy, Neon's proxy and Pgpool-II."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest

from bothends.admin.console import AdminDatabase
from bothends.engine.repairs.errors import TooSlow
from bothends.engine.worker.host_connections import BackgroundConnectionPool, ConnectionPriority
from bothends.errors import StoreUnavailable
from bothends.stores import open_store
from bothends.stores.connection import is_pooled
from bothends.stores.schema import apply
from bothends.stores.steps import Sql, Steps, run
from tests.engine.ownership.network import Network
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow

BACKEND_KEY = b"K\0\0\0\x0c"
DIRECT = "options=-c%20bothends.pooler%3Doff"


class Proxy(Network):
    """Announces a process id of its own, so the server ignores each cancel request."""

    def _pump(self, link, source, target) -> None:
        if source is link.server:
            greeting = b""
            while b"Z\0\0\0\x05" not in greeting and (data := source.recv(65_536)):
                greeting += data
            before, key, after = greeting.partition(BACKEND_KEY)
            if key:
                target.sendall(before + key + b"\x7f\0\0\0" + after[4:])
        super()._pump(link, source, target)


@pytest.fixture
def proxy(pg_database: str) -> Iterator[Proxy]:
    with closing(Proxy(pg_database)) as made:
        yield made


def select(*values: str) -> Steps[object]:
    for value in values:
        found = yield Sql(f"select {value}")
    return found.rows[0][0]


def test_the_time_limit_of_operators_holds_where_cancel_requests_are_dropped(proxy: Proxy) -> None:
    store = open_store(proxy.url)
    with closing(store.connect()) as connection:
        database = AdminDatabase("shop", store, connection, limit_s=0.05)
        with pytest.raises(TooSlow):
            database.ask(select("1", "pg_sleep(5)"))
        with pytest.raises(TooSlow):
            database.transact(lambda: select("pg_sleep(5)"))
        assert connection.execute(Sql("show statement_timeout")).rows == [("0",)]
        database.limit_s = 3600.0
        connection.execute(Sql("set statement_timeout = '10min'", rows=False))
        assert database.ask(select("current_setting('statement_timeout')")) == "10min", "a shorter limit stays"


def test_a_heartbeat_gets_the_only_connection_where_cancel_requests_are_dropped(proxy: Proxy) -> None:
    connections, is_waiting = BackgroundConnectionPool(open_store(proxy.url)), threading.Event()
    connections.max_connections, connections.lease_s = 1, 0.2
    with (
        closing(connections.borrower(ConnectionPriority.PATIENT, while_waiting=is_waiting.set, needs_name=False)) as chore,
        closing(connections.borrower(ConnectionPriority.HEARTBEAT, needs_name=False)) as heartbeat,
        ThreadPoolExecutor(1) as pool,
    ):
        slow = pool.submit(chore.execute, Sql("select pg_sleep(5)"))
        assert is_waiting.wait(HANG_S)
        assert heartbeat.execute(Sql("select 1")).rows == [(1,)]
        assert slow.exception(HANG_S) is not None


def test_a_url_can_say_that_its_proxy_does_not_pool(proxy: Proxy, pg_database: str) -> None:
    def pools(url: str) -> bool:
        with closing(open_store(url).connect()) as connection:
            return is_pooled(connection)

    assert (pools(proxy.url), pools(f"{proxy.url}&{DIRECT}")) == (True, False)
    with psycopg.connect(pg_database) as owner:
        owner.execute(f"alter database {owner.info.dbname} set bothends.pooler = off")
    assert pools(proxy.url), "a setting of the database also reaches the clients of its real pooler"


@pytest.mark.needs("pgbouncer")
def test_a_real_pooler_that_ignores_that_option_is_still_noticed(pg_database: str, pooled) -> None:
    url = pooled(pg_database, size=1, settings="ignore_startup_parameters = options")
    with closing(open_store(f"{url}?{DIRECT}").connect()) as connection:
        assert is_pooled(connection)


def test_a_session_whose_reads_go_to_a_standby_is_refused(proxy: Proxy, pg_database: str) -> None:
    with psycopg.connect(pg_database) as owner:
        owner.execute(
            "create function public.current_setting(name text, missing_ok bool) returns text language sql "
            "as $$ select case name when 'in_hot_standby' then 'on' else pg_catalog.current_setting(name, true) end $$; "
            f"alter database {owner.info.dbname} set search_path = public, pg_catalog"
        )
    with pytest.raises(StoreUnavailable, match=r"a standby has answered.*load_balance_mode"):
        open_store(proxy.url).connect().close()


def test_a_write_that_cannot_be_read_back_is_not_taken_for_another_broker(monkeypatch: pytest.MonkeyPatch, tmp_path) -> None:
    """The relay advised ``--adopt`` when a standby had not yet received the row."""
    store = open_store(f"sqlite:///{tmp_path}/shop.db")
    apply(store)
    leases = store.relay.leases
    recorded = leases.recorded
    monkeypatch.setattr(leases, "recorded", lambda name: recorded("not replicated yet"))
    with closing(store.connect()) as connection, pytest.raises(StoreUnavailable, match="standby"):
        run(leases.stamp("broker", "kafka:1"), connection)
