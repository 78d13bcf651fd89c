"""A plugin for the pytest that runs in the copy. It writes down how each case has ended, as lines of JSON."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Generator, Sequence
from pathlib import Path

import pytest

_HANG = re.compile(r"waited \d+ s for |Timeout \(?>")
"""How ``until`` and pytest-timeout end a test."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--witness-file", type=Path, help="where the endings are written")
    parser.addoption("--witness-foreign", type=Path, help="a folder from which nothing may be imported")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(_Witness(config.getoption("witness_file"), config.getoption("witness_foreign")))


class _Witness:
    def __init__(self, file: Path, foreign: Path) -> None:
        self._file, self._foreign = file, f"{foreign}/"

    def _write(self, test: str, how: str, text: str = "") -> None:
        with self._file.open("a") as file:
            print(json.dumps([test, how, text]), file=file)

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self._write(report.nodeid, "uncollected", report.longreprtext)

    def pytest_deselected(self, items: Sequence[pytest.Item]) -> None:
        for item in items:
            self._write(item.nodeid, "deselected")

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item, call: pytest.CallInfo[None]
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        said = call.excinfo.exconly() if call.excinfo else report.longreprtext
        if report.skipped:
            self._write(item.nodeid, "skipped", said)
        elif call.when != "call":
            if report.failed:
                self._write(item.nodeid, call.when, said)
        elif strays := self._strays():
            self._write(item.nodeid, "foreign", min(strays))
        elif report.passed:
            self._write(item.nodeid, "passed")
        elif call.excinfo is None or not call.excinfo.errisinstance((AssertionError, pytest.fail.Exception)):
            self._write(item.nodeid, "crashed", said)
        else:
            self._write(item.nodeid, "hung" if _HANG.match(str(call.excinfo.value)) else "failed", said)
        return report

    def _strays(self) -> list[str]:
        files = (getattr(module, "__dict__", {}).get("__file__") for module in list(sys.modules.values()))
        return [file for file in files if isinstance(file, str) and file.startswith(self._foreign)]
