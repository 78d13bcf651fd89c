"""tests/suite/skips.py: a run in which a test was skipped is no pass."""

import pytest

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("before", ["", "def test_it(): "], ids=["a file", "a test"])
@pytest.mark.parametrize("options", [[], ["-n", "2"]], ids=["one process", "xdist"])
def test_a_skip_fails_the_run(suite, before, options):
    suite.makepyfile(test_a=f"import unittest\n{before}raise unittest.SkipTest", test_b="def test_it(): pass")
    result = suite.runpytest_subprocess(*options)
    assert (result.ret, "THE RUN FAILS" in result.stdout.str()) == (pytest.ExitCode.TESTS_FAILED, True)
