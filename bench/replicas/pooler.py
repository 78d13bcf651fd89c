"""Pooler: runs PgBouncer in transaction mode, in front of one database."""

from __future__ import annotations

import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

from bench.children import WAIT_S

__all__ = ["pooler"]

_PROGRAM = "BOTHENDS_TEST_PGBOUNCER"
_LOOK_S = 0.05


@contextmanager
def pooler(url: str) -> Iterator[str]:
    """Yields a URL that leads to the same database through a new pooler."""
    if _PROGRAM not in os.environ:
        raise SystemExit(f'{_PROGRAM} is not set; first: eval "$(scripts/services up)"')
    server, port = urlsplit(url), _find_free_port()
    with tempfile.TemporaryDirectory(prefix="be-") as name:
        folder = Path(name)
        folder.chmod(0o755)
        settings, log = folder / "pool.ini", folder / "log"
        settings.write_text(
            f"[databases]\n* = host={server.hostname} port={server.port} user={server.username}\n[pgbouncer]\nauth_type = any\n"
            f"listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\npool_mode = transaction\n"
        )
        user = "nobody" if os.geteuid() == 0 else None  # PgBouncer refuses to run as root
        with log.open("w") as output, subprocess.Popen([os.environ[_PROGRAM], settings], stderr=output, user=user) as process:
            try:
                deadline = time.monotonic() + WAIT_S
                while "process up" not in log.read_text():
                    if process.poll() is not None or time.monotonic() > deadline:
                        raise RuntimeError(f"PgBouncer has not started: {log.read_text()[-1500:]}")
                    time.sleep(_LOOK_S)
                yield server._replace(netloc=f"{server.username}@127.0.0.1:{port}").geturl()
            finally:
                process.kill()


def _find_free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])
