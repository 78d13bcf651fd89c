"""Deaths of the process: which message pays."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from bothends import Retry
from bothends.base.system import processes
from bothends.engine.handling.running.runner import SyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.crash_suspects import CrashSuspects
from bothends.stores.inbox_types import UnfinishedHandlerRun
from tests.engine.worker.conftest import Desk


class Killed(BaseException):
    """The end of the process, inside of a handler."""


def dying(desk: Desk, *ids: str, retry: Retry = Retry()) -> None:
    desk.declare(lambda event, ctx: _die(ctx) if ctx.message.id in ids else desk.note(ctx), retry=retry)


def _die(ctx: Any) -> None:
    raise Killed


class Life(SyncHandlerRunner):
    """A process: it dies with its first ``Killed``, and nothing that it had begun is cleaned up."""

    def _call_handler(self, command: Any, attached: Any) -> Any:
        called = yield from super()._call_handler(command, attached)
        if isinstance(called.error, Killed):
            raise called.error
        return called


def live(desk: Desk, records: list[Any], worker: str) -> list[str] | None:
    """One process that reads the marks of dead ones and works; None where it died."""
    config = desk.new_config(desk.config.number, worker)
    config.suspects.load(desk.run(config.open_runs()))
    runner = Life(config)
    deliveries = desk.read(*records)
    commands = FetchedBatchProcessor(config, deliveries).commands()
    try:
        runner.connect()
        command = next(commands)
        while True:
            try:
                answer = runner.perform(command)
            except Exception as error:
                command = commands.throw(error)
            else:
                command = commands.send(answer)
    except StopIteration:
        return [d.outcome.value if d.outcome else "open" for d in deliveries]
    except Killed:
        return None
    finally:
        runner.close()


def dead(desk: Desk, number: int) -> str:
    """The name of a process of this host that is no more."""
    return f"{processes.this_process(desk.store.dialect.has_server).rsplit(':', 2)[0]}:{10**8 + number}:5"


def lives(desk: Desk, records: list[Any]) -> tuple[int, list[str]]:
    """Starts processes until one lives to the end: the number of deaths, and its outcomes."""
    for deaths in range(10):
        if (outcomes := live(desk, records, dead(desk, deaths))) is not None:
            return deaths, outcomes
    raise AssertionError("it kills for ever")


def test_a_killer_in_a_batch_is_found_alone_and_is_dead_after_three_deaths(desk: Desk) -> None:
    dying(desk, "5")
    records = [desk.record(str(n), f"k{n}") for n in range(10)]
    deaths, outcomes = lives(desk, records)
    assert deaths == 3
    assert outcomes[5] == "dead"
    assert desk.rows("message_id, reason, crashes, attempts", "dead_letters") == [("5", "worker_lost", 2, 0)]
    assert sorted(desk.effects(), key=int) == [str(n) for n in range(10) if n != 5]
    assert all(attempt == 1 for _, attempt in desk.attempts())
    assert desk.rows("id", "runs") == []


@pytest.mark.slow
def test_without_an_inbox_a_killer_is_found_although_an_earlier_release_has_handled_it(desk: Desk) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx))
    record = desk.record("1")
    desk.deliver(record)
    desk.declare(lambda event, ctx: _die(ctx), inbox=False)
    assert lives(desk, [record]) == (3, ["dead"])


def test_crashes_none_never_gives_up(desk: Desk) -> None:
    dying(desk, "1", retry=Retry(crashes=None))
    record = desk.record("1")
    for life in range(6):
        assert live(desk, [record], dead(desk, life)) is None
    assert desk.rows("id", "dead_letters") == []
    dying(desk, retry=Retry(crashes=None))
    assert live(desk, [record], dead(desk, 9)) == ["processed"]
    assert desk.attempts() == [("1", 1)]


def test_neighbours_of_a_death_run_alone_once_and_are_charged_nothing(desk: Desk) -> None:
    dying(desk, "2")
    records = [desk.record(str(n), f"k{n}") for n in range(4)]
    assert live(desk, records, dead(desk, 1)) is None
    dying(desk)  # it was the machine
    assert live(desk, records, dead(desk, 2)) == ["processed"] * 4
    assert desk.rows("id", "runs") == []
    assert desk.rows("crashes", "dead_letters") == []


def test_a_marker_whose_connection_lives_charges_nothing() -> None:
    suspects = CrashSuspects()
    suspects.load(
        [
            UnfinishedHandlerRun(1, "w", '[["s","1"]]', True, 1, True),
            UnfinishedHandlerRun(2, "w", '[["s","2"]]', True, 1, False),
        ]
    )
    first, second = suspects.get(("s", "1")), suspects.get(("s", "2"))
    assert first is not None
    assert second is not None
    assert (first.crashes, second.crashes) == (1, 2)


def test_a_suspect_stays_known_while_the_markers_are_loaded_again() -> None:
    """The maintenance thread loads them at each assignment, while the other threads go on with their batches."""
    suspects, marker = CrashSuspects(), UnfinishedHandlerRun(1, "w", '[["s","1"]]', True, 1, False)
    suspects.load([marker])

    def markers() -> Iterator[UnfinishedHandlerRun]:
        assert suspects.get(("s", "1")) is not None, "a worker thread that asks now would run it beside other messages"
        yield marker

    suspects.load(markers())
    assert len(suspects) == 1


def test_a_shared_marker_goes_with_its_last_message() -> None:
    suspects = CrashSuspects()
    suspects.load([UnfinishedHandlerRun(7, "w", '[["s","1"],["s","2"]]', False, 0, False)])
    assert len(suspects) == 2
    assert list(suspects.settled(("s", "1"))) == []
    assert list(suspects.settled(("s", "2"))) == [7]
    assert list(suspects.settled(("s", "2"))) == []
