"""A shop's database on each store, and servers in processes that can be killed."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from bothends import Service
from tests.endpoints.shop import Shop
from tests.stores.conftest import pg15_url as pg15_url
from tests.stores.conftest import service as service
from tests.stores.conftest import sqlite_url as sqlite_url


@pytest.fixture(params=["sqlite_url", pytest.param("pg15_url", marks=pytest.mark.needs("postgresql"))])
def url(request: pytest.FixtureRequest) -> str:
    return request.getfixturevalue(request.param)


@pytest.fixture(params=["sync", "async"])
async def shop(request: pytest.FixtureRequest, url: str, service: Service, caplog: pytest.LogCaptureFixture):
    async with _shop(Shop(service.name, url, request.param == "async"), caplog) as made:
        yield made


@pytest.fixture
async def lite(sqlite_url: str, service: Service, caplog: pytest.LogCaptureFixture):
    """An asynchronous shop on SQLite, for what does not depend on the store."""
    async with _shop(Shop(service.name, sqlite_url, asynchronous=True), caplog) as made:
        yield made


@asynccontextmanager
async def _shop(made: Shop, caplog: pytest.LogCaptureFixture) -> AsyncIterator[Shop]:
    yield made
    await made.close()
    for record in caplog.get_records("call"):
        record.exc_info = None  # its frames hold the call, and grpcio keeps its polling thread while there is one


@pytest.fixture(scope="module")
def serve() -> Iterator[Callable[..., str]]:
    """Starts a server of a shop, and returns its address. The server of the call before is killed."""
    with subprocess.Popen(
        [sys.executable, "-m", "tests.endpoints.servers"],
        cwd=Path(__file__).parents[2],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as parent:

        def start(protocol: str, shop: Shop, dies_at: int = 0) -> str:
            line = json.dumps([protocol, dies_at, shop.service.name, shop.url, shop.asynchronous])
            print(line, file=parent.stdin, flush=True)
            return f"127.0.0.1:{int(parent.stdout.readline())}"

        yield start
        os.killpg(parent.pid, signal.SIGKILL)
