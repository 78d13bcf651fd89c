"""Starts PgBouncer for a test, in front of the tests' PostgreSQL."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any
from urllib.parse import urlsplit

import pytest

from bench.pooler import pooler

SESSION_STATE = """
    select coalesce(current_setting('app.tenant', true), ''), current_user::text, current_setting('search_path'),
           current_setting('default_transaction_isolation'), current_setting('session_replication_role'),
           (select count(*) from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()),
           (select count(*) from pg_prepared_statements), (select count(*) from pg_cursors where is_holdable),
           (select count(*) from pg_listening_channels()), to_regclass('pg_temp.scratch')::text"""
"""Asks for what a client may have left in a session."""


def on_each_session(url: str, count: int, query: str) -> list[Any]:
    """Returns the first row that each of ``count`` sessions behind a pooler answers."""
    import psycopg

    with ExitStack() as stack:  # each transaction keeps its session until all have answered
        return [stack.enter_context(psycopg.connect(url)).execute(query.encode()).fetchone() for _ in range(count)]


@pytest.fixture
def pooled() -> Iterator[Callable[..., str]]:
    """Returns a function that gives a database's URL through a new pooler with ``size`` connections to the server. Those that
    are open take turns, so that state that is left in a session shows. ``opened`` of them are open from the start. Mark the
    test ``needs("pgbouncer")``."""

    def start(url: str, *, size: int, opened: int = 0, mode: str = "transaction", settings: str = "") -> str:
        settings = f"default_pool_size = {size}\nserver_round_robin = 1\nmax_client_conn = 500\n{settings}"
        address = urlsplit(stack.enter_context(pooler(url, mode, settings)))
        through = address._replace(netloc=f"shop@127.0.0.1:{address.port}").geturl()
        on_each_session(through, opened, "select 1")
        return through

    with ExitStack() as stack:
        yield start
