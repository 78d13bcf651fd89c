"""Starts PgBouncer for a test, in front of the tests' PostgreSQL."""

import os
import subprocess
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any
from urllib.parse import urlsplit

import pytest

from tests.ports import reserved_port
from tests.suite.services import VARIABLES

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
    from tests.acceptance.servers import Server, servers  # it imports the demo, which most runs do not need

    def start(url: str, *, size: int, opened: int = 0, mode: str = "transaction", settings: str = "") -> str:
        server, folder, port = urlsplit(url), stack.enter_context(servers()), stack.enter_context(reserved_port())
        (folder / "pool.ini").write_text(
            f"[databases]\n* = host={server.hostname} port={server.port} user={server.username}\n[pgbouncer]\nauth_type = any\n"
            f"listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\npool_mode = {mode}\n"
            f"default_pool_size = {size}\nserver_round_robin = 1\nmax_client_conn = 500\n"
            f"log_connections = 0\nlog_disconnections = 0\nlog_pooler_errors = 0\nlog_stats = 0\n{settings}\n"
        )
        pooler = stack.enter_context(
            subprocess.Popen(
                [os.environ[VARIABLES["pgbouncer_url"]], folder / "pool.ini"],
                stderr=subprocess.PIPE,
                text=True,
                **Server(15, folder, "pool").as_owner(),
            )
        )
        stack.callback(pooler.kill)
        assert any("process up" in line for line in pooler.stderr or ())
        reader = threading.Thread(target=deque, args=(pooler.stderr, 0))  # a full pipe would stop the pooler
        reader.start()
        stack.callback(reader.join)
        stack.callback(pooler.kill)
        through = server._replace(netloc=f"shop@127.0.0.1:{port}").geturl()
        on_each_session(through, opened, "select 1")
        return through

    with ExitStack() as stack:
        yield start
