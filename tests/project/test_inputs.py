"""The inputs of a run are those of its seed."""

import re

import pytest

pytestmark = pytest.mark.slow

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
