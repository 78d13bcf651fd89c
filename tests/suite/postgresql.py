"""Gives each test process a PostgreSQL server of its own.

Databases of one server share its log, its slots, its roles and its oldest transaction, so tests on it would disturb each
other. The server starts with the first test that needs it, and its URL replaces the one of ``scripts/services``. A server
that the environment provides is used as it is, by one test at a time: see ``turns.py``.

No test kills these servers, so ``fsync`` is off, except during a test that is marked ``durable``.
"""

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from types import MappingProxyType

import pytest

from tests.ports import reserved_port
from tests.suite.services import ROOT, used_by
from tests.waiting import until

sys.path.append(str(ROOT / "scripts"))

from serving.machine import STATE as STATE
from serving.postgresql import PostgreSQL, PostgreSQL18

_SHARED = {
    "postgresql": PostgreSQL("postgresql", 24315, "BOTHENDS_TEST_POSTGRESQL_URL"),
    "postgresql18": PostgreSQL18("postgresql18", 24318, "BOTHENDS_TEST_POSTGRESQL18_URL"),
}
OWN = {name for name, server in _SHARED.items() if not server.provided()}
# Waits for the end of its input, which also comes if this process is killed. The first shell ends at once.
_UNDERTAKER = 'exec 3<&0; (read _ <&3; kill -QUIT "$(head -n 1 "$0/data/postmaster.pid")" && sleep 2; rm -rf "$0") &'


class _Own(PostgreSQL):
    def __init__(self, like: PostgreSQL, folder: Path, port: int) -> None:
        self._like, self._folder = like, folder
        super().__init__(like.name, port, *like.urls)
        self.settings = MappingProxyType({**like.settings, "fsync": "off"})

    @property
    def home(self) -> Path:
        return self._folder

    def bin(self) -> Path:
        return self._like.bin()

    def set_fsync(self, value: str) -> None:
        """Returns when new sessions have it."""
        import psycopg

        def ask(*statements: str) -> object:
            with psycopg.connect(*self.urls.values(), autocommit=True) as connection:
                return [connection.execute(statement) for statement in statements][-1].fetchone()

        ask(f"alter system set fsync = {value}", "select pg_reload_conf()")
        until(lambda: ask("show fsync") == (value,))


_running: dict[str, _Own] = {}


def own_pids() -> list[int]:
    return [pid for server in _running.values() if (pid := server.pid())]


def _url_of(name: str) -> Iterator[str]:
    [variable] = _SHARED[name].urls
    if name not in OWN:
        yield os.environ[variable]
        return
    with reserved_port() as port, pytest.MonkeyPatch.context() as patch:
        server = _Own(_SHARED[name], Path(tempfile.mkdtemp(prefix="bothends-postgresql-")), port)
        quiet = subprocess.DEVNULL
        with subprocess.Popen(
            ["sh", "-c", _UNDERTAKER, server.home], stdin=subprocess.PIPE, stdout=quiet, stderr=quiet, start_new_session=True
        ) as undertaker:
            undertaker.wait()
            server.start()
            patch.setenv(variable, server.urls[variable])
            patch.setitem(_running, name, server)
            yield server.urls[variable]


@pytest.fixture(scope="session")
def postgresql_url() -> Iterator[str]:
    """A superuser's URL of PostgreSQL 15 with wal_level=logical."""
    yield from _url_of("postgresql")


@pytest.fixture(scope="session")
def postgresql18_url() -> Iterator[str]:
    """The same, PostgreSQL 18."""
    yield from _url_of("postgresql18")


@pytest.fixture(autouse=True)
def _own_servers(request: pytest.FixtureRequest) -> Iterator[None]:
    """Starts them for tests that are only marked, and find the URL in the environment."""
    needed = used_by(request.node) & _SHARED.keys()
    for name in needed:
        request.getfixturevalue(f"{name}_url")
    durable = [_running[name] for name in needed & OWN if request.node.get_closest_marker("durable")]
    for server in durable:
        server.set_fsync("on")
    yield
    for server in durable:
        server.set_fsync("off")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "durable: needs PostgreSQL with fsync on, as when it asks `doctor`")
