"""``erase`` reads each table in time that is linear in its size."""

from contextlib import closing

import pytest

from bothends.stores import open_store, schema
from bothends.stores.erasure import key_search
from bothends.stores.erasure.key_search import ErasureCriteria
from bothends.stores.steps import Sql, run
from tests.stores.plans import filling, meter

pytestmark = pytest.mark.slow

FEW = 1_000


def scans(admin):
    wanted = ErasureCriteria({b"nobody"}, b"nobody")
    return [
        *(key_search.event_scan(admin, table, wanted) for table in ("timers", "outbox", "delayed", "held")),
        *(key_search.received_scan(admin, table, wanted, ()) for table in ("parked", "dead_letters")),
        *(key_search.digest_scan(table, 1 if table == "inbox" else None, bool) for table in ("effects", "inbox", "requests")),
        key_search.kept_scan(admin, wanted),
        key_search.saga_scan(admin, wanted, ()),
        key_search.task_scan(admin, wanted),
        key_search.resent_key_scan(()),
        key_search.audit_scan(),
    ]


def costs(store, reads, rows):
    """Returns the blocks, or steps, for each table, without statistics and with them. The rows are rolled back."""
    found = {}
    with closing(store.connect()) as connection:
        connection.begin()
        for scan in scans(store.admin):
            columns = (filling.ROWS | filling.PUBLISHED)[scan.table][0]
            columns = {name: value for name, value in columns.items() if name != "xid"}
            columns = {name: value.replace("|| g", "|| (100000 + g)") for name, value in columns.items()}
            if store.dialect.has_server:  # rows that were rolled back would be read too
                connection.execute(Sql(f"truncate {store.admin.table(scan.table)} cascade"))
            filling.add_rows(store, connection, scan.table, columns, rows, full=1, saga=1)
            for is_analyzed in (False, True):
                if is_analyzed:
                    connection.execute(Sql(f"analyze {store.admin.table(scan.table)}"))
                reads.clear()
                _, after = run(key_search.candidates(store.admin, scan, None), connection)
                while after is not None:
                    _, after = run(key_search.candidates(store.admin, scan, after), connection)
                found[scan.table, is_analyzed] = sum(one.blocks + one.steps for one in reads)
        connection.rollback()
    return found


@pytest.mark.parametrize("database", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql")), "sqlite"])
def test_ten_times_the_rows_cost_at_most_twelve_times_as_much(request, tmp_path, monkeypatch, database):
    store = open_store(f"sqlite:///{tmp_path}/shop.db" if database == "sqlite" else request.getfixturevalue("pg_database"))
    schema.apply(store)
    monkeypatch.setattr(key_search, "ROWS_READ", 250)
    monkeypatch.setattr(key_search, "PAGES_READ", 250)
    reads = meter.record(monkeypatch)
    few, many = costs(store, reads, FEW), costs(store, reads, 10 * FEW)
    print(few, many)
    assert {what: (few[what], many[what]) for what in few if not 0 < many[what] <= 12 * few[what]} == {}
