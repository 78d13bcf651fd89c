"""A run in which a test has not run to its end is no pass."""

import pytest

from tests.suite import outcomes


@pytest.mark.parametrize(
    ("body", "unfinished"),
    [
        ("def test_it(): pass", []),
        ("def test_it(): os._exit(0)", ["test_a.py::test_it", "pytest itself"]),
        ("os._exit(0)", ["pytest itself"]),
    ],
    ids=["never", "in a test", "in an import"],
)
def test_the_interpreter_dies(suite, body, unfinished):
    suite.makepyfile(test_a=f"import os\n{body}")
    assert suite.runpytest_subprocess("--outcomes=outcomes").ret == 0
    assert outcomes.unfinished(suite.path / "outcomes") == unfinished


def test_a_lane_that_dies_outside_a_test_is_red(suite):
    suite.makepyfile(test_a="import os; os._exit(0)", test_b="def test_it(): pass")
    suite.runpytest_subprocess("--lanes", "--outcomes=outcomes")
    assert outcomes.read(suite.path / "outcomes", "red") == ["a lane"]


@pytest.mark.parametrize("before", ["", "def test_it(): "], ids=["a file", "a test"])
@pytest.mark.parametrize("options", [[], ["--lanes"]], ids=["alone", "in lanes"])
def test_a_skip_fails_the_run(suite, before, options):
    suite.makepyfile(test_a=f"import unittest\n{before}raise unittest.SkipTest", test_b="def test_it(): pass")
    result = suite.runpytest_subprocess(*options)
    assert (result.ret, "THE RUN FAILS" in result.stdout.str()) == (pytest.ExitCode.TESTS_FAILED, True)
