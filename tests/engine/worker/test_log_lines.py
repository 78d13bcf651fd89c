"""Each line that is written while a message is handled says which one, the handler's own lines too."""

from __future__ import annotations

import gc
import io
import json
import logging
from typing import Any

import pytest

from bothends import Retry
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.telemetry import logs
from tests.engine.worker.conftest import Desk, Placed

SHOP = logging.getLogger("shop.stock")


@pytest.fixture
def stream(process_logging: None) -> io.StringIO:
    """Every line of this process. What earlier tests have left (a task that never ended, say) is logged when it is collected:
    so that is done first, and not in the middle of a test."""
    gc.collect()
    stream = io.StringIO()
    logs.setup("json", "info", stream)
    return stream


def lines(stream: io.StringIO) -> list[dict[str, Any]]:
    fields = ("event", "consumer", "type", "id", "source", "key", "attempt", "correlation_id")
    found = [json.loads(line) for line in stream.getvalue().splitlines()]
    return [{name: line[name] for name in fields if name in line} for line in found]


def expected(desk: Desk, event: str, id: str, key: str) -> dict[str, Any]:
    return {
        "event": event,
        "consumer": f"eu-{desk.consumer.name}",
        "type": "order.placed",
        "id": id,
        "source": "orders",
        "key": key,
        "attempt": 1,
        "correlation_id": f"c-{id}",
    }


def test_lines_of_a_handler_have_its_message(desk: Desk, stream: io.StringIO) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        SHOP.info("reserving %s", event.order)
        SHOP.warning("little is left")

    desk.declare(handler)
    records = [
        desk.record(id, order, headers=[("ce_correlationid", f"c-{id}".encode())]) for id, order in (("1", "a"), ("2", "b"))
    ]
    runner = desk.runner(group=f"eu-{desk.consumer.name}")
    assert desk.deliver(*records, runner=runner) == ["processed", "processed"]
    runner.close()
    SHOP.info("afterwards")
    assert lines(stream) == [
        expected(desk, "reserving a", "1", "a"),
        expected(desk, "little is left", "1", "a"),
        expected(desk, "reserving b", "2", "b"),
        expected(desk, "little is left", "2", "b"),
        {"event": "afterwards"},
    ]


@pytest.mark.slow
async def test_lines_of_a_coroutine_have_its_message(desk: Desk, stream: io.StringIO) -> None:
    import asyncio

    async def handler(event: Placed, ctx: Any) -> None:
        SHOP.info("reserving %s", event.order)
        await asyncio.gather(asyncio.to_thread(SHOP.info, "in a thread"), asyncio.sleep(0))

    desk.declare(handler)
    runners = [AsyncHandlerRunner(desk.config, group=f"eu-{desk.consumer.name}") for _ in range(2)]

    async def deliver(runner: AsyncHandlerRunner, id: str) -> None:
        record = desk.record(id, f"k{id}", headers=[("ce_correlationid", f"c-{id}".encode())])
        await runner.drive(FetchedBatchProcessor(runner.config, desk.read(record)).commands())
        await runner.close()

    for runner, id in zip(runners, "12", strict=True):
        await deliver(runner, id)
    assert lines(stream) == [expected(desk, text, id, f"k{id}") for id in "12" for text in (f"reserving k{id}", "in a thread")]


def test_lines_of_a_batch_handler_have_all_ids(desk: Desk, stream: io.StringIO) -> None:
    desk.declare_batch(lambda events, ctx: SHOP.info("reserving %s", len(events)), retry=Retry(attempts=1))
    assert desk.deliver(desk.record("1", "a"), desk.record("2", "b")) == ["processed", "processed"]
    assert lines(stream) == [
        {"event": "reserving 2", "consumer": desk.consumer.name, "type": "order.placed", "id": ["1", "2"], "attempt": 1}
    ]
