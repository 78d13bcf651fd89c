"""Longer histories of fixed seeds. A new step changes which ones these are."""

import pytest

from tests.histories.running import output_of

pytestmark = pytest.mark.slow

HISTORIES = 8


@pytest.mark.parametrize("seed", range(1, 5))
def test_no_effect_is_doubled_and_no_loss_hidden(seed):
    printed = output_of("tests.histories", "seeded", "--seed", seed, "--count", HISTORIES, "--jobs", 1)
    assert f"{HISTORIES} histories, 0 with a fault" in printed
