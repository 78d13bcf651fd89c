"""Gives each test process a PostgreSQL server of its own.

Databases of one server share its log, its slots, its roles and its oldest transaction, so tests on it would disturb each
other. The server starts with the first test that needs it, and its URL replaces the one of ``scripts/services``. A server
that the environment provides is used as it is, by one process: see ``tiers.py``.
"""

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.ports import reserved_port
from tests.suite.services import ROOT, needed_by

sys.path.append(str(ROOT / "scripts"))

from serving.postgresql import PostgreSQL, PostgreSQL18

_SHARED = {
    "postgresql": PostgreSQL("postgresql", 24315, "BOTHENDS_TEST_POSTGRESQL_URL"),
    "postgresql18": PostgreSQL18("postgresql18", 24318, "BOTHENDS_TEST_POSTGRESQL18_URL"),
}
PROVIDED = {name for name, server in _SHARED.items() if server.provided()}
# Waits for the end of its input, which also comes if this process is killed. The first shell ends at once.
_UNDERTAKER = 'exec 3<&0; (read _ <&3; kill -QUIT "$(head -n 1 "$0/data/postmaster.pid")" && sleep 2; rm -rf "$0") &'


class _Own(PostgreSQL):
    def __init__(self, like: PostgreSQL, folder: Path, port: int) -> None:
        self._like, self._folder = like, folder
        super().__init__(like.name, port, *like.urls)

    @property
    def home(self) -> Path:
        return self._folder

    def bin(self) -> Path:
        return self._like.bin()


def _url_of(name: str) -> Iterator[str]:
    [variable] = _SHARED[name].urls
    if name in PROVIDED:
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
def _own_servers(request: pytest.FixtureRequest) -> None:
    """Starts them for tests that are only marked, and find the URL in the environment."""
    for name in needed_by(request.node) & _SHARED.keys():
        request.getfixturevalue(f"{name}_url")
