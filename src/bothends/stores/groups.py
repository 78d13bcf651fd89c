"""Keeps consumer groups in the consumer's own database, for brokers that keep none: which member reads which partition, and
from which position.

Each step function changes rows by one guarded statement, and no transaction spans two of them. So a member that freezes
between two statements holds no lock that others wait for. If rows have changed since they were read, the statement changes
nothing, and the member decides again at its next heartbeat.
"""

import copy
import enum
import json
import zlib
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import lru_cache
from importlib.resources import files
from typing import Any, NamedTuple, Self

from bothends.core.partition_shares import share
from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Sql, Steps

_COLUMNS = ("in_group", "in_log", "in_number", "at_epoch", "to_position")
_ROWS = "{rows:v in_group text, in_log text, in_number int, at_epoch bigint, to_position bigint}"
_SAME = "p.group_name = v.in_group and p.log = v.in_log and p.number = v.in_number"
_LOCKED = (
    f"(select v.* from {{s}}.group_positions as p join {_ROWS} on {_SAME} "
    "where {patience} order by p.group_name, p.log, p.number {lock}) as v"
)
"""SQL that locks the given positions in a fixed order. Otherwise two members that change the same rows at once could
deadlock."""
_FORGOTTEN_S = 3_600
"""Members that were silent for this many seconds are deleted. They lost their partitions much earlier, when their lease
ended."""
_LIVE = "abs({seconds} - seen) <= :lease_s"
"""The condition for a live member. A time in the future means that the clock was set back; such a member counts as dead too."""
_DESERTED = f"not exists (select 1 from {{s}}.group_members where group_name = :group_name and {_LIVE})"
_MEMBER = (
    "insert into {s}.group_members as m (group_name, name, token, topics, seen) "
    "select :group_name, :name, :token, :topics, {seconds} where {patience}"
)
_REPLACED = "token = excluded.token, topics = excluded.topics, seen = excluded.seen"
RENEW = """update {s}.group_members set seen = {seconds} where group_name {text:groups} and token in (
        select token from {s}.group_members where group_name {text:groups} and token {text:tokens} {skip})
    returning 'renewed', group_name, token, 0, 0, 0"""
_BUSY = "!busy"
"""A pseudo-topic that ends the topic list of a busy member. No topic has this name."""
DIGESTS = f"""select 'live', group_name, token, case when topics like '%"{_BUSY}"]' then 1 else 0 end, 0, 0
    from {{s}}.group_members where group_name {{text:groups}} and {_LIVE}
    union all select 'positions', group_name, '', count(*), sum(epoch), count(nullif(member, ''))
    from {{s}}.group_positions where group_name {{text:groups}} group by group_name
    union all select 'server', '', {{server}}, 0, 0, 0"""


class GroupMemberLoad(enum.Enum):
    """Whether a consumer group member can take more work. ``engine/worker/load_reporter.py`` decides that."""

    FREE = enum.auto()
    BUSY = enum.auto()
    """The member reads its share of the partitions, but other members do not give up theirs for it."""
    BLOCKED = enum.auto()
    """The member is busy, and messages wait behind its long runs. It gives up all partitions if other members are free."""
    ASIDE = enum.auto()
    """The member is blocked, and has given up its partitions. It is still a member, but its row lists no topic."""

    def token(self, own: str) -> str:
        """Returns the token to store in the member's row under this load. When the token changes, the other members rebalance
        the partitions, as after a join."""
        return f"{own}-aside" if self is GroupMemberLoad.ASIDE else own


class BrokerTopicInfo(NamedTuple):
    """A topic's name, id and number of partitions, as the broker has them now."""

    topic: str
    log: str
    """The topic's id. It changes if the topic is deleted and created again."""
    partitions: int


class GroupPartitionOffset(NamedTuple):
    """A consumer group's position in one partition of a topic, whose id is ``log``."""

    log: str
    number: int
    epoch: int
    """Grows each time that the partition is taken, and when an operator moves the position."""
    position: int


class GroupStateDigest(NamedTuple):
    """A summary of a consumer group's members and partition assignments. When it changes, a member may have to rebalance."""

    members: frozenset[str]
    """The tokens of the live members."""
    partitions: int = 0
    epochs: int = 0
    """The sum of the partitions' epochs, which grows whenever a partition is taken."""
    taken: int = 0
    """The number of partitions that are assigned to a member. It falls when one is given up."""
    busy: int = 0
    """The number of live members that are busy."""


class GroupLeaseRenewal(NamedTuple):
    """The result of renewing the leases of several consumer group members."""

    digests: dict[str, GroupStateDigest]
    """By the token of each member whose lease was renewed, the digest of its group."""
    server: str | None
    """The database server's identity, as from ``SessionSteps.server``; None if the statement cannot determine it."""


class MemberPartitions(NamedTuple):
    """The partitions that are assigned to a consumer group member, as of its last heartbeat."""

    mine: list[GroupPartitionOffset]
    surplus: list[tuple[str, int]]
    """Partitions (log, number) among ``mine`` that the member should give up to other members."""
    wanting: bool
    """True while other members still have partitions that this member should get."""
    missing: list[BrokerTopicInfo]
    """Topics in which the group has partitions without a position. Call ``begin`` for them, then ``beat`` again."""
    digest: GroupStateDigest
    """The digest of the rows from which this assignment was computed."""
    others_are_free: bool
    """Whether each of the member's topics is also read by another member that is not busy."""


class GroupRows:
    """Step functions that keep consumer group membership, partition assignments and positions in the database. They are the
    same for all stores."""

    _server = "null"
    """The SQL for ``GroupLeaseRenewal.server``."""
    _patience = _impatience = "true"
    """SQL conditions that are always true, and as a side effect set how long their statement waits for a row lock."""

    def __init__(self, texts: SqlBuilder) -> None:
        self._texts = texts

    def impatient(self) -> Self:
        """Returns a copy of these step functions whose statements soon fail with ``DatabaseErrorKind.CONTENTION`` instead of
        waiting for a row lock. It is for a connection that serves many groups."""
        other = copy.copy(self)
        other._patience = self._impatience
        return other

    def _sql(self, text: str, rows: Iterable[GroupPartitionOffset] = (), **parameters: Any) -> Sql:
        return self._sql_for(text, [(parameters["group_name"], position) for position in rows], **parameters)

    def _sql_for(self, text: str, rows: Iterable[tuple[str, GroupPartitionOffset]], **parameters: Any) -> Sql:
        values = json.dumps([dict(zip(_COLUMNS, (group, *position), strict=True)) for group, position in sorted(rows)])
        text = text.replace("{patience}", self._patience).replace("{server}", self._server)
        return self._texts.sql(text, **parameters, v=values, **self._texts.lease_clock())

    def join(self, group: str, name: str, token: str, topics: Sequence[str]) -> Steps[None]:
        """Adds the process ``token`` to a consumer group as the member ``name``. If another process had that name, its
        partitions are free at once."""
        yield self._sql(
            "delete from {s}.group_members where group_name = :group_name and name in (select name from {s}.group_members "
            f"where group_name = :group_name and abs({{seconds}} - seen) > {_FORGOTTEN_S} {{skip}})",
            group_name=group,
        )
        yield self._sql(
            _MEMBER + self._texts.on_conflict("group_name, name", _REPLACED),
            group_name=group,
            name=name,
            token=token,
            topics=json.dumps(sorted(topics)),
        )

    def renew(self, groups: Collection[str], tokens: Collection[str], *, lease_s: float) -> Steps[GroupLeaseRenewal]:
        """Renews the leases of many consumer group members, and returns their groups' digests. Leaves out members whose row is
        locked or deleted, or has another token by now."""
        values = self._texts.values
        rows = yield from self._renew(groups=values(groups), tokens=values(tokens), lease_s=lease_s)
        live: dict[str, set[str]] = defaultdict(set)
        busy: dict[str, int] = defaultdict(int)
        sums: dict[str, tuple[int, int, int]] = {}
        server = None
        for kind, group, token, *numbers in rows:
            if kind == "server":
                server = token
            elif kind == "positions":
                sums[group] = int(numbers[0]), int(numbers[1]), int(numbers[2])
            else:
                live[group].add(token)
                busy[group] += int(numbers[0])
        renewed = [(group, token) for kind, group, token, *_ in rows if kind == "renewed"]
        return GroupLeaseRenewal(
            {
                token: GroupStateDigest(frozenset(live[group]), *sums.get(group, (0, 0, 0)), busy[group])
                for group, token in renewed
            },
            server,
        )

    def _renew(self, **parameters: Any) -> Steps[list[tuple[Any, ...]]]:
        renewed = yield self._sql(RENEW, **parameters)
        return renewed.rows + (yield self._sql(DIGESTS, **parameters)).rows

    def beat(
        self,
        group: str,
        name: str,
        token: str,
        logs: Sequence[BrokerTopicInfo],
        topics: Sequence[str],
        *,
        lease_s: float,
        load: GroupMemberLoad = GroupMemberLoad.FREE,
    ) -> Steps[MemberPartitions | None]:
        """Sends a consumer group member's heartbeat: renews its lease, takes the free partitions that it should get, and
        returns its assignment. Returns None if another process has taken the name. ``logs`` are those of the member's
        ``topics`` that exist."""
        listed = ([] if load is GroupMemberLoad.ASIDE else sorted(topics)) + ([] if load is GroupMemberLoad.FREE else [_BUSY])
        renewed = yield self._sql(
            _MEMBER + self._texts.on_conflict("group_name, name", f"{_REPLACED} where m.token in (:own, :aside)"),
            group_name=group,
            name=name,
            token=load.token(token),
            topics=json.dumps(listed),
            own=token,
            aside=GroupMemberLoad.ASIDE.token(token),
        )
        if not renewed.count:
            return None
        query = f"select name, token, topics from {{s}}.group_members where group_name = :group_name and {_LIVE}"
        live = yield self._sql(query, group_name=group, lease_s=lease_s)
        readers = {member: (member_token, json.loads(member_topics)) for member, member_token, member_topics in live.rows}
        readers[name] = (load.token(token), listed)
        free = [
            member_topics for member, (_, member_topics) in readers.items() if member != name and _BUSY not in member_topics
        ]
        others_are_free = all(any(topic in member_topics for member_topics in free) for topic in topics)
        steps_aside = load is GroupMemberLoad.ASIDE or (load is GroupMemberLoad.BLOCKED and others_are_free)
        names = {member_token: member for member, (member_token, _) in readers.items()}
        result = yield self._sql(
            "select log, number, epoch, position, member from {s}.group_positions where group_name = :group_name",
            group_name=group,
        )
        owners: dict[str, dict[int, str]] = {}
        known: dict[str, dict[int, GroupPartitionOffset]] = {}
        for *position, owner in result.rows:
            stored = GroupPartitionOffset(*position)
            known.setdefault(stored.log, {})[stored.number] = stored
            if owner in names:
                owners.setdefault(stored.log, {})[stored.number] = names[owner]
        taking: list[GroupPartitionOffset] = []
        surplus: list[tuple[str, int]] = []
        wanting = False
        missing = [log for log in logs if len(known.get(log.log, ())) < log.partitions]
        positioned = [log for log in logs if log not in missing]
        for topic, log, partitions in () if steps_aside else positioned:
            topic_readers = sorted(member for member, (_, member_topics) in readers.items() if topic in member_topics)
            due = share(partitions, owners.get(log, {}), topic_readers, name, zlib.crc32(topic.encode()))
            taking += [known[log][number] for number in due.take]
            surplus += [(log, number) for number in due.give_up]
            wanting = wanting or due.wanting
        mine = [
            known[log][number] for _, log, _ in positioned for number, member in owners.get(log, {}).items() if member == name
        ]
        if steps_aside:
            surplus = [(partition.log, partition.number) for partition in mine]
        if taking:
            mine += yield from self._take(group, token, taking)
        epochs = sum(row[2] for row in result.rows)
        taken = sum(bool(row[4]) for row in result.rows)
        digest = GroupStateDigest(
            frozenset(names),
            len(result.rows),
            epochs,
            taken,
            sum(_BUSY in member_topics for _, member_topics in readers.values()),
        )
        return MemberPartitions(sorted(mine), surplus, wanting, missing, digest, others_are_free)

    def _take(self, group: str, token: str, taking: Sequence[GroupPartitionOffset]) -> Steps[list[GroupPartitionOffset]]:
        """Takes partitions, except those that another member has taken since they were read."""
        taken = yield self._sql(
            f"update {{s}}.group_positions as p set member = :token, epoch = p.epoch + 1 from {_LOCKED} "
            f"where {_SAME} and p.epoch = v.at_epoch returning log, number, epoch, position",
            taking,
            group_name=group,
            token=token,
        )
        return [GroupPartitionOffset(*row) for row in taken.rows]

    def begin(self, group: str, topic: str, log: str, positions: Mapping[int, int]) -> Steps[None]:
        """Stores a consumer group's starting positions for those partitions of a topic that have none."""
        yield self._sql(
            "insert into {s}.group_positions (group_name, log, number, topic, position) "
            f"select :group_name, v.in_log, v.in_number, :topic, v.to_position from {_ROWS} where {{patience}} "
            "order by v.in_number" + self._texts.on_conflict("group_name, log, number"),
            [GroupPartitionOffset(log, number, 0, position) for number, position in positions.items()],
            group_name=group,
            topic=topic,
        )

    def store(self, group: str, positions: Sequence[GroupPartitionOffset]) -> Steps[list[tuple[str, int]]]:
        """Commits a consumer group's positions; they only move forward. Returns the partitions (log, number) that no other
        member has taken meanwhile."""
        stored = yield from self.store_all([(group, position) for position in positions])
        return [(log, number) for _, log, number, _ in stored]

    def store_all(
        self, positions: Sequence[tuple[str, GroupPartitionOffset]], server: str | None = None
    ) -> Steps[list[tuple[str, str, int, int]]]:
        """Commits the positions of many consumer groups, like ``store``, and returns (group, log, number, epoch) of those
        stored. If ``server`` is given, stores nothing unless the database still runs on that server: behind a pooler, a
        connection outlasts a failover."""
        stored = yield self._sql_for(
            "update {s}.group_positions as p "
            f"set position = case when v.to_position > p.position then v.to_position else p.position end from {_LOCKED} "
            f"where {_SAME} and p.epoch = v.at_epoch and coalesce({{server}} = :server, true) "
            "returning group_name, log, number, epoch",
            positions,
            server=server,
        )
        return [(group, log, number, epoch) for group, log, number, epoch in stored.rows]

    def give_up(self, group: str, token: str, partitions: Iterable[tuple[str, int]]) -> Steps[None]:
        """Releases these partitions (log, number), if the consumer group member ``token`` still owns them."""
        yield self._sql(
            f"update {{s}}.group_positions as p set member = '' from {_LOCKED} where {_SAME} and p.member = :token",
            [GroupPartitionOffset(log, number, 0, 0) for log, number in partitions],
            group_name=group,
            token=token,
        )

    def leave(self, group: str, token: str) -> Steps[None]:
        """Ends the membership, which frees the member's partitions."""
        query = "delete from {s}.group_members where group_name = :group_name and token = :token and {patience}"
        yield self._sql(query, group_name=group, token=token)

    def positions(self, group: str) -> Steps[list[GroupPartitionOffset]]:
        result = yield self._sql(
            "select log, number, epoch, position from {s}.group_positions where group_name = :group_name order by log, number",
            group_name=group,
        )
        return [GroupPartitionOffset(*row) for row in result.rows]

    def has_read(self, group: str, topic: str) -> Steps[bool]:
        """Returns whether the group has a position in this topic, or in a deleted one of the same name."""
        query = "select count(*) from {s}.group_positions where group_name = :group_name and topic = :topic"
        result = yield self._sql(query, group_name=group, topic=topic)
        return bool(result.rows[0][0])

    def set_position(self, group: str, topic: str, log: str, number: int, position: int, *, lease_s: float) -> Steps[bool]:
        """Sets a consumer group's position in one partition, even backwards. Returns False, and changes nothing, if the group
        has a live member."""
        done = yield self._sql(
            "insert into {s}.group_positions as p (group_name, log, number, topic, position) "
            f"select :group_name, v.in_log, v.in_number, :topic, v.to_position from {_ROWS} "
            f"where {_DESERTED} and {{patience}}"
            + self._texts.on_conflict("group_name, log, number", "position = excluded.position, epoch = p.epoch + 1"),
            [GroupPartitionOffset(log, number, 0, position)],
            group_name=group,
            topic=topic,
            lease_s=lease_s,
        )
        return bool(done.count)

    def forget(self, group: str, *, lease_s: float) -> Steps[bool]:
        """Deletes the group's positions. Returns False, and changes nothing, if it has a live member."""
        query = f"delete from {{s}}.group_positions where group_name = :group_name and {_DESERTED} and {{patience}}"
        yield self._sql(query, group_name=group, lease_s=lease_s)
        return (yield from self.is_deserted(group, lease_s=lease_s))

    def is_deserted(self, group: str, *, lease_s: float) -> Steps[bool]:
        """Returns whether the group has no live member."""
        result = yield self._sql(f"select {_DESERTED}", group_name=group, lease_s=lease_s)
        return bool(result.rows[0][0])


def sqlite_groups() -> GroupRows:
    """Returns the step functions for groups in a SQLite file, where members share the boot clock of their machine."""
    from bothends.stores.sqlite.dialect import SqliteAdminSteps

    return GroupRows(SqliteAdminSteps())


@lru_cache(maxsize=1)
def sqlite_tables() -> str:
    """Returns the SQL that makes the tables in a SQLite file, if they are missing."""
    return files("bothends.stores").joinpath("migrations", "sqlite", "groups.sql").read_text("utf-8")
