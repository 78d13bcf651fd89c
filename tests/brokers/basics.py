"""Markers that keep the basic tests of a conformance suite in every run, on a broker for which the whole suite is slow."""

import pytest

slow_except_log_basics = pytest.mark.slow_except(
    "test_order_per_key_across_batches",
    "test_bytes_are_exact",
    "test_two_groups_each_get_everything",
    "test_a_member_that_comes_back_goes_on",
)
slow_except_queue_basics = pytest.mark.slow_except(
    "test_each_batch_is_reported_once_and_keys_keep_their_order",
    "test_bytes_are_exact",
    "test_only_what_is_not_acknowledged_comes_again",
)
