"""Each of our stores passes the suite that is shipped: SQLite in memory, SQLite in a file, PostgreSQL 15 and 18."""

import inspect
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from bothends import ConfigError
from bothends.stores import Store, contract, open_store
from bothends.stores.postgresql.dialect import POSTGRESQL
from bothends.stores.postgresql.rotation import CHILD_ROWS
from bothends.stores.schema import apply
from bothends.stores.sqlite.dialect import SQLITE
from bothends.testing.conformance.bench import Work
from bothends.testing.conformance.brokers import BrokerConformance
from bothends.testing.conformance.stores import StoreConformance
from bothends.testing.databases import memory_url
from tests.conftest import fresh_database

NO_FLUSH = "?options=-c%20synchronous_commit%3Doff"
"""Nothing here crashes a server, so no commit need wait for the disk."""


@pytest.fixture(scope="module")
def memory() -> Iterator[Store]:
    store = open_store(memory_url())
    anchor = store.connect()  # the database lives as long as somebody is connected
    apply(store)
    yield store
    anchor.close()


@pytest.fixture(scope="module")
def file(tmp_path_factory: pytest.TempPathFactory) -> Store:
    store = open_store(f"sqlite:///{tmp_path_factory.mktemp('conformance')}/store.db")
    apply(store)
    return store


@pytest.fixture(scope="module")
def postgresql15(postgresql_url: str) -> Iterator[Store]:
    with fresh_database(postgresql_url) as url:
        store = open_store(url + NO_FLUSH, "odd schema")
        apply(store)
        yield store


@pytest.fixture(scope="module")
def postgresql18(postgresql18_url: str) -> Iterator[Store]:
    with fresh_database(postgresql18_url) as url:
        store = open_store(url + NO_FLUSH)
        apply(store)
        yield store


class OnSqlite(StoreConformance):
    dialect = SQLITE
    relay_lease = "boot_until"


@pytest.mark.slow
class TestMemory(OnSqlite):
    @pytest.fixture
    def store(self, memory: Store) -> Store:
        return memory


class TestSqlite(OnSqlite):
    @pytest.fixture
    def store(self, file: Store) -> Store:
        return file


class OnPostgresql(StoreConformance):
    dialect = POSTGRESQL

    def turn_storage(self, work: Work) -> None:
        """The sequence goes on to the table after the next: the one that it leaves may be emptied."""
        sequence = work.store.admin.table("outbox_seq")
        work.rows(f"select setval('{sequence}', (last_value / :rows + 2) * :rows) from {sequence}", rows=CHILD_ROWS)


@pytest.mark.slow
class TestPostgresql15(OnPostgresql):
    @pytest.fixture
    def store(self, postgresql15: Store) -> Store:
        return postgresql15


@pytest.mark.slow
class TestPostgresql18(OnPostgresql):
    @pytest.fixture
    def store(self, postgresql18: Store) -> Store:
        return postgresql18


@pytest.mark.parametrize("suite", [StoreConformance, BrokerConformance])
def test_each_test_says_what_its_failure_means(suite: type) -> None:
    """To whoever writes an adapter: pytest prints the docstring with the failure."""
    tests = [getattr(suite, name) for name in dir(suite) if name.startswith("test_")]
    assert [test.__name__ for test in tests if "Fails: " not in (test.__doc__ or "")] == []


ELSEWHERE = {
    # through admin.status and stores.schema; tests/stores/test_sqlite_opening.py: only SQLite has one write lock
    "AdminSteps": {"recent_times", "slots", "lock_ahead", "prepare", "limit_write_wait"},
    # tests/stores/test_hosts.py, tests/engine/worker/test_host.py: the defaults are made of steps that the suite calls
    "HostSteps": {"report", "checked", "with_open_manifests", "receive_heartbeats"},
    "InboxSteps": {"settings_back"},  # tests/engine/worker: each database has its own settings
    "RelaySteps": {"log"},  # tests/engine/relay: PostgreSQL's log
    # tests/brokers: groups and topics in a database; tests/engine/relay; tests/cli; tests/engine/worker: each has its own guard
    # and limits
    "Store": {"connect_groups", "log_tables", "replicate", "risks", "guard_class"},
}


def test_the_suite_calls_every_function_of_the_contract() -> None:
    folder = Path(inspect.getfile(StoreConformance)).parent
    suite = "".join(path.read_text("utf-8") for path in folder.glob("*.py"))
    missing = {
        f"{name}.{function}"
        for name in contract.__all__
        for function, code in vars(getattr(contract, name)).items()
        if inspect.isfunction(code) and not function.startswith("_") and not re.search(rf"\.{function}\(", suite)
    }
    assert missing == {f"{name}.{function}" for name, functions in ELSEWHERE.items() for function in functions}
    assert [one for one in ("insert_new", "upsert", "change_returning", "on_conflict") if f".{one}(" not in suite] == []


def test_a_suite_without_a_dialect_is_refused() -> None:
    with pytest.raises(ConfigError, match=r"TestMine does not declare .*`dialect = MyStore\.dialect`"):
        type("TestMine", (StoreConformance,), {"store": None})
