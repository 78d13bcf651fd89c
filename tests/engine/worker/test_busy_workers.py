"""A worker whose slots are all in long runs leaves its waiting messages to a free worker. PostgreSQL is the broker."""

from __future__ import annotations

import copy
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing
from typing import Any

import pytest

from bothends import Retry, Transient
from bothends.brokers import open_broker
from bothends.brokers.log.group_membership import GroupMembership
from bothends.engine.worker import Worker
from bothends.stores import open_store
from bothends.stores.groups import GroupMemberLoad
from tests.brokers.patience import LONG_S, be_patient
from tests.engine.worker.conftest import TOPIC, Desk, Placed, prepared
from tests.engine.worker.looking import assigned, look
from tests.engine.worker.working import fast_time, lag, publish, working
from tests.waiting import HANG_S, until

pytestmark = [fast_time, pytest.mark.slow]


class Group(ExitStack):
    """Workers of one partition, each of which the database takes for a process of its own. The run of a message whose id
    begins with ``long`` lasts until ``may_end`` is set, and ``flaky`` fails once."""

    def __init__(self, url: str, patch: pytest.MonkeyPatch) -> None:
        super().__init__()
        self.desk = self.enter_context(closing(Desk(prepared(url))))
        self._opened = self.enter_context(closing(open_broker(url)))
        self._opened.create_topic(TOPIC, 1)
        self.broker = self._opened.grouped(self.desk.store)
        self._workers = self.enter_context(ExitStack())
        self.stop_workers = self._workers.close
        self._patch = patch
        self._started = 0
        self.begun: list[str] = []
        self.may_end = threading.Event()

    def _handle(self, event: Placed, ctx: Any) -> None:
        self.begun.append(id := ctx.message.id)
        if id == "flaky" and ctx.attempt == 1:
            raise Transient("not yet")
        assert not id.startswith("long") or self.may_end.wait(LONG_S)
        self.desk.note(ctx)

    def start(self, **options: Any) -> Worker:
        self._started += 1
        name = f"elsewhere:{self._started}:1"
        desk = copy.copy(self.desk.declare(self._handle, batch_max=1, timeout_s=LONG_S, **{"concurrency": 1} | options))
        desk.store = open_store(desk.store.url)
        self._patch.setattr(desk.store.sessions, "_worker", name)
        self._patch.setattr("bothends.engine.worker.worker.this_process", lambda _: name)
        worker = self._workers.enter_context(working(desk, self._opened.grouped(desk.store)))
        self._workers.callback(self.may_end.set)
        until(lambda: not membership_of(worker).answer.wanting)
        return worker

    def publish(self, **keys: str | None) -> None:
        publish(self.broker, self.desk, list(keys.items()))

    def epoch(self) -> int:
        return self.desk.run(self.desk.store.groups.positions(self.desk.consumer.name))[0].epoch


@pytest.fixture
def group(pg_database: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Group]:
    be_patient(monkeypatch)
    monkeypatch.setattr("bothends.engine.worker.load_reporter._CHECK_EVERY_S", 0.03)
    monkeypatch.setattr("bothends.engine.worker.load_reporter._LONG_RUN_S", 0.2)
    monkeypatch.setattr("bothends.engine.worker.load_reporter._RECORDS_ARRIVE_S", 0.1)
    with Group(pg_database, monkeypatch) as made:
        yield made


def membership_of(worker: Worker) -> GroupMembership:
    subscription: Any = worker._subscription
    membership: GroupMembership = subscription.membership
    return membership


def keeps_its_partition(worker: Worker) -> bool:
    """Also looks at the group's answer, since giving a partition up can take seconds."""
    answer = membership_of(worker).answer
    return bool(answer.held) and not answer.surplus


def wait_for_heartbeats(worker: Worker) -> None:
    membership, times = membership_of(worker), set()
    until(lambda: times.add(membership.answered_at) or len(times) > 5)


def test_a_free_worker_takes_what_waits_behind_long_runs(group: Group) -> None:
    desk = group.desk
    first = group.start(concurrency=3)
    group.publish(done="c", long1="a", long2=None, long3=None, after="a", other="b", keyless=None)
    until(lambda: membership_of(first).load is GroupMemberLoad.BLOCKED)
    wait_for_heartbeats(first)
    assert (group.epoch(), keeps_its_partition(first)) == (1, True), "a single worker keeps its partitions"

    group.start()
    until(lambda: len(desk.effects()) == 3)
    group.publish(later="b")  # three records are held back, which would fill the partition's buffer
    until(lambda: len(desk.effects()) == 4)
    assert (desk.effects(), assigned(first), lag(desk, group.broker)) == (["done", "other", "keyless", "later"], set(), 7)

    group.may_end.set()
    until(lambda: lag(desk, group.broker) == 0 and membership_of(first).load is GroupMemberLoad.FREE)
    assert sorted(group.begun) == sorted(desk.effects()) == sorted({*desk.effects(), "long1", "long2", "long3", "after"})
    assert desk.effects().index("long1") < desk.effects().index("after")

    group.may_end.clear()
    group.publish(long4=None, back=None)
    until(lambda: "back" in desk.effects())  # that needs both workers

    group.stop_workers()
    hours = desk.sql(f"select sum(handled), sum(copies), sum(redelivered) from {desk.table('consumer_hours')}")
    assert hours == [(10, 0, 0)], "`health` would report the duplicates"


def test_nothing_moves_while_all_workers_are_busy(group: Group) -> None:
    first, second = group.start(), group.start()
    group.publish(long1=None, long2=None, waits=None)
    until(lambda: (membership_of(first).load, membership_of(second).load) == (GroupMemberLoad.ASIDE, GroupMemberLoad.BLOCKED))
    wait_for_heartbeats(second)
    decisions = [membership_of(one).decided_from for one in (first, second)]
    wait_for_heartbeats(second)
    assert all(membership_of(one).decided_from is before for one, before in zip((first, second), decisions, strict=True))
    assert (group.epoch(), keeps_its_partition(second), group.begun) == (2, True, ["long1", "long2"])


def test_a_free_worker_takes_a_retry(group: Group) -> None:
    desk = group.desk
    options = {"retry": Retry(first_s=HANG_S)}
    first = group.start(**options)
    group.publish(flaky="a", long="b")
    until(lambda: "long" in group.begun)
    desk.sql(f"update {desk.table('blocked_keys')} set next_at = now() returning 1")
    until(lambda: look(first, lambda in_flight: in_flight.leases()))

    group.start(**options)
    until(lambda: not look(first, lambda in_flight: in_flight.leases()))
    end_lease = f"update {desk.table('blocked_keys')} set lease_until = now() where worker = 'elsewhere:1:1' returning 1"
    until(lambda: not desk.sql(end_lease) and desk.attempts() == [("flaky", 2)])


@pytest.mark.parametrize("options", [{"inbox": False}, {"at_most_once": True}], ids=["no inbox", "at most once"])
def test_a_run_that_no_claim_protects_keeps_its_partition(group: Group, options: dict[str, bool]) -> None:
    first, second = group.start(**options), group.start(**options)
    group.publish(long=None, waits=None)
    until(lambda: group.begun)
    wait_for_heartbeats(second)
    assert (membership_of(first).load, group.epoch(), group.begun) == (GroupMemberLoad.FREE, 1, ["long"])
