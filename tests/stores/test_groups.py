"""Groups in a database, step by step: members that overlap, freeze between two statements, or come back."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, TypeVar

import pytest

from bothends.stores import Store, open_store
from bothends.stores.groups import BrokerTopicInfo, GroupMemberLoad, GroupPartitionOffset, MemberPartitions
from bothends.stores.steps import Sql, Steps, run
from tests.waiting import HANG_S

T = TypeVar("T")
LOG = BrokerTopicInfo("orders", "log-1", 2)
LEASE_S = 1_000.0


class Member:
    """One process: a name, a token, and a connection of its own."""

    def __init__(self, store: Store, group: str, name: str) -> None:
        self.rows, self.group, self.name, self.token = store.groups, group, name, f"{name}'s token"
        self.load = GroupMemberLoad.FREE
        self.connection = store.connect_groups()
        if store.dialect.name == "postgresql":
            self.connection.execute(Sql(f"set lock_timeout = '{HANG_S}s'", rows=False))

    def do(self, steps: Steps[T]) -> T:
        return run(steps, self.connection)

    def beating(self) -> Steps[MemberPartitions | None]:
        return self.rows.beat(self.group, self.name, self.token, [LOG], ["orders"], lease_s=LEASE_S, load=self.load)

    def begin(self, steps: Steps[Any], statements: int) -> Sql:
        """Runs the first statements, and freezes before the next one, which is returned."""
        statement = next(steps)
        for _ in range(statements):
            statement = steps.send(self.connection.execute(statement))
        return statement

    def join(self) -> None:
        self.do(self.rows.join(self.group, self.name, self.token, ["orders"]))

    def beat(self) -> list[GroupPartitionOffset]:
        share = self.do(self.beating())
        assert share is not None
        return share.mine

    def ages(self) -> None:
        """Its lease is over, by the clock that all members share."""
        members = self.rows._texts.table("group_members")
        self.do(_one(Sql(f"update {members} set seen = seen - {LEASE_S + 1} where token = :token", {"token": self.token})))


def _one(statement: Sql) -> Steps[None]:
    yield statement


@pytest.fixture(params=[pytest.param("pg15_url", marks=pytest.mark.needs("postgresql")), "sqlite_url"])
def store(request: pytest.FixtureRequest) -> Store:
    return open_store(request.getfixturevalue(request.param))


@pytest.fixture
def pair(store: Store, request: pytest.FixtureRequest) -> Iterator[tuple[Member, Member]]:
    """Two members of a group that begins at offset 5 of both partitions."""
    group = request.node.name
    members = Member(store, group, "a"), Member(store, group, "b")
    members[0].do(store.groups.begin(group, "orders", LOG.log, {0: 5, 1: 5}))
    yield members
    for member in members:
        member.connection.close()


def test_two_members_never_take_one_partition(pair: tuple[Member, Member]) -> None:
    """Both have seen that it is free."""
    first, second = pair
    first.join()
    second.join()
    steps = first.beating()
    taking = first.begin(steps, 3)
    (taken,) = second.beat()
    with pytest.raises(StopIteration) as done:
        steps.send(first.connection.execute(taking))
    assert done.value.value.mine == []
    assert second.beat() == [taken]
    assert [one.number for one in first.beat()] == [1 - taken.number]


@pytest.mark.slow
@pytest.mark.parametrize("statements", [1, 2, 3])
def test_a_member_that_freezes_holds_nothing_that_others_need(pair: tuple[Member, Member], statements: int) -> None:
    frozen, other = pair
    frozen.join()
    frozen.begin(frozen.beating(), statements)
    frozen.ages()
    other.join()
    mine = other.beat()
    assert [one.number for one in mine] == [0, 1]
    assert len(other.do(other.rows.store(other.group, [one._replace(position=9) for one in mine]))) == 2
    other.do(other.rows.leave(other.group, other.token))


def test_who_was_taken_for_dead_stores_nothing_and_begins_at_the_stored_position(pair: tuple[Member, Member]) -> None:
    frozen, other = pair
    frozen.join()
    old = frozen.beat()
    frozen.ages()
    other.join()
    new = other.beat()
    assert [one.epoch for one in new] == [one.epoch + 1 for one in old]
    other.do(other.rows.store(other.group, [one._replace(position=40) for one in new]))
    assert frozen.do(frozen.rows.store(frozen.group, [one._replace(position=100) for one in old])) == []
    other.do(other.rows.leave(other.group, other.token))
    assert [(one.position, one.epoch) for one in frozen.beat()] == [(40, new[0].epoch + 1)] * 2


def test_positions_move_forward_only_unless_an_operator_sets_them(pair: tuple[Member, Member]) -> None:
    member, _ = pair
    member.join()
    mine = member.beat()
    for position in (30, 20):
        member.do(member.rows.store(member.group, [one._replace(position=position) for one in mine]))
    assert {one.position for one in member.do(member.rows.positions(member.group))} == {30}
    setting = (member.group, "orders", LOG.log, 0, 7)
    assert member.do(member.rows.set_position(*setting, lease_s=LEASE_S)) is False
    member.ages()
    assert member.do(member.rows.set_position(*setting, lease_s=LEASE_S)) is True
    assert member.do(member.rows.store(member.group, [mine[0]._replace(position=50)])) == [], "it has to begin there"
    assert [one.position for one in member.beat()] == [7, 30]


@pytest.mark.slow
def test_a_member_that_has_stepped_aside_is_still_a_member(pair: tuple[Member, Member]) -> None:
    """Earlier releases decide anew only when the tokens change, so stepping aside and coming back must both change them."""

    def tokens() -> frozenset[str]:
        share = other.do(other.beating())
        assert share is not None
        renewal = other.do(other.rows.renew([other.group], [other.token], lease_s=LEASE_S))
        assert renewal.digests[other.token]._replace(epochs=0, taken=0) == share.digest._replace(epochs=0, taken=0)
        return share.digest.members

    aside, other = pair
    aside.join()
    before = tokens()
    aside.load = GroupMemberLoad.ASIDE
    assert aside.beat() == []
    assert tokens() != before
    assert len(other.beat()) == 2
    other.ages()
    assert other.do(other.rows.forget(other.group, lease_s=LEASE_S)) is False
    aside.load = GroupMemberLoad.BUSY
    assert len(aside.beat()) == 2
    assert tokens() == before


def test_a_name_that_is_taken_over_has_its_partitions_at_once(pair: tuple[Member, Member]) -> None:
    """A worker that is killed and started again does not wait for its own lease."""
    killed, _ = pair
    killed.join()
    assert len(killed.beat()) == 2
    token, killed.token = killed.token, "the next process"
    killed.join()
    assert [one.epoch for one in killed.beat()] == [2, 2]
    killed.token = token
    assert killed.do(killed.beating()) is None
