"""Step functions that run together get the same results as alone."""

from collections.abc import Iterator
from contextlib import closing
from functools import partial

import psycopg
import pytest

from bothends.stores import Store, open_store
from bothends.stores.connection import Connection
from bothends.stores.steps import Sql, SqlResult, Steps, drive, run
from bothends.stores.together import execute_all, read_together, run_together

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
def test_writes_share_the_callers_transaction(opened: Opened) -> None:
    _, connection = opened
    send = partial(execute_all, executor=connection)
    connection.begin()
    assert run_together([add(5), add(6)], send) == [(5, 6), (6, 6)]
    with pytest.raises(psycopg.errors.UniqueViolation):
        run_together([add(7), add(7)], send)
    connection.rollback()
    assert connection.execute(Sql("select count(*) from numbers")).rows == [(4,)]
