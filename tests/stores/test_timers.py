"""Named timers in a caller's transaction, and their firing: once or cancelled, never both."""

import inspect
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial

import psycopg
import pytest
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from bothends import EventNotAwaited, InvalidEvent, MissingKey, NoTransaction, Service, event
from bothends.admin.health import of_outbox
from bothends.admin.outbox_numbers import outbox_status
from bothends.admin.schema import losses
from bothends.admin.trace import trace
from bothends.features.timers.firing import RETRY_S, DueTimerOutboxWriter
from bothends.stores import open_store
from bothends.stores.schema import apply, delete_messages, grants
from bothends.stores.steps import Sql, run
from bothends.stores.timers.timer_rows import BATCH_MAX, has_fired_time
from bothends.testing import context
from bothends.testing.clock import clock_forward
from tests.stores.handles import HeldAsync
from tests.stores.test_outbox_handles import opened  # noqa: F401
from tests.waiting import HANG_S, until

NOW = timedelta(0)
HOUR = timedelta(hours=1)
on_postgresql = pytest.mark.parametrize(
    "bench", [pytest.param("pg15_url", marks=pytest.mark.needs("postgresql"))], indirect=True
)


@event("reminded", key="order", topic="reminders")
@dataclass
class Remind:
    order: str | None


@event("billed", key="order", topic="bills", strict=True)
@dataclass
class Bill:
    order: str


@event("measured", key="order", topic="measures", version=3, codec="avro")
@dataclass
class Measured:
    order: str


class Bench:
    def __init__(self, url, service):
        self.url = url
        self.store = open_store(url)
        self.service = service
        self.connection = self.store.connect()
        self.run(delete_messages(self.store.admin))

    def run(self, steps):
        return run(steps, self.connection)

    def sql(self, text):
        return self.connection.execute(self.store.admin.sql(text)).rows

    @contextmanager
    def transaction(self):
        self.connection.begin()
        yield self.connection.driver
        self.connection.commit()

    def set(self, what, name="t", **options):
        with self.transaction() as tx:
            return self.service.timers.set(tx, what, name=name, **options)

    def cancel(self, name="t"):
        with self.transaction() as tx:
            return self.service.timers.cancel(tx, name)

    def fire(self, after=NOW):
        with self.transaction():
            self.run(clock_forward(self.store, after.total_seconds() + 0.002))
        return self.fire_now()

    def fire_now(self):
        return self.run(self.store.timers.fire())

    def fired(self, column="id"):
        return [value for (value,) in self.sql(f"select {column} from {{s}}.outbox order by seq")]

    def findings(self):
        return {one.kind: one for one in of_outbox("shop", self.run(outbox_status(self.store.admin)))}


@pytest.fixture(params=[pytest.param("pg15_url", marks=pytest.mark.needs("postgresql")), "sqlite_url"])
def bench(request, service):
    made = Bench(request.getfixturevalue(request.param), service)
    with closing(made.connection):
        yield made


@pytest.mark.slow
async def test_each_handle_sets_moves_and_cancels_in_its_transaction(opened, service):  # noqa: F811
    held, _ = opened
    suffix = "_async" if isinstance(held, HeldAsync) else ""

    async def call(method, *arguments, **options):
        await held.execute("insert into business (id) values ('x')")
        answer = getattr(service.timers, method + suffix)(held.tx, *arguments, **options)
        return await answer if inspect.isawaitable(answer) else answer

    assert not (await call("set", Remind("7"), name="t", after=HOUR)).moved
    await held.rollback()
    assert not (await call("set", Remind("7"), name="t", after=HOUR, at_latest=datetime(2100, 1, 1, tzinfo=UTC))).moved
    await held.commit()
    done = await call("set", Remind("7"), name="t", at=datetime(2090, 1, 1, tzinfo=UTC), headers=[("a", b"b")])
    assert (done.moved, done.due_at) == (True, datetime(2090, 1, 1, tzinfo=UTC))
    assert await call("cancel", "t") is True
    await held.rollback()
    assert [await call("cancel", "t"), await call("cancel", "t")] == [True, False]
    await held.commit()


def test_the_last_event_fires_once_and_the_name_is_then_free(bench):
    bench.set(Remind("1"), after=HOUR)
    last = bench.set(Remind("2"), after=2 * HOUR, correlation_id="c", topic="other")
    assert [entry["where"] for entry in bench.run(trace(bench.store.admin, last.id))] == ["timer"]
    assert (bench.fire(HOUR), bench.fire(HOUR), bench.fire(HOUR)) == (0, 1, 0)
    assert bench.sql("select id, topic, key, attributes from {s}.outbox") == [(last.id, "other", b"2", '{"correlationid":"c"}')]
    assert bench.cancel() is False, "a timer has fired and was cancelled"
    again = bench.set(Remind("2"), after=NOW)
    assert (again.moved, bench.fire()) == (False, 1)
    assert len(set(bench.fired())) == 2


def test_a_fired_event_is_the_row_that_add_writes_with_the_time_when_it_was_due(bench):
    options = {"headers": [("tenant", b"\xff")], "subject": "s", "traceparent": f"00-{'1' * 32}-{'2' * 16}-01"}
    with bench.transaction() as tx:
        bench.service.outbox.add(tx, Measured("7"), **options)
    done = bench.set(Measured("7"), after=HOUR, **options)
    bench.fire(3 * HOUR)
    added, fired = bench.sql(
        "select source, type, topic, key, body, content_type, version, attributes, headers, deliver_at from {s}.outbox"
    )
    assert added == fired
    assert [has_fired_time(time.encode()) for time in bench.fired("time")] == [False, True]
    assert round((done.due_at - datetime.fromisoformat(bench.fired("time")[1])) / HOUR) == 3  # the clock has moved it back


@pytest.mark.slow
@pytest.mark.parametrize(
    ("calls", "hours"),
    [
        ([(5, 3)], 3),
        ([(1, 3), (9, None)], 3),
        ([(1, 3), (9, 7)], 3),
        ([(1, 7), (9, 3)], 3),
        ([(1, None), (9, 4)], 4),
        ([(5, 3), (1, None)], 1),
        ([(5, 3), (1, None), (9, None)], 3),
        ([(5, -1), (9, None)], 0),
        ([(-5, None)], 0),
    ],
)
def test_the_earliest_limit_counts_in_the_stores_and_in_a_unit_test(bench, calls, hours):
    for set_timer in (bench.set, partial(context().timers.set, name="t")):
        begin = set_timer(Remind("0"), name="clock", after=NOW).due_at
        for after, latest in calls:
            done = set_timer(Remind("7"), after=after * HOUR, at_latest=latest and latest * HOUR)
        assert round((done.due_at - begin) / HOUR) == hours


def test_a_limit_ends_with_its_timer(bench):
    first = bench.set(Remind("7"), after=HOUR, at_latest=HOUR)
    assert bench.cancel()
    assert bench.set(Remind("7"), after=3 * HOUR).due_at > first.due_at + HOUR


def test_a_time_long_past_means_now(bench):
    now = bench.set(Remind("7"), after=NOW).due_at
    assert bench.set(Remind("7"), at=datetime.min.replace(tzinfo=UTC)).due_at >= now


def test_names_are_any_text_and_belong_to_one_service(bench):
    names = ["a", "A", "a ", "'; --%s :name", "\n\x1b", "😀" * 255]
    assert not any(bench.set(Remind("7"), name, after=HOUR).moved for name in names)
    with bench.transaction() as tx:
        assert Service("other").timers.cancel(tx, "a") is False
        assert not Service("other").timers.set(tx, Remind("7"), name="a", after=HOUR).moved
    assert all(map(bench.cancel, names))


@pytest.mark.parametrize(
    ("options", "error", "said"),
    [
        ({"name": ""}, InvalidEvent, "1 to 255"),
        ({"name": "x" * 256}, InvalidEvent, "not 256"),
        ({"name": 7}, InvalidEvent, "must be a str"),
        ({"name": "a\0"}, InvalidEvent, "NUL"),
        ({"name": "\ud800"}, InvalidEvent, "surrogate"),
        ({"after": None}, InvalidEvent, "either after="),
        ({"at": datetime(2030, 1, 1, tzinfo=UTC)}, InvalidEvent, "not both"),
        ({"after": 5}, InvalidEvent, "after must be a timedelta"),
        ({"after": timedelta.max}, InvalidEvent, "the limit"),
        ({"after": None, "at": HOUR}, InvalidEvent, "at must be a datetime"),
        ({"after": None, "at": datetime.max.replace(tzinfo=UTC)}, InvalidEvent, "beyond the limit"),
        ({"at_latest": datetime.fromisoformat("2030-01-01")}, InvalidEvent, "at_latest has no time zone"),
        ({"delay": HOUR}, TypeError, "write after="),
        ({"id": "mine"}, TypeError, "identified by its name"),
        ({"event": Remind(None)}, MissingKey, "declared key"),
        ({"event": Remind("x" * 1001)}, InvalidEvent, "key has"),
    ],
)
def test_wrong_calls_are_refused_before_any_sql(options, error, said):
    with closing(open_store("sqlite:///:memory:").connect()) as connection, pytest.raises(error, match=said):
        Service("shop").timers.set(connection.driver, **{"event": Remind("7"), "name": "t", "after": HOUR} | options)


def test_both_calls_need_a_transaction(bench):
    with pytest.raises(NoTransaction):
        bench.service.timers.set(bench.connection.driver, Remind("7"), name="t", after=HOUR)
    with pytest.raises(NoTransaction):
        bench.service.timers.cancel(bench.connection.driver, "t")


async def test_a_forgotten_await_is_no_answer_and_no_commit(sqlite_url, service):
    engine = create_async_engine(sqlite_url.replace("sqlite:", "sqlite+aiosqlite:"))
    async with AsyncSession(engine) as session:
        with pytest.raises(TypeError, match=r"await timers\.cancel_async"):
            service.timers.cancel(session, "t")
        with pytest.raises(TypeError, match="not awaited"):
            bool(service.timers.cancel_async(session, "t"))
        with pytest.raises(EventNotAwaited, match=r"timers\.cancel_async"):
            await session.commit()
    await engine.dispose()


@pytest.mark.slow
def test_batches_are_bounded_and_in_the_order_of_due_times(bench):
    count = BATCH_MAX + 20
    begin = datetime(2090, 1, 1, tzinfo=UTC)
    with bench.transaction() as tx:
        ids = [bench.service.timers.set(tx, Remind("7"), name=str(n), at=begin - n * HOUR).id for n in range(count)]
    assert (bench.fire(timedelta(days=36_000)), bench.fire_now()) == (BATCH_MAX, 20)
    assert bench.fired() == ids[::-1]


@pytest.mark.slow
def test_a_batch_of_large_events_ends_at_its_bytes(bench):
    for number in range(12):
        bench.set(b"x" * 850_000, str(number), after=NOW, type="large")
    assert (bench.fire(), bench.fire_now()) == (10, 2)


def test_one_refused_event_stops_no_other_and_health_says_so(bench):
    if bench.store.dialect.has_server:
        refuse = "alter table bothends.outbox add constraint picky check (type <> 'bad')"
        mend = "alter table bothends.outbox drop constraint picky"
    else:
        refuse = (
            "create trigger picky before insert on bothends_outbox when new.type = 'bad' begin select raise(abort, 'no'); end"
        )
        mend = "drop trigger picky"
    for name in ("before", "bad", "after"):
        bench.set({"secret": 1}, name, after=NOW, type=name)
    bench.connection.execute(Sql(refuse, rows=False))
    try:
        assert DueTimerOutboxWriter(bench.store.timers, 4.0).fire_batch(bench.run) == 2
    finally:
        bench.connection.execute(Sql(mend, rows=False))
    assert "refuses the event of 1 timer" in bench.findings()["timers_refused"].what
    assert (bench.fire_now(), bench.fire(timedelta(seconds=RETRY_S))) == (0, 1)
    assert bench.fired("type") == ["before", "after", "bad"]
    assert "timers_refused" not in bench.findings()


def test_health_says_that_nobody_fires(bench):
    bench.set(Remind("7"), after=HOUR)
    assert bench.findings() == {}
    with bench.transaction():
        bench.run(clock_forward(bench.store, 3_601))
    status = bench.run(outbox_status(bench.store.admin))
    assert (status["timers"], status["timers_due"]) == (1, 1)
    assert bench.findings()["timers_overdue"].fix == "start `bothends relay`"
    leases = bench.store.relay.leases
    stuck = bench.run(leases.register(name="stuck", pid=1, host="h", lease_s=3_600, former=None))
    with bench.transaction():
        bench.run(clock_forward(bench.store, 600))
    found = bench.findings()
    bench.run(leases.leave(stuck))
    assert "`timers_not_fired` in the relays' log" in found["timers_overdue"].fix


@pytest.mark.parametrize("version", [0, 10])
def test_going_down_says_that_timers_are_lost(bench, version):
    bench.set(Remind("7"), after=HOUR)
    assert "1 timer" in losses([bench.store], version)[0]


@on_postgresql
@pytest.mark.parametrize(("ending", "fired"), [("commit", 0), ("rollback", 1)])
def test_firing_passes_an_open_cancel_and_follows_its_end(bench, ending, fired):
    bench.set(Remind("7"), after=NOW)
    bench.set(Remind("8"), "other", after=NOW)
    with psycopg.connect(bench.url) as caller:
        assert bench.service.timers.cancel(caller, "t")
        with bench.transaction() as tx:
            tx.execute("set local lock_timeout = 1")
            assert bench.fire_now() == 1
        getattr(caller, ending)()
    assert bench.fire_now() == fired


@on_postgresql
@pytest.mark.parametrize(("ending", "in_time"), [("commit", False), ("rollback", True)])
def test_a_cancel_waits_for_an_open_firing_and_tells_the_truth(bench, ending, in_time):
    bench.set(Remind("7"), after=NOW)
    with psycopg.connect(bench.url) as caller, ThreadPoolExecutor(1) as pool:
        bench.connection.begin()
        assert bench.fire_now() == 1
        cancelling = pool.submit(bench.service.timers.cancel, caller, "t")
        until(lambda: bench.sql(f"select 1 from pg_locks where not granted and pid = {caller.info.backend_pid}"))
        getattr(bench.connection, ending)()
        assert cancelling.result(HANG_S) is in_time
    assert len(bench.fired()) == (not in_time)


@on_postgresql
def test_an_old_snapshot_cannot_cancel_what_has_fired(bench):
    bench.set(Remind("7"), after=NOW)
    with psycopg.connect(bench.url) as caller:
        caller.execute("set transaction isolation level repeatable read; select 1")
        assert bench.fire_now() == 1
        with pytest.raises(psycopg.errors.SerializationFailure):
            bench.service.timers.cancel(caller, "t")
        caller.rollback()
        assert bench.service.timers.cancel(caller, "t") is False


@on_postgresql
def test_a_strict_timer_follows_the_open_transaction_of_its_key_and_others_pass(bench):
    timer = bench.set(Bill("7"), after=NOW)
    other = bench.set(Bill("8"), "other", after=NOW)
    with psycopg.connect(bench.url) as caller:
        added = bench.service.outbox.add(caller, Bill("7"))
        assert bench.fire_now() == 1
    assert bench.fire_now() == 1
    assert bench.fired() == [added, other.id, timer.id]


@pytest.mark.slow
@pytest.mark.parametrize("granted", ["before the migration", "after it"])
def test_a_role_that_may_add_may_set_and_cancel(pg_database, service, granted):
    role = f"role {uuid.uuid4().hex}"
    store = open_store(pg_database)
    apply(store, 10 if granted == "before the migration" else None)
    lines = [one for one in grants("bothends", role, "add").splitlines() if granted == "after it" or ".timers " not in one]
    with psycopg.connect(pg_database, autocommit=True) as db:
        db.execute(f'create role "{role}"; {"".join(lines)}')
        try:
            apply(store)
            with db.transaction():
                db.execute(f'set local role "{role}"')
                assert [service.timers.set(db, Remind("7"), name="t", after=HOUR).moved for _ in range(2)] == [False, True]
                assert service.timers.cancel(db, "t")
        finally:
            db.execute(f'drop owned by "{role}"; drop role "{role}"')


@on_postgresql
def test_a_cancel_that_has_waited_finds_the_timer_that_was_cancelled_and_set_anew(bench):
    bench.set(Remind("7"), after=HOUR)
    with psycopg.connect(bench.url) as caller, ThreadPoolExecutor(1) as pool:
        with bench.transaction() as tx:
            assert bench.service.timers.cancel(tx, "t")
            bench.service.timers.set(tx, Remind("7"), name="t", after=HOUR)
            cancelling = pool.submit(bench.service.timers.cancel, caller, "t")
            until(lambda: bench.sql(f"select 1 from pg_locks where not granted and pid = {caller.info.backend_pid}"))
        assert cancelling.result(HANG_S) is True
    assert bench.fire(HOUR) == 0
