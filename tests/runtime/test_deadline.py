"""What a child and its supervisor tell each other about handlers that hold the interpreter's lock, in simulated time."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from bothends.base.system import deadline, processes


class Process:
    """Has the clock, and the supervisor's view of the memory."""

    def __init__(self, page: deadline.SharedDeadlineMemory) -> None:
        self.now_s, self.page = 0.0, page

    def monotonic(self) -> float:
        return self.now_s

    def passes(self, seconds: float, *, beats: bool = False, stopped: bool = False) -> None:
        for _ in range(int(2 * seconds)):
            self.now_s += 0.5
            if beats:
                deadline.beat()
            elif self.page.covers(self.now_s) and not stopped:
                self.page.vouch(self.now_s)


@pytest.fixture(params=["in memory", "in a file"])
def process(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Process]:
    if request.param == "in a file":
        monkeypatch.delattr(os, "memfd_create", raising=False)
    memory = deadline.new_memory()
    made = Process(deadline.SharedDeadlineMemory(memory))
    monkeypatch.setattr(deadline, "time", made)
    deadline.attach(deadline.SharedDeadlineMemory(memory))
    os.close(memory)
    yield made
    deadline.detach()


def test_without_a_supervisor_nothing_is_given_back_or_excused() -> None:
    deadline.enter("a", 1e18)
    deadline.beat()
    assert (deadline.left_s("a"), deadline.computed_since(0.0)) == (0.0, False)
    deadline.leave("a")


def test_the_latest_deadline_counts_until_its_handler_has_returned(process: Process) -> None:
    deadline.enter("long", 600.0)
    deadline.enter("short", 30.0)
    assert process.page.covers(599.0)
    deadline.leave("long")
    deadline.beat()
    assert (process.page.covers(29.0), process.page.covers(30.0)) == (True, False)
    deadline.leave("short")
    assert not process.page.covers(0.0)


def test_a_neighbour_gets_the_time_back_in_which_it_could_not_run(process: Process) -> None:
    deadline.enter("neighbour", 5.0)
    deadline.enter("computes", 30.0)
    process.passes(20)
    deadline.leave("computes")
    assert deadline.left_s("neighbour") == 5.0
    assert deadline.computed_since(0.0)
    process.passes(5, beats=True)
    assert deadline.left_s("neighbour") == 0.0
    assert not deadline.computed_since(21.0)


def test_a_wait_for_a_connection_moves_the_deadline_by_its_length(process: Process) -> None:
    deadline.enter("a", 30.0)
    process.passes(100, beats=True)
    deadline.postpone("a", 90.0)
    deadline.postpone("has returned", 900.0)
    assert (process.page.covers(119.0), process.page.covers(120.0)) == (True, False)


def test_a_handler_gets_no_time_back_that_only_it_can_have_taken(process: Process) -> None:
    deadline.enter("computes", 30.0)
    process.passes(20)
    deadline.enter("came later", 50.0)
    process.passes(10, beats=True)
    assert deadline.left_s("computes") == 0.0


def test_a_handler_that_computes_for_ever_runs_out_of_time_although_neighbours_keep_coming(process: Process) -> None:
    deadline.enter("computes", 30.0)
    for neighbour in range(6):
        deadline.enter(neighbour, process.now_s + 30.0)
        process.passes(10)
        deadline.leave(neighbour)
    deadline.beat()
    assert deadline.left_s("computes") == 0.0
    assert not process.page.covers(process.now_s)


@pytest.mark.parametrize("stopped", [True, False], ids=["stopped", "beyond every deadline"])
def test_a_process_that_was_frozen_has_not_computed(process: Process, stopped: bool) -> None:
    deadline.enter("a", 30.0 if stopped else 2.0)
    deadline.enter("b", 30.0 if stopped else 2.0)
    process.passes(20, stopped=stopped)
    assert not deadline.computed_since(0.0)
    assert deadline.left_s("a") == 0.0


@pytest.mark.parametrize(("state", "stopped"), [("T+", True), ("R", False), ("", False)])
def test_without_proc_ps_tells_whether_a_process_is_stopped(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, state: str, stopped: bool
) -> None:
    monkeypatch.setattr(processes, "Path", lambda _: tmp_path / "missing")
    monkeypatch.setattr(processes, "_ask", lambda *_: state)
    assert processes.is_stopped(os.getpid()) is stopped
