"""Renews the record of what each case costs."""

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

import pytest

from tests.runs.ledger import FOLDER, write_at_once
from tests.runs.steps import ONE_AT_A_TIME, PYTEST, ROOT, SIDE_BY_SIDE
from tests.suite import costs
from tests.suite.costs import Cost, file_of
from tests.suite.gate import Gate

_NOISE = Cost(0.05, 2.0)
_DRIFT = 0.2
"""By which share the sum of many cases may differ from their records."""
_DRIFT_MIN_S = 10.0
_LISTING = """
import sys, pytest

class Listing:
    def pytest_itemcollected(self, item):
        print(item.nodeid, file=file)

with open(sys.argv[1], "w", encoding="utf-8") as file:
    sys.exit(pytest.main(["--collect-only", "-qqq", "--no-summary"], plugins=[Listing()]))
"""


def differs(old: Cost, new: Cost) -> bool:
    """Says whether a part has doubled or halved, by more than noise."""
    return any(abs(a - b) > max(noise, min(a, b)) for a, b, noise in zip(old, new, _NOISE, strict=True))


def renewed(cases: Iterable[str], recorded: Mapping[str, Cost], seen: Mapping[str, Cost]) -> dict[str, Cost]:
    """Drops the records of cases that are gone. What was seen replaces a record only if it differs: diffs stay small."""
    then, now = (sum(table[case].processor_s for case in seen.keys() & recorded.keys()) for table in (recorded, seen))
    drifted = abs(now - then) > max(_DRIFT * then, _DRIFT_MIN_S)
    news = {case: cost for case, cost in seen.items() if drifted or case not in recorded or differs(recorded[case], cost)}
    return {case: cost for case in cases if (cost := news.get(case) or recorded.get(case))}


def _all_cases(scratch: Path) -> list[str]:
    """Also those that a missing service deselects."""
    if subprocess.run([sys.executable, "-c", _LISTING, scratch / "cases"], cwd=ROOT, stdout=subprocess.DEVNULL).returncode:
        sys.exit("costs: the suite cannot be collected; `.venv/bin/pytest --collect-only -q` says why")
    return [costs.case_of(line) for line in (scratch / "cases").read_text("utf-8").splitlines()]


def _measure(arguments: Sequence[str], path: Path) -> bool:
    environment = os.environ | {"PYTHONHASHSEED": "0"}
    statuses = {
        subprocess.run([*PYTEST, *tiers, f"--measure={path}", *arguments], cwd=ROOT, env=environment).returncode
        for tiers in (SIDE_BY_SIDE, ONE_AT_A_TIME)
    }
    return statuses <= {pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED}


def renew(arguments: Sequence[str]) -> bool:
    """Takes over what the areas have measured since the last time. Then measures the tests that ``arguments`` choose, or else
    those without a record. Returns whether they have passed: a red test gets no record."""
    record, files = ROOT / costs.RECORD, sorted((ROOT / FOLDER).glob("*.costs"))
    before = Gate.of(ROOT)
    with tempfile.TemporaryDirectory() as scratch:
        cases = _all_cases(Path(scratch))
        table = renewed(
            cases, costs.read(record), {case: cost for one in files for case, cost in costs.measured_in(one).items()}
        )
        write_at_once(record, costs.written(table))
        for file in files:
            file.unlink()
        new = sorted({f"tests/{file_of(case)}" for case in cases if case not in table})
        passed = not (arguments or new) or _measure(arguments or ["--unrecorded", *new], Path(scratch, "costs"))
        table |= costs.measured_in(Path(scratch, "costs"))
    write_at_once(record, costs.written(table))
    was, now = ({*gate.chosen(cases)} for gate in (before, Gate.of(ROOT)))
    for case in sorted(before.recorded.keys() - {*cases}):
        print(f"costs: no longer collected: {case}")
    for case in sorted(was - now):
        print(f"costs: leaves the gate: {case}")
    print(
        f"costs: {len(table)} of {len(cases)} cases are on record; {len(now - was)} enter the gate, {len(was - now)} leave it"
    )
    print(f"costs: commit {costs.RECORD}")
    return passed
