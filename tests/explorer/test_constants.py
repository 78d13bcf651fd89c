"""Which values of a varying column are compared all the same, and what that costs."""

import pytest

from bothends.explorer.databases.saved_states import CheckerStateSnapshot, masks_of
from bothends.explorer.findings.stories import describe


def state(*values):
    saved_state = CheckerStateSnapshot()
    saved_state.put("t", ["id", "value"], [(str(number), repr(value)) for number, value in enumerate(values)])
    return saved_state


def compared(start, first, second, disturbed, again):
    """Returns the differences in words, and the number of further runs."""
    runs = []
    masks = masks_of(state(*first), state(*second), state(*start), lambda plan: runs.append(plan) or state(*again))
    found = [masks.differences(state(*first), state(*disturbed), {}) for _ in range(2)]
    assert found[0] == found[1]
    return [line for difference in found[0] for line in describe(difference)], len(runs)


@pytest.mark.parametrize(
    ("start", "left"),
    [([""], ""), ([0], 0), (["old1"], "old1"), ([], "pending")],
    ids=["empty", "zero", "an older token", "the default of a new row"],
)
def test_a_value_that_the_run_should_have_replaced_is_a_difference(start, left):
    assert compared(start, ["a7f1"], ["c2e9"], [left], [left]) == ([f"t (id=0): value is {left!r} instead of ‹varies›"], 1)


def test_a_count_among_times_is_compared():
    found = compared([2, 0], [3, 1001], [3, 5001], [4, 1009], [4, 5009])
    assert found == (["t (id=0): value is 4 instead of 3"], 1)


def test_a_key_that_json_lacks_is_a_difference():
    (line,), _ = compared([{}], [{"at": 11, "file": "a7"}], [{"at": 51, "file": "c2"}], [{"at": 12}], [{"at": 52}])
    assert line == "t (id=0): value is ‹varies› with keys=['at'] instead of ‹varies› with keys=['at', 'file']"


def test_another_new_value_costs_no_run():
    assert compared([""], ["a7f1"], ["c2e9"], ["b333"], []) == ([], 0)


def test_a_value_of_another_length_that_varies_costs_one_run():
    assert compared([""], ["a7f1"], ["c2e9"], ["b33"], ["d44"]) == ([], 1)


def test_a_row_that_only_a_retry_touches_is_no_difference():
    assert compared([0, 0], [1001, 0], [5001, 0], [1001, 1009], []) == ([], 0)


def test_numbers_that_go_on_from_a_gap_are_generated():
    def rows(*numbers):
        saved_state = CheckerStateSnapshot(rowids={("t", 0)})
        saved_state.put("t", ["id"], [(str(number),) for number in numbers])
        return saved_state

    assert masks_of(rows(5, 6), rows(5, 6), rows(5)).differences(rows(5, 6), rows(5, 7)) == []
    assert masks_of(rows(5, 9), rows(5, 9), rows(5)).differences(rows(5, 9), rows(5, 7)) != []
