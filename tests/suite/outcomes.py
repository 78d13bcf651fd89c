"""``--outcomes FILE`` appends a line for each case as soon as it has ended, so that a killed run still tells of red ones.

A line is ``passed``, ``red`` or ``untested``, and then a case or what was missing. A skipped case is red.
"""

from pathlib import Path

import pytest

from tests.suite.services import UNTESTED


def read(path: Path, outcome: str) -> list[str]:
    lines = path.read_text("utf-8", errors="replace").splitlines() if path.exists() else []
    return [line.removeprefix(f"{outcome} ") for line in lines if line.startswith(f"{outcome} ")]


class _Outcomes:
    def __init__(self, path: Path) -> None:
        self._path = path

    def _append(self, outcome: str, what: str) -> None:
        with self._path.open("a", encoding="utf-8") as file:
            file.write(f"{outcome} {what}\n")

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
    if (path := config.getoption("outcomes")) and not hasattr(config, "workerinput"):
        config.pluginmanager.register(_Outcomes(config.invocation_params.dir / path))
