"""The test kit and the explorer end although a system stays unavailable."""

from dataclasses import dataclass
from datetime import timedelta

import pytest

from bothends import Limit, Retry, RetryAfter, Service, Unavailable, event
from bothends.explorer import explore
from bothends.testing import Harness

pytestmark = pytest.mark.slow


@event("parcel.packed", key="parcel", topic="parcels")
@dataclass(frozen=True)
class Packed:
    parcel: str


def shipping(handler, **options):
    service = Service("shipping")
    service.consumer("labels", retry=Retry(attempts=2), **options).handle(Packed)(handler)
    return service


def add(harness, service, parcels):
    with harness.session() as session, session.begin():
        for parcel in parcels:
            service.outbox.add(session, Packed(parcel))


@pytest.mark.parametrize("count", [1, 150])
def test_settle_leaves_messages_waiting_and_a_later_one_handles_them(count):
    calls = []
    is_down = [True]

    async def label(packed):
        calls.append(packed.parcel)
        if is_down[0]:
            raise Unavailable("carrier")

    service = shipping(label)
    with Harness(service) as harness:
        add(harness, service, map(str, range(count)))
        assert (harness.settle().dead, len(calls)) == ([], 30)
        is_down[0] = False
        calls.clear()
        assert (harness.settle().dead, sorted(map(int, calls))) == ([], list(range(count)))


def test_settle_does_not_wait_out_the_patience_behind_a_slow_limit():
    def label(packed):
        raise Unavailable("carrier")

    service = shipping(label, limit=Limit("carrier", rate="1/h"))
    with Harness(service) as harness:
        add(harness, service, ["p"])
        assert harness.settle().dead == []


def test_other_retries_still_happen_and_a_day_ends_the_wait():
    done = []

    def label(packed, ctx):
        if packed.parcel == "down":
            raise Unavailable("carrier")
        done.append(ctx.attempt)
        raise RetryAfter(7_200)

    service = shipping(label)
    with Harness(service) as harness:
        add(harness, service, ["down", "later"])
        assert ([one.reason for one in harness.settle().dead], done) == (["transient"], [1, 2])
        assert [one.reason for one in harness.advance(timedelta(days=1)).settle().dead] == ["transient", "unavailable"]


def test_the_run_of_a_job_waits_and_then_the_missed_ones_follow():
    is_down = [True]
    planned = []
    service = Service("billing")

    @service.job("export", cron="0 * * * *", missed="all", retry=Retry(attempts=1))
    def export(run):
        if is_down[0]:
            raise Unavailable("archive")
        planned.append(run.planned)

    with Harness(service) as harness:
        assert (harness.advance(timedelta(hours=3)).settle().dead, planned) == ([], [])
        is_down[0] = False
        harness.settle()
    assert [one - planned[0] for one in planned] == [timedelta(hours=hours) for hours in range(3)]


def test_the_explorer_names_a_system_that_never_answers():
    def label(packed):
        raise Unavailable("carrier")

    report = explore(shipping(label), [Packed("1")], budget=3)
    assert report.ok, str(report)
    assert "'parcel.packed' ends as a dead letter" in str(report)
