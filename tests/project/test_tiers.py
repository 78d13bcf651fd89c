"""tests/suite/tiers.toml says what it means to, and the inputs of a run are those of its seed."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.suite.tiers import TABLE, listed_tier, matches

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="module")
def ids():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CI", "true")  # a missing service deselects nothing
        done = subprocess.run(
            [sys.executable, "-m", "pytest", "--collect-only", "-q"], cwd=ROOT, capture_output=True, text=True, check=True)
    return [line for line in done.stdout.splitlines() if line.startswith("tests/")]


def test_every_pattern_names_a_test(ids):
    patterns = [pattern for name in ("smoke", "alone", "long", "not_long") for pattern in TABLE[name]]
    assert [pattern for pattern in patterns if not any(matches(pattern, one) for one in ids)] == []


def test_make_test_has_tests_of_every_promise(ids):
    promises = re.findall(r"^## (P\d+|Retention)\b", (ROOT / "docs/explanation/promises.md").read_text(), re.MULTILINE)
    assert [promise for promise, patterns in TABLE["promises"].items() if patterns] == promises
    usual = [one for one in ids if listed_tier(one) in (None, "smoke")]
    patterns = [pattern for patterns in TABLE["promises"].values() for pattern in patterns]
    assert [pattern for pattern in patterns if not any(matches(pattern, one) for one in usual)] == []


DRAWING = """
    import random
    import pytest
    from hypothesis import given, settings, strategies

    @pytest.mark.parametrize("number", range(10))
    def test_order(number):
        print("drawn order", number, random.random())

    @settings(max_examples=5)
    @given(strategies.integers())
    def test_examples(number):
        print("drawn example", number)
"""


def test_a_seed_decides_order_and_examples_and_without_one_they_stay(suite):
    suite.makepyfile(DRAWING)

    def drawn(*options):
        printed = suite.runpytest_subprocess("-qs", *options).stdout.str()
        return re.findall(r"drawn order (.+)", printed), re.findall(r"drawn example (.+)", printed)

    plain, seeded = drawn(), drawn("--seed", "7")
    assert [line.split()[0] for line in plain[0]] == list("0123456789")
    assert (drawn(), drawn("--seed", "7")) == (plain, seeded)
    assert plain[0] != seeded[0]
    assert plain[1] != seeded[1]
