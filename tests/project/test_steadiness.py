"""Finds what makes a test unsteady by construction, as far as its text shows it."""

import ast
import re
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[1]
MAY_READ_THE_CLOCK = {
    "waiting.py",
    "suite/leftovers.py",
    "histories/__main__.py",
    "histories/search.py",  # these two show progress, and end a search after its minutes
    "features/requests/bank.py",  # for `make prove`
    "brokers/test_kafka_coordinator.py",
    "brokers/test_stored_groups.py",  # to give the product a clock that is ahead
    "explorer/test_determinism.py",  # compares the explorer's clock with the real one
    "explorer/blind/proving_a.py",
    "explorer/blind/proving_b.py",  # they run without `waiting.py`, and detect hangs as it does
    "admin/test_stuck.py",
    "features/limits/test_limits.py",
    "engine/worker/test_repeats.py",
    "engine/worker/test_suspects_exclusive.py",  # the clock is simulated
}
SKIPS = {"skip", "skipif", "xfail", "importorskip", "flaky"}
JUDGED = (ast.Call, ast.Attribute, ast.Assert)
WAITS = {"wait", "join", "result", "communicate"}


@pytest.fixture(scope="module")
def breaches():
    """For each rule, the files and lines that break it. Without the cases of ``make prove``, which measure time."""
    found = {reads_the_clock: [], skips: [], expects_within_a_limit: []}
    for path in sorted(TESTS.rglob("*.py")):
        if path.parent.name != "acceptance" or path.name.startswith("test_"):
            for node in ast.walk(ast.parse(path.read_text())):
                for rule in found if isinstance(node, JUDGED) else ():
                    if rule(node):
                        found[rule].append((path.relative_to(TESTS).as_posix(), node.lineno))
    return found


def reads_the_clock(node):
    return isinstance(node, ast.Call) and re.fullmatch(r"(time\.)?(monotonic|perf_counter)(_ns)?", ast.unparse(node.func))


def skips(node):
    return isinstance(node, ast.Attribute) and node.attr in SKIPS and ast.unparse(node.value) in ("pytest", "pytest.mark")


def expects_within_a_limit(node):
    """``assert done.wait(2)``. With ``not``, a slow machine can only make it pass."""
    call = node.test if isinstance(node, ast.Assert) else None
    if not (isinstance(call, ast.Call) and isinstance(call.func, ast.Attribute) and call.func.attr in WAITS):
        return False
    return any(isinstance(limit, ast.Constant) and limit.value for limit in (*call.args, *(one.value for one in call.keywords)))


@pytest.mark.parametrize(
    ("rule", "example", "exempt"),
    [
        (reads_the_clock, "began = time.monotonic()", MAY_READ_THE_CLOCK),
        (skips, "pytest.mark.skipif(True)", set()),
        (expects_within_a_limit, "assert done.wait(timeout=2)", set()),
    ],
    ids=["reads the clock", "skips", "has a time limit of its own"],
)
def test_no_test_breaks_a_rule_of_steadiness(rule, example, exempt, breaches):
    assert any(rule(node) for node in ast.walk(ast.parse(example)) if isinstance(node, JUDGED))
    assert [f"{name}:{line}" for name, line in breaches[rule] if name not in exempt] == []
