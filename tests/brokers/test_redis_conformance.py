"""Redis under the suite that is shipped to users, with its groups in each store."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Broker
from bothends.stores import open_store
from bothends.testing.conformance.brokers import BrokerConformance
from tests.brokers.basics import slow_except_log_basics
from tests.stores.conftest import pg15_url, sqlite_url  # noqa: F401

pytestmark = pytest.mark.usefixtures("patient")


class Redis(BrokerConformance):
    store = ""

    @pytest.fixture
    def broker(self, redis_url: str, request: pytest.FixtureRequest) -> Iterator[Broker]:
        broker = open_broker(redis_url)
        yield broker.grouped(open_store(request.getfixturevalue(self.store)))
        broker.close()


@pytest.mark.needs("postgresql")
@slow_except_log_basics
class TestRedisWithPostgresql(Redis):
    store = "pg15_url"


@slow_except_log_basics
class TestRedisWithSqlite(Redis):
    store = "sqlite_url"
