"""tests/suite/turns.py: tests that would disturb each other do not run at the same time."""

import fcntl
import sys

import pytest

from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

IS_TAKEN = """
import fcntl, pathlib, pytest

def is_taken(name):
    with pathlib.Path(__file__).with_name(f"turn-{name}").open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
"""


def test_a_test_has_its_broker_to_itself_and_one_that_runs_alone_the_machine(suite, monkeypatch):
    monkeypatch.setenv("BOTHENDS_TEST_MQTT_URL", "mqtt://127.0.0.1:1")
    suite.makepyfile(f"""{IS_TAKEN}
def test_with_it(mqtt_url): assert is_taken("mqtt") and not is_taken("machine")
def test_with_it_again(mqtt_url): assert is_taken("mqtt")
@pytest.mark.alone
def test_alone(): assert is_taken("machine") and not is_taken("mqtt")
def test_without_it(): assert not is_taken("mqtt") and not is_taken("machine")
""")
    suite.runpytest_subprocess().assert_outcomes(passed=4)


def test_no_test_begins_while_one_waits_to_run_alone(suite):
    suite.makepyfile(test_a="import pathlib, pytest\n@pytest.mark.alone\ndef test_it(): pathlib.Path('ran').touch()")

    def doorway_is_taken():
        with (suite.path / "turn-doorway").open("a") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return True

    with (suite.path / "turn-machine").open("a") as running:
        fcntl.flock(running, fcntl.LOCK_SH)
        with suite.popen([sys.executable, "-m", "pytest"]) as waiting:
            try:
                until(doorway_is_taken)
                assert not (suite.path / "ran").exists()
            finally:
                fcntl.flock(running, fcntl.LOCK_UN)
            assert waiting.wait(HANG_S) == pytest.ExitCode.OK
    assert (suite.path / "ran").exists()
