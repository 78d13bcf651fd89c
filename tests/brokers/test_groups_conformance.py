"""Groups that are kept in the consumer's database, under the suite that is shipped to users."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from bothends.brokers.contract import Broker
from bothends.brokers.log.broker import RecordsBroker
from bothends.brokers.memory import MemoryLog
from bothends.stores import open_store
from bothends.testing.conformance.brokers import BrokerConformance
from tests.stores.conftest import pg15_url, sqlite_url  # noqa: F401

pytestmark = pytest.mark.usefixtures("patient")


class GroupedBroker(RecordsBroker):
    """Keeps records in memory, and uses none of the groups there."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self.log = MemoryLog()

    def open_records(self) -> MemoryLog:
        return self.log


class Grouped(BrokerConformance):
    url = ""

    @pytest.fixture
    def broker(self, request: pytest.FixtureRequest) -> Iterator[Broker]:
        broker = GroupedBroker("memory://grouped")
        yield broker.grouped(open_store(request.getfixturevalue(self.url)))
        broker.close()


@pytest.mark.needs("postgresql")
class TestGroupsInPostgresql(Grouped):
    url = "pg15_url"


class TestGroupsInSqlite(Grouped):
    url = "sqlite_url"
