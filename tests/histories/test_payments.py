"""Short histories in which a charge has timed out, and its message then ends without reaching the call."""

import pytest

from tests.histories.running import output_of

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "history",
    [
        "log charges_time_out remove_handler",
        "queues charges_time_out skip discard",
        "log charges_are_retried ten_days erase",
        "queues charges_time_out take_backup restore_consumer drop",
    ],
)
def test_each_call_with_an_unknown_outcome_is_reported(history):
    assert output_of("tests.histories", "replay", *history.split()).endswith("no fault\n")
