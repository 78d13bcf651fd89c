"""The suite for stores catches what it is there for: each store here breaks one promise, and one named test fails on it."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from functools import wraps
from typing import Any

import pytest

from bothends.core.relay_rules import FetchedOutboxPage, OutboxLaneGroupCursor, OutboxRowToHold, RelayCheckpoint, signed
from bothends.stores import Store, open_store
from bothends.stores.connection import Connection
from bothends.stores.postgresql import PostgresqlStore
from bothends.stores.postgresql.relay import PostgresqlRelaySteps
from bothends.stores.postgresql.relay_rows import PostgresqlOutboxReader
from bothends.stores.schema import apply
from bothends.stores.steps import Sql, SqlResult, Steps
from bothends.testing.conformance.bench import StoreConformanceBase
from tests.conftest import fresh_database
from tests.testing.test_stores_conform import OnPostgresql as Suite

pytestmark = pytest.mark.slow

Test = Callable[..., None]


@pytest.fixture(scope="module")
def url(postgresql_url: str) -> Iterator[str]:
    with fresh_database(postgresql_url) as found:
        apply(open_store(found))
        yield found


def caught(test: Test) -> Test:
    """A test of the suite, which must fail here."""

    @wraps(test)
    def fails(*arguments: Any, **fixtures: Any) -> None:
        with pytest.raises((AssertionError, pytest.fail.Exception)):
            test(*arguments, **fixtures)

    return fails


class NumbersAlone(PostgresqlOutboxReader):
    """Goes by the highest number, as a store with one writer may: reads what is above it, deletes what is not."""

    def fetch(self, streams: Sequence[OutboxLaneGroupCursor], *, limit: int) -> Steps[FetchedOutboxPage]:
        nothing_is_late = f"{2**62}:{2**62}:"
        return (yield from super().fetch([s._replace(snapshot=nothing_is_late) for s in streams], limit=limit))

    def settle(
        self, me: int, segments: Sequence[RelayCheckpoint], holds: Sequence[OutboxRowToHold], delays: Sequence[int]
    ) -> Steps[bool]:
        mine = yield from super().settle(me, segments, holds, delays)
        for segment in segments if mine else ():
            yield Sql(
                "delete from bothends.outbox where seq <= :hwm and (:lanes::bigint >> bothends.lane(key, seq)) & 1 = 1",
                {"hwm": segment.hwm, "lanes": signed(segment.lanes)},
                rows=False,
            )
        return mine


class TestNumbersAlone(StoreConformanceBase):
    """With two writers it loses events."""

    dialect = PostgresqlStore.dialect

    @pytest.fixture
    def store(self, url: str) -> Store:
        store = PostgresqlStore(url)
        store.relay = PostgresqlRelaySteps(store.admin)
        store.relay.rows = NumbersAlone(store.admin)
        return store

    test_late = caught(Suite.test_a_transaction_that_commits_late_is_published)
    test_late_and_replaced = caught(Suite.test_a_late_transaction_is_found_by_the_next_relay_too)
    test_large_and_late = caught(Suite.test_a_large_late_transaction_comes_before_later_events_of_its_key)
    test_random = caught(Suite.test_random_interleavings_lose_repeat_and_reorder_nothing)
    test_one_writer = Suite.test_a_relay_reads_its_own_lanes_alone
    """With one writer nothing is wrong with it."""


class Misspoken:
    """A store whose connections say something else than its step functions do, wherever ``said`` stands."""

    def __init__(self, store: Store, said: str, instead: str) -> None:
        self._store, self._said, self._instead = store, re.compile(said, re.DOTALL), instead
        self.changed = 0

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    def connect(self, **options: Any) -> MisspokenConnection:
        return MisspokenConnection(self, self._store.connect(**options))

    def change(self, statement: Sql) -> Sql:
        text, changed = self._said.subn(self._instead, statement.text)
        self.changed += changed
        return statement._replace(text=text)


class MisspokenConnection:
    def __init__(self, store: Misspoken, connection: Connection) -> None:
        self._store, self._connection = store, connection

    def __getattr__(self, name: str) -> Any:
        return getattr(self._connection, name)

    def execute(self, statement: Sql) -> SqlResult:
        return self._connection.execute(self._store.change(statement))


PROMISES: dict[str, tuple[Test, str, str]] = {
    "a lease that fences nothing": (
        Suite.test_a_relay_that_was_taken_for_dead_changes_nothing,
        r"select id from \S+relays where id = :me for key share",
        "select :me::bigint as id",
    ),
    "a lease that is looked at and then forgotten": (Suite.test_a_step_of_a_relay_waits_for_its_takeover, " for key share", ""),
    "a lease that never ends": (Suite.test_a_lease_that_is_over_frees_its_lanes, r"lease_until < clock_timestamp\(\)", "false"),
    "lanes that two relays have": (
        Suite.test_a_lane_has_one_relay,
        "where relay is null order by lane|and l.relay is null",
        "",
    ),
    "space that is freed too early": (
        Suite.test_space_is_freed_when_all_of_it_is_published,
        r"with c as materialized .*, true\)",
        "select true",
    ),
    "a held event that is overlooked": (
        Suite.test_later_events_of_a_held_key_are_recognised,
        "not h.passed limit 1",
        "h.state = 'retrying' limit 1",
    ),
    "a held event whose delay is overlooked": (
        Suite.test_a_refused_event_is_due_after_its_delay,
        r"h.next_at <= \(select clock_timestamp\(\)\)",
        "h.next_at is not null",
    ),
    "a delayed event that is lost on its way": (
        Suite.test_a_delayed_event_of_a_held_key_gets_behind_it,
        r"join \S+delayed o on o.seq = holds.seq",
        r"\g<0> and false",
    ),
    "a message that is new to every worker": (
        Suite.test_a_message_is_fresh_once,
        "transaction, sources, ids,",
        "transaction, null::text[], null::text[],",
    ),
    "a start marker that is not looked at": (
        Suite.test_a_worker_whose_marker_is_gone_commits_nothing,
        "inbox_commit_check[(]:run",
        "inbox_commit_check(null",
    ),
    "a lease on a key that fences nothing": (
        Suite.test_an_expired_lease_is_taken_over_and_fences_its_former_holder,
        "and epoch = :epoch for update",
        "for update",
    ),
    "a lease on a key that its former holder ends": (
        Suite.test_a_former_lease_changes_nothing,
        "(set lease_until = null where .*) and epoch = :epoch",
        r"\1",
    ),
    "a key that is freed under a message": (
        Suite.test_a_key_is_not_freed_while_a_message_gets_behind_it,
        "and epoch = :epoch for update",
        "and epoch = :epoch",
    ),
    "an inbox that forgets what still waits": (
        Suite.test_processed_messages_go_and_others_stay,
        "and state = 'p' and changed_at <",
        "and changed_at <",
    ),
    "an effect that is forgotten": (
        Suite.test_an_effect_begins_once,
        "on conflict do nothing returning runs",
        "on conflict (consumer, message_id, source, name) do update set state = 'in_progress' returning effects.runs",
    ),
    "an effect that two workers take over": (
        Suite.test_one_worker_takes_an_open_effect_over,
        "and runs = :runs and state <> 'completed'",
        "",
    ),
    "a late failure that counts": (
        Suite.test_a_late_failure_does_not_touch_a_later_run,
        "and runs = :runs and state = 'in_progress'$",
        "",
    ),
}


class TestOnePromiseBroken(StoreConformanceBase):
    @pytest.fixture(params=PROMISES)
    def broken(self, request: pytest.FixtureRequest) -> str:
        return str(request.param)

    @pytest.fixture
    def store(self, url: str, broken: str) -> Misspoken:
        _, said, instead = PROMISES[broken]
        return Misspoken(open_store(url), said, instead)

    def test_a_store_that_breaks_a_promise_fails_the_test_of_that_promise(
        self, broken: str, store: Misspoken, request: pytest.FixtureRequest
    ) -> None:
        test = PROMISES[broken][0]
        suite = Suite()
        names = test.__code__.co_varnames[1 : test.__code__.co_argcount]
        fixtures = {name: request.getfixturevalue(name) for name in names}
        caught(test)(suite, **fixtures)
        assert store.changed, "the store says it in other words now: change the expression"
