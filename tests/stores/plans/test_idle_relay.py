"""Events that are due in a month cost an idle relay next to nothing."""

import asyncio
from collections import defaultdict
from contextlib import closing
from statistics import median

import pytest

from bothends import Service, running
from bothends.stores import open_store, schema
from bothends.stores.steps import Sql
from tests.stores.plans import filling, meter
from tests.waiting import until

pytestmark = pytest.mark.slow

LOOKS = 6


def idle(url, reads, table="delayed"):
    """Returns by statement the blocks, or steps, that it usually takes."""

    async def relay():
        async with running(Service("shop", database=url, broker="memory://idle", relay_source="poll"), workers=False):
            reads.clear()
            await asyncio.to_thread(until, lambda: sum(table in one.text for one in reads) >= LOOKS)

    asyncio.run(relay())
    costs = defaultdict(list)
    for one in reads:
        costs[one.text].append(one.blocks + one.steps)
    return {text: median(some) for text, some in costs.items()}


@pytest.mark.parametrize("delayed", [pytest.param(20_000, id="many"), pytest.param(1_000_000, id="a million")])
@pytest.mark.parametrize("database", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql")), "sqlite"])
def test_an_idle_relay_reads_at_most_twice_as_much_with_delayed_events_as_without(
    request, tmp_path, monkeypatch, database, delayed
):
    url = f"sqlite:///{tmp_path}/shop.db" if database == "sqlite" else request.getfixturevalue("pg_database")
    store = open_store(url)
    schema.apply(store)
    if store.dialect.has_server:
        filling.keep_autovacuum_away(store)
    with closing(store.connect()) as connection:
        reads = meter.record(monkeypatch)
        without = idle(url, reads)
        filling.add_rows(store, connection, "delayed", filling.DELAYED, delayed)
        unknown = idle(url, reads)
        connection.execute(Sql(f"analyze {store.admin.table('delayed')}"))
        known = idle(url, reads)
    both = without.keys() & unknown.keys() & known.keys()
    assert any("delayed" in text for text in both)
    none, *many = (sum(costs[text] for text in both) for costs in (without, unknown, known))
    print(f"{none} without delayed events; with {delayed}: {many[0]} without statistics, {many[1]} with them")
    assert max(many) <= 2 * none, "an idle relay reads the delayed events"
