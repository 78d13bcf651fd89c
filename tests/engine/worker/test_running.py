"""What runs now can be seen, and nothing else is shown as running."""

from __future__ import annotations

import asyncio
import json
import os
import threading
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from bothends import Retry, event
from bothends.admin.console import AdminSession
from bothends.admin.running import runs
from bothends.base.system import processes
from bothends.base.system.processes import this_process
from bothends.brokers.contract import Broker
from bothends.brokers.memory import MemoryBroker
from bothends.core.start_markers import StartMarkerCallInfo
from bothends.engine.worker import heartbeat
from bothends.engine.worker.heartbeat import SlowHandlerRecorder
from bothends.service.application import observed
from bothends.stores.common.running import CurrentCallInBatch
from tests.engine.worker.conftest import TOPIC, Desk
from tests.engine.worker.working import publish, time_out, working
from tests.waiting import HANG_S, until, until_none_left

on_postgresql = pytest.mark.parametrize(
    "store", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))], indirect=True
)
BATCHES = {"transaction_s": HANG_S}
"""The first message runs alone, since its time is unknown, and all others in one transaction."""
ONE_KEY = [("first", "o"), ("second", "o"), ("slow", "o"), ("last", "o")]
ELSEWHERE = "elsewhere/1:7:7"


@pytest.fixture(autouse=True)
def _at_once(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", desk.store.url)
    monkeypatch.setattr("bothends.engine.worker.heartbeat._TICK_S", 0.02)
    monkeypatch.setattr("bothends.engine.worker.worker._IDLE_POLL_S", 0.03)
    monkeypatch.setattr(heartbeat, "LONG_S", 0.0)


@pytest.fixture
def broker() -> Iterator[Broker]:
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as made:
        made.create_topic(TOPIC, 1)
        yield made


def seen(desk: Desk) -> list[dict[str, Any]]:
    with closing(AdminSession(observed(desk.service), HANG_S)) as console:
        return runs(console, console.database(desk.service))


def brief(desk: Desk) -> list[tuple[Any, ...]]:
    return [(one["message_id"], one["key"], one["name"], one["attempt"], one["messages"]) for one in seen(desk)]


class Gate:
    """Keeps the handlers of messages whose id begins with ``slow`` waiting."""

    def __init__(self) -> None:
        self.opened, self.waiting = threading.Event(), list[str]()
        self.opened_on_loop = asyncio.Event()

    def plain(self, event: Any, ctx: Any) -> None:
        if ctx.message.id.startswith("slow"):
            self.waiting.append(ctx.message.id)
            assert self.opened.wait(HANG_S)

    def batch(self, events: Any, ctx: Any) -> None:
        if len(events) > 1:
            self.waiting.append(ctx.messages[0].id)
            assert self.opened.wait(HANG_S)

    async def coroutine(self, event: Any, ctx: Any) -> None:
        if ctx.message.id.startswith("slow"):
            self.waiting.append(ctx.message.id)
            await self.opened_on_loop.wait()


@contextmanager
def held(desk: Desk, broker: Broker, gate: Gate, count: int = 1, **options: Any) -> Iterator[Any]:
    """Runs a worker until ``count`` handlers wait. Afterwards nothing must be shown."""
    assert desk.config  # it registers the consumer, which on SQLite would wait for the handler
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        with working(desk, broker, loop=loop, **options) as worker:
            try:
                until_none_left(lambda: max(0, count - len(gate.waiting)))
                yield worker
            finally:
                gate.opened.set()
                loop.call_soon_threadsafe(gate.opened_on_loop.set)
            until(lambda: not seen(desk))
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join(HANG_S)
        loop.close()


@pytest.fixture
def notes(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """What the heartbeat has sent to the database."""
    sent, note = list[Any](), desk.store.running.note
    monkeypatch.setattr(desk.store.running, "note", lambda given: (sent.append(given), note(given))[1])
    return sent


@pytest.mark.slow
@pytest.mark.parametrize("effects", [False, True], ids=["transaction", "effects"])
@pytest.mark.parametrize("kind", ["plain", "coroutine"])
def test_a_message_that_runs_alone_is_seen_without_a_statement_more(
    desk: Desk, broker: Broker, notes: list[Any], kind: str, effects: bool
) -> None:
    gate = Gate()
    desk.declare(getattr(gate, kind), effects=effects, timeout_s=HANG_S)
    publish(broker, desk, [("slow", "o1"), ("behind", "o1")])
    with held(desk, broker, gate):
        [run] = seen(desk)
        assert run | {"age_s": 0, "began_at": ""} == {
            "consumer": desk.consumer.name,
            "name": "order.placed",
            "key": "o1",
            "source": "orders",
            "message_id": "slow",
            "messages": 1,
            "one_of": [],
            "attempt": 1,
            "began_at": "",
            "age_s": 0,
            "worker": this_process(desk.store.dialect.has_server),
            "worker_alive": True,
        }
        assert notes == []


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["plain", "coroutine"])
def test_of_a_batch_the_slow_message_is_named(desk: Desk, broker: Broker, kind: str) -> None:
    gate = Gate()
    desk.declare(getattr(gate, kind), timeout_s=HANG_S)
    publish(broker, desk, ONE_KEY)
    turns, store = list[None](), SlowHandlerRecorder.store_changes
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(SlowHandlerRecorder, "store_changes", lambda *given: (store(*given), turns.append(None)))
        with held(desk, broker, gate, **BATCHES):
            assert [len(json.loads(names)) for (names,) in desk.rows("messages", "runs")] == [3]
            turns.clear()
            until(lambda: len(turns) >= 2)
            assert brief(desk) == [("slow", "o", "order.placed", 1, 1)]
    assert not list(Path(desk.store.url.removeprefix("sqlite:///")).parent.glob("*-running*"))


@pytest.mark.slow
def test_a_long_call_is_stored_once(desk: Desk, broker: Broker, notes: list[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    gate, turns, store = Gate(), list[None](), SlowHandlerRecorder.store_changes
    monkeypatch.setattr(SlowHandlerRecorder, "store_changes", lambda *given: (store(*given), turns.append(None)))
    desk.declare(gate.plain, timeout_s=HANG_S)
    publish(broker, desk, ONE_KEY)
    with held(desk, broker, gate, **BATCHES):
        until(lambda: brief(desk)[0][0] == "slow")
        turns.clear()
        until(lambda: turns)
        notes.clear()
        until(lambda: len(turns) >= 5)
        assert notes == []


@pytest.mark.slow
def test_quick_handlers_cost_no_statement(
    desk: Desk, broker: Broker, notes: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Until a call is long, its batch says that it is not known which message runs."""
    monkeypatch.setattr(heartbeat, "LONG_S", HANG_S)
    gate = Gate()
    desk.declare(gate.plain, timeout_s=HANG_S)
    publish(broker, desk, ONE_KEY)
    with held(desk, broker, gate, **BATCHES):
        assert brief(desk) == [(None, None, None, None, 3)]
        assert seen(desk)[0]["one_of"] == ["second", "slow", "last"]
    assert notes == []


@pytest.mark.slow
def test_the_call_of_a_batch_handler_is_one_run(desk: Desk, broker: Broker) -> None:
    gate = Gate()
    desk.declare_batch(gate.batch, timeout_s=HANG_S)
    publish(broker, desk, ONE_KEY)
    with held(desk, broker, gate, **BATCHES):
        until(lambda: brief(desk) == [("second", "o", "order.placed", 1, 3)], said=lambda: seen(desk))


def test_a_task_is_called_by_its_name(desk: Desk) -> None:
    @event("django.task", topic=TOPIC)
    @dataclass(frozen=True)
    class Task: ...

    found = []
    desk.declare(lambda task, ctx: found.extend(desk.run(desk.store.running.begun([desk.config.number]))), event=Task)
    desk.deliver(desk.record("t1", None, type="django.task", version=1, headers=[("ce_subject", b"shop.tasks.mail")]))
    assert [one.call for one in found] == [StartMarkerCallInfo("orders", "t1", "shop.tasks.mail", None, 1)]


@pytest.mark.slow
def test_a_retry_has_its_attempt(desk: Desk, broker: Broker) -> None:
    gate = Gate()

    def fails_twice(event: Any, ctx: Any) -> None:
        if ctx.attempt < 3:
            raise ConnectionError
        gate.plain(event, ctx)

    desk.declare(fails_twice, timeout_s=HANG_S, retry=Retry(attempts=3, first_s=0.001))
    publish(broker, desk, [("slow", "o1")])
    with held(desk, broker, gate):
        assert brief(desk) == [("slow", "o1", "order.placed", 3, 1)]


@pytest.mark.slow
@pytest.mark.parametrize("messages", [[("slow", "o")], ONE_KEY[:3]], ids=["alone", "batch"])
def test_a_thread_that_was_given_up_is_no_run(desk: Desk, broker: Broker, messages: list[tuple[str, str]]) -> None:
    gate = Gate()
    desk.declare(gate.plain, timeout_s=HANG_S, retry=Retry(attempts=1))
    publish(broker, desk, messages)
    with held(desk, broker, gate, **BATCHES) as worker:
        until(lambda: [one[0] for one in brief(desk)] == ["slow"])
        time_out(worker)
        if len(messages) > 1:  # it has run behind another one, so it runs again alone
            until(lambda: len(gate.waiting) == 2)
            until(lambda: brief(desk) == [("slow", "o", "order.placed", 1, 1)])  # the heartbeat names it
            time_out(worker)
        until(lambda: desk.rows("message_id", "dead_letters"))
        assert seen(desk) == []


@pytest.mark.slow
@on_postgresql
def test_a_thousand_calls_in_flight(desk: Desk, broker: Broker, notes: list[Any]) -> None:
    gate = Gate()
    desk.declare(gate.coroutine, effects=True, concurrency=1000, timeout_s=10 * HANG_S)
    publish(broker, desk, [(f"slow{n}", f"o{n}") for n in range(1000)])
    with held(desk, broker, gate, 1000):
        assert {one["key"] for one in seen(desk)} == {f"o{n}" for n in range(1000)}
    assert notes == []


@on_postgresql
def test_the_pulse_leaves_the_start_marker_alone(desk: Desk, broker: Broker, monkeypatch: pytest.MonkeyPatch) -> None:
    """If it locked that row even for a moment, the batch's COMMIT could give way, and its handlers would run again."""
    monkeypatch.setattr(heartbeat, "LONG_S", HANG_S)
    gate = Gate()
    desk.declare(gate.plain, timeout_s=HANG_S)
    publish(broker, desk, ONE_KEY)
    with held(desk, broker, gate, **BATCHES):
        before = desk.rows("id, xmin::text, xmax::text", "runs")
        monkeypatch.setattr(heartbeat, "LONG_S", 0.0)
        until(lambda: brief(desk)[0][0] == "slow")
        assert desk.rows("id, xmin::text, xmax::text", "runs") == before
    until(lambda: not desk.sql("select from bothends.sessions where call like '%slow%'"))


@pytest.mark.slow
def test_a_note_that_fails_is_tried_again_and_harms_no_handler(
    desk: Desk, broker: Broker, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    gate, tries = Gate(), list[None]()

    def refused(notes: Any) -> Any:
        tries.append(None)
        raise PermissionError

    desk.declare(gate.plain, timeout_s=HANG_S)
    publish(broker, desk, ONE_KEY)
    note = desk.store.running.note
    monkeypatch.setattr(desk.store.running, "note", refused)
    with held(desk, broker, gate, **BATCHES):
        until(lambda: len(tries) >= 3)
        assert brief(desk)[0][0] is None
        monkeypatch.setattr(desk.store.running, "note", note)
        until(lambda: brief(desk)[0][0] == "slow")
    assert (gate.waiting, caplog.text.count("long_run_not_noted")) == (["slow"], 1)


# Start markers as workers leave them


@pytest.fixture
def mark(desk: Desk) -> Callable[..., int]:
    desk.declare(lambda event, ctx: None)

    def marked(
        *ids: str, worker: str = this_process(desk.store.dialect.has_server), call: StartMarkerCallInfo | None = None
    ) -> int:
        desk.run(desk.store.sessions.of(worker).open(desk.connection.driver, 60.0))
        names, said = json.dumps([["orders", id] for id in ids]), call.encoded() if call else ""
        return int(desk.run(desk.store.inbox.mark_start(desk.config.number, worker, names, call=said)))

    return marked


def make_older(desk: Desk, seconds: float) -> None:
    desk.connection.execute(desk.store.admin.change("update {s}.runs set opened = {earlier:opened}", by=seconds))


def test_the_age_is_the_databases_and_has_no_limit(desk: Desk, mark: Callable[..., int]) -> None:
    mark("a", "b", call=StartMarkerCallInfo("orders", "b", "order.placed", b"\xff\x00\n", 1, after_s=100_000.0))
    make_older(desk, 300_000.0)
    [run] = seen(desk)
    assert (round(run["age_s"], -4), run["key"]) == (200_000, "base64:/wAK")


@on_postgresql
def test_a_note_waits_for_no_row(desk: Desk, mark: Callable[..., int]) -> None:
    number, session = mark("a", "b"), desk.run(desk.store.sessions.open(desk.connection.driver, 60.0))
    note = CurrentCallInBatch(
        this_process(desk.store.dialect.has_server),
        number,
        session,
        StartMarkerCallInfo("orders", "b", "order.placed", None, 1),
    )
    with closing(Desk(desk.store)) as other:
        other.connection.begin()
        other.sql("select name from bothends.sessions for update")
        assert not desk.run(desk.store.running.note([note]))
    until(lambda: desk.run(desk.store.running.note([note, note._replace(run=number - 1, call=None)])))
    assert brief(desk)[0][0] == "b"
    assert desk.run(desk.store.running.note([note._replace(call=None)]))
    assert brief(desk)[0][0] is None


def test_a_run_of_an_earlier_release_is_not_denied(desk: Desk, mark: Callable[..., int]) -> None:
    mark("old")
    assert brief(desk) == [("old", None, None, None, 1)]


def test_markers_that_a_live_worker_has_lost_are_no_runs(desk: Desk, mark: Callable[..., int]) -> None:
    for ids in (["handled"], ["again"], ["again"], ["in", "a", "batch"]):
        mark(*ids)
    make_older(desk, 3_600.0)
    desk.deliver(desk.record("handled"))
    desk.run(desk.store.inbox.void(this_process(desk.store.dialect.has_server), [mark("given up")]))
    assert brief(desk) == [("again", None, None, None, 1)]


@on_postgresql
def test_a_worker_of_another_host_counts_while_it_renews_its_session(desk: Desk, mark: Callable[..., int]) -> None:
    """Its connection stays open if the host is lost, and behind a pooler."""
    mark("m1", worker=ELSEWHERE)
    assert [one["worker_alive"] for one in seen(desk)] == [True]
    desk.sql("update bothends.sessions set renewed = null where worker = :worker", worker=ELSEWHERE)
    assert [one["worker_alive"] for one in seen(desk)] == [None]  # a row from before that column
    desk.sql("update bothends.sessions set renewed = now() - interval '61 s' where worker = :worker", worker=ELSEWHERE)
    assert seen(desk) == []
    desk.run(desk.store.sessions.of(ELSEWHERE).open(desk.connection.driver, 60.0))
    assert len(seen(desk)) == 1


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_on_sqlite_a_worker_of_another_container_may_have_died(desk: Desk, mark: Callable[..., int]) -> None:
    mark("m1", worker=ELSEWHERE)
    assert [one["worker_alive"] for one in seen(desk)] == [None]
    make_older(desk, 3_600.0)
    assert seen(desk) == []


def test_a_process_that_this_user_may_not_see_is_not_taken_for_dead(
    desk: Desk, mark: Callable[..., int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """With ``hidepid``, or systemd's ``ProtectProc``, /proc lacks the processes of other users."""

    def refused(pid: int, signal: int) -> None:
        raise PermissionError

    mark("m1")
    with monkeypatch.context() as patch:
        patch.setattr(processes, "Path", lambda path: Path(path.replace(f"/{os.getpid()}/", "/0/")))
        patch.setattr(os, "kill", refused)
        assert [one["message_id"] for one in seen(desk)] == ["m1"]


@on_postgresql
def test_a_transaction_sees_the_run_of_a_worker_that_has_started_after_it(desk: Desk, mark: Callable[..., int]) -> None:
    """PostgreSQL keeps what a transaction has read of pg_stat_activity. A task would be cancelled while it runs."""
    mark("m1")
    begun = partial(desk.store.running.begun, [desk.config.number])
    desk.connection.begin()
    desk.run(begun())
    with closing(Desk(desk.store)) as new:
        new.run(desk.store.sessions.of("new/1:7:7").open(new.connection.driver, 60.0))
        new.run(desk.store.inbox.mark_start(desk.config.number, "new/1:7:7", '[["orders", "m2"]]'))
        alive = [one.worker_lives for one in desk.run(begun())]
    desk.connection.rollback()
    assert alive == [True, True]
