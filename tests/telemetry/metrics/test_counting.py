"""Counts on their way from a thread to Prometheus, and the probes' verdicts."""

import asyncio
import json
import socket
import subprocess
import sys
import threading
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest

from bothends import Service
from bothends.base.events import event
from bothends.core.consuming import DeliveryOutcome
from bothends.engine.handling.transactions.delivery import DecodeStatus, Delivery
from bothends.engine.relay.events import OutboxEventDeadLettered, PublishRejectedNotice, RecordsPublished
from bothends.engine.worker.events import BatchHandled
from bothends.message import Message, Record, RecordPosition
from bothends.runtime import probes as probing
from bothends.runtime.child_link import ChildStatusReport, SupervisorConnection, split
from bothends.runtime.meter import MetricsRecorder
from bothends.runtime.probes import LOOKS, HealthProbes
from bothends.stores import open_store
from bothends.stores.schema import apply
from bothends.telemetry.metrics import TASKS_MAX, TOPICS_MAX, text
from tests.cli.test_processes import Project
from tests.ports import reserved_port
from tests.telemetry.metrics.scraping import samples
from tests.waiting import HANG_S, until

EMBEDDED = """
import asyncio, sys, bothends, shop
from tests.ports import reserved_port
from tests.waiting import HANG_S, until

async def main():
    async with bothends.running(shop.shop, workers=False):
        assert "prometheus_client" not in sys.modules
    from prometheus_client import REGISTRY
    labels = {"consumer": "shop.stock", "outcome": "processed"}
    for _ in range(2):
        async with bothends.running(shop.shop, metrics=True):
            until(lambda: REGISTRY.get_sample_value("bothends_messages_total", labels) == 2)

asyncio.run(main())
"""


@pytest.mark.slow
def test_embedded_workers_count_in_the_applications_registry(project: Project) -> None:
    project.place(0, 2)
    subprocess.run(
        [sys.executable, "-c", EMBEDDED],
        cwd=project.folder,
        check=True,
        timeout=HANG_S,
        env={"PYTHONPATH": str(Path(__file__).parents[3])},
    )


def test_made_up_topics_share_a_label() -> None:
    meter = MetricsRecorder()
    for n in range(2 * TOPICS_MAX):
        for record in (
            RecordsPublished(2, ((f"t{n}", 2),)),
            PublishRejectedNotice(f"t{n}", "no", 1),
            OutboxEventDeadLettered(f"t{n}", "no", True),
        ):
            meter.observe(record)
    found = samples(text(meter.read()))
    assert len(found) == 3 * (TOPICS_MAX + 1)
    assert sum(found.values()) == 8 * TOPICS_MAX


def test_made_up_tasks_and_too_many_share_a_label(monkeypatch: pytest.MonkeyPatch) -> None:
    @event("counted.call", topic="calls")
    @dataclass
    class Call:
        pass

    consumer, meter = Service("shop").consumer("tasks"), MetricsRecorder()
    consumer.handle(Call)(lambda call, ctx: None)
    timed, names = meter.worker("c", consumer), [f"t{n}" for n in range(2 * TASKS_MAX)]
    monkeypatch.setitem(sys.modules, "known", SimpleNamespace(**dict.fromkeys(names)))
    for task in [None, *(f"{module}.{name}" for module in ("unknown", "known") for name in names)]:
        timed("counted.call", 0.1, False, task)
    found = {name: n for name, n in samples(text(meter.read())).items() if name.startswith("task_duration_seconds_count")}
    assert len(found) == 2 * (TASKS_MAX + 1)
    assert found["task_duration_seconds_count{consumer=c,outcome=ok,task=known.t0}"] == 1
    assert found["task_duration_seconds_count{consumer=c,outcome=error,task=known.t0}"] == 0
    assert found["task_duration_seconds_count{consumer=c,outcome=ok,task=(other)}"] == 3 * TASKS_MAX


@pytest.mark.parametrize(("time", "count"), [(None, 0), ("noon", 0), ("0001-01-01T00:00:00", 0), ("9999-01-01T00:00:00Z", 1)])
def test_no_time_of_an_event_breaks_the_latency(time: str | None, count: int) -> None:
    meter, record = MetricsRecorder(), Record(RecordPosition("t", 0, 0), None, None, (), 0)
    one = Delivery(record, DecodeStatus.RUN, Message("1", "s", "t", time=time), outcome=DeliveryOutcome.PROCESSED)
    meter.observe(BatchHandled("c", {"processed": 1, "duplicate": 4}, 0.0, [one]))
    found = samples(text(meter.read()))
    assert found["delivery_latency_seconds_count{consumer=c}"] == count
    assert found["delivery_latency_seconds_sum{consumer=c}"] == 0
    assert found["inbox_duplicates_total{consumer=c}"] == 4


def test_reports_may_be_cut_anywhere() -> None:
    report = ChildStatusReport([[["r\n["], [1]]], [], ["r"])
    sent = b"wb" + json.dumps(report).encode() + b"\nb"
    for cut in range(len(sent)):
        signs, reports, rest = split(sent[:cut])
        more_signs, more, rest = split(rest + sent[cut:])
        assert (signs + more_signs, reports + more, rest) == (b"wbb", [report], b"")


def test_a_frozen_supervisor_loses_no_report() -> None:
    parent, child = socket.socketpair()
    link, large = SupervisorConnection(child.detach()), ChildStatusReport([], ["x" * 1_000_000], [])
    with parent, closing(link._socket):
        link._socket.settimeout(0.001)
        link.report = [ChildStatusReport(), large].pop
        link.say(b"b")
        link.ready()
        link.report, heard = None, b""
        while b"\nr" not in heard:
            link.say(b"b")
            heard += parent.recv(1_000_000)
    assert split(heard)[1] == [large]


async def test_a_blocked_event_loop_is_dead_until_it_turns_again() -> None:
    probes = HealthProbes(0.06)
    probes.event_loop(asyncio.get_running_loop())
    probes.loops["a worker that has ended"] = lambda: None
    for _ in range(LOOKS + 1):
        assert probes.dead == []
        probes.look()
    assert probes.dead == ["the event loop is stuck"]
    await asyncio.to_thread(until, lambda: probes.look() or not probes.dead)


@pytest.mark.slow
def test_missing_tables_a_missing_broker_and_a_silent_server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    probes, store, answers = HealthProbes(0.06), open_store(f"sqlite:///{tmp_path / 'shop.db'}"), threading.Event()
    (tmp_path / "shop.db").touch()
    monkeypatch.setattr(probing, "_PING_S", 0.1)
    probes.database("shop", store)
    with reserved_port() as nobody:
        probes.broker("shop", f"redis://:secret@127.0.0.1:{nobody}")
        probes.servers["the slow one"] = lambda: None if answers.wait(HANG_S) else ""
        with probes.running(threading.Event()):
            until(lambda: "the slow one is not responding" in probes.away())
            answers.set()
            broker = "the broker of shop is not responding"
            until(lambda: probes.away() == ["the database of shop needs `bothends schema apply`", broker], said=probes.away)
            apply(store)
            until(lambda: probes.away() == [broker])
