"""tests/suite/tiers.toml says what it means to, and the inputs of a run are those of its seed."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.suite.tiers import TABLE, listed_tier, matches

ROOT = Path(__file__).parents[2]
LISTING = """
import pytest

class Listing:
    def pytest_itemcollected(self, item):
        print(item.nodeid)

raise SystemExit(pytest.main(["--collect-only", "-s", "-qqq"], plugins=[Listing()]))
"""


@pytest.fixture(scope="module")
def ids():
    """Also of the tests that are deselected because a service, the order data or git's history is missing."""
    done = subprocess.run([sys.executable, "-c", LISTING], cwd=ROOT, capture_output=True, text=True, check=True)
    return [line for line in done.stdout.splitlines() if line.startswith("tests/") and "::" in line]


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
