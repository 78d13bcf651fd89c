"""tests/suite/services.py: a missing service is started, or deselects with one closing line, and fails with CI=true."""

import pytest

pytestmark = pytest.mark.slow

TESTS = """
    import pytest

    def test_by_fixture(pg_database): raise AssertionError("ran")

    @pytest.mark.needs("kafka")
    def test_by_marker(): raise AssertionError("ran")

    @pytest.mark.orders
    def test_orders(orders_files): raise AssertionError("ran")

    def test_plain(topic_prefix): assert topic_prefix
"""


@pytest.fixture
def project(suite):
    suite.makepyfile(TESTS)
    return suite


@pytest.mark.parametrize("processes", [[], ["-n", "1"]], ids=["one process", "xdist"])
def test_locally_they_are_deselected_and_the_last_line_says_so(project, processes):
    result = project.runpytest_subprocess("-q", *processes)
    assert result.ret == 0
    counted = result.parseoutcomes()
    assert counted["passed"] == 1
    assert not {"skipped", "skips", "failed", "errors"} & counted.keys()
    lines = [line for line in result.outlines if line.startswith("not tested, because missing:")]
    assert lines == result.outlines[-1:]
    assert "kafka, postgresql, the order data" in lines[0]


def test_in_ci_a_missing_service_fails_and_missing_order_data_does_not(project, monkeypatch):
    monkeypatch.setenv("CI", "true")
    result = project.runpytest_subprocess("-q")
    result.assert_outcomes(passed=1, errors=2, deselected=1)
    result.stdout.fnmatch_lines(["*BOTHENDS_TEST_POSTGRESQL_URL not set: with CI=true a missing service is a failure*"])


@pytest.mark.parametrize("ci", ["", "true"])
def test_without_namespaces_the_tests_between_hosts_are_reported_as_untested(suite, monkeypatch, ci):
    suite.makepyfile("import pytest\n@pytest.mark.namespaces\ndef test_hosts(): raise AssertionError\ndef test_plain(): pass")
    refusing = suite.path / "unshare"
    refusing.write_text("#!/bin/sh\necho unshare failed: Operation not permitted >&2\nexit 1\n")
    refusing.chmod(0o755)
    monkeypatch.setenv("PATH", str(suite.path), prepend=":")
    monkeypatch.setenv("CI", ci)
    result = suite.runpytest_subprocess("-q")
    result.assert_outcomes(passed=1, deselected=1)
    result.stdout.fnmatch_lines(["not tested, because missing: network namespaces*"])


def test_an_unknown_service_in_a_marker_is_an_error(project):
    project.makepyfile(test_other="import pytest\n@pytest.mark.needs('kafak')\ndef test_typo(): pass\n")
    result = project.runpytest_subprocess("-q")
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    assert "kafka_proxied" in result.stderr.str() + result.stdout.str()


@pytest.mark.parametrize(
    ("options", "asked"),
    [
        (["-k", "plain"], []),
        (["-k", "marker"], ["up kafka"]),
        (["-k", "test_by"], ["up kafka postgresql"]),
        (["--collect-only"], []),
    ],
)
def test_only_what_the_tests_need_is_started(project, options, asked):
    (project.path / "services").write_text(
        f'#!/bin/sh\necho "$@" >> {project.path}/asked\necho "export BOTHENDS_TEST_KAFKA_URL=\'kafka://a b\'"\n'
    )
    (project.path / "asked").touch()
    result = project.runpytest_subprocess("-q", *options)
    assert (project.path / "asked").read_text().splitlines() == asked
    assert result.parseoutcomes().get("failed", 0) == len(asked)  # test_by_marker has run
