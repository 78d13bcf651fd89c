"""A retry that finds another server than the one on which it has read its key, since a standby has taken over."""

from types import SimpleNamespace

import pytest

from bothends.brokers.contract import Partition
from bothends.engine.worker.in_flight import InFlightTracker
from bothends.stores.inbox_types import BlockedKeyLease
from bothends.stores.rows import OrderingKey


def _retrying(*, goes_back=False):
    in_flight = InFlightTracker(1, 10, positions_in_database=goes_back)
    in_flight.assign([Partition("t", 0)])
    in_flight.mark_checked(in_flight.unchecked_assignment())
    in_flight.take_in_key(BlockedKeyLease(OrderingKey("t", True, b"key"), "retrying", 1))
    work = in_flight.hand_out(0, 10, 0.0)
    work.transaction = SimpleNamespace(deliveries=[])
    in_flight.note_server(work, "primary")
    return in_flight, work


@pytest.mark.parametrize("goes_back", [False, True])
def test_a_retry_that_has_read_its_key_on_another_server_commits_nothing(goes_back):
    in_flight, work = _retrying(goes_back=goes_back)
    work.transaction.deliveries.append("parked")
    in_flight.note_server(work, "primary")
    assert (in_flight.may_commit(work), in_flight.take_rejoin_request()) == (True, False)
    in_flight.note_server(work, "standby")
    assert (in_flight.may_commit(work), in_flight.take_rejoin_request(), in_flight.take_rejoin_request()) == (
        False,
        goes_back,
        False,
    )
    assert bool(in_flight.partitions) != goes_back


def test_a_retry_that_has_read_nothing_keeps_its_lease():
    in_flight, work = _retrying()
    in_flight.note_server(work, "standby")
    assert in_flight.may_commit(work)


def test_an_outside_call_is_not_torn_off_until_the_time_to_stop_is_over():
    in_flight, work = _retrying()
    work.transaction.deliveries.append("parked")
    in_flight.note_server(work, "standby")
    assert in_flight.must_cancel(work)
    work.effects.add("charge")
    assert not in_flight.must_cancel(work)
    in_flight.halt()
    assert in_flight.must_cancel(work)
