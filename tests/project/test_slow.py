"""tests/suite/slow.py: a class that inherits its tests can say which of them are not slow."""

import pytest

pytestmark = pytest.mark.slow

TESTS = """
    import pytest

    class Suite:
        def test_basic(self): pass
        def test_thorough(self): pass

    @pytest.mark.slow_except("{name}")
    class TestRemote(Suite): ...

    class TestLocal(Suite): ...
"""


def test_only_the_other_tests_of_the_marked_class_are_slow(suite):
    suite.makepyfile(test_a=TESTS.format(name="test_basic"))
    printed = suite.runpytest_subprocess("-q", "--collect-only", "-m", "slow").outlines
    assert [line for line in printed if "::" in line] == ["test_a.py::TestRemote::test_thorough"]


def test_a_name_that_the_class_lacks_is_an_error(suite):
    suite.makepyfile(test_a=TESTS.format(name="test_renamed"))
    result = suite.runpytest_subprocess()
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    assert "TestRemote has no test_renamed" in result.stderr.str()
