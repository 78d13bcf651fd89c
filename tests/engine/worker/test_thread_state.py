"""Tests that a consumer's thread-local state, including its event loops, stays with that consumer."""

import asyncio
import threading
from contextlib import ExitStack
from dataclasses import dataclass

import pytest
from asgiref.sync import sync_to_async

from bothends import Retry, event
from bothends.base.system.executors import route_default_executor
from tests.engine.worker.conftest import TOPIC
from tests.engine.worker.test_lending import Process, handled
from tests.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
def process(desk):
    with ExitStack() as stack:
        yield Process(stack, desk.store)


def deliver(process, desk, number):
    """Sends one message, and waits until the thread that has handled it is idle."""
    process.send(desk, 1, first=number)
    until(lambda: handled(desk) + len(desk.rows("id", "dead_letters")) > number and not process.workers[desk]._slots._running)


def test_a_handler_does_not_see_the_tenant_that_another_consumer_has_selected(process):
    current, seen = threading.local(), []
    invoices = process.consumer(lambda event: setattr(current, "tenant", "acme"), concurrency=2)
    reports = process.consumer(lambda event: seen.append(getattr(current, "tenant", None)), concurrency=2)
    for number in range(2):
        deliver(process, invoices, number)
        deliver(process, reports, number)
    assert seen == [None, None]


def test_coroutine_handlers_of_two_consumers_use_different_threads_for_decoding_and_blocking_calls(process):
    decoding, blocking = [], []

    @event("order.placed", version=2, oldest=True, key="order", topic=TOPIC)
    @dataclass
    class Noted:
        order: str

        def __post_init__(self):
            decoding.append(threading.current_thread())

    async def handler(event):
        blocking.append(await asyncio.to_thread(threading.current_thread))

    route_default_executor(process.loop)
    for desk in [process.consumer(handler, event=Noted) for _ in range(2)]:
        deliver(process, desk, 0)
    assert (len(set(decoding)), len(set(blocking))) == (2, 2)


def test_coroutines_that_a_plain_handler_returns_keep_their_event_loop(process):
    client = {}

    async def call():
        answer = client.setdefault("loop", asyncio.get_running_loop()).create_future()
        asyncio.get_running_loop().call_soon(answer.set_result, None)
        await answer

    first, second = (process.consumer(lambda event: call(), concurrency=1, retry=Retry(attempts=1)) for _ in range(2))
    for number in range(2):
        deliver(process, first, number)
    assert first.rows("error", "dead_letters") == []
    deliver(process, second, 0)
    assert "declare the handler with async def" in second.rows("error", "dead_letters")[0][0]


def test_coroutine_handlers_of_two_consumers_use_different_threads_for_sync_to_async(process):
    threads = []

    async def handler(event):
        threads.append(await sync_to_async(threading.current_thread)())

    for desk in [process.consumer(handler) for _ in range(2)]:
        deliver(process, desk, 0)
    assert len(set(threads)) == 2
