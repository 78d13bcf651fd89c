"""Health: what one reading asks of PostgreSQL when few messages wait, and when many do. It counts, and times nothing."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from typing import Any

import pytest

from bench import places
from bench.figures import figure, goal, report
from bothends import Service
from bothends.admin import status
from bothends.admin.console import AdminSession
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.features.wiring import status_hooks
from bothends.service.application import of
from bothends.stores import open_store
from bothends.stores.operations.queries import SCAN_MAX
from bothends.stores.steps import Sql, run
from bothends.testing.conformance.members import publish
from tests.stores.plans import filling, meter

__all__ = ["measure"]

FEW, MANY, MANY_QUICK = 1_000, 1_000_000, 20_000
_AT_ONCE = 20_000
_TOPIC = "orders"


def measure(rounds: int | None = None, quick: bool = False) -> dict[str, Any]:
    """Ignores ``rounds``, because the counts do not vary."""
    sizes = {"few": FEW, "many": MANY_QUICK if quick else MANY}
    figures = {}
    for place, fill in (("broker", _fill_topic), ("limit", _fill_wait_queue)):
        for size, count in sizes.items():
            reads = _read_health(fill, count)
            figures[f"{place}_{size}_statements"] = figure([len(reads)], "statements")
            figures[f"{place}_{size}_blocks"] = figure([sum(read.blocks for read in reads)], "blocks")
    growth = figures["broker_many_blocks"]["median"] / figures["broker_few_blocks"]["median"]
    return report(
        "The health check with a backlog",
        """One reading of the status, as `bothends health` makes it, for one consumer whose messages wait at the PostgreSQL
        broker or behind a limit. auto_explain counts the statements, also inside functions, and the blocks that their scans of
        the tables and indexes of bothends read.""",
        "The tables have just been vacuumed, and no worker runs.",
        setting=sizes | {"counted_max": SCAN_MAX},
        figures=figures,
        goals=[goal("blocks with many messages at the broker", figure([growth], "of those with few", 2), "at most", 2)],
    )


def _read_health(fill: Callable[[str, int, int], None], count: int) -> list[meter.Read]:
    with places.database() as url:
        store = open_store(url)
        service = Service("shop", database=url, broker=url)
        name = service.consumer("stock", topic=_TOPIC).name
        with closing(open_broker(url)) as broker, closing(store.connect()) as connection:
            broker.create_topic(_TOPIC, 1)
            row = run(
                store.inbox.register(name=name, service="shop", owner="", start_at="earliest", topics=[_TOPIC]), connection
            )
            fill(url, row.id, count)
            connection.execute(Sql("vacuum analyze", rows=False))
        with pytest.MonkeyPatch.context() as patches:
            reads: list[meter.Read] = meter.record(patches)
            with closing(AdminSession(of(service))) as console:
                [consumer] = status.read(console, None, status_hooks())["consumers"]
    assert consumer["waits"], consumer
    assert (consumer["lag"], consumer["waiting"]) in ((count, 0), (0, min(count, SCAN_MAX))), consumer
    return reads


def _fill_topic(url: str, consumer: int, count: int) -> None:
    with closing(open_broker(url)) as broker:
        for sent in range(0, count, _AT_ONCE):
            publish(broker, [Outgoing(_TOPIC, b"k", b"{}", [])] * min(_AT_ONCE, count - sent))


def _fill_wait_queue(url: str, consumer: int, count: int) -> None:
    store = open_store(url)
    key = filling.ROWS["blocked_keys"][0] | {"state": "'waiting'", "turn": "g", "line": "'limit:api::'"}
    with closing(store.connect()) as connection:
        filling.add_rows(store, connection, "blocked_keys", key, count, full=consumer)
        filling.add_rows(store, connection, "parked", filling.ROWS["parked"][0] | {"reason": "'waiting'"}, count, full=consumer)
