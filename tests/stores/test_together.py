"""Step functions that run together get the same results as alone."""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial

import psycopg
import pytest

from bothends.stores import Store, open_store
from bothends.stores.connection import Connection
from bothends.stores.steps import Sql, SqlResult, Steps, drive, run
from bothends.stores.together import execute_all, read_together, run_outside_transaction, run_together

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


@pytest.mark.parametrize("opened", ["sqlite", *SERVERS], indirect=True)
def test_outside_a_transaction_the_writes_of_a_round_are_committed_together(opened: Opened) -> None:
    store, connection = opened
    assert run_outside_transaction(store.admin, [add(5), add(6)], connection) == [(5, 6), (6, 6)]
    with pytest.raises((psycopg.errors.UniqueViolation, sqlite3.IntegrityError)):
        run_outside_transaction(store.admin, [add(7), add(7)], connection)
    assert not connection.in_transaction()
    assert connection.execute(Sql("select count(*) from numbers")).rows == [(6,)]


@pytest.mark.parametrize("opened", SERVERS, indirect=True)
def test_the_first_statements_apply_only_to_the_writes(opened: Opened) -> None:
    def settings() -> Steps[list[str]]:
        written = yield Sql("delete from numbers returning current_setting('lock_timeout')")
        return [written.rows[0][0], (yield Sql("select current_setting('lock_timeout')")).rows[0][0]]

    store, connection = opened
    [(usual,)] = connection.execute(Sql("show lock_timeout")).rows
    first = list(store.admin.give_way(7.0, 60.0))
    assert run_outside_transaction(store.admin, [settings()], connection, first=first) == [["7s", usual]]


@pytest.mark.needs("pgbouncer")
def test_writes_behind_a_pooler_override_the_databases_isolation_level(pg_database: str, pooled: Callable[..., str]) -> None:
    with psycopg.connect(pg_database, autocommit=True) as direct:
        direct.execute(f"alter database {direct.info.dbname} set default_transaction_isolation = serializable".encode())
    with closing(open_store(pooled(pg_database, size=1)).connect()) as connection:
        [result] = execute_all([Sql("select current_setting('transaction_isolation')")], connection)
    assert result.rows == [("read committed",)]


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
