"""Two tasks never share a cause, whatever has made them dead letters. The subjects of other events do not count."""

from collections.abc import Callable

import pytest

from bothends import Retry
from bothends.core.consuming import HandlerTimeout, decide_crash, decide_failure, fingerprint_of_reason
from bothends.engine.handling.transactions.delivery import DecodeStatus, Delivery, problem_failure
from bothends.errors import Undecodable
from bothends.message import Message, Record, RecordPosition


def timed_out(delivery: Delivery) -> str:
    delivery.charge(decide_failure(Retry(), HandlerTimeout(), attempts=0))
    assert delivery.failure is not None
    return delivery.failure.fingerprint


def crashed(delivery: Delivery) -> str:
    failure = decide_crash(Retry(), attempts=0, crashes=100)
    assert failure is not None
    delivery.charge(failure)
    assert delivery.failure is not None
    return delivery.failure.fingerprint


def undecodable(delivery: Delivery) -> str:
    delivery.problem = Undecodable("no JSON")
    return problem_failure(delivery, hold=False).fingerprint


def conflicting(delivery: Delivery) -> str:
    return delivery.to_stored(reason="conflict", error="", fingerprint=fingerprint_of_reason("conflict")).fingerprint


@pytest.mark.parametrize("fail", [timed_out, crashed, undecodable, conflicting])
@pytest.mark.parametrize(("type_", "count"), [("django.task", 2), ("order.paid", 1)])
def test_causes_are_by_task(fail: Callable[[Delivery], str], type_: str, count: int) -> None:
    record, causes = Record(RecordPosition("t", 0, 0), None, None, (), 0), set()
    for n, subject in enumerate(["shop.tasks.a", "shop.tasks.b", "shop.tasks.a"]):
        delivery = Delivery(record, DecodeStatus.RUN, Message(str(n), "shop", type_, subject=subject))
        logged = fail(delivery)
        assert delivery.to_stored(reason="", error="", fingerprint=logged).fingerprint == logged
        causes.add(logged)
    assert len(causes) == count
