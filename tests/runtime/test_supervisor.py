"""The supervisor with real processes and real signals: restarts, freezes, drains, orphans. Its clock moves only when told."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from bothends.base.system.processes import read_stat
from bothends.demo.processes import children_of
from bothends.runtime.supervisor import IMPATIENT_S, SHORT_LIFE_S, SPARE_AFTER_S
from tests.waiting import HANG_S, freeze, until

BEGIN_S = 1000.0
PARENT = """
import json, sys
from pathlib import Path
from bothends.runtime import supervisor
from bothends.runtime.supervisor import Supervisor, ChildProcessAssignment
from bothends.telemetry import logs
given = json.loads(sys.argv[1])

class Clock:
    now_s = given["now"]

    def monotonic(self):
        for told in Path(given["clock"]).iterdir():
            self.now_s = max(self.now_s, float(told.name))
            told.unlink(missing_ok=True)
        return self.now_s

supervisor.time, supervisor._TICK_S = Clock(), 0.02
logs.setup("json", "info")
tasks = [ChildProcessAssignment(f"c{n}", task, module="tests.runtime.supervised") for n, task in enumerate(given["tasks"])]
sys.exit(Supervisor(tasks, stop_timeout_s=given["stop"], silence_s=given["silence"], spares=given["spares"]).run())
"""


class Family:
    """A supervisor in a process of its own, and what its children wrote."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.parent: subprocess.Popen[str] | None = None
        self.now_s = BEGIN_S
        self._clock = folder / "clock"
        """A file in it is named after the new time. The supervisor removes it when it has seen it."""
        self._clock.mkdir()

    def start(self, *tasks: dict[str, object], stop: float = 60, silence: float = 60, spares: int = 0) -> None:
        given = {
            "tasks": [{"log": str(self.folder / f"{n}.log"), **task} for n, task in enumerate(tasks)],
            "stop": stop,
            "silence": silence,
            "spares": spares,
            "now": self.now_s,
            "clock": str(self._clock),
        }
        with (self.folder / "lines").open("w") as lines:
            root = Path(__file__).parents[2]
            self.parent = subprocess.Popen(
                [sys.executable, "-c", PARENT, json.dumps(given)],
                stderr=lines,
                text=True,
                cwd=root,
                env={**os.environ, "PYTHONPATH": os.pathsep.join([str(root), os.environ.get("PYTHONPATH", "")])},
            )

    def move_clock(self, seconds: float) -> None:
        self.now_s += seconds
        (self._clock / str(self.now_s)).touch()

    def let_pass(self, seconds: float = 0.25) -> None:
        """Moves the clock, and returns when the supervisor has read it."""
        self.move_clock(seconds)
        self.until(lambda: not any(self._clock.iterdir()))

    def pids(self, child: int = 0) -> list[int]:
        log = self.folder / f"{child}.log"
        return [int(line) for line in log.read_text().split()] if log.exists() else []

    def children(self) -> set[int]:
        assert self.parent is not None
        return set(children_of(self.parent.pid))

    def new_spare(self) -> int:
        before = self.children()
        self.let_pass(SPARE_AFTER_S)
        [spare] = self.until(lambda: self.children() - before)
        return spare

    def said(self, event: str | None = None) -> list[dict[str, object]]:
        lines = (self.folder / "lines").read_text().split("\n")[:-1]
        return [line for line in (json.loads(line) for line in lines if line.startswith("{")) if event in (None, line["event"])]

    def events(self) -> list[object]:
        return [line["event"] for line in self.said()]

    def wait(self) -> int:
        assert self.parent is not None
        return self.parent.wait(HANG_S)

    def signal(self, number: int) -> None:
        assert self.parent is not None
        self.parent.send_signal(number)

    def until(self, condition: Callable[[], Any], **options: Any) -> Any:
        return until(condition, said=lambda: (self.folder / "lines").read_text()[-2000:], **options)


@pytest.fixture
def family(tmp_path: Path) -> Iterator[Family]:
    found = Family(tmp_path)
    yield found
    if found.parent is not None and found.parent.poll() is None:
        found.parent.kill()
        found.parent.wait()


def exists(pid: int) -> bool:
    return (stat := read_stat(pid)) is not None and stat.state != "Z"


def lives_on(pid: int) -> bool:
    """A process that was sent SIGKILL may still exist for a moment."""
    try:
        status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    except FileNotFoundError, ProcessLookupError:
        return False
    return not int(status["ShdPnd"], 16) & 1 << signal.SIGKILL - 1 and exists(pid)


@pytest.mark.slow
def test_the_supervisor_says_when_all_are_ready_and_drains_on_sigterm(family: Family) -> None:
    family.start({"does": "works"}, {"does": "works"})
    family.until(lambda: "running" in family.events())
    family.signal(signal.SIGTERM)
    assert family.wait() == 0
    assert family.events() == ["running", "stopping", "stopped"]
    assert not any(exists(pid) for n in range(2) for pid in family.pids(n))


@pytest.mark.slow
def test_a_killed_child_is_back_within_a_second_or_two(family: Family) -> None:
    family.start({"does": "works"}, {"does": "works"})
    family.until(lambda: "running" in family.events())
    os.kill(family.pids(0)[0], signal.SIGKILL)
    family.until(lambda: len(family.pids(0)) == 2)  # although no time passes
    assert len(family.pids(1)) == 1
    [died] = family.said("child_died")
    assert (died["how"], died["delay_s"]) == ("signal SIGKILL", 0.0)


@pytest.mark.parametrize(
    ("does", "program", "ending", "survives"),
    [
        ("works", "plain", "crash", False),
        ("works", "in its own session", "freeze", False),
        ("ignores", "in its own session", "stop", False),
        ("leaves_handlers", "in its own session", "stop", False),
        ("works", "plain", "stop", True),
    ],
)
def test_programs_outlive_only_a_child_that_stops_cleanly(
    family: Family, does: str, program: str, ending: str, survives: bool
) -> None:
    family.start({"does": does, "program": program}, stop=4, silence=4)
    family.until(lambda: "running" in family.events())
    programs = family.folder / "0.log.programs"
    [grandchild] = map(int, family.until(lambda: programs.exists() and programs.read_text().split()))
    try:
        if ending == "stop":
            family.signal(signal.SIGTERM)
            family.until(lambda: "stopping" in family.events())
            family.move_clock(60 if does == "ignores" else 0)
            family.wait()
        else:
            (freeze if ending == "freeze" else lambda pid: os.kill(pid, signal.SIGKILL))(family.pids()[0])
            family.until(lambda: "child_died" in family.events() or family.let_pass(1))
            family.until(lambda: len(programs.read_text().split()) == 2)
        assert lives_on(grandchild) is survives
    finally:
        family.signal(signal.SIGTERM)
        family.wait()
        for pid in filter(exists, map(int, programs.read_text().split())):
            os.kill(pid, signal.SIGKILL)


@pytest.mark.slow
def test_a_child_that_dies_on_and_on_is_slowed_down_and_others_go_on(family: Family) -> None:
    family.start({"does": "dies_ready"}, {"does": "works"})
    family.until(lambda: len(family.said("child_died")) == 2)
    family.let_pass(0.25)
    family.until(lambda: len(family.said("child_died")) == 3)
    family.let_pass(0.5)
    family.until(lambda: len(family.said("child_died")) == 4)
    assert [line["delay_s"] for line in family.said("child_died")] == [0.0, 0.25, 0.5, 1.0]
    assert len(family.pids(0)) == 4
    assert len(family.until(lambda: family.pids(1))) == 1


def test_a_frozen_child_is_killed_and_replaced(family: Family) -> None:
    family.start({"does": "works"}, silence=1)
    family.until(lambda: "running" in family.events())
    freeze(family.pids()[0])
    [silent] = family.until(lambda: family.said("child_silent"), meanwhile=family.let_pass)
    assert 1 < silent["silent_s"] <= 1.5
    family.until(lambda: len(family.pids()) == 2)
    assert not exists(family.pids()[0])


def computing(family: Family, seconds: float, **task: object) -> None:
    """Starts a child whose handler has so many seconds, and holds the interpreter's lock until ``0.log.fifo`` is opened."""
    os.mkfifo(family.folder / "0.log.fifo")
    family.start({"does": "computes", "until": BEGIN_S + seconds, **task}, silence=2, stop=3600)
    family.until(lambda: "running" in family.events())


@pytest.mark.slow
def test_a_child_that_computes_within_its_time_is_left_alone_and_can_finish_after_sigterm(family: Family) -> None:
    computing(family, 3600)
    family.until(lambda: "child_computes" in family.events(), meanwhile=family.let_pass)
    family.signal(signal.SIGTERM)
    for _ in range(6):
        family.let_pass(0.75)
    assert "child_silent" not in family.events()
    (family.folder / "0.log.fifo").write_text("")
    assert family.wait() == 0
    assert family.events() == ["running", "child_computes", "stopping", "stopped"]


@pytest.mark.slow
def test_a_child_that_computes_beyond_its_time_is_killed(family: Family) -> None:
    computing(family, 5)
    family.until(lambda: "child_silent" in family.events(), meanwhile=family.let_pass)
    assert family.now_s > BEGIN_S + 5 + 1
    family.until(lambda: len(family.pids()) >= 2)


@pytest.mark.slow
def test_a_handler_that_has_returned_excuses_no_silence(family: Family) -> None:
    computing(family, 1e9, returns=True)
    family.until(lambda: "child_silent" in family.events(), meanwhile=family.let_pass)


def test_a_child_that_is_stopped_while_it_computes_is_killed(family: Family) -> None:
    computing(family, 1e9)
    family.until(lambda: "child_computes" in family.events(), meanwhile=family.let_pass)
    freeze(family.pids()[0])
    family.until(lambda: "child_silent" in family.events(), meanwhile=family.let_pass)


@pytest.mark.slow
def test_a_child_whose_work_has_stopped_falls_silent_and_is_killed(family: Family) -> None:
    """Although one of its handlers still has time."""
    family.start({"does": "stalls", "until": 1e9}, silence=1)
    family.until(lambda: "running" in family.events())
    family.until(lambda: "child_silent" in family.events(), meanwhile=family.let_pass)
    family.until(lambda: len(family.pids()) >= 2)


@pytest.mark.slow
def test_a_child_that_lives_and_never_gets_ready_is_reported_again_and_again(family: Family) -> None:
    family.start({"does": "works"}, {"does": "never_ready"}, silence=3600)

    def reports() -> list[dict[str, object]]:
        return [line for line in family.said("child_not_ready") if line["child"] == "c1"]

    family.until(lambda: len(reports()) >= 2, meanwhile=lambda: family.let_pass(2))
    assert "running" not in family.events()


@pytest.mark.slow
def test_a_parent_that_was_frozen_itself_kills_nobody(family: Family) -> None:
    family.start({"does": "works"}, silence=1)
    family.until(lambda: "running" in family.events())
    freeze(family.pids()[0])  # as when the whole machine stands still: no heartbeats pile up
    family.signal(signal.SIGSTOP)
    family.move_clock(2)
    family.signal(signal.SIGCONT)
    family.let_pass(0)
    family.signal(signal.SIGTERM)
    family.until(lambda: "stopping" in family.events())
    os.kill(family.pids()[0], signal.SIGCONT)
    assert family.wait() == 0
    assert "child_silent" not in family.events()
    assert len(family.pids()) == 1


def test_children_end_when_their_parent_is_killed(family: Family) -> None:
    family.start({"does": "works"}, {"does": "ignores"})
    family.until(lambda: "running" in family.events())
    pids = [*family.pids(0), *family.pids(1)]
    family.signal(signal.SIGKILL)
    family.wait()
    family.until(lambda: not any(exists(pid) for pid in pids))


@pytest.mark.slow
def test_a_child_that_does_not_stop_in_time_is_killed(family: Family) -> None:
    family.start({"does": "ignores"}, {"does": "works"}, stop=1)
    family.until(lambda: "running" in family.events())
    family.signal(signal.SIGTERM)
    family.until(lambda: "stopping" in family.events())
    for _ in range(9):  # a second for its handlers, a quarter to roll back, and a second to leave
        family.let_pass(0.25)
    assert exists(family.pids(0)[0])
    family.move_clock(0.25)
    assert family.wait() == 1
    assert family.said("child_killed")[0]["child"] == "c0"


@pytest.mark.slow
def test_a_second_signal_ends_the_wait(family: Family) -> None:
    family.start({"does": "ignores"}, stop=60)
    family.until(lambda: "running" in family.events())
    family.signal(signal.SIGINT)
    family.until(lambda: "stopping" in family.events())
    family.let_pass(2 * IMPATIENT_S)
    family.signal(signal.SIGINT)
    assert family.wait() == 1


@pytest.mark.slow
def test_the_same_wish_twice_is_one(family: Family) -> None:
    family.start({"does": "works"}, stop=60)
    family.until(lambda: "running" in family.events())
    freeze(family.pids()[0])  # keeps the stop from ending before the second signal
    family.signal(signal.SIGTERM)
    family.until(lambda: "stopping" in family.events())
    family.signal(signal.SIGTERM)
    for _ in range(2):
        family.let_pass(IMPATIENT_S / 2)
    os.kill(family.pids()[0], signal.SIGCONT)
    assert family.wait() == 0


@pytest.mark.slow
def test_wrong_configuration_ends_it_all_at_once_with_2(family: Family) -> None:
    family.start({"does": "is_misconfigured"}, {"does": "works"})
    assert family.wait() == 2
    assert "child_died" not in family.events()


@pytest.mark.slow
@pytest.mark.parametrize("status", [1, 2])
def test_a_child_that_cannot_start_is_tried_again(family: Family, status: int) -> None:
    family.start({"does": "exits", "status": status})
    family.until(lambda: len(family.said("child_died")) == 2)
    family.let_pass(0.25)
    family.until(lambda: len(family.pids()) == 3)
    family.signal(signal.SIGTERM)
    assert family.wait() == 0


@pytest.mark.slow
def test_a_spare_takes_the_place_of_a_dead_child(family: Family) -> None:
    """It has started before, and is another process than any that has worked."""
    family.start({"does": "works"}, spares=1)
    family.until(lambda: "running" in family.events())
    spare = family.new_spare()
    os.kill(family.pids(0)[0], signal.SIGKILL)
    family.until(lambda: len(family.pids(0)) == 2)
    assert family.pids(0)[1] == spare
    following = family.new_spare()
    assert family.children() == {spare, following}
    family.signal(signal.SIGTERM)
    assert family.wait() == 0
    assert not exists(spare)
    assert not exists(following)


@pytest.mark.slow
def test_two_spares_cover_two_deaths_in_a_row_the_oldest_first(family: Family) -> None:
    family.start({"does": "works"}, spares=2)
    family.until(lambda: "running" in family.events())
    first, second = family.new_spare(), family.new_spare()
    family.let_pass(SHORT_LIFE_S)
    os.kill(family.pids(0)[-1], signal.SIGKILL)
    family.until(lambda: len(family.pids(0)) == 2)
    os.kill(family.pids(0)[-1], signal.SIGKILL)
    family.until(lambda: len(family.pids(0)) == 3)
    assert family.pids(0)[1:] == [first, second]
    following = {family.new_spare(), family.new_spare()}
    assert family.children() == {second, *following}
    family.signal(signal.SIGTERM)
    assert family.wait() == 0


@pytest.mark.slow
def test_a_spare_ends_with_its_parent(family: Family) -> None:
    family.start({"does": "works"}, spares=1)
    family.until(lambda: "running" in family.events())
    both = [*family.pids(), family.new_spare()]
    family.signal(signal.SIGKILL)
    family.wait()
    family.until(lambda: not any(exists(pid) for pid in both))
