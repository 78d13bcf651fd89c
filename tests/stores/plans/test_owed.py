"""What ``health`` reads to find owed work does not grow with the timers and delayed events."""

from contextlib import closing

import pytest

from bothends.stores import open_store, schema
from bothends.stores.operations.consumer_rows import SAMPLE, FutureWorkCountKey, find_owed
from bothends.stores.steps import Sql, run
from tests.stores.plans import filling, meter
from tests.stores.plans.test_recurring import BLOCKS_MAX, ROWS_MAX, STEPS_MAX

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("rows", [pytest.param(10_000, id="many"), pytest.param(1_000_000, id="a million")])
@pytest.mark.parametrize("database", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql")), "sqlite"])
def test_a_partial_search_is_bounded_and_a_whole_one_misses_nothing(request, tmp_path, monkeypatch, database, rows):
    store = open_store(f"sqlite:///{tmp_path}/shop.db" if database == "sqlite" else request.getfixturevalue("pg_database"))
    schema.apply(store)
    if store.dialect.has_server:
        filling.keep_autovacuum_away(store)
    timer, delayed = (FutureWorkCountKey(kind, "orders", "order.placed", 1) for kind in ("timer", "delayed event"))
    with closing(store.connect()) as connection:
        filling.add_rows(store, connection, "timers", filling.ROWS["timers"][0], rows)
        filling.add_rows(store, connection, "delayed", filling.DELAYED, 10_000)
        assert run(find_owed(store.admin, whole=True), connection) == {timer: rows, delayed: 10_000}
    reads = meter.record(monkeypatch)
    with closing(store.connect()) as connection:
        for _ in ("without statistics", "with statistics"):
            reads.clear()
            assert run(find_owed(store.admin, whole=False), connection) == {timer: SAMPLE, delayed: SAMPLE}
            assert any("timers" in one.text for one in reads)
            assert [one for one in reads if one.blocks > BLOCKS_MAX or one.rows > ROWS_MAX or one.steps > STEPS_MAX] == []
            connection.execute(Sql("analyze"))
