"""tests/suite/lanes.py, turns.py and stopwatch.py: each test runs once, beside others, and its cost is its own."""

import os
import signal
import subprocess
import sys

import pytest

from tests.suite import costs
from tests.suite.costs import Cost
from tests.suite.lanes import planned
from tests.waiting import HANG_S, until

LOGGING = """
import os, pytest

def log(what):
    with open({log!r}, "a") as file:
        print(os.getpid(), what, file=file)

log("imported " + __name__)

@pytest.mark.parametrize("number", range(4))
def test_it(number):
    log(f"ran {{__name__}} {{number}}")
"""


def logged(path, kind):
    """Returns the process and the rest of each line of that kind."""
    lines = [line.split(maxsplit=2) for line in path.read_text().splitlines()]
    return [(pid, rest) for pid, what, rest in lines if what == kind]


def record(suite, table):
    (suite.path / costs.RECORD).parent.mkdir(parents=True)
    (suite.path / costs.RECORD).write_text(costs.written(table))


def test_files_are_dealt_out_by_their_time():
    elapsed_s = {"a.py::x": 9, "b.py::x": 5, "c.py::x": 2, "c.py::y": 2, "gone.py::x": 99}
    assert planned(["a.py", "b.py", "c.py"], elapsed_s, 2) == {"files": {"a.py": [0], "b.py": [1], "c.py": [1]}, "cases": {}}


def test_each_file_is_collected_once_and_a_long_one_by_those_that_share_it(suite):
    log = suite.path / "log"
    suite.makepyfile(**{f"test_{name}": LOGGING.format(log=str(log)) for name in ("a", "b", "long")})
    record(suite, {f"test_long.py::test_it[{number}]": Cost(100, 100) for number in range(3)})  # one case is new
    suite.runpytest_subprocess("--lanes").assert_outcomes(passed=12)
    assert sorted(what for _, what in logged(log, "ran")) == [
        f"test_{name} {n}" for name in ("a", "b", "long") for n in range(4)
    ]
    assert sorted(what for _, what in logged(log, "imported")) == ["test_a", "test_b", *["test_long"] * 3]
    assert len({pid for pid, what in logged(log, "ran") if what.startswith("test_long")}) == 3


def test_fewer_lanes_can_be_asked_for(suite):
    suite.makepyfile(**{f"test_{name}": LOGGING.format(log=str(suite.path / "log")) for name in "abc"})
    suite.runpytest_subprocess("--lanes", "--maxprocesses=2").assert_outcomes(passed=12)
    assert len({pid for pid, _ in logged(suite.path / "log", "ran")}) == 2


def test_named_files_and_cases_run_once(suite):
    suite.makepyfile(**{f"test_{name}": LOGGING.format(log=str(suite.path / "log")) for name in "abc"})
    suite.runpytest_subprocess("--lanes", "test_a.py", "test_b.py::test_it[1]").assert_outcomes(passed=5)
    assert sorted(what for _, what in logged(suite.path / "log", "imported")) == ["test_a", "test_b"]


@pytest.mark.parametrize(
    "source",
    ["import os\ndef test_a(): os._exit(0)\ndef test_b(): pass", "import os; os._exit(0)", "import absent"],
    ids=["dies in a test", "dies while collecting", "cannot be collected"],
)
def test_a_lane_that_does_not_finish_fails_the_run(suite, source):
    suite.makepyfile(test_bad=source, test_good="def test_it(): pass")
    assert suite.runpytest_subprocess("--lanes", timeout=HANG_S).ret not in (0, pytest.ExitCode.NO_TESTS_COLLECTED)


def test_ctrl_c_reaches_the_lanes_and_their_fixtures_end(suite):
    waiting = """
        import pathlib, signal, pytest

        @pytest.fixture
        def tidy():
            yield
            pathlib.Path(__name__ + ".ended").touch()

        def test_it(tidy):
            pathlib.Path(__name__ + ".began").touch()
            signal.pause()
    """
    suite.makepyfile(test_a=waiting, test_b=waiting)
    listening = "import signal, pytest; signal.signal(signal.SIGINT, signal.default_int_handler); exit(pytest.main())"
    command = [sys.executable, "-c", listening, "--lanes"]
    with subprocess.Popen(command, start_new_session=True, stdout=subprocess.DEVNULL) as run:
        until(lambda: len(list(suite.path.glob("*.began"))) == 2)
        os.killpg(run.pid, signal.SIGINT)
        assert run.wait(HANG_S) == pytest.ExitCode.INTERRUPTED
    assert len(list(suite.path.glob("*.ended"))) == 2


def test_a_test_has_its_broker_to_itself_and_a_smoke_test_the_machine(suite, monkeypatch):
    monkeypatch.setenv("BOTHENDS_TEST_MQTT_URL", "mqtt://127.0.0.1:1")
    source = f"""
        import fcntl

        def is_taken(name):
            with open("{suite.path}/turn-" + name, "a") as lock:
                try:
                    fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
                except BlockingIOError:
                    return True

        def test_with_it(mqtt_url): assert is_taken("mqtt") and not is_taken("machine")
        def test_without_it(): assert not is_taken("mqtt")
    """
    smoke = 'from test_a import is_taken\ndef test_it(): assert is_taken("machine")'
    suite.makepyfile(**{"test_a": source, "features/requests/test_kills": smoke})
    suite.runpytest_subprocess().assert_outcomes(passed=3)


def test_a_case_is_charged_its_children_and_its_share_of_a_fixture_and_a_red_one_nothing(suite):
    suite.makepyfile(
        test_a="""
        import subprocess, sys, pytest

        def burn(seconds):
            subprocess.run([sys.executable, "-Sc", f"import time\\nwhile time.process_time() < {seconds}: pass"], check=True)

        @pytest.fixture(scope="module")
        def shared(): burn(0.6)

        def test_first(shared): pass
        def test_second(shared): pass
        def test_child(): burn(0.3)
        def test_red(): assert False
        """
    )
    suite.runpytest_subprocess("--measure", "measured").assert_outcomes(passed=3, failed=1)
    measured = costs.measured_in(suite.path / "measured")
    assert measured.keys() == {f"test_a.py::test_{name}" for name in ("first", "second", "child")}
    assert all(cost.processor_s >= 0.29 for cost in measured.values())
