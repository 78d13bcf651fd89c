"""Short histories in which an open instance of a saga meets a purge, a new name or a restore."""

import pytest

from tests.histories.running import output_of

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "history",
    ["log saga_times_out ten_days", "queues abort_saga rename_consumer", "log saga_finishes restore_consumer"],
)
def test_each_instance_ends_once_and_is_whole_or_undone(history):
    assert output_of("tests.histories", "replay", *history.split()).endswith("no fault\n")
