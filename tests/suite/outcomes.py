"""``--outcomes FILE`` appends a line for each case as soon as it has ended, so that a killed run still tells of red ones.

A line is ``passed``, ``red`` or ``untested``, and then a case or what was missing. ``began`` and ``ended`` enclose each case
and the run, so that a death of the interpreter shows. A skipped case is red, and fails any run, also without this option.
"""

from collections import Counter
from functools import partial
from pathlib import Path

import pytest

from tests.suite.services import UNTESTED

_RUN = "pytest itself"


def read(path: Path, outcome: str) -> list[str]:
    lines = path.read_text("utf-8", errors="replace").splitlines() if path.exists() else []
    return [line.removeprefix(f"{outcome} ") for line in lines if line.startswith(f"{outcome} ")]


def append(path: Path, outcome: str, what: str) -> None:
    with path.open("a", encoding="utf-8") as file:
        file.write(f"{outcome} {what}\n")


def unfinished(path: Path) -> list[str]:
    """Returns what has begun and not ended, the latest first."""
    return [*(Counter(read(path, "began")) - Counter(read(path, "ended")))][::-1]


class _NoSkips:
    def __init__(self) -> None:
        self._skipped = False

    def pytest_runtest_logreport(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        self._skipped |= report.skipped

    pytest_collectreport = pytest_runtest_logreport

    @pytest.hookimpl(trylast=True)
    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._skipped and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._skipped:
            terminalreporter.write_line("THE RUN FAILS: no test may be skipped; mark it with the service it needs", red=True)


class _Outcomes:
    def __init__(self, path: Path) -> None:
        self._append = partial(append, path)
        self._append("began", _RUN)

    def pytest_unconfigure(self) -> None:
        self._append("ended", _RUN)

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        self._append("began", nodeid)

    def pytest_runtest_logfinish(self, nodeid: str) -> None:
        self._append("ended", nodeid)

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, error: object) -> None:
        if error not in (None, "keyboard-interrupt"):
            self._append("red", "a lane")

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if not report.passed:
            self._append("red", report.nodeid)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        is_case = type(report) is pytest.TestReport  # and no subtest
        if not report.passed or (is_case and report.when == "call"):
            self._append("passed" if report.passed else "red", report.nodeid)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        for missing in session.config.stash[UNTESTED]:
            self._append("untested", missing)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--outcomes", metavar="FILE", help="append each case's outcome to this file")


def pytest_configure(config: pytest.Config) -> None:
    if hasattr(config, "workerinput"):
        return
    config.pluginmanager.register(_NoSkips())
    if path := config.getoption("outcomes"):
        config.pluginmanager.register(_Outcomes(config.invocation_params.dir / path))
