"""How long a transaction of several messages may take: sized beforehand, and ended when it takes longer all the same."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from bothends.brokers.memory import MemoryBroker
from bothends.engine.handling.running.runner import SyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.batch_sizer import BatchSizer
from bothends.engine.handling.transactions.commands import Command
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.engine.worker import slot
from bothends.engine.worker.events import BatchHandled
from bothends.errors import StoreUnavailable
from bothends.message import Record
from bothends.stores import open_store
from bothends.stores.steps import Sql
from tests.engine.worker.conftest import TOPIC, Desk, Placed
from tests.engine.worker.test_crashes import each_death
from tests.engine.worker.working import fast_time, publish, working
from tests.waiting import HANG_S, until


class Clock:
    """Stands still but for what handlers take."""

    def __init__(self) -> None:
        self.now_s = 0.0

    def __call__(self) -> float:
        return self.now_s


def timed(desk: Desk, seconds: float) -> Clock:
    """Declares a handler that takes so long by the clock of its worker, whose transactions have 50 ms."""
    clock = Clock()

    def handler(event: Placed, ctx: Any) -> None:
        clock.now_s += seconds
        desk.note(ctx)

    desk.declare(handler)
    desk._config = replace(desk.config, batch_sizer=BatchSizer(0.05, clock))
    return clock


def outcomes(deliveries: list[Delivery]) -> list[str]:
    return [d.outcome.value if d.outcome else "open" for d in deliveries]


def test_a_transaction_gets_what_fits_into_its_time(desk: Desk) -> None:
    timed(desk, 0.02)
    batch_sizer = desk.config.batch_sizer
    records = [desk.record(str(n), f"k{n}") for n in range(9)]
    assert len(batch_sizer.select_fitting(desk.read(*records))) == 1, "a handler that was never measured"
    batch_sizer.record_call("order.placed", 0.02)
    assert len(batch_sizer.select_fitting(desk.read(*records))) == 2
    batch_sizer.record_call("order.placed", 10.0)
    assert len(batch_sizer.select_fitting(desk.read(*records))) == 1, "a slow one has a transaction of its own"
    assert len(batch_sizer.select_fitting(desk.read(*(desk.record(str(n), type="unknown") for n in range(9))))) == 9, (
        "ignored: costs nothing"
    )


def test_one_short_delay_does_not_shrink_the_next_transaction_but_a_slower_handler_does(desk: Desk) -> None:
    timed(desk, 0.0)
    batch_sizer = desk.config.batch_sizer
    waiting = desk.read(*(desk.record(str(n), f"k{n}") for n in range(100)))
    for seconds in [0.000_3] * 99 + [0.005]:
        batch_sizer.record_call("order.placed", seconds)
    assert len(batch_sizer.select_fitting(waiting)) == 100
    for _ in range(30):
        batch_sizer.record_call("order.placed", 0.02)
    assert len(batch_sizer.select_fitting(waiting)) == 2


def test_a_batch_handlers_transactions_are_soon_full(desk: Desk) -> None:
    """Its first call is slow, since all is cold, and later ones take 5 ms with any number of messages."""
    timed(desk, 0.0)
    batch_sizer, sizes = desk.config.batch_sizer, []
    waiting = desk.read(*(desk.record(str(n), f"k{n}") for n in range(100)))
    while not sizes or sizes[-1] < 100:
        sizes.append(len(batch_sizer.select_fitting(waiting)))
        batch_sizer.record_call("order.placed", 0.005 if sizes[1:] else 0.025, sizes[-1])
    assert sizes[0] == 1
    assert len(sizes) <= 6, sizes


def test_a_transaction_that_takes_too_long_ends_and_leaves_no_row_of_what_has_not_run(desk: Desk) -> None:
    timed(desk, 0.06)
    records = [desk.record(str(n), f"k{n}") for n in range(5)]
    assert desk.deliver(*records) == ["processed", "processed", "open", "open", "open"]
    assert desk.rows("id", "inbox") == [("0",), ("1",)]
    assert desk.rows("id", "runs") == []
    assert desk.deliver(*records) == ["duplicate", "duplicate", "processed", "processed", "open"]
    assert desk.deliver(*records) == ["duplicate"] * 4 + ["processed"]
    assert desk.effects() == ["0", "1", "2", "3", "4"]


def test_what_comes_after_the_end_waits_with_it(desk: Desk) -> None:
    """ "3" has a newer version: it makes its key wait, but not for "2", which came before it."""
    timed(desk, 1.0)
    records = [desk.record("1", "a"), desk.record("2", "b"), desk.record("3", "b", version=3), desk.record("4", "b")]
    records += [records[0], records[1]]
    assert desk.deliver(*records) == ["processed"] + ["open"] * 5
    assert desk.rows("state", "blocked_keys") == desk.rows("id", "parked") == []
    assert desk.deliver(*records) == ["duplicate", "processed", "parked", "parked", "duplicate", "duplicate"]
    assert desk.effects() == ["1", "2"]


@pytest.mark.slow
def test_no_death_of_a_transaction_that_takes_too_long_loses_or_doubles_an_effect(desk: Desk) -> None:
    timed(desk, 0.06)
    records = [desk.record(str(n), f"k{n}") for n in range(6)]
    assert each_death(desk, lambda runner: FetchedBatchProcessor(runner.config, desk.read(*records)).commands()) > 5
    while "open" in desk.deliver(*records):
        pass
    assert desk.deliver(*records) == ["duplicate"] * 6
    assert desk.effects() == [str(n) for n in range(6)]


class _Killed(SyncHandlerRunner):
    """The process is killed when the rows of what has not run are taken out, and the COMMIT is still to come."""

    def perform(self, command: Command) -> Any:
        answer = super().perform(command)
        if isinstance(command, Sql) and "delete from" in command.text and "inbox where" in command.text:
            os.kill(os.getpid(), signal.SIGKILL)
        return answer


def _four_records(desk: Desk) -> list[Record]:
    return [desk.record(str(n), f"k{n}") for n in range(4)]


def _live_until_killed(url: str, service: str) -> None:
    desk = Desk(open_store(url))
    desk.service.name = service
    timed(desk, 0.06)
    runner = _Killed(desk.config)
    runner.drive(FetchedBatchProcessor(runner.config, desk.read(*_four_records(desk))).commands())


@pytest.mark.slow
def test_a_process_that_is_killed_between_the_end_and_its_commit(desk: Desk) -> None:
    timed(desk, 0.06)
    records = _four_records(desk)
    script = f"from {__name__} import _live_until_killed as live; live({desk.store.url!r}, {desk.service.name!r})"
    died = subprocess.run([sys.executable, "-c", script], cwd=Path(__file__).parents[3], timeout=HANG_S, check=False)
    assert died.returncode == -signal.SIGKILL
    until(lambda: desk.rows("id", "inbox") == [])
    while "open" in desk.deliver(*records):
        pass
    assert desk.effects() == ["0", "1", "2", "3"]


def test_parked_messages_share_a_transaction_no_longer(desk: Desk) -> None:
    def fails(event: Placed, ctx: Any) -> None:
        raise ValueError

    desk.declare(fails)
    desk.deliver(*(desk.record(str(n), "k") for n in range(6)))
    clock = timed(desk, 0.0)
    slow = {"3"}
    seen: dict[str, list[str]] = {}

    def handler(event: Placed, ctx: Any) -> None:
        seen[ctx.message.id] = desk.effects()  # as another connection sees them
        clock.now_s += 0.5 if ctx.message.id in slow else 0.001
        desk.note(ctx)

    config = desk.config
    desk.declare(handler)
    desk._config = replace(config, consumer=desk.consumer)
    assert desk.retry_keys() == [(str(n), "processed") for n in range(6)]
    assert seen["4"] == ["0", "1", "2", "3"]
    assert desk.effects() == [str(n) for n in range(6)]
    assert {state for (state,) in desk.rows("state", "inbox")} == {"p"}
    assert desk.rows("id", "parked") == desk.rows("state", "blocked_keys") == []


def test_a_turn_at_a_key_ends_after_a_second(desk: Desk) -> None:
    def fails(event: Placed, ctx: Any) -> None:
        raise ValueError

    desk.declare(fails)
    desk.deliver(*(desk.record(str(n), "k") for n in range(5)))
    timed(desk, 0.6)
    assert desk.retry_keys() == [("0", "processed"), ("1", "processed")]
    assert desk.retry_keys() == [("2", "processed"), ("3", "processed")]
    assert desk.retry_keys() == [("4", "processed")]


@pytest.fixture
def broker() -> Iterator[MemoryBroker]:
    broker = MemoryBroker(f"memory://{uuid.uuid4().hex}")
    broker.create_topic(TOPIC, 1)
    yield broker
    broker.close()


@fast_time
def test_a_worker_commits_what_a_slow_handler_has_done_before_the_next_one(desk: Desk, broker: MemoryBroker) -> None:
    seen: list[int] = []
    marked: list[int] = []
    number, other = desk.config.number, desk.store.connect()

    def handler(event: Placed, ctx: Any) -> None:
        count = other.execute(Sql("select count(*) from log where consumer = :name", {"name": desk.service.name}))
        seen.append(count.rows[0][0])
        marks = other.execute(Sql(f"select messages from {desk.table('runs')} where consumer = :c", {"c": number}))
        marked.extend(len(json.loads(messages)) for (messages,) in marks.rows)
        desk.note(ctx)

    desk.declare(handler, concurrency=1)
    publish(broker, desk, [(str(n), f"k{n}") for n in range(5)])
    with working(desk, broker, transaction_s=1e-9):
        until(lambda: len(desk.effects()) == 5)
    other.close()
    assert seen == [0, 1, 2, 3, 4]
    assert marked == [1] * 5  # so a crash makes one message run alone, not all that wait in the process


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
@fast_time
def test_a_handler_that_holds_the_sqlite_file_for_long_is_named(
    desk: Desk, broker: MemoryBroker, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("bothends.engine.worker.slot._HOLDS_S", 0.0)

    def reserve(event: Placed, ctx: Any) -> None:
        desk.note(ctx)

    desk.declare(reserve)
    publish(broker, desk, [("1", "a"), ("2", "b")])
    with working(desk, broker):
        until(lambda: len(desk.effects()) == 2)
    (told,) = [record for record in caplog.records if record.getMessage().startswith("handler_holds_sqlite")]
    assert "reserve" in told.getMessage()


def replay(desk: Desk) -> list[dict[str, int]]:
    """Starts a worker on 121 duplicates and 3 new messages, with a handler too slow to share a transaction. Returns the
    outcomes of each batch."""
    ids, seen = [str(n) for n in range(124)], list[object]()
    desk.declare(lambda event, ctx: desk.note(ctx), concurrency=1)
    desk.deliver(*(desk.record(id, "key") for id in ids[:121]))
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [(id, "key") for id in ids])
        with working(desk, broker, observe=seen.append, transaction_s=1e-9):
            until(lambda: len(desk.effects()) >= len(ids))
    assert desk.effects() == ids
    return [dict(one.outcomes) for one in seen if isinstance(one, BatchHandled)]


@fast_time
def test_duplicates_after_a_restart_share_batches_and_slow_messages_do_not(desk: Desk) -> None:
    assert replay(desk) == [
        {"duplicate": 1},
        {"duplicate": 100},
        {"duplicate": 20, "processed": 1},
        {"processed": 1},
        {"processed": 1},
    ]


@pytest.mark.slow
@fast_time
def test_the_work_goes_on_if_the_search_for_duplicates_fails(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    known = type(desk.store.inbox).known

    def fails_twice(inbox: Any, consumer: int, names: Any) -> Any:
        if len(names) > 1 and ("orders", "2") in names:
            raise StoreUnavailable("it went away")
        return known(inbox, consumer, names)

    monkeypatch.setattr(type(desk.store.inbox), "known", fails_twice)
    assert replay(desk)[:4] == [{"duplicate": 1}] * 3 + [{"duplicate": 100}]


@fast_time
def test_a_message_that_was_wrongly_expected_to_be_a_duplicate_runs(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:

    def all_are_known(_: object, envelopes: Any) -> Any:
        yield from ()
        return {one.name for one in envelopes}

    monkeypatch.setattr(slot.HandlerSlot, "_find_duplicates_in_inbox", all_are_known)
    assert sum(batch.get("processed", 0) for batch in replay(desk)) == 3


@pytest.mark.slow
@fast_time
def test_a_crash_does_not_make_suspects_of_known_duplicates(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    mark_start, marked = type(desk.store.inbox).mark_start, []

    def noting(inbox: Any, consumer: int, worker: str, messages: str, **options: Any) -> Any:
        marked.append([id for _, id in json.loads(messages)])
        return mark_start(inbox, consumer, worker, messages, **options)

    monkeypatch.setattr(type(desk.store.inbox), "mark_start", noting)
    replay(desk)
    assert marked[-5:] == [["0"], ["1"], ["121"], ["122"], ["123"]]


@pytest.mark.parametrize("fails", [False, True])
def test_effects_that_turn_slow_give_their_batch_back_with_each_failure_stored(desk, fails):
    """Each has a transaction of its own, and other threads can run the rest."""
    clock = Clock()

    def handler(event, ctx):
        clock.now_s += 0.06
        assert not (fails and event.order == "k1")

    desk.declare(handler, effects=True)
    desk._config = replace(desk.config, batch_sizer=BatchSizer(0.05, clock))
    assert desk.deliver(*(desk.record(str(n), f"k{n}") for n in range(4))) == [
        "processed",
        "parked" if fails else "processed",
        "open",
        "open",
    ]
