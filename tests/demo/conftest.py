"""A prepared deployment per kind of database, made once; its tables are empty at the beginning of each test."""

import sqlite3
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from bothends.demo.deployment import DemoDeployment
from bothends.demo.events import RUN
from bothends.demo.names import SERVICES
from bothends.demo.shop import Connection
from tests.conftest import fresh_database

POSTGRESQL = pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))


def table(deployment: DemoDeployment, db: Connection, service: str, name: str) -> str:
    return name if isinstance(db, sqlite3.Connection) else f'"{deployment.schema_of(service)}".{name}'


def outbox(deployment: DemoDeployment, db: Connection, service: str) -> str:
    return table(deployment, db, service, "bothends_outbox" if isinstance(db, sqlite3.Connection) else "outbox")


@pytest.fixture(scope="package", params=["sqlite", POSTGRESQL])  # it has connections, which tests of the explorer would see
def prepared(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[DemoDeployment]:
    with ExitStack() as stack:
        url = None
        if request.param == "postgresql":
            url = stack.enter_context(fresh_database(request.getfixturevalue("postgresql_url")))
        deployment = DemoDeployment(RUN, tmp_path_factory.mktemp("deployment"), url)
        deployment.prepare_databases()
        yield deployment
        deployment.close()


@pytest.fixture
def deployment(prepared: DemoDeployment) -> DemoDeployment:
    for service in SERVICES:
        with prepared.connected(service) as db:
            for name in prepared.shops[service].tables:
                db.execute(f"delete from {table(prepared, db, service, name)}")  # type: ignore[arg-type]
            db.execute(f"delete from {outbox(prepared, db, service)}")  # type: ignore[arg-type]
    return prepared


@pytest.fixture
def fresh_deployment(tmp_path: Path) -> Iterator[DemoDeployment]:
    """On SQLite, with a broker's log."""
    deployment = DemoDeployment(RUN, tmp_path)
    deployment.prepare()
    yield deployment
    deployment.close()
