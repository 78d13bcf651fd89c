"""Who goes first when a crash suspect has to run exclusively in its process."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace

import pytest

from bothends.engine.handling.transactions.commands import EndSuspectIsolationCommand, ExclusiveRunAnswer
from bothends.engine.worker.suspect_isolation import EXCLUSIVE_S, CrashSuspectIsolation

LAPSE = EndSuspectIsolationCommand(run=7, lapses=1)


@pytest.fixture(autouse=True)
def time(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    fake = SimpleNamespace(now_s=100.0, monotonic=lambda: fake.now_s)
    monkeypatch.setattr("bothends.engine.worker.suspect_isolation.time", fake)
    return fake


def enters(isolation: CrashSuspectIsolation, runner: str) -> bool:
    """Returns whether a shared run begins without waiting."""
    if not (began := isolation.begin_shared_run(runner, lambda: None)):
        isolation.end_run(runner)
    return began


def exclusive(runner: str = "suspect") -> CrashSuspectIsolation:
    isolation = CrashSuspectIsolation()
    assert enters(isolation, runner)
    assert isolation.request_exclusive_run(runner, whole=False) is ExclusiveRunAnswer.EXCLUSIVE
    return isolation


def held_up(isolation: CrashSuspectIsolation, runner: str, then: Callable[[], object]) -> bool:
    """Calls ``then`` while a shared run waits. Returns whether that run begins."""
    woken: list[bool] = []
    assert not isolation.begin_shared_run(runner, lambda: woken.append(True))
    then()
    assert enters(isolation, runner) is bool(woken)
    return bool(woken)


def test_a_suspect_waits_for_the_runs_that_have_begun_and_keeps_new_ones_out() -> None:
    isolation = CrashSuspectIsolation()
    assert all(enters(isolation, runner) for runner in ("a", "b", "suspect"))
    for runner in ("a", "b"):
        assert isolation.request_exclusive_run("suspect", whole=False) is ExclusiveRunAnswer.WAIT
        assert not enters(isolation, "new")
        isolation.end_run(runner)
    assert isolation.request_exclusive_run("suspect", whole=False) is ExclusiveRunAnswer.EXCLUSIVE
    isolation.make_run_shared("a")
    assert not enters(isolation, "new")
    isolation.make_run_shared("suspect")
    assert enters(isolation, "new")


def test_work_that_waited_for_one_suspect_goes_before_the_next() -> None:
    isolation = exclusive()
    assert isolation.request_exclusive_run("next", whole=False) is ExclusiveRunAnswer.WAIT

    def end() -> None:
        isolation.end_run("suspect")
        assert isolation.request_exclusive_run("next", whole=False) is ExclusiveRunAnswer.WAIT

    assert held_up(isolation, "quick", end)
    assert not enters(isolation, "later")
    isolation.end_run("quick")
    assert isolation.request_exclusive_run("next", whole=False) is ExclusiveRunAnswer.EXCLUSIVE


def test_work_that_gives_up_waiting_holds_up_no_suspect() -> None:
    isolation = exclusive()
    assert not held_up(isolation, "stopped", lambda: None)
    isolation.end_run("suspect")
    assert isolation.request_exclusive_run("next", whole=True) is ExclusiveRunAnswer.EXCLUSIVE


def test_a_suspect_that_gives_up_waiting_holds_up_no_work() -> None:
    isolation = CrashSuspectIsolation()
    assert enters(isolation, "slow")
    assert isolation.request_exclusive_run("suspect", whole=True) is ExclusiveRunAnswer.WAIT
    assert held_up(isolation, "quick", lambda: isolation.end_run("suspect"))


def test_a_suspect_does_not_wait_for_an_old_run_and_lets_the_others_go(time: SimpleNamespace) -> None:
    isolation = CrashSuspectIsolation()
    assert enters(isolation, "slow")
    time.now_s += EXCLUSIVE_S - 0.5
    assert isolation.request_exclusive_run("suspect", whole=False) is ExclusiveRunAnswer.WAIT
    time.now_s += 0.5
    turns: list[ExclusiveRunAnswer] = []
    assert held_up(isolation, "quick", lambda: turns.append(isolation.request_exclusive_run("suspect", whole=False)))
    assert turns == [ExclusiveRunAnswer.SHARED]
    isolation.end_run("slow")
    isolation.end_run("quick")
    assert isolation.request_exclusive_run("next", whole=True) is ExclusiveRunAnswer.WAIT, "the first suspect runs"


def test_a_suspect_that_needs_its_whole_run_waits_as_long_as_it_takes(time: SimpleNamespace) -> None:
    isolation = CrashSuspectIsolation()
    assert enters(isolation, "slow")
    time.now_s += 100 * EXCLUSIVE_S
    assert isolation.request_exclusive_run("suspect", whole=True) is ExclusiveRunAnswer.WAIT
    isolation.end_run("slow")
    assert isolation.request_exclusive_run("suspect", whole=True) is ExclusiveRunAnswer.EXCLUSIVE
    time.now_s += 100 * EXCLUSIVE_S
    assert isolation.find_due_lapse("worker") is None
    assert not enters(isolation, "new")


def test_an_exclusive_run_lapses_only_when_its_own_worker_says_so(time: SimpleNamespace) -> None:
    """That worker must change the start marker first."""
    isolation, worker = exclusive(), object()
    isolation.schedule_lapse("suspect", worker, LAPSE)
    assert isolation.find_due_lapse(worker) is None
    time.now_s += EXCLUSIVE_S
    assert isolation.find_due_lapse(object()) is None
    lapsing = isolation.find_due_lapse(worker)
    assert lapsing.lapse == LAPSE
    assert held_up(isolation, "quick", lambda: isolation.apply_lapse(lapsing))
    assert isolation.find_due_lapse(worker) is None
    isolation.end_run("quick")
    assert isolation.request_exclusive_run("whole", whole=True) is ExclusiveRunAnswer.WAIT, "the run that has lapsed goes on"
    assert isolation.request_exclusive_run("next", whole=False) is ExclusiveRunAnswer.SHARED, "and is too old to wait for"


def test_a_lapse_that_comes_too_late_does_not_end_the_next_exclusive_run(time: SimpleNamespace) -> None:
    isolation, worker = exclusive(), object()
    isolation.schedule_lapse("suspect", worker, LAPSE)
    time.now_s += EXCLUSIVE_S
    lapsing = isolation.find_due_lapse(worker)
    isolation.end_run("suspect")
    assert isolation.request_exclusive_run("suspect", whole=True) is ExclusiveRunAnswer.EXCLUSIVE
    isolation.apply_lapse(lapsing)
    assert not enters(isolation, "new")


def test_an_abandoned_thread_that_returns_does_not_end_the_next_exclusive_run(time: SimpleNamespace) -> None:
    """The poll thread has left for it."""
    isolation, worker = exclusive("abandoned"), object()
    assert held_up(isolation, "successor", lambda: isolation.end_run("abandoned"))
    assert isolation.request_exclusive_run("successor", whole=True) is ExclusiveRunAnswer.EXCLUSIVE
    isolation.schedule_lapse("abandoned", worker, LAPSE)
    isolation.make_run_shared("abandoned")
    isolation.end_run("abandoned")
    time.now_s += EXCLUSIVE_S
    assert isolation.find_due_lapse(worker) is None
    assert not enters(isolation, "new")
