"""Timers that wait, and timers that are gone, cost an idle relay next to nothing."""

from contextlib import closing

import pytest

from bothends.engine.relay.settings import RelaySettings
from bothends.stores import open_store, schema
from bothends.stores.steps import Sql
from tests.stores.plans import filling, meter
from tests.stores.plans.test_idle_relay import idle

pytestmark = pytest.mark.slow

WAITING = filling.ROWS["timers"][0]


def idle_costs(url, monkeypatch, waiting, cancelled):
    """Returns, for each state of the table, the blocks or steps of the one statement of an idle relay that reads it."""
    store = open_store(url)
    schema.apply(store)
    if store.dialect.has_server:
        filling.keep_autovacuum_away(store)
    second = "interval '1 s'" if store.dialect.has_server else "1"
    monkeypatch.setattr("bothends.runtime.assembly.RelaySettings", lambda **given: RelaySettings(**given | {"renew_s": 0.05}))
    costs = {}
    with closing(store.connect()) as connection:
        reads = meter.record(monkeypatch)

        def measure(state):
            [costs[state]] = [cost for text, cost in idle(url, reads, table="timers").items() if "timers" in text]

        measure("none")
        filling.add_rows(store, connection, "timers", WAITING | {"due_at": f"{{in:month_s}} + g * {second}"}, waiting)
        measure("waiting")
        for number, due_at in enumerate(("{ago:day_s}", "{in:day_s}")):
            gone = WAITING | {"source": f"'gone {number}'", "due_at": f"{due_at} + g * {second}"}
            filling.add_rows(store, connection, "timers", gone, cancelled // 2)
        connection.execute(store.admin.change("delete from {s}.timers where source like 'gone %'"))
        measure("cancelled")
        connection.execute(Sql(f"analyze {store.admin.table('timers')}"))
        measure("analyzed")
    return costs


@pytest.mark.parametrize(
    ("waiting", "cancelled"), [pytest.param(10_000, 40_000, id="many"), pytest.param(1_000_000, 100_000, id="a million")]
)
@pytest.mark.parametrize("database", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql")), "sqlite"])
def test_an_idle_relay_reads_at_most_twice_as_much_with_timers_as_without(
    request, tmp_path, monkeypatch, database, waiting, cancelled
):
    url = f"sqlite:///{tmp_path}/shop.db" if database == "sqlite" else request.getfixturevalue("pg_database")
    costs = idle_costs(url, monkeypatch, waiting, cancelled)
    print(costs)
    assert max(costs.values()) <= 2 * costs["none"], "an idle relay reads the timers"
