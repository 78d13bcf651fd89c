"""Asks the broker what the members of a process must know: their topics, whose their groups are, and where new groups begin.

It has a thread of its own, so that a slow broker delays no heartbeat. A member for which the broker gives an error sends none,
so that its partitions go to a process that can read them.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Collection, Sequence

from bothends.brokers.contract import StartAt
from bothends.brokers.log import groups
from bothends.brokers.log.log import LooksUpMany, Records, Topic, first_offsets
from bothends.brokers.log.refusing import check_claim, ends_member
from bothends.brokers.log.seat import Seat
from bothends.errors import Blame, ConfigError, PublishError
from bothends.stores.groups import TopicLog
from bothends.telemetry import outages

__all__ = ["LOOK_AGAIN_S", "Lookout"]

LOOK_AGAIN_S = 0.1
"""Pause before the next question after a failure, and while other members still have partitions that one of ours should get."""


class Lookout:
    """``open_records`` is needed unless each seat has its own. ``url`` is that of the database of the groups."""

    def __init__(self, changed: threading.Condition, open_records: Callable[[], Records] | None, url: str) -> None:
        self._changed, self._open_records, self._url = changed, open_records, url
        self._own: Records | None = None
        self._seen: set[Seat] = set()
        """The seats of the latest round."""
        self._topics: dict[str, Topic | Exception] = {}
        """What the broker has said of their topics in that round."""
        self._looked_at = -math.inf
        self._owners_at = time.monotonic() + groups.OWNER_EVERY_S

    def due_at(self, seats: Collection[Seat]) -> float:
        if [seat for seat in seats if seat not in self._seen or (seat.to_begin and seat.logs is not None)]:
            return -math.inf
        return self._looked_at + (LOOK_AGAIN_S if None in [seat.logs for seat in seats] else groups.GroupsInRows.beat_s)

    def round(self, seats: Sequence[Seat]) -> None:
        self._seen, self._looked_at = set(seats), time.monotonic()
        for seat in seats:
            if seat.records is not None:
                self._look(seat.records, [seat])
        if (others := [seat for seat in seats if seat.records is None]) and self._open_records is not None:
            if self._own is None:
                self._own = self._open_records()
            self._look(self._own, others)
        self._looked_at = time.monotonic()

    def _look(self, records: Records, seats: Sequence[Seat]) -> None:
        try:
            topics = _topics(records, list(dict.fromkeys([name for seat in seats for name in seat.member.topics])))
        except PublishError as error:
            for seat in seats:
                self._failed(seat, error)
            return
        if time.monotonic() >= self._owners_at:
            self._owners_at = time.monotonic() + groups.OWNER_EVERY_S
            _check_owners(records, seats)
        if records is self._own:
            if topics == self._topics:  # only seats with a question of their own need an answer
                seats = [seat for seat in seats if seat.logs is None or seat.to_begin or not seat.is_owner]
            self._topics = topics
        firsts: dict[tuple[TopicLog, object], dict[int, int]] = {}
        for seat in seats:
            try:
                self._tell(records, seat, topics, firsts)
            except Exception as error:
                self._failed(seat, error)

    def _tell(
        self,
        records: Records,
        seat: Seat,
        topics: dict[str, Topic | Exception],
        firsts: dict[tuple[TopicLog, object], dict[int, int]],
    ) -> None:
        """``firsts`` has the offsets that were found for other seats in this round."""
        member, logs = seat.member, []
        if not seat.is_owner and member.database is not None:
            check_claim(member.group, records.owner(member.group, member.database), member.database)
            seat.is_owner = True
        for name in member.topics:
            if isinstance(found := topics.get(name), Exception):
                raise found
            if found is not None:
                logs.append(TopicLog(name, found.id, found.partitions))
        wanted: dict[TopicLog, StartAt] = seat.to_begin
        for log, start in wanted.items():
            if (log, start.at) not in firsts:
                firsts[log, start.at] = {one.number: at for one, at in first_offsets(records, log.topic, start).items()}
        with self._changed:
            if wanted and seat.to_begin is wanted:
                seat.to_begin, seat.firsts = {}, {log: firsts[log, start.at] for log, start in wanted.items()}
            if wanted or logs != seat.logs:
                seat.logs = logs
                self._changed.notify_all()

    def _failed(self, seat: Seat, error: Exception) -> None:
        with self._changed:
            seat.logs = seat.decided_from = None
        if not isinstance(error, PublishError) or ends_member(error):
            seat.end(error)
        elif error.lasts:  # polls notice and report a broker that is away
            outages.lost(self._url, f"{seat.member.group} groups", error)

    def close(self) -> None:
        if self._own is not None:
            self._own.close()


def _topics(records: Records, names: Sequence[str]) -> dict[str, Topic | Exception]:
    """Returns the topics that exist, and the error of each that the broker refuses. Raises PublishError if it is away."""
    if isinstance(records, LooksUpMany):
        try:
            return dict(records.topics(names))
        except (PublishError, ConfigError) as error:
            _raise_if_away(error)  # else one of them may be to blame
    found: dict[str, Topic | Exception] = {}
    for name in names:
        try:
            if (topic := records.topic(name)) is not None:
                found[name] = topic
        except (PublishError, ConfigError) as error:
            _raise_if_away(error)
            found[name] = error
    return found


def _raise_if_away(error: Exception) -> None:
    if isinstance(error, PublishError) and error.blame is Blame.BROKER and not error.lasts:
        raise error


def _check_owners(records: Records, seats: Sequence[Seat]) -> None:
    """Leaves ``is_owner`` only to seats that one request confirms. The others then ask one by one, and get their own errors."""
    mine = {seat.member.group: seat.member.database for seat in seats if seat.is_owner and seat.member.database is not None}
    try:
        owners = records.owners(mine) if mine and isinstance(records, LooksUpMany) else {}
    except (PublishError, ConfigError):
        owners = {}
    for seat in seats:
        owner, database = owners.get(seat.member.group), seat.member.database
        seat.is_owner = owner is not None and database is not None and owner.id == database.id
