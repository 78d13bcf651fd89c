"""Looks up at the broker what a process's group members need: their topics, their groups' owners, and new groups' start
offsets.

The lookups have a thread of their own, so that a slow broker delays no heartbeat. A member whose lookup fails sends no
heartbeats, so that its partitions go to a process that can read them.
"""

import math
import threading
import time
from collections.abc import Callable, Collection, Sequence

from bothends.brokers.contract import StartAt
from bothends.brokers.log import groups
from bothends.brokers.log.group_membership import GroupMembership
from bothends.brokers.log.log import LooksUpMany, Records, TopicMetadata, check_claim, first_offsets, is_fatal_for_member
from bothends.errors import Blame, ConfigError, PublishError
from bothends.stores.groups import BrokerTopicInfo
from bothends.telemetry import outages

LOOK_AGAIN_S = 0.1
"""Seconds before a retry after a failure, and between heartbeats while a member waits for partitions that others still hold."""


class LogBrokerTopicWatcher:
    """Periodically looks up the topics, group owners and start offsets for all group members of a process. ``open_records`` is
    needed unless each membership has its own record log. ``url`` is that of the database that stores the groups."""

    def __init__(self, changed: threading.Condition, open_records: Callable[[], Records] | None, url: str) -> None:
        self._changed, self._open_records, self._url = changed, open_records, url
        self._own: Records | None = None
        self._seen: set[GroupMembership] = set()
        """The memberships that the latest round has served."""
        self._new: set[GroupMembership] = set()
        """Those of them that no earlier round has served."""
        self._topics: dict[str, TopicMetadata | Exception] = {}
        """The metadata or the error that the broker returned for each of their topics in that round."""
        self._looked_at = -math.inf
        self._owners_at = time.monotonic() + groups.OWNER_EVERY_S

    def due_at(self, memberships: Collection[GroupMembership]) -> float:
        if [
            membership
            for membership in memberships
            if membership not in self._seen or (membership.to_begin and membership.logs is not None)
        ]:
            return -math.inf
        is_failing = None in [membership.logs for membership in memberships]
        return self._looked_at + (LOOK_AGAIN_S if is_failing else groups.SqlConsumerGroupStore.beat_s)

    def round(self, memberships: Sequence[GroupMembership]) -> None:
        self._new = set(memberships) - self._seen
        self._seen, self._looked_at = set(memberships), time.monotonic()
        for membership in memberships:
            if membership.records is not None:
                self._look(membership.records, [membership])
        others = [membership for membership in memberships if membership.records is None]
        if others and self._open_records is not None:
            if self._own is None:
                self._own = self._open_records()
            self._look(self._own, others)
        self._looked_at = time.monotonic()

    def _look(self, records: Records, memberships: Sequence[GroupMembership]) -> None:
        try:
            names = list(dict.fromkeys([name for membership in memberships for name in membership.member.topics]))
            topics = _topics(records, names)
        except PublishError as error:
            for membership in memberships:
                self._failed(membership, error)
            return
        if time.monotonic() >= self._owners_at:
            self._owners_at = time.monotonic() + groups.OWNER_EVERY_S
            _check_owners(records, [membership for membership in memberships if membership.is_owner])
        if len(joining := [membership for membership in memberships if membership in self._new]) > 1:
            _check_owners(records, joining)
        if records is self._own:
            # The topics have not changed, so update only the members that still wait for an answer.
            if topics == self._topics:
                memberships = [
                    membership
                    for membership in memberships
                    if membership.logs is None or membership.to_begin or not membership.is_owner
                ]
            self._topics = topics
        firsts: dict[tuple[BrokerTopicInfo, object], dict[int, int]] = {}
        for membership in memberships:
            try:
                self._tell(records, membership, topics, firsts)
            except Exception as error:
                self._failed(membership, error)

    def _tell(
        self,
        records: Records,
        membership: GroupMembership,
        topics: dict[str, TopicMetadata | Exception],
        firsts: dict[tuple[BrokerTopicInfo, object], dict[int, int]],
    ) -> None:
        """Checks that the member's database owns its group, then gives the membership its topics and the start offsets that it
        has asked for. ``firsts`` caches the start offsets that were found for other members in this round."""
        member, logs = membership.member, []
        if not membership.is_owner and member.database is not None:
            check_claim(member.group, records.owner(member.group, member.database), member.database)
            membership.is_owner = True
        for name in member.topics:
            if isinstance(topic := topics.get(name), Exception):
                raise topic
            if topic is not None:
                logs.append(BrokerTopicInfo(name, topic.id, topic.partitions))
        wanted: dict[BrokerTopicInfo, StartAt] = membership.to_begin
        for log, start in wanted.items():
            if (log, start.at) not in firsts:
                offsets = first_offsets(records, log.topic, start)
                firsts[log, start.at] = {partition.number: offset for partition, offset in offsets.items()}
        with self._changed:
            # The heartbeat thread may have replaced ``to_begin`` while the broker was asked. The offsets then answer an
            # outdated request, and the next round answers the new one.
            if wanted and membership.to_begin is wanted:
                membership.to_begin, membership.firsts = {}, {log: firsts[log, start.at] for log, start in wanted.items()}
            if wanted or logs != membership.logs:
                membership.logs = logs
                self._changed.notify_all()

    def _failed(self, membership: GroupMembership, error: Exception) -> None:
        with self._changed:
            # A member without ``logs`` gets no heartbeats. If the error persists, its lease ends, and its partitions go to a
            # process that can reach the broker.
            membership.logs = membership.decided_from = None
        if not isinstance(error, PublishError) or is_fatal_for_member(error):
            membership.end(error)
        # A passing outage is not reported here, because the member's polls report it.
        elif error.lasts:
            outages.lost(self._url, f"{membership.member.group} groups", error)

    def close(self) -> None:
        if self._own is not None:
            self._own.close()


def _topics(records: Records, names: Sequence[str]) -> dict[str, TopicMetadata | Exception]:
    """Returns the metadata of each named topic that exists, or the error if the broker refuses that topic. Raises PublishError
    if the broker is unreachable."""
    if isinstance(records, LooksUpMany):
        try:
            return dict(records.topics(names))
        except (PublishError, ConfigError) as error:
            _raise_if_unreachable(error)  # Otherwise a single topic may be at fault, so ask for each separately.
    topics: dict[str, TopicMetadata | Exception] = {}
    for name in names:
        try:
            if (topic := records.topic(name)) is not None:
                topics[name] = topic
        except (PublishError, ConfigError) as error:
            _raise_if_unreachable(error)
            topics[name] = error
    return topics


def _raise_if_unreachable(error: Exception) -> None:
    if isinstance(error, PublishError) and error.blame is Blame.BROKER and not error.lasts:
        raise error


def _check_owners(records: Records, memberships: Sequence[GroupMembership]) -> None:
    """Checks in one request that each member's database owns its group, and sets ``is_owner`` to whether that is
    confirmed. The other members are then checked one by one, so that each gets its own error."""
    expected = {
        membership.member.group: membership.member.database
        for membership in memberships
        if membership.member.database is not None
    }
    try:
        owners = records.owners(expected) if expected and isinstance(records, LooksUpMany) else {}
    except PublishError, ConfigError:
        owners = {}
    for membership in memberships:
        owner, database = owners.get(membership.member.group), membership.member.database
        membership.is_owner = owner is not None and database is not None and owner.id == database.id
