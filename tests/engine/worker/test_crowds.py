"""A death amid a thousand slow runs: they run side by side again, and a killer among them is still found."""

from __future__ import annotations

import itertools
import json
from contextlib import closing
from typing import Any

import pytest

from bothends.engine.handling.running.runner_connections import RunAndCommitFencingCheck
from bothends.engine.handling.transactions.commands import ExclusiveRunAnswer, RunHandlerAloneCommand
from bothends.engine.handling.transactions.crash_suspects import CROWD_MIN, CrashSuspects
from bothends.stores.inbox_types import LAPSES_MAX, UnfinishedHandlerRun
from tests.engine.worker.conftest import Desk

NUMBERS = itertools.count(1)


def marker(*ids: int, alone: bool = False, crashes: int = 0, lapses: int = 0) -> UnfinishedHandlerRun:
    return UnfinishedHandlerRun(
        next(NUMBERS), "dead", json.dumps([["s", str(id)] for id in ids]), alone, crashes, False, lapses
    )


@pytest.mark.parametrize("killer", [0, 999])
def test_a_killer_among_a_thousand_is_found_and_few_others_run_alone(killer: int) -> None:
    """The worst case: all that may run together do, and none of them is done before the killer strikes."""
    left, deaths, alone, widths = {id: marker(id) for id in range(1000)}, 1, set(), []
    while True:
        suspects = CrashSuspects()
        suspects.load(left.values())
        found = {id: suspects.get(("s", str(id))) for id in left}
        if found[killer].crashes:
            break
        while killer not in (
            wave := [id for id in left if found[id].is_in_crowd and suspects.enter(("s", str(id)), found[id])]
        ):
            if not wave:
                break
            for id in wave:
                suspects.leave(("s", str(id)))
                del left[id]
        alone |= {id for id in left if not found[id].is_in_crowd}
        left |= {id: marker(id, lapses=found[id].lapses + 1) for id in wave}
        if killer not in wave:
            left[killer] = marker(killer, alone=True, lapses=found[killer].lapses)
        deaths += 1
        widths.append(len(wave))
    assert widths[:LAPSES_MAX] == [1000] * LAPSES_MAX
    assert (deaths, len(alone) < CROWD_MIN) == (6, True)


def test_the_last_of_a_crowd_stay_in_it_and_a_large_batch_is_none() -> None:
    suspects, markers = CrashSuspects(), [marker(id) for id in range(CROWD_MIN)]
    suspects.load(markers)
    suspects.load(markers[:1])  # on queues, each redelivery loads them again
    assert suspects.get(("s", "0")).is_in_crowd
    suspects.load([marker(*range(100, 600))])
    assert not suspects.get(("s", "100")).is_in_crowd


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
@pytest.mark.parametrize("lapses", [0, LAPSES_MAX])
def test_a_crowd_asks_for_no_exclusive_run_and_counts_a_lapse(desk: Desk, lapses: int) -> None:
    class Shared(RunAndCommitFencingCheck):
        def exclude(self, wanted: RunHandlerAloneCommand) -> ExclusiveRunAnswer:
            raise AssertionError("it would keep the others waiting")

    def handler(event: Any, ctx: Any) -> None:
        seen.extend(desk.rows("alone, lapses", "runs", "id")[-1:])

    seen: list[tuple[int, int]] = []
    desk.declare(handler, effects=True)
    for id in range(CROWD_MIN):
        run = desk.run(desk.store.inbox.mark_start(desk.config.number, "gone:1:1", f'[["orders","{id}"]]'))
        desk.run(desk.store.inbox.mark_lapses(run, lapses, alone=False))
    desk.config.suspects.load(desk.run(desk.config.open_runs()))
    with closing(desk.runner(permit=Shared())) as runner:
        desk.deliver(*(desk.record(str(id), f"k{id}") for id in range(CROWD_MIN)), runner=runner)
    assert (seen, desk.rows("id", "runs")) == ([(0, lapses + 1)] * CROWD_MIN, [])


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_the_marker_of_a_call_names_no_message_that_has_not_begun(desk: Desk) -> None:
    seen: list[Any] = []
    desk.declare(lambda event, ctx: seen.append(desk.rows("messages", "runs")), effects=True)
    done = desk.record("1")
    desk.deliver(done)
    assert desk.deliver(done, desk.record("2"), desk.record("3")) == ["duplicate", "processed", "processed"]
    assert seen == [[(f'[["orders","{id}"]]',)] for id in "123"]
