"""Runs tests in a copy, and finds out how each has ended."""

from __future__ import annotations

import json
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Literal, NamedTuple

import pytest

from tests.planted.copies import Copy

How = Literal[
    "passed", "failed", "crashed", "hung", "setup", "teardown", "skipped", "deselected", "uncollected", "unknown", "several",
    "foreign", "aborted",
]  # fmt: skip
_LINES = 15


class Ending(NamedTuple):
    how: How
    text: str = ""
    """The exception, or the end of what pytest has printed."""


def run_tests(copy: Copy, tests: Sequence[str]) -> dict[str, Ending]:
    """Runs each test once, and all in one process if it can."""
    file = copy.tree.with_name("endings.jsonl")
    file.write_text("")
    shutil.copy(Path(__file__).with_name("witness.py"), copy.packages / "planted_witness.py")
    witness = ["-p", "planted_witness", f"--witness-file={file}", f"--witness-foreign={copy.origin / 'src'}"]
    done = copy.python("-m", "pytest", "-m", "", "-vv", "--color=no", *witness, *tests)
    printed = "\n".join(done.stdout.strip().splitlines()[-_LINES:])
    seen: dict[str, Ending] = {}
    for test, how, text in map(json.loads, file.read_text().splitlines()):
        # A red test may leave things that its fixtures complain of. That does not hide why it is red.
        if test not in seen or seen[test].how == "passed":
            seen[test] = Ending(how, printed if how == "deselected" else text)
    found = {}
    for test in tests:
        if test in seen:
            found[test] = seen[test]
        elif any(other.startswith((f"{test}[", f"{test}::")) for other in seen):
            found[test] = Ending("several", "\n".join(other for other in seen if other.startswith(test)))
        elif len(tests) > 1:  # one wrong id keeps pytest from running any
            found |= run_tests(copy, [test])
        elif broken := [ending for ending in seen.values() if ending.how == "uncollected"]:
            found[test] = broken[0]
        else:
            unknown = done.returncode == pytest.ExitCode.USAGE_ERROR and "not found: " in done.stdout
            found[test] = Ending("unknown" if unknown else "aborted", printed)
    return found
