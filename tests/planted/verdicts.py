"""Says what is wrong with a test's ending, and what to do next."""

from __future__ import annotations

from tests.planted.endings import Ending, How
from tests.planted.listed import Fault

_EITHER_WAY: dict[How, str] = {
    "unknown": "does not exist; write the id that it has today after `Test:`",
    "several": "is not one case; write one of these after `Test:`",
    "deselected": 'was deselected, since something that it needs is missing; `eval "$(scripts/services up)"` starts services',
    "skipped": "was skipped, or is expected to fail; name a test that runs",
    "foreign": "has imported the checkout in place of the copy; find what puts this file on the import path",
}
_UNPATCHED: dict[How, str] = {
    "uncollected": "cannot be collected even without the fault; mend that first",
    "setup": "has an error in its set-up even without the fault; mend that first",
    "teardown": "has an error in its tear-down even without the fault; mend that first",
    "aborted": "was not run to its end even without the fault; mend what stops pytest",
}
_PATCHED: dict[How, str] = {
    "passed": "stays green with the fault; make the test see it, or name one that does",
    "failed": "is red, but does not say {expected!r}; if this shows the fault too, write a piece of it after `Fails with:`",
    "crashed": "ends with an exception, not a failed assertion; make the patch misbehave without crashing",
    "hung": "only hangs with the fault; name or write a test that asserts what goes wrong",
    "uncollected": "cannot be collected with the fault; make the patched code importable",
    "setup": "has an error in its set-up with the fault; name a test that gets as far as its assertions",
    "teardown": "passes with the fault, and only its tear-down fails; name a test that asserts what goes wrong",
    "aborted": "was not run to its end with the fault; make the patch misbehave without stopping pytest",
}


def of_misfit(reason: str) -> str:
    return (
        f"the patch no longer applies; make the same mistake in today's code, and put its `git diff` under the header\n{reason}"
    )


def without_fault(fault: Fault, ending: Ending) -> str | None:
    """Returns None if the test has passed."""
    if ending.how == "passed":
        return None
    problem = (_EITHER_WAY | _UNPATCHED).get(ending.how, "is red even without the fault; mend that first")
    return f"{fault.test} {problem}\n{ending.text}".strip()


def with_fault(fault: Fault, ending: Ending) -> str | None:
    """Returns None if the test is red for the reason that the fault names."""
    if ending.how == "failed" and fault.fails_with in ending.text:
        return None
    problem = (_EITHER_WAY | _PATCHED)[ending.how].format(expected=fault.fails_with)
    return f"{fault.test} {problem}\n{ending.text}".strip()
