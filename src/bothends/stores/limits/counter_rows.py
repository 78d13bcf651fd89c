"""Counts handler runs for rate and concurrency limits, decides whose turn it is among the consumers that share a counter, and
stores operators' overrides of the declared limits."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import NamedTuple

from bothends.base.system.processes import lives
from bothends.core.limits import RateAndConcurrencyBounds
from bothends.stores import meta
from bothends.stores.common.wait_queues import WaitQueueSteps
from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Steps

_OVERRIDES_MAX = 10_000
_SWEPT_MAX = 20_000
WAIT_LAPSES_S = 1.5
_RENEW_S = 0.5
_CONSUMERS_MAX = 200
"""The most consumers that a counter remembers. The one that has not asked for longest is forgotten, and is first in turn when
it asks again."""


class RateLimitLastGrantTimes(NamedTuple):
    """The stored state of some rate limit counters: the Unix time of each one's latest granted slot, its ``turns``, and the
    database's time. A counter without a row has the time 0."""

    latest: dict[str, float]
    turns: dict[str, SharedLimitTurns]
    now_s: float


def _to_slots(rows: Sequence[tuple[str, float, str, float]]) -> RateLimitLastGrantTimes:
    latest = {name: slot_at for name, slot_at, _, _ in rows}
    parsed_turns = {name: SharedLimitTurns.parse(turns) for name, _, turns, _ in rows}
    return RateLimitLastGrantTimes(latest, parsed_turns, max(row[3] for row in rows))


def _as_rows(names: Collection[str]) -> str:
    return json.dumps([{"name": name} for name in names])


def read_slots(texts: SqlBuilder, counters: Collection[str]) -> Steps[RateLimitLastGrantTimes]:
    """Reads the state of these rate limit counters without locking them. ``counters`` must not be empty. Runs outside a
    transaction."""
    result = yield texts.sql(
        "select name, coalesce((select c.slot_at from {s}.limit_counters c where c.name = asked.name), 0), "
        "coalesce((select c.turns from {s}.limit_counters c where c.name = asked.name), '[]'), {unix} "
        "from {rows:asked name text}",
        asked=_as_rows(counters),
    )
    return _to_slots(result.rows)


def read_overrides(texts: SqlBuilder) -> Steps[dict[str, RateAndConcurrencyBounds]]:
    """Returns the limits that operators have set in place of the declared ones, by the name of the limit. Runs in or outside a
    transaction."""
    query = f"select name, value from {{s}}.meta where {meta.BEGINS} limit {_OVERRIDES_MAX}"
    result = yield texts.sql(query, **meta.beginning(meta.LIMIT))
    stored = {name.removeprefix(meta.LIMIT): json.loads(value) for name, value in result.rows}
    return {name: RateAndConcurrencyBounds(fields["rate"], fields["running"]) for name, fields in stored.items()}


def store_override(texts: SqlBuilder, limit: str, bounds: RateAndConcurrencyBounds) -> Steps[None]:
    """Stores an operator's ``bounds`` in place of the declared ones of a limit. Runs in the caller's transaction."""
    yield from texts.upsert(
        "insert into {s}.meta (name, value) values (:name, :value)",
        unique="name",
        update="value = excluded.value",
        name=meta.LIMIT + limit,
        value=json.dumps(bounds._asdict()),
    )


def remove_override(texts: SqlBuilder, limit: str) -> Steps[None]:
    """Deletes an operator's override, so that the limit's declared bounds apply again. Runs in the caller's transaction."""
    yield texts.change("delete from {s}.meta where name = :name", name=meta.LIMIT + limit)


class RateLimitSteps(WaitQueueSteps):
    """Step functions that grant slots of rate and concurrency limits to handler runs.

    Slots are taken in a short transaction of their own. In the handler's transaction the counter would be a hot lock, and a
    rollback would give back the slot of a call that was made. A concurrency (``running``) slot is stored in the start marker,
    so it is freed when the marker is deleted or its worker dies.
    """

    def lock_counters(self, counters: Collection[str]) -> Steps[RateLimitLastGrantTimes]:
        """Locks these limit counters, creating missing ones, and returns their state. Locks in the order of their names to
        avoid deadlocks. Must be the first step of the caller's transaction."""
        result = yield from self._texts.upsert(
            "insert into {s}.limit_counters as c (name, slot_at, expires) "
            "select name, 0, 0 from {rows:asked name text} where true order by name",
            unique="name",
            update="slot_at = c.slot_at",
            returning="name, slot_at, turns, {unix}",
            asked=_as_rows(counters),
        )
        return _to_slots(result.rows)

    def store_slots(self, slots: Mapping[str, tuple[float, float, str]]) -> Steps[None]:
        """Stores each limit counter's latest slot, the time from which the counter may be deleted, and its turns. Runs in the
        caller's transaction, after ``lock_counters``."""
        rows = [{"name": name, "slot_at": at, "expires": end, "turns": turns} for name, (at, end, turns) in slots.items()]
        yield from self._texts.upsert(
            "insert into {s}.limit_counters (name, slot_at, expires, turns) select name, slot_at, expires, turns "
            "from {rows:slots name text, slot_at float, expires float, turns text} where true",
            unique="name",
            update="slot_at = excluded.slot_at, expires = excluded.expires, turns = excluded.turns",
            slots=json.dumps(rows),
        )

    def replace_turns(self, turns: Mapping[str, tuple[str, str]]) -> Steps[None]:
        """Replaces the ``turns`` of each limit counter by compare-and-swap: the mapping's values are (expected, new). Skips
        locked counters. Runs in or outside a transaction."""
        if turns:
            yield self._texts.change(
                "update {s}.limit_counters as c set turns = given.fresh from {rows:given name text, seen text, fresh text} "
                "where c.name = given.name and c.turns = given.seen "
                "and c.name in (select name from {s}.limit_counters where name {text:names} {skip})",
                given=json.dumps([{"name": name, "seen": seen, "fresh": fresh} for name, (seen, fresh) in turns.items()]),
                names=self._texts.values(list(turns)),
            )

    def count_running(self, select_ended: Callable[[set[int]], set[int]] = set) -> Steps[Counter[str]]:
        """Returns, by counter, how many concurrency slots live workers hold. Runs outside a transaction, or in one after
        ``lock_counters``.

        ``select_ended`` gets the start markers whose worker has no connection now, and returns those that no longer count.
        """
        result = yield self._texts.sql(
            f"select r.id, r.worker, r.slots, {self._connected} from {{s}}.runs r where r.slots is not null and not r.voided"
        )
        local_liveness = {name: lives(name, self._texts.dialect.has_server) for name in {row[1] for row in result.rows}}
        ended = select_ended({id for id, _, _, connected in result.rows if connected is not None and not connected})
        return Counter(
            counter
            for id, worker, slots, _ in result.rows
            if local_liveness[worker] is not False and id not in ended
            for counter in json.loads(slots)
        )

    def note_running(self, run: int, counters: Collection[str]) -> Steps[None]:
        """Records in the start marker ``run`` that it holds one concurrency slot of each of these counters. Runs in the
        caller's transaction, after ``count_running``."""
        yield self._texts.change("update {s}.runs set slots = :slots where id = :run", run=run, slots=json.dumps([*counters]))

    def has_running(self, run: int) -> Steps[bool]:
        """Returns whether the start marker ``run`` holds concurrency slots. Runs outside a transaction."""
        result = yield self._texts.sql("select 1 from {s}.runs where id = :run and slots is not null", run=run)
        return bool(result.rows)

    def copy_running(self, run: int, to: int) -> Steps[None]:
        """Lets the start marker ``to`` hold the same concurrency slots as ``run``. Runs outside a transaction. Safe to
        repeat."""
        query = "update {s}.runs set slots = (select r.slots from {s}.runs r where r.id = :run) where id = :to"
        yield self._texts.change(query, run=run, to=to)

    def sweep_counters(self) -> Steps[None]:
        """Deletes expired limit counters, and skips locked ones. Runs outside a transaction."""
        yield self._texts.change(
            "delete from {s}.limit_counters where name in "
            f"(select name from {{s}}.limit_counters where expires < {{unix}} limit {_SWEPT_MAX} {{skip}})"
        )


class _ConsumerLimitTurn(NamedTuple):
    """When one consumer was last given a slot of a limit, and when it was last refused one, in Unix seconds."""

    served_s: float = 0.0
    refused_s: float = 0.0
    waits: bool = False

    def was_refused_within(self, seconds: float, now_s: float) -> bool:
        return abs(now_s - self.refused_s) < seconds  # the clock may have been set back


class SharedLimitTurns(NamedTuple):
    """The record of when each consumer was served or refused by one limit counter, which decides whose turn is next. ``text``
    is the stored JSON form.

    Among the waiting consumers, the one that was served longest ago is first, and each leaves one slot for every consumer ahead
    of it. A consumer *waits* from a refusal until it is served. The wait expires unless it is refused again. So a consumer that
    is dead, paused or busy, or that waits for another limit, blocks the others only for a moment.
    """

    text: str
    by_consumer: Mapping[int, _ConsumerLimitTurn]

    @classmethod
    def parse(cls, text: str) -> SharedLimitTurns:
        return cls(text, {consumer: _ConsumerLimitTurn(*turn) for consumer, *turn in json.loads(text)})

    def find_served_s(self, consumer: int, now_s: float) -> float:
        """Returns when the consumer was last given a slot, or 0 if never. A time in the future was stored before the clock was
        set back, and is ignored."""
        served_s = self._get(consumer).served_s
        return served_s if served_s < now_s + WAIT_LAPSES_S else 0.0

    def count_others(self, consumer: int) -> int:
        return len(self.by_consumer) - (consumer in self.by_consumer)

    def count_before(self, consumer: int, now_s: float) -> int:
        """Returns how many waiting consumers are ahead of ``consumer``. It must leave one slot of the limit for each of
        them."""
        own_rank = self.find_served_s(consumer, now_s), consumer
        return sum(
            turn.waits
            and turn.was_refused_within(WAIT_LAPSES_S, now_s)
            and (self.find_served_s(other, now_s), other) < own_rank
            for other, turn in self.by_consumer.items()
        )

    def is_contested(self, consumer: int, now_s: float) -> bool:
        """Returns whether another consumer was refused a moment ago, and so may soon ask again."""
        return any(
            other != consumer and turn.was_refused_within(WAIT_LAPSES_S, now_s) for other, turn in self.by_consumer.items()
        )

    def encode_served(self, consumer: int, now_s: float) -> str:
        return self._encode(consumer, self._get(consumer)._replace(served_s=now_s, waits=False))

    def encode_refused(self, consumer: int, now_s: float) -> str | None:
        """Returns the JSON to store after the limit has refused ``consumer`` a slot. Returns None if nothing needs storing,
        because a recent refusal is already stored or no other consumer uses the counter."""
        turn = self._get(consumer)
        if not self.count_others(consumer) or (turn.waits and turn.was_refused_within(_RENEW_S, now_s)):
            return None
        return self._encode(consumer, turn._replace(refused_s=now_s, waits=True))

    def _get(self, consumer: int) -> _ConsumerLimitTurn:
        return self.by_consumer.get(consumer, _ConsumerLimitTurn())

    def _encode(self, consumer: int, turn: _ConsumerLimitTurn) -> str:
        others = [[number, *other_turn] for number, other_turn in self.by_consumer.items() if number != consumer]
        return json.dumps([*others, [consumer, *turn]][-_CONSUMERS_MAX:])
