"""What a process does with its connections while the server refuses new ones."""

import math

import pytest

from bothends.core.connection_loans import ConnectionAllocator, ConnectionLoanPurpose, budget


@pytest.mark.parametrize("is_refused", [True, False])
def test_the_last_open_connection_is_not_closed_for_one_that_may_be_refused(is_refused):
    lending = ConnectionAllocator(budget(None, math.inf))
    first, second, refused, opening = (lending.ask("stock", "plain", ConnectionLoanPurpose.BEGIN, 0) for _ in range(4))
    lending.opened(first, "first", 0)
    lending.opened(second, "second", 0)
    assert lending.refused(refused, 0)
    lending.give_back(first, 0)
    lending.give_back(second, 0)
    assert lending.connections() == ["second"]
    if is_refused:
        assert lending.refused(opening, 0)
    else:
        lending.opened(opening, "third", 0)
    assert lending.connections() == [opening.connection] == ["second" if is_refused else "third"]
