"""Servers of PostgreSQL that a proof has for itself: on a port of their own, in a folder of its own, and killed at will."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import MappingProxyType

from bothends.base.system.processes import read_stat
from bothends.demo.processes import children_of
from bothends.demo.proxies import TcpAddress
from tests.acceptance.ground import ROOT
from tests.ports import reserved_port
from tests.waiting import until

sys.path.append(str(ROOT / "scripts"))

from serving.machine import HOST, alive, read_pid
from serving.postgresql import PostgreSQL, PostgreSQL18

_INSTALLED = {15: PostgreSQL("postgresql", 0, ""), 18: PostgreSQL18("postgresql18", 0, "")}
"""Where their programs are."""
_PORTS: dict[Path, contextlib.ExitStack] = {}
"""For each folder of ``servers``, what holds the ports of the servers in it."""


class Server(PostgreSQL):
    """``folder`` comes from ``servers``. ``settings`` are added to those of the tests' server."""

    def __init__(self, pg: int, folder: Path, name: str, **settings: str) -> None:
        self._pg, self._folder = pg, folder
        super().__init__(name, _PORTS[folder].enter_context(reserved_port()), "BOTHENDS_PROVE_URL")
        self.settings = MappingProxyType({**PostgreSQL.settings, "shared_buffers": "128MB", **settings})

    @property
    def home(self) -> Path:
        return self._folder / self.name

    @property
    def url(self) -> str:
        return self.urls["BOTHENDS_PROVE_URL"]

    @property
    def address(self) -> TcpAddress:
        return TcpAddress(HOST, self.ports[0])

    def bin(self) -> Path:
        return _INSTALLED[self._pg].bin()

    def install(self) -> None:
        _INSTALLED[self._pg].home.mkdir(parents=True, exist_ok=True)
        _INSTALLED[self._pg].install()

    def kill(self) -> None:
        """SIGKILL to every process of it: nothing is flushed, nobody is told, and no backend answers a moment longer."""
        pid = self.pid()
        assert pid is not None
        os.kill(pid, signal.SIGSTOP)  # it has no more children than these
        everybody = [*children_of(pid), pid]
        for one in everybody:
            with contextlib.suppress(ProcessLookupError):
                os.kill(one, signal.SIGKILL)
        until(lambda: not any(map(_lives, everybody)))

    def copy(self, name: str, **settings: str) -> Server:
        """A stand-by of this server, which is not started yet. It keeps its place with a slot, both of its ``name``."""
        other = Server(
            self._pg,
            self._folder,
            name,
            hot_standby_feedback="on",
            primary_slot_name=name,
            primary_conninfo=f"host={HOST} port={self.ports[0]} user=postgres dbname=postgres application_name={name}",
            **settings,
        )
        other.home.mkdir()
        owner = self.as_owner()
        if owner:
            os.chown(other.home, owner["user"], owner["group"])
        self.control("pg_basebackup", "-d", self.url, "-D", other.data, "-X", "stream", "-c", "fast")
        (other.data / "standby.signal").touch()
        if owner:
            os.chown(other.data / "standby.signal", owner["user"], owner["group"])
        return other

    def promote(self) -> None:
        """And waits until it takes what is written."""
        self.control("pg_ctl", "-D", self.data, "-w", "promote")


@contextmanager
def servers() -> Iterator[Path]:
    """A folder for servers; those that are in it at the end are stopped, and it is deleted."""
    folder = Path(tempfile.mkdtemp(prefix="bothends-servers-", dir="/var/tmp"))
    folder.chmod(0o755)  # who runs them is not who proves
    _PORTS[folder] = contextlib.ExitStack()
    try:
        yield folder
    finally:
        living = [pid for data in folder.glob("*/data") if alive(pid := read_pid(data / "postmaster.pid"), str(data))]
        for pid in living:
            os.kill(pid, signal.SIGQUIT)  # at once
        with _PORTS.pop(folder):
            until(lambda: not any(map(_lives, living)))
        shutil.rmtree(folder, ignore_errors=True)


def _lives(pid: int) -> bool:
    return (stat := read_stat(pid)) is not None and stat.state != "Z"
