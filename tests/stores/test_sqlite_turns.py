"""Other writers of an SQLite file get in between our transactions. Time passes only where a test or a pause moves it."""

import sqlite3
from contextlib import closing
from itertools import pairwise
from types import SimpleNamespace

import pytest

from bothends import Service
from bothends.stores.faults import DatabaseErrorKind, fault_of
from bothends.stores.sqlite.guard import GuardedSqliteConnection
from bothends.stores.steps import Sql
from bothends.testing import Harness
from tests.engine.worker.conftest import Desk, Placed, prepared
from tests.engine.worker.test_sessions import deliver_async

SQLITES_SLEEP_S = 0.1


class Application:
    """Always waits for the lock, and is sure to get it only in a pause as long as SQLite's sleep between two tries."""

    def __init__(self, path):
        self.connection = sqlite3.connect(path, timeout=0, isolation_level=None, check_same_thread=False)
        self.now_s, self.paused_s, self.wrote_at = 0.0, 0.0, [0.0]

    def sleep(self, seconds):
        self.now_s += seconds
        self.paused_s += seconds
        if seconds > SQLITES_SLEEP_S:
            self.connection.execute("insert into log (consumer) values ('application')")
            self.wrote_at.append(self.now_s)

    def longest_wait_s(self):
        return max(later - earlier for earlier, later in pairwise([*self.wrote_at, self.now_s]))


@pytest.fixture
def desk(tmp_path):
    with closing(Desk(prepared(f"sqlite:///{tmp_path}/shop.db"))) as made:
        yield made


@pytest.fixture
def application(desk, tmp_path, monkeypatch):
    made = Application(tmp_path / "shop.db")
    monkeypatch.setattr(
        "bothends.stores.sqlite.connection.time", SimpleNamespace(monotonic=lambda: made.now_s, sleep=made.sleep)
    )
    with closing(made.connection):
        yield made


@pytest.mark.slow
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(("seconds", "count"), [(1.0, 12), (0.125, 50)])
async def test_the_application_writes_between_handlers(desk, application, seconds, count, is_async):
    def handler(event, ctx):
        application.now_s += seconds

    async def awaited(event, ctx):
        handler(event, ctx)

    desk.declare(awaited if is_async else handler, batch_max=1)
    for record in [desk.record(str(n)) for n in range(count)]:
        assert (await deliver_async(desk, record) if is_async else desk.deliver(record)) == ["processed"]
    assert application.longest_wait_s() < 2.2
    assert application.paused_s < (0.13 if seconds == 1 else 0.07) * seconds * count


def purge(connection, slow):
    connection.begin()
    slow()
    connection.commit()


def relay(connection, slow):
    """It begins and ends with statements."""
    connection.execute(Sql("begin immediate", rows=False))
    slow()
    connection.execute(Sql("commit", rows=False))


@pytest.mark.parametrize("transaction", [purge, relay])
def test_the_application_writes_between_the_batches_of_any_loop(desk, application, transaction):
    def slow():
        application.now_s += 0.25

    for _ in range(24):
        transaction(desk.connection, slow)
    assert application.longest_wait_s() < 2.2


@pytest.mark.parametrize("waited_s", [3, 6])
def test_a_consumer_that_has_waited_for_another_does_not_take_the_gap(desk, application, waited_s):
    class Waiting(GuardedSqliteConnection):
        def execute(self, sql, *parameters):
            if sql == "begin immediate" and first.in_transaction():
                application.now_s += waited_s
                first.commit()
            return super().execute(sql, *parameters)

    with (
        closing(desk.store.connect(factory=GuardedSqliteConnection)) as first,
        closing(desk.store.connect(factory=Waiting)) as second,
    ):
        first.begin()
        if waited_s > 5:
            with pytest.raises(sqlite3.OperationalError) as raised:
                second.begin()
            assert fault_of(raised.value) is DatabaseErrorKind.CONTENTION
        second.begin()
        assert (second.in_transaction(), len(application.wrote_at)) == (True, 2)
        second.rollback()


def test_nobody_pauses_where_gaps_come_by_themselves_and_a_single_write_never_does(desk, application):
    with closing(desk.store.connect(factory=GuardedSqliteConnection)) as handlers:
        for seconds in [0.5] * 10 + [3]:
            application.now_s += 0.2
            handlers.begin()
            application.now_s += seconds
            handlers.commit()
    desk.connection.begin()
    desk.connection.commit()
    assert application.paused_s == 0


def test_a_gap_ends_although_a_users_test_has_frozen_the_clock(tmp_path, monkeypatch):
    clock, pauses, service = SimpleNamespace(now_s=0.0), [], Service("shop")

    def sleep(seconds):
        pauses.append(seconds)
        if len(pauses) > 10:
            pytest.fail("the gap has no end")

    @service.consumer("stock").handle(Placed)
    def handler(event):
        clock.now_s += 60

    monkeypatch.setattr("bothends.stores.sqlite.connection.time", SimpleNamespace(monotonic=lambda: clock.now_s, sleep=sleep))
    with Harness(service, database=f"sqlite:///{tmp_path}/shop.db") as harness:
        for order in "ab":
            session = harness.session()
            service.outbox.add(session, Placed(order))
            session.commit()
            harness.settle()
    assert clock.now_s == 120
    assert pauses
