"""Each feature keeps its promises beside each other one. A new feature changes which histories these seeds draw."""

import itertools

import pytest

from tests.histories.features.plans import FEATURES, ROUND, draw_plan, features_of
from tests.histories.running import output_of

PART = 5
FOUND = [
    "1 retry_by unique",
    "18 limit_by flood sequence",
    "120 outage tenant_down priorities",
    "197 limit_by outage saga",
    "34 sequence timeouts",
]


def search(seed, count):
    printed = output_of("tests.histories.features", "pairs", "--seed", seed, "--count", count, "--jobs", 1, "--no-shrinking")
    assert printed.startswith(f"{count} histories, 0 with a fault")


@pytest.mark.parametrize("first", [0, ROUND, 1000 * ROUND])
def test_each_round_draws_every_pair_of_features(first):
    drawn = {pair for seed in range(first, first + ROUND) for pair in itertools.combinations(features_of(seed), 2)}
    assert drawn == set(itertools.combinations(FEATURES, 2))


def test_a_plan_keeps_its_other_details_when_a_feature_is_left_out():
    whole, shorter = draw_plan(1, ["outage", "flood", "saga"]), draw_plan(1, ["outage", "saga"])
    assert shorter.downs == whole.downs
    assert shorter.messages == [one for one in whole.messages if not one.label.startswith("flood")] != whole.messages


def test_a_few_histories_break_no_promise():
    search(ROUND, 2)


@pytest.mark.slow
@pytest.mark.parametrize("history", FOUND)
def test_a_history_that_once_showed_a_fault_has_none(history):
    assert output_of("tests.histories.features", "replay", *history.split()).endswith("no fault\n")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(0, ROUND, PART))
def test_no_pair_of_features_breaks_a_promise(seed):
    search(seed, PART)
