"""Pooler: runs PgBouncer in front of a server, for the benches and the tests."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

from bench.children import WAIT_S

__all__ = ["pooler"]

_PROGRAM = "BOTHENDS_TEST_PGBOUNCER"
_LOOK_S = 0.01


@contextmanager
def pooler(url: str, mode: str = "transaction", settings: str = "") -> Iterator[str]:
    """Yields a URL that leads to the same database through a new pooler. ``settings`` are further lines of its file."""
    if _PROGRAM not in os.environ:
        raise SystemExit(f'{_PROGRAM} is not set; first: eval "$(scripts/services up)"')
    with tempfile.TemporaryDirectory(prefix="be-") as name, socket.socket() as holder:
        # This socket never listens. It only keeps the system from giving the port to another program.
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1" if sys.platform == "linux" else "", 0))  # BSD shares a port only between different addresses
        server, port, folder = urlsplit(url), holder.getsockname()[1], Path(name)
        folder.chmod(0o755)
        path, log = folder / "pool.ini", folder / "log"
        path.write_text(
            f"[databases]\n* = host={server.hostname} port={server.port} user={server.username}\n[pgbouncer]\nauth_type = any\n"
            f"listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\npool_mode = {mode}\n"
            f"log_connections = 0\nlog_disconnections = 0\nlog_pooler_errors = 0\nlog_stats = 0\n{settings}\n"
        )
        path.chmod(0o644)
        user = "nobody" if os.geteuid() == 0 else None  # PgBouncer refuses to run as root
        with log.open("w") as output, subprocess.Popen([os.environ[_PROGRAM], path], stderr=output, user=user) as process:
            try:
                deadline = time.monotonic() + WAIT_S
                while "process up" not in log.read_text():
                    if process.poll() is not None or time.monotonic() > deadline:
                        raise RuntimeError(f"PgBouncer has not started: {log.read_text()[-1500:]}")
                    time.sleep(_LOOK_S)
                yield server._replace(netloc=f"{server.username}@127.0.0.1:{port}").geturl()
            finally:
                process.kill()
