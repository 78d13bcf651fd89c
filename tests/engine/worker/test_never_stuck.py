"""One odd message or handler neither stops a consumer nor passes for handled."""

from __future__ import annotations

import functools
import json
import sqlite3
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest
from msgspec.structs import replace

from bothends import ForeignJson, event
from bothends.brokers import open_broker
from bothends.brokers.contract import Broker
from bothends.engine.worker.in_flight import InFlightTracker
from bothends.stores.inbox_types import BlockedKeyLease
from bothends.stores.rows import OrderingKey
from tests.engine.worker.conftest import TOPIC, Desk, Placed
from tests.engine.worker.test_sessions import deliver_async
from tests.engine.worker.test_wrapped_errors import POSTGRESQL
from tests.engine.worker.working import Run, fast_time, publish, working
from tests.waiting import until

SQLITE = pytest.mark.parametrize("store", ["sqlite"], indirect=True)


@pytest.fixture
def broker() -> Iterator[Broker]:
    made = open_broker(f"memory://{uuid.uuid4().hex}")
    made.create_topic(TOPIC, 1)
    yield made
    made.close()


@SQLITE
@fast_time
def test_a_slow_handler_may_be_a_partial(desk: Desk, broker: Broker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bothends.engine.worker.slot._HOLDS_S", 0.0)
    desk.declare(functools.partial(lambda at, placed, ctx: at.note(ctx), desk), batch_max=1)
    publish(broker, desk, [("1", "a"), ("2", "b")])
    with working(desk, broker):
        until(lambda: desk.effects() == ["1", "2"])


@SQLITE
@fast_time
def test_a_worker_ends_when_one_of_its_threads_breaks(desk: Desk, broker: Broker) -> None:
    desk.declare(lambda placed: None)
    publish(broker, desk, [("1", "a")])
    run = Run(desk, broker, observe=lambda _: 1 / 0)
    until(run.failed)
    with pytest.raises(ZeroDivisionError):
        run.stop()


@SQLITE
@pytest.mark.parametrize("rule", ["key", "version", "id"])
@pytest.mark.parametrize(("value", "outcome"), [(2, "processed"), ([2], "dead")])
def test_a_rule_may_return_what_it_finds_in_the_body(desk: Desk, rule: str, value: object, outcome: str) -> None:
    rules: dict[str, Any] = {"id": "order", rule: lambda message: json.loads(message.body)["n"]}
    desk.declare(lambda placed: None, format=ForeignJson(type="order.placed", **rules))
    bare = replace(desk.record("1", body=json.dumps({"order": "a", "n": value}).encode()), headers=())
    assert desk.deliver(bare) == [outcome]


@SQLITE
@pytest.mark.parametrize("is_async", [False, True])
async def test_a_generator_behind_a_decorator_is_not_taken_for_handled(desk: Desk, is_async: bool) -> None:
    def generator(placed: Placed) -> Any:
        yield

    async def asynchronous(placed: Placed) -> Any:
        yield

    async def decorated(placed: Placed) -> Any:
        return asynchronous(placed)

    desk.declare(decorated if is_async else functools.wraps(generator)(lambda placed: generator(placed)))
    assert (await deliver_async(desk, desk.record("1")) if is_async else desk.deliver(desk.record("1"))) == ["parked"]
    assert "yield" in desk.rows("error", "parked")[0][0]


def test_another_database_that_is_down_is_no_outage_of_the_consumers(desk: Desk) -> None:
    def handler(placed: Placed, ctx: Any) -> None:
        if placed.order == "bad":
            ctx.once("copy", lambda key: sqlite3.connect("/no/such/folder.db"), result=int, if_unknown="repeat")

    desk.declare(handler, effects=True)
    assert desk.deliver(desk.record("1", "bad"), desk.record("2", "good")) == ["parked", "processed"]


@POSTGRESQL
@pytest.mark.parametrize(
    "statement",
    [
        "set local temp_file_limit = 0; set local work_mem = 64; select * from generate_series(1, 50000) order by 1 desc",
        "do $$ begin raise sqlstate '08001'; end $$",  # as postgres_fdw and dblink do if the other server is down
    ],
    ids=["temp_file_limit", "foreign server"],
)
def test_a_statement_that_always_fails_is_no_outage(desk: Desk, statement: str) -> None:
    desk.declare(lambda placed, ctx: ctx.connection.execute(statement if placed.order == "bad" else "select 1"))
    assert desk.deliver(desk.record("1", "bad"), desk.record("2", "good")) == ["parked", "processed"]


@SQLITE
def test_unread_rows_of_a_failed_run_lock_nothing(desk: Desk) -> None:
    def handler(placed: Placed, ctx: Any) -> None:
        rows = ctx.connection.execute("insert into log (id) values ('1'), ('2'), ('3') returning id")
        if placed.order == "bad":
            raise ValueError(rows.fetchone())  # the traceback keeps the cursor alive

    desk.declare(handler)
    assert desk.deliver(desk.record("1", "bad"), desk.record("2")) == ["parked", "processed"]


@SQLITE
def test_unread_rows_of_reading_lock_nothing(desk: Desk) -> None:
    def handler(placed: Placed, ctx: Any) -> None:
        with ctx.reading() as db:
            rows = db.execute("select * from sqlite_schema")
            rows.fetchone()
        desk.sql("insert into log (id) values ('another writer') returning id")
        ctx.once("charge", len, result=int)

    desk.declare(handler, effects=True)
    assert desk.deliver(desk.record("1")) == ["processed"]


@SQLITE
@fast_time
def test_a_newer_event_runs_when_the_old_release_has_left(desk: Desk, broker: Broker) -> None:
    """The old release parks it after the new one has started."""

    @event("order.placed", version=3, oldest=True, key="order", topic=TOPIC)
    @dataclass(frozen=True)
    class Newer:
        order: str

    old = desk.declare(lambda placed: None).consumer
    new = desk.declare(lambda placed, ctx: desk.note(ctx), event=Newer).consumer
    desk.consumer = old
    leaving = Run(desk, broker)
    desk.consumer = new
    with working(desk, broker):
        desk.consumer = old
        assert desk.deliver(desk.record("1", version=3)) == ["parked"]
        leaving.stop()
        until(lambda: desk.effects() == ["1"])


def test_the_end_of_an_old_lease_leaves_the_keys_new_lease_to_be_renewed() -> None:
    in_flight, key = InFlightTracker(1, 10), OrderingKey(TOPIC, True, b"a")
    old, new = BlockedKeyLease(key, "retrying", 1), BlockedKeyLease(key, "retrying", 2)
    in_flight.mark_checked(0)
    in_flight.take_in_key(old)
    work = in_flight.hand_out(0, 10, 0.0)
    in_flight.take_in_key(new)
    in_flight.settle(work, [], 0.0)
    assert in_flight.leases() == (new,)
