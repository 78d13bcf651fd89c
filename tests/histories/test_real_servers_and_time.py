"""The same steps and the same oracle, with less of the simulation."""

import pytest

from tests.histories.running import output_of

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "history",
    [
        "log lose_events rename_consumer",
        "log stop_workers broker_is_gone add_handler",
        "log ten_days resend reset_to_earliest",
        "queues failing_events restore_consumer",
    ],
)
def test_real_threads_in_real_time_have_the_effects_of_the_simulation(history):
    simulated, real = (output_of("tests.histories", "replay", *how, *history.split()) for how in ([], ["--real-time"]))
    assert real.splitlines()[-2:] == simulated.splitlines()[-2:]


@pytest.mark.needs("postgresql")
@pytest.mark.parametrize(
    "history", ["one-database ten_days overlapping_requests promote", "three-databases pause move_to_another_cluster"]
)
def test_a_history_on_postgresql_has_no_fault(history):
    assert output_of("tests.histories", "replay", *history.split()).endswith("no fault\n")
