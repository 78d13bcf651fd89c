"""Short histories that have shown a fault of the product or of the oracle."""

import pytest

from tests.histories.running import output_of

pytestmark = pytest.mark.slow

FOUND = [
    "log stop_workers switch_outbox_keep topics_are_deleted",
    "log lose_events switch_outbox_keep topics_are_deleted",
    "queues switch_outbox_keep restore_producer restore_consumer",
    "queues switch_inbox restore_consumer take_backup switch_inbox restore_broker",
    "log move_handler pause restore_producer ten_days",
    "queues switch_inbox broker_is_gone switch_inbox lose_events_and_manifests",
    "log forty_days pause add_topic topics_are_deleted",
    "queues topics_are_deleted pause restore_broker",
    "queues pause retried_events add_handler_side_by_side restore_producer broker_is_gone",
    "log switch_inbox resend retried_events restore_producer switch_inbox",
    "queues retried_events take_backup move_handler_to_new_consumer restore_consumer skip move_handler",
    "queues move_handler_to_new_consumer restore_consumer restore_producer move_handler",
    "log restore_producer restore_consumer restore_producer lose_events_and_manifests lose_events_and_manifests",
    "log move_handler_to_new_consumer pause lose_events_and_manifests dismiss retention_strikes",
    "queues pause add_handler ten_days",
    "queues resend_the_latest",
    "queues pause add_topic stop_relay dismiss lift_limit",
    "log retention_strikes move_handler move_handler",
    "queues pause lose_events switch_outbox_keep",
    "log saga_times_out skip",
]


@pytest.mark.parametrize("history", FOUND)
def test_a_history_that_once_showed_a_fault_has_none(history):
    assert output_of("tests.histories", "replay", *history.split()).endswith("no fault\n")
