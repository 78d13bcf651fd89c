"""Step functions that run together get the same results as alone."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import psycopg
import pytest

from bothends.stores import Store, open_store
from bothends.stores.connection import Connection
from bothends.stores.steps import Sql, SqlResult, Steps, drive, run
from bothends.stores.together import execute_all, read_together, run_outside_transaction, run_together
from tests.engine.ownership.network import Network
from tests.waiting import HANG_S, until

SERVERS = [
    pytest.param("postgresql", marks=pytest.mark.needs("postgresql")),
    pytest.param("pooler", marks=[pytest.mark.needs("postgresql"), pytest.mark.needs("pgbouncer")]),
]
type Opened = tuple[Store, Connection]


@pytest.fixture
def opened(request: pytest.FixtureRequest, tmp_path) -> Iterator[Opened]:
    url = f"sqlite:///{tmp_path}/shop.db" if request.param == "sqlite" else request.getfixturevalue("pg_database")
    if request.param == "pooler":
        url = request.getfixturevalue("pooled")(url, size=1)
    if request.param == "sqlite":
        (tmp_path / "shop.db").touch()
    store = open_store(url)
    with closing(store.connect()) as connection:
        connection.execute(Sql("create table numbers (n int primary key)"))
        connection.execute(Sql("insert into numbers values (1), (2), (3), (4)"))
        yield store, connection


def count_down(first: int) -> Steps[list[list[tuple]]]:
    """Sends as many queries as ``first`` says, each with two columns of the same name."""
    pages = []
    for most in range(first, 0, -1):
        pages.append((yield Sql("select n, n from numbers where n < :most order by n desc limit 2", {"most": most})).rows)
    return pages


@pytest.mark.parametrize("opened", ["sqlite", *SERVERS], indirect=True)
def test_each_function_gets_its_own_rows_in_order(opened: Opened) -> None:
    def execute(statement: Sql) -> SqlResult:
        sent.append(statement)
        return connection.execute(statement)

    (store, connection), firsts, sent = opened, [3, 0, 5, 3, 1], list[Sql]()
    alone = [run(count_down(first), connection) for first in firsts]
    assert drive(read_together(store.admin, list(map(count_down, firsts))), execute) == alone
    assert len(sent) == (max(firsts) if store.dialect.has_server else sum(set(firsts)))


@pytest.mark.parametrize("opened", SERVERS, indirect=True)
def test_only_a_combined_query_runs_without_jit(opened: Opened) -> None:
    def setting(number: int) -> Steps[tuple]:
        return (yield Sql("select cast(:number as int), current_setting('jit')", {"number": number})).rows[0]

    store, connection = opened
    usual = run(setting(0), connection)
    found = run(read_together(store.admin, [setting(number) for number in range(250)]), connection)
    assert found == [(number, "off") for number in range(250)]
    assert run(setting(0), connection) == usual


def add(number: int) -> Steps[tuple[int, int]]:
    added = yield Sql("insert into numbers values (:number) returning n", {"number": number})
    return added.rows[0][0], (yield Sql("select count(*) from numbers")).rows[0][0]


@pytest.mark.parametrize("opened", SERVERS, indirect=True)
def test_outside_a_transaction_the_like_writes_of_a_round_are_committed_together(opened: Opened) -> None:
    store, connection = opened
    assert run_outside_transaction(store.admin, [add(5), add(6)], connection) == [(5, 6), (6, 6)]
    with pytest.raises(psycopg.errors.UniqueViolation):
        run_outside_transaction(store.admin, [add(7), add(7)], connection)
    assert not connection.in_transaction()
    assert connection.execute(Sql("select count(*) from numbers")).rows == [(6,)]


@pytest.mark.parametrize("opened", ["sqlite", *SERVERS], indirect=True)
def test_each_of_the_combined_writes_counts_its_own_rows(opened: Opened) -> None:
    def delete(least: int, most: int) -> Steps[tuple[list[tuple], int]]:
        return (yield Sql("delete from numbers where n between :least and :most", {"least": least, "most": most}))[:2]

    store, connection = opened
    counts = run_outside_transaction(store.admin, [delete(1, 3), delete(7, 8), delete(4, 4)], connection)
    assert counts == [([], 3), ([], 0), ([], 1)]


@pytest.mark.needs("pgbouncer")
def test_writes_behind_a_pooler_override_the_databases_isolation_level(pg_database: str, pooled: Callable[..., str]) -> None:
    with psycopg.connect(pg_database, autocommit=True) as direct:
        direct.execute(f"alter database {direct.info.dbname} set default_transaction_isolation = serializable".encode())
        direct.execute("create table levels (name text)")

    def level() -> Steps[str]:
        return (yield Sql("insert into levels values (current_setting('transaction_isolation')) returning name")).rows[0][0]

    store = open_store(pooled(pg_database, size=1))
    with closing(store.connect()) as connection:
        assert run_outside_transaction(store.admin, [level(), level()], connection) == ["read committed"] * 2


@pytest.mark.parametrize("opened", SERVERS, indirect=True)
def test_writes_share_the_callers_transaction(opened: Opened) -> None:
    _, connection = opened
    send = partial(execute_all, executor=connection)
    connection.begin()
    assert run_together([add(5), add(6)], send) == [(5, 6), (6, 6)]
    with pytest.raises(psycopg.errors.UniqueViolation):
        run_together([add(7), add(7)], send)
    connection.rollback()
    assert connection.execute(Sql("select count(*) from numbers")).rows == [(4,)]


class CuttingNetwork(Network):
    """Passes on a request that updates numbers up to its last Execute message or its last byte, and nothing after that."""

    def __init__(self, database: str) -> None:
        self.is_cut = threading.Event()
        super().__init__(database)

    def _passes_request(self, link, data: bytes) -> bool:
        if b"update numbers" in data:
            link.server.sendall(data[: data.rfind(b"E\0\0\0\x09")])
            self.is_cut.set()
        return not self.is_cut.is_set()


@pytest.mark.slow
@pytest.mark.needs("postgresql")
@pytest.mark.parametrize("opened", ["postgresql"], indirect=True)
def test_a_transaction_whose_client_goes_silent_within_a_round_ends_at_its_timeout(opened: Opened, pg_database: str) -> None:
    def count_free() -> int:
        return len(connection.execute(Sql("select n from numbers for update skip locked")).rows)

    store, connection = opened
    network = CuttingNetwork(pg_database)
    with closing(open_store(network.url).connect()) as silent, ThreadPoolExecutor(1) as pool:
        silent.begin()
        silent.execute(Sql("select n from numbers for update"))
        assert count_free() == 0
        touches = [Sql("update numbers set n = n where n = :number", {"number": number}) for number in range(1, 5)]
        run(store.admin.give_way(1.0, 2.0), silent)
        sending = pool.submit(execute_all, touches, silent)
        try:
            until(lambda: count_free() == 4)
        finally:
            network.close()
            sending.exception(HANG_S)


@pytest.mark.needs("postgresql")
@pytest.mark.parametrize("opened", ["postgresql"], indirect=True)
def test_a_client_that_goes_silent_within_a_round_holds_no_lock(opened: Opened, pg_database: str) -> None:
    def touch(number: int) -> Steps[None]:
        yield Sql("update numbers set n = n where n = :number", {"number": number})

    def has_begun() -> bool:
        query = "select 1 from pg_stat_activity where wait_event = 'ClientRead' and datname = current_database() and "
        return bool(connection.execute(Sql(query + "query like '%update numbers%'")).rows)

    store, connection = opened
    network = CuttingNetwork(pg_database)
    with closing(open_store(network.url).connect()) as silent, ThreadPoolExecutor(1) as pool:
        sending = pool.submit(run_outside_transaction, store.admin, [touch(number) for number in range(1, 5)], silent)
        try:
            until(network.is_cut.is_set)
            until(has_begun)
            free = connection.execute(Sql("select n from numbers order by n for update skip locked")).rows
        finally:
            network.close()
            sending.exception(HANG_S)
    assert free == [(1,), (2,), (3,), (4,)]
