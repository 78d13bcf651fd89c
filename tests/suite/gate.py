"""``--gate`` chooses the cases of ``make test`` and fails the run if their recorded cost passes the budget.

``gate.toml`` has the limits, the cases that are kept whatever they cost, and those that are left out although they are quick.
A case without a record runs too, unless it is of the long tier, and only a few may lack one. The smoke tier counts for the
budget, but runs afterwards and alone.
"""

import tomllib
from collections.abc import Collection, Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.suite import costs
from tests.suite.costs import Cost, case_of, file_of
from tests.suite.lanes import WILL_RUN
from tests.suite.services import UNTESTED
from tests.suite.tiers import listed_tier, matches

TABLE = Path("tests/suite/gate.toml")
TIERS = TABLE.with_name("tiers.toml")
_NAMED_MAX = 5


@dataclass(frozen=True)
class Gate:
    table: Mapping[str, Any]
    recorded: Mapping[str, Cost]
    tiers: Mapping[str, Sequence[str]]

    @classmethod
    def of(cls, root: Path) -> Gate:
        table, tiers = (tomllib.loads((root / path).read_text()) for path in (TABLE, TIERS))
        return cls(table, costs.read(root / costs.RECORD), tiers)

    @property
    def kept(self) -> list[str]:
        return [pattern for group in self.table["kept"].values() for patterns in group.values() for pattern in patterns]

    @property
    def left_out(self) -> list[str]:
        return [pattern for patterns in self.table["left_out"].values() for pattern in patterns]

    def admits(self, case: str) -> bool:
        """Says whether the case runs in a lane of the gate."""
        if listed_tier(case) in ("smoke", "alone"):
            return False
        cost, quick = self.recorded.get(case), Cost(**self.table["quick"])
        if cost is None:
            runs_by_default = listed_tier(case) != "long"
        else:
            is_quick = cost.processor_s <= quick.processor_s and cost.elapsed_s <= quick.elapsed_s
            runs_by_default = is_quick and not any(matches(pattern, case) for pattern in self.left_out)
        return runs_by_default or any(matches(pattern, case) for pattern in self.kept)

    def chosen(self, cases: Collection[str]) -> list[str]:
        return [case for case in cases if self.admits(case) or listed_tier(case) == "smoke"]

    def cost(self, cases: Collection[str]) -> Cost:
        return costs.total(self.recorded[case] for case in cases if case in self.recorded)

    def complaints(self, cases: Collection[str]) -> Iterator[str]:
        """``cases`` are all of the suite."""
        chosen = self.chosen(cases)
        for field, seconds in self.cost(chosen)._asdict().items():
            if seconds > self.table["budget"][field]:
                yield (
                    f"its cases have {field} = {seconds:.0f} on record, and the budget is {self.table['budget'][field]}; "
                    f"make tests cheaper, or keep fewer or add to `left_out` in {TABLE}"
                )
        yield from self.too_many_new(cases)
        for pattern in self.kept:
            if not any(matches(pattern, case) for case in chosen):
                yield f"{TABLE} keeps {pattern!r}, and no such test runs in it; name the test that has taken its place"
        for pattern in self.left_out:
            if not any(matches(pattern, case) for case in cases):
                yield f"{TABLE} leaves out {pattern!r}, and there is no such test; correct the pattern, or remove it"
        for pattern in (pattern for patterns in self.tiers.values() for pattern in patterns):
            if not any(matches(pattern, case) for case in cases):
                yield f"{TIERS} has {pattern!r}, and there is no such test; name the test that has taken its place"

    def too_many_new(self, cases: Collection[str]) -> Iterator[str]:
        new = [case for case in cases if case not in self.recorded]
        if len(new) > (allowed := self.table["unrecorded_max"]):
            files = ", ".join(sorted({*map(file_of, new)})[:_NAMED_MAX])
            yield f"{len(new)} cases have no record, and {allowed} may lack one ({files}); run `make costs`"


class _Gatekeeper:
    def __init__(self, config: pytest.Config) -> None:
        self._config, self._gate = config, Gate.of(config.rootpath)
        self._cases: set[str] = set()
        """Also those that are deselected."""
        self._passed: set[str] = set()
        self._complaints: list[str] = []
        config.stash[WILL_RUN] = self._gate.admits

    def pytest_itemcollected(self, item: pytest.Item) -> None:
        self._cases.add(case_of(item.nodeid))

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        if complaints := list(self._gate.too_many_new(self._cases)):  # in one lane alone; they could take hours
            raise pytest.UsageError(*complaints)
        _keep(self._config, items, {item for item in items if self._gate.admits(case_of(item.nodeid))})

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.when == "call" and report.passed:
            self._passed.add(case_of(report.nodeid))

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: object) -> None:
        self._cases.update(getattr(node, "workeroutput", {}).get("cases", ()))

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if (output := getattr(self._config, "workeroutput", None)) is not None:
            output["cases"] = sorted(self._cases)
        elif session.exitstatus == pytest.ExitCode.OK:  # else some cases may not have been collected
            self._complaints = list(self._gate.complaints(self._cases))
            not_run = sorted(filter(self._gate.admits, self._cases - self._passed))
            if not_run and not (self._config.stash[UNTESTED] or self._config.getoption("collectonly")):
                self._complaints.append(f"{len(not_run)} of its cases have not run, as {not_run[0]}; skip and filter none")
            if self._complaints:
                session.exitstatus = pytest.ExitCode.TESTS_FAILED

    @pytest.hookimpl(wrapper=True)
    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> Generator[None]:
        yield
        chosen = self._gate.chosen(self._cases)
        terminalreporter.write_line(
            f"the gate has {len(chosen)} of {len(self._cases)} cases, with {self._gate.cost(chosen).processor_s:.0f} "
            f"processor seconds on record; its budget is {self._gate.table['budget']['processor_s']}"
        )
        for complaint in self._complaints:
            terminalreporter.write_line(f"THE GATE FAILS: {complaint}", red=True)


def _keep(config: pytest.Config, items: list[pytest.Item], kept: set[pytest.Item]) -> None:
    config.hook.pytest_deselected(items=[item for item in items if item not in kept])
    items[:] = [item for item in items if item in kept]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--gate", action="store_true", help="run what `make test` admits of the whole suite, and check its budget")
    parser.addoption("--unrecorded", action="store_true", help="run only the cases whose cost has no record")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("gate"):
        if config.args_source == pytest.Config.ArgsSource.ARGS:
            raise pytest.UsageError("--gate judges the whole suite; leave out the paths, or --gate")
        config.pluginmanager.register(_Gatekeeper(config))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.getoption("unrecorded"):
        recorded = costs.read(config.rootpath / costs.RECORD)
        _keep(config, items, {item for item in items if case_of(item.nodeid) not in recorded})
