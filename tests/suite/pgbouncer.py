"""Starts PgBouncer for a test, in front of the tests' PostgreSQL."""

import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from urllib.parse import urlsplit

import pytest

from tests.ports import reserved_port
from tests.suite.services import VARIABLES


@pytest.fixture
def pooled() -> Iterator[Callable[..., str]]:
    """Returns a function that gives a database's URL through a new pooler in transaction mode, with ``size`` connections to the
    server. Mark the test ``needs("pgbouncer")``."""
    from tests.acceptance.servers import Server, servers  # it imports the demo, which most runs do not need

    def start(url: str, *, size: int) -> str:
        server, folder, port = urlsplit(url), stack.enter_context(servers()), stack.enter_context(reserved_port())
        (folder / "pool.ini").write_text(
            f"[databases]\n* = host={server.hostname} port={server.port} user={server.username}\n[pgbouncer]\nauth_type = any\n"
            f"listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\npool_mode = transaction\n"
            f"default_pool_size = {size}\n"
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
        return server._replace(netloc=f"shop@127.0.0.1:{port}").geturl()

    with ExitStack() as stack:
        yield start
