"""Plurals and durations, as the command line, the health findings and the dashboard show them."""

import pytest

from bothends.core.display import amount, duration, plural


def test_a_word_agrees_with_its_count():
    assert [amount(count, "key") for count in (0, 1, 1000)] == ["0 keys", "1 key", "1000 keys"]
    assert amount(1000, "retry", "retries", grouped=True) == "1,000 retries"
    assert [plural(count, "is", "are") for count in (1, 2)] == ["is", "are"]


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(None, None), (1.54, "1.5 s"), (119, "119 s"), (120, "2 min"), (7_200, "2 h"), (129_600, "36 h"), (172_800, "2 d")],
)
def test_a_duration_has_the_largest_unit_that_it_contains_twice(seconds, text):
    assert duration(seconds) == text
