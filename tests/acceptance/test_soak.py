"""Which used attempts a soak accepts."""

import psycopg
import pytest

from bothends.engine.handling.transactions.verdict import StalledConnectionSide, verdict_at_end
from tests.acceptance.soak import count_frozen_runs

FROZEN = str(verdict_at_end(psycopg.errors.AdminShutdown(), StalledConnectionSide.PROCESS).error)
"""The error that a worker logs for a run whose session was ended while its process was frozen."""


@pytest.mark.parametrize(
    ("charged", "freezes", "explained"),
    [([FROZEN], 0, 0), ([FROZEN], 5, 1), ([FROZEN] * 3, 2, 2), ([FROZEN, "the handler ran too long"], 5, 1)],
    ids=["no freeze", "one run", "more runs than freezes", "another error"],
)
def test_a_freeze_explains_one_frozen_run_and_nothing_else(charged: list[str], freezes: int, explained: int) -> None:
    assert count_frozen_runs(charged, freezes) == explained
