"""The gauges of database and broker, and what an autoscaler reads from them."""

import asyncio
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

import bothends
from bothends import Service, event
from bothends.admin import causes, metrics, status
from bothends.admin.metrics import FRESH_S, SOON_S, DatabaseMetrics
from bothends.brokers import open_broker
from bothends.engine.repairs import redrive_jobs
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.dead_letters import DeadLetterFilter
from bothends.errors import MissingExtra
from bothends.features.wiring import status_hooks
from bothends.service.application import of
from bothends.stores import Store
from bothends.telemetry.metrics import TOPICS_MAX
from tests.admin.shelf import Shelf
from tests.telemetry.metrics.scraping import samples
from tests.waiting import HANG_S, until


@event("order.created", topic="orders.events")
@dataclass(frozen=True)
class Created:
    sku: str = "a"


@pytest.fixture
def service(store: Store, tmp_path: Path) -> Service:
    url = f"embedded:///{tmp_path / 'events.db'}"
    with closing(open_broker(url)) as broker:
        broker.create_topic("orders.events", 12)
    return Service("inventory", database=store.url, broker=url, relay_source="poll")


def read(service: Service) -> dict[str, float]:
    return samples(DatabaseMetrics(of(service), status_hooks()).text())


@pytest.fixture(autouse=True)
def _patient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metrics, "WAIT_S", HANG_S)


def scaler(service: Service, consumer: str = "stock") -> tuple[float, float]:
    found, label = read(service), f"{{consumer=inventory.{consumer}}}"
    return found[f"consumer_work{label}"], found[f"consumer_useful_workers{label}"]


def test_200_scrapes_ask_the_database_once(service: Service, shelf: Shelf, monkeypatch: pytest.MonkeyPatch) -> None:
    shelf.outbox(3)
    asked, now, real = [], 0.0, status.read
    monkeypatch.setattr(status, "read", lambda *given: asked.append(1) or real(*given))
    figures = DatabaseMetrics(of(service), status_hooks(), clock=lambda: now)
    with ThreadPoolExecutor(8) as pool:
        [text] = set(pool.map(lambda _: figures.text(), range(200)))
    assert (samples(text)["outbox_pending{outbox=inventory}"], len(asked)) == (3, 1)
    shelf.outbox(1)
    now += FRESH_S
    assert (samples(figures.text())["outbox_pending{outbox=inventory}"], len(asked)) == (4, 2)


@pytest.mark.slow
@pytest.mark.parametrize(("at_most_once", "events"), [(False, 1), (True, 1), (False, 30)])
async def test_a_message_is_work_until_its_commit(service: Service, shelf: Shelf, at_most_once: bool, events: int) -> None:
    """All events have one key, so one partition of twelve lags, and a second worker would have nothing to do."""
    runs, go = [], threading.Event()

    @service.consumer("stock", at_most_once=at_most_once, timeout_s=1_000).handle(Created)
    def slow(order: Created, ctx: Any) -> None:
        runs.append(order)
        assert go.wait(HANG_S)

    shelf.outbox(events)
    async with bothends.running(service, workers=False):
        await asyncio.to_thread(until, lambda: scaler(service) == (events, 1))
    async with bothends.running(service, relay=False):
        try:
            await asyncio.to_thread(until, lambda: runs)
            assert scaler(service) == (events, 1)
        finally:
            go.set()
        await asyncio.to_thread(until, lambda: scaler(service) == (0, 0))
    assert len(runs) == events


def test_retries_become_work_shortly_before_they_are_due(service: Service, shelf: Shelf) -> None:
    for key, state in ((b"a", "retrying"), (b"b", "retrying"), (b"c", "held")):
        shelf.block(key, state, wait_s=600)
        for n in range(5):
            shelf.parked(f"{key.decode()}{n}", key)
    assert scaler(service) == (0, 0)
    shelf.sql("update {s}.blocked_keys set next_at = {ago:ago_s}", ago_s=1 - SOON_S)
    assert scaler(service) == (10, 2)
    shelf.sql("update {s}.consumers set paused = true")
    assert scaler(service) == (0, 0)


def test_a_redrive_job_wakes_a_worker(service: Service, shelf: Shelf) -> None:
    shelf.letter()
    assert scaler(service) == (0, 0)
    shelf.run(redrive_jobs.start(shelf.admin, DeadLetterFilter(), AuditActor("ann", "fixed")))
    assert scaler(service) == (1, 1)


async def test_a_job_is_work_until_it_is_planned_and_when_it_is_due(service: Service, monkeypatch: pytest.MonkeyPatch) -> None:
    @service.job("report", every=timedelta(days=300))
    def report(ctx: Any) -> None: ...

    monkeypatch.setattr(metrics, "SOON_S", 0)
    assert scaler(service, "report") == (1, 1)
    async with bothends.running(service, relay=False):
        await asyncio.to_thread(until, lambda: scaler(service, "report") == (0, 0))
        await asyncio.to_thread(until, lambda: read(service)["consumer_alive{consumer=inventory.report}"])
    monkeypatch.setattr(metrics, "SOON_S", 301 * 86_400)
    assert scaler(service, "report") == (1, 1)


@pytest.mark.slow
def test_many_dead_letters_on_hold_hide_no_other(service: Service, shelf: Shelf) -> None:
    shelf.many_letters(10_001, "known")
    shelf.letter(fingerprint="new")
    shelf.run(causes.hold(shelf.admin, "inventory.stock", "known", causes.until_of("1d"), AuditActor("anna", "known")))
    found = read(service)
    assert found["dead_letters{consumer=inventory.stock,reason=handler_error}"] == 10_002
    assert found["dead_letters_on_hold{consumer=inventory.stock}"] == 10_001


def test_dead_letters_by_reason_and_topics_up_to_a_limit(service: Service, shelf: Shelf) -> None:
    for n, fingerprint in enumerate("aab"):
        shelf.letter(f"m{n}", reason="schema", fingerprint=fingerprint, offset=n)
    shelf.run(causes.hold(shelf.admin, "inventory.stock", "a", causes.until_of("3d"), AuditActor("ann", "known")))
    for n in range(TOPICS_MAX + 3):
        shelf.outbox(topic=f"t{n}")
    found = read(service)
    assert found["dead_letters{consumer=inventory.stock,reason=schema}"] == 3
    assert found["dead_letters_on_hold{consumer=inventory.stock}"] == 2
    assert found["dead_letters{consumer=inventory.stock,reason=handler_error}"] == 0
    assert found["outbox_topic_pending{destination=(other),outbox=inventory}"] == 3


def test_work_is_unknown_without_the_broker(shelf: Shelf, nobody: str) -> None:
    shelf.consumer()
    found = read(Service("inventory", database=shelf.store.url, broker=f"redis://{nobody}"))
    assert found["broker_up{consumer=inventory.stock}"] == 0
    assert not [name for name in found if name.startswith(("consumer_work", "consumer_lag"))]


def test_a_database_that_is_away_or_silent_has_no_numbers(monkeypatch: pytest.MonkeyPatch, nobody: str) -> None:
    service = Service("inventory", database=f"postgresql://u:secret@{nobody}/x")
    assert read(service) == {"database_up{outbox=inventory}": 0}
    go, asked = threading.Event(), []
    monkeypatch.setattr(metrics, "WAIT_S", 0.01)
    monkeypatch.setattr(DatabaseMetrics, "_read", lambda _: asked.append(1) or go.wait(HANG_S))
    figures = DatabaseMetrics(of(service), status_hooks())
    assert samples(figures.text()) == samples(figures.text()) == {"database_up{outbox=inventory}": 0}
    go.set()
    assert until(lambda: asked) == [1]


def test_a_missing_extra_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "prometheus_client", None)
    with pytest.raises(MissingExtra, match=r"bothends\[metrics\]"):
        read(Service("inventory"))
