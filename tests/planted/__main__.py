"""Plants each fault in a copy of the working tree, and checks that its test turns red."""

from __future__ import annotations

import argparse
import sys
import textwrap
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.planted import verdicts
from tests.planted.copies import Copy, copy_of
from tests.planted.endings import run_tests
from tests.planted.listed import FOLDER, ROOT, Fault, Malformed, faults
from tests.planted.patching import applied, misfit


def main(arguments: Sequence[str], root: Path = ROOT, folder: Path = FOLDER) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.planted", description=__doc__)
    parser.add_argument(
        "names", nargs="*", metavar="NAME", help="a patch in tests/planted/faults, without .patch; default: all"
    )
    names = parser.parse_args(arguments).names
    try:
        known = {fault.name: fault for fault in faults(folder)}
    except Malformed as error:
        parser.error(str(error))
    if not known:
        parser.error(f"{folder} has no fault; add one")
    if unknown := [name for name in names if name not in known]:
        parser.error(f"there is no fault {unknown[0]!r}; there are: {', '.join(known)}")
    chosen = [fault for name, fault in known.items() if name in names or not names]
    failed, width = [], max(len(fault.name) for fault in chosen)
    with copy_of(root) as copy:
        for fault, problem in _tried(chosen, copy):
            first, _, rest = (problem or fault.test).partition("\n")
            print(f"{'FAILED' if problem else 'red':6}  {fault.name:{width}}  {first}", flush=True)
            if rest:
                print(textwrap.indent(rest, " " * 8), flush=True)
            if problem:
                failed.append(fault.name)
    red = f"{len(chosen) - len(failed)} of {len(chosen)} planted faults turned their test red"
    print(f"failed: {red}; not so: {' '.join(failed)}" if failed else f"passed: {red}")
    return 1 if failed else 0


def _tried(chosen: Sequence[Fault], copy: Copy) -> Iterator[tuple[Fault, str | None]]:
    """Yields each fault as soon as its verdict is known, with its problem or None."""
    fitting = []
    for fault in chosen:
        if (reason := misfit(fault.patch, copy.tree)) is None:
            fitting.append(fault)
        else:
            yield fault, verdicts.of_misfit(reason)
    if not fitting:
        return
    tests = list(dict.fromkeys(fault.test for fault in fitting))
    before = run_tests(copy, tests)
    print(f"without a fault, {sum(before[test].how == 'passed' for test in tests)} of {len(tests)} tests pass", flush=True)
    for fault in fitting:
        if (problem := verdicts.without_fault(fault, before[fault.test])) is None:
            with applied(fault.patch, copy.tree):
                problem = verdicts.with_fault(fault, run_tests(copy, [fault.test])[fault.test])
        yield fault, problem


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
