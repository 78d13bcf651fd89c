"""The steps for all consumers of a process leave the same rows as those for one."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from bothends.admin.purge import with_old_rows
from bothends.stores import Store
from bothends.stores.common.hosts import HostSteps
from bothends.stores.inbox_types import BlockedKeyLease, NewInboxEntry
from bothends.stores.rows import ExternalCallPrimaryKey, OrderingKey
from bothends.stores.steps import Steps, drive
from tests.engine.worker.conftest import Desk, pg_store, sqlite_store, store  # noqa: F401
from tests.waiting import HANG_S

CALLS = 1_000


@pytest.fixture
def desk(store: Store) -> Iterator[Desk]:  # noqa: F811
    with closing(Desk(store)) as made:
        yield made.declare(lambda event, ctx: None)


@pytest.fixture(params=["its own", "the default"])
def hosts(request: pytest.FixtureRequest, desk: Desk) -> HostSteps:
    return desk.store.hosts if request.param == "its own" else HostSteps(desk.store)


def sql(desk: Desk, text: str, **params: Any) -> list[tuple[Any, ...]]:
    admin = desk.store.admin
    return desk.connection.execute(admin.sql(text, consumer=desk.config.number, **params, **admin.lease_clock())).rows


def statements(desk: Desk, steps: Steps[None]) -> int:
    sent = list[object]()
    drive(steps, lambda one: (sent.append(one), desk.connection.execute(one))[1])
    return len(sent)


def block(desk: Desk, key: bytes, state: str, due_s: float) -> None:
    sql(
        desk,
        "insert into {s}.blocked_keys (consumer, topic, keyed, key, state, epoch, lease_until, next_at) "
        "values (:consumer, 't', true, :key, :state, 1, {leaseclock}, {in:due_s})",
        key=key,
        state=state,
        due_s=due_s,
    )


def test_only_leases_that_are_still_the_same_are_renewed(desk: Desk, hosts: HostSteps) -> None:
    for key in (b"mine", b"taken", b"other"):
        block(desk, key, "retrying", 0.0)
    leases = [BlockedKeyLease(OrderingKey("t", True, key), "retrying", epoch) for key, epoch in ((b"mine", 1), (b"taken", 0))]
    desk.run(hosts.renew_keys({desk.config.number: leases}, lease_s=9e5))
    renewed = sql(desk, "select key from {s}.blocked_keys where consumer = :consumer and lease_until > {lease:s}", s=9e4)
    assert renewed == [(b"mine",)]


def test_many_calls_are_renewed_with_one_statement(desk: Desk, hosts: HostSteps) -> None:
    own = hosts is desk.store.hosts
    calls = [
        ExternalCallPrimaryKey(desk.config.number, "shop", f'm"{number}', "charge") for number in range(CALLS if own else 5)
    ]
    desk.connection.begin()
    for call in calls:
        desk.run(desk.store.effects.start(call, key="", worker="another" if call is calls[0] else "me", lease_s=1.0))
    desk.connection.commit()
    desk.run(desk.store.effects.complete(calls[1], result=b"1"))
    assert statements(desk, hosts.renew_calls(calls[:-1], worker="me", lease_s=9e5)) == (1 if own else 4)
    renewed = sql(desk, "select message_id from {s}.effects where consumer = :consumer and lease_until > {lease:s}", s=9e4)
    assert {id for (id,) in renewed} == {call.message_id for call in calls[2:-1]}


def test_a_purge_leaves_out_only_inboxes_without_old_rows(desk: Desk) -> None:
    def is_purged() -> bool:
        return bool(desk.run(with_old_rows(desk.store.admin, {desk.consumer.name: 1_000.0}, 500.0)))

    def add(id: str, age_s: float) -> None:
        desk.connection.begin()
        admitted = desk.run(inbox.admit(number, [NewInboxEntry("s", id, b"")], lock_timeout_ms=None, lease_s=HANG_S))
        sql(desk, "update {s}.inbox set changed_at = {ago:age_s} where consumer = :consumer and id = :id", id=id, age_s=age_s)
        desk.run(inbox.check_commit(None, admitted.transaction, last=True))
        desk.connection.commit()

    inbox, number = desk.store.inbox, desk.config.number
    add("old", 9_000.0)
    add("within the grace", 0.0)
    assert not is_purged()
    add("later", 7_000.0)
    assert is_purged()
