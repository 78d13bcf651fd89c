"""Runs areas of the suite. The Makefile calls it.

all [--seed N]                 every step that has no result for this tree
changed [--base COMMIT]        the static checks, and the areas that the difference to that commit selects in changes.toml
area NAME [--seed N]           one area, whatever its last result
costs [OPTIONS FOR PYTEST]     renew the record of costs
check                          fail if a file of tests has no area, or an area passes its budget
list                           print the areas with their recorded costs
"""

import argparse
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import replace

from tests.runs import renewal, steps
from tests.runs.areas import AREAS, cost_of, homeless, too_large
from tests.runs.changes import git, rows_of, selected_by
from tests.runs.ledger import Ledger
from tests.runs.steps import ROOT, STATIC
from tests.suite import costs


def _base(given: str | None) -> str:
    """Returns where this branch has left the given commit, or else its upstream. Without one that is HEAD."""
    found = subprocess.run(["git", "merge-base", "HEAD", given or "@{upstream}"], cwd=ROOT, capture_output=True, text=True)
    if found.returncode and given:
        sys.exit(f"git finds no commit {given!r} that shares a history with HEAD; give BASE a branch or a commit")
    return found.stdout.strip() or "HEAD"


def _changed(ledger: Ledger, base: str) -> bool:
    changed = {
        *git(ROOT, "diff", "--name-only", "--no-renames", base),
        *git(ROOT, "ls-files", "--others", "--exclude-standard"),
    }
    for path in sorted(changed):
        if not (rows_of(path) or selected_by([path])):
            print(f"test-changed: {path} selects no area; give it a row in tests/runs/changes.toml")
    selected = selected_by(changed)
    affected = [
        replace(step, depends_on=lambda path, name=step.name: name in selected_by([path]))
        for step in steps.areas()
        if step.name in selected
    ]
    names = ", ".join(step.name for step in affected) or "no area, so no test runs; BASE=COMMIT compares with another"
    print(f"test-changed: {len(changed)} files differ from {base[:8]}, and select {names}")
    return ledger.resume("test-changed", [STATIC, *affected])


def _area(ledger: Ledger, name: str) -> bool:
    [step] = (step for step in steps.areas() if step.name == name)
    return ledger.run(step).passed and ledger.report(f"test-{name}", [step])


def _check() -> bool:
    files = [path.relative_to(ROOT).as_posix() for path in (ROOT / "tests").rglob("test_*.py")]
    recorded = costs.read(ROOT / costs.RECORD)
    complaints = [*homeless(files), *too_large(recorded)]
    for complaint in complaints:
        print(complaint, file=sys.stderr)
    return not complaints


def _list() -> bool:
    recorded = costs.read(ROOT / costs.RECORD)
    for name, area in AREAS.items():
        processor_s, elapsed_s = cost_of(name, recorded)
        places = " ".join(one.removeprefix("tests/") for one in area.tests)
        print(f"make test-{name:<16} processor {processor_s:4.0f} s, elapsed in all lanes {elapsed_s:4.0f} s: {places}")
    return True


def main(arguments: Sequence[str]) -> bool:
    if arguments[:1] == ["costs"]:
        with Ledger(ROOT).open():
            return renewal.renew(arguments[1:])
    parser = argparse.ArgumentParser("make test-AREA", description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("act", choices=["all", "changed", "area", "check", "list"])
    parser.add_argument("name", nargs="?", choices=list(AREAS), metavar="AREA")
    parser.add_argument("--seed", type=int)
    parser.add_argument("--base")
    asked = parser.parse_args(arguments)
    if asked.act in ("check", "list"):
        return _check() if asked.act == "check" else _list()
    if not (ROOT / ".git").exists():
        sys.exit("areas need a clone, to know which files count; without one run `make test ARGS=tests/FOLDER`")
    ledger = Ledger(ROOT, asked.seed)
    with ledger.open():
        if asked.act == "area":
            return _area(ledger, asked.name)
        if asked.act == "changed":
            return _changed(ledger, _base(asked.base))
        if passed := ledger.resume("test-all", [STATIC, *steps.areas(), *steps.legs()]):
            ledger.close()
        return passed


if __name__ == "__main__":
    try:
        sys.exit(not main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit("\nstopped; the same command goes on with the step that was running")
