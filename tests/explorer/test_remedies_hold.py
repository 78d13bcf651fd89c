"""Remedies are applied as printed, and judged without the explorer: by real locks, and by a harness with failing handlers.

``test_blind.py`` does the same for thirty whole programs.
"""

import re
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from bothends import Service, Transient
from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.findings.remedies import remedy_for
from bothends.testing import Harness
from tests.explorer.planted.events import ONE, TWO, Paid, StockMoved
from tests.waiting import until

pytestmark = pytest.mark.slow


def printed(remedy):
    return re.findall("`([^`]+)`", remedy)


def handled(service):
    with Harness(service, deliver_twice=True) as harness:
        db = harness.connection()
        db.execute("begin")
        for order in (ONE, TWO):
            service.outbox.add(db, order)
        db.execute("commit")
        assert harness.settle().dead == []


class Gateway:
    """Takes calls with one key for one, as payment providers do."""

    def __init__(self):
        self.done = {}

    def charge(self, order, idempotency_key):
        self.done.setdefault(idempotency_key, order)


@pytest.mark.parametrize(("first", "counts"), [("select %s::int", [2, 2]), (printed(FindingCause.RACE.remedy)[-1], [2, 3])])
def test_a_lock_on_one_row_lets_the_last_insert_see_all(pg_database, first, counts):
    def work(db):
        db.execute(first, [1])
        db.execute("insert into parcels values (1)")
        return len(db.execute("select from parcels for update").fetchall())

    with psycopg.connect(pg_database) as one, psycopg.connect(pg_database) as other, ThreadPoolExecutor(1) as pool:
        one.execute("create table orders as select 1 as id; create table parcels as select 1 as id")
        one.commit()
        pid, count = other.info.backend_pid, work(one)
        waiting = pool.submit(work, other)
        until(lambda: one.execute("select pg_blocking_pids(%s)", [pid]).fetchone()[0])
        one.commit()
        assert [count, waiting.result()] == counts


def test_each_refund_of_a_loop_is_made_once():
    gateway, service = Gateway(), Service("refunds")
    (argument,) = printed(FindingCause.KEY_REUSED.remedy)

    @service.consumer("refunds").handle(Paid)
    def refund(paid, ctx):
        for number in range(2):
            eval(
                f"gateway.charge((paid.order, number), {argument})",
                {"gateway": gateway, "paid": paid, "ctx": ctx, "number": number},
            )
        if ctx.attempt == 1:
            raise Transient("after the calls")

    handled(service)
    assert sorted(gateway.done.values()) == [("1001", 0), ("1001", 1), ("1002", 0), ("1002", 1)]


def test_a_task_is_queued_only_for_what_is_committed():
    tasks, service = Gateway(), Service("tasks")
    emit, key = printed(FindingCause.BEFORE_COMMIT.remedy)

    @service.consumer("orders").handle(Paid)
    def write(paid, ctx):
        eval(emit, {"ctx": ctx, "event": StockMoved(paid.order, ctx.attempt)})
        if ctx.attempt == 1:
            raise Transient("rolled back")

    @service.consumer("tasks").handle(StockMoved)
    def queue(moved, ctx):
        tasks.charge(moved, eval(key, {"ctx": ctx}))
        if ctx.attempt == 1:
            raise Transient("after the call")

    handled(service)
    assert sorted((moved.order, moved.units) for moved in tasks.done.values()) == [("1001", 2), ("1002", 2)]


def test_a_batch_charges_each_order_once():
    gateway, service, failures = Gateway(), Service("batches"), [Transient("after the calls")]
    consumer = service.consumer("charges")

    @consumer.handle(Paid, batch=True)
    def charge(orders, ctx):
        exec(" ".join(printed(remedy)), {"gateway": gateway, "orders": orders, "ctx": ctx})
        if failures:
            raise failures.pop()

    remedy = remedy_for(FindingCause.CALL_WITHOUT_KEY, consumer.name, None, {consumer.name: consumer})
    handled(service)
    assert sorted(order.order for order in gateway.done.values()) == ["1001", "1002"]
