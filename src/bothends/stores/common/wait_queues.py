"""Puts ordering keys into wait queues, in which they wait without using a retry, and wakes the first keys of a queue. The
tables call a wait queue a ``line``."""

import json
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from bothends.core.consuming import KeyBlockReason
from bothends.stores.common.parked_messages import KEY, ParkedMessageSteps
from bothends.stores.inbox_types import BlockedKeyLease
from bothends.stores.rows import OrderingKey
from bothends.stores.steps import Steps

ASLEEP_S = 86_400.0
"""Seconds after which a key in a wait queue is due although nobody has woken it, so that workers of a release without wait
queues run it too."""
WOKEN_MAX = 128
"""The most keys of one wait queue that are due at a time, so that other queues and retries get their turn."""
IN_LINE = "consumer = :consumer and state = 'waiting' and line is not null"
"""The WHERE condition of the partial index on keys in wait queues."""
_PROLONGED_MAX = 500
_FIRST_POSITION = f"(select position from {{s}}.parked where {KEY} order by position limit 1)"
_NEXT_LINE = f"(select line from {{s}}.blocked_keys where {IN_LINE} and line > %s order by line limit 1)"
NAMED_LINES = (
    f"with recursive named (name, number) as (select {_NEXT_LINE % ':after'}, 1 union all "
    f"select {_NEXT_LINE % 'named.name'}, number + 1 from named where name is not null and number < :most)"
)
"""SQL that defines the table ``named``, with the names of ``:most`` wait queues that follow ``:after``, and perhaps a null."""
_BAND_TURNS = 2**50
"""The range of sort values (turns) that each priority band gets. No message's position reaches this number."""


def turn_of(bands: Sequence[str], topic: str, position: int | None) -> int:
    """Returns a message's sort value (turn) in a wait queue: by its priority band, and then by its position. A message without
    a position comes last in its band. In the middle band, and without bands, the turn is the position."""
    offset = (bands.index(topic) - len(bands) // 2) * _BAND_TURNS if topic in bands else 0
    return offset + (_BAND_TURNS - 1 if position is None else position)


def select_end(columns: str, line: str, most: object, *, from_end: bool) -> tuple[str, str]:
    """Returns a query whose rows include the ``most`` first keys of a wait queue, or with ``from_end`` its newest ones, and the
    ORDER BY that puts those first. The newest keys are the last ones of any priority band."""
    keys = f"select {columns}, turn from {{s}}.blocked_keys where {IN_LINE} and line = {line}"
    if not from_end:
        return f"{keys} order by turn limit {most}", "turn"
    bands = ("turn < 0", f"turn >= 0 and turn < {_BAND_TURNS}", f"turn >= {_BAND_TURNS}")
    ends = (f"select * from ({keys} and {band} order by turn desc limit {most}) band" for band in bands)
    return " union all ".join(ends), f"(turn & {_BAND_TURNS - 1}) desc"


def band_of_turn(bands: Sequence[str], turn: int) -> int:
    return max(0, turn // _BAND_TURNS + len(bands) // 2)


class WaitQueueHeadPositions(NamedTuple):
    """The lowest sort value (turn) in a wait queue, and the lowest among its keys that have not been woken."""

    first: int
    asleep: int | None


class WaitQueueSteps(ParkedMessageSteps):
    """Step functions for wait queues. A wait queue (``line``) is a named queue of one consumer's ordering keys, which have the
    state ``waiting``.

    Keys are sorted by their *turn*, which is ``turn_of`` their first message. To *wake* a key is to make it due. It stays in
    its queue until a worker begins with it, and returns to the same place if it has to wait again.

    Any change of its state takes a key out of its queue.
    """

    def join_lines(self, consumer: int, lines: Mapping[OrderingKey, str], bands: Sequence[str] = ()) -> Steps[None]:
        """Puts each key into the wait queue that ``lines`` names for it. A key that is blocked already stays as it is. Runs in
        the caller's transaction, after the keys' messages are parked."""
        for key, line in lines.items():
            yield self._of(
                "insert into {s}.blocked_keys (consumer, topic, keyed, key, state, next_at, line, turn) values "
                f"(:consumer, :topic, :keyed, :key, 'waiting', {{in:asleep_s}}, :line, :band + {_FIRST_POSITION})"
                + self._texts.on_conflict(),
                consumer,
                key,
                line=line,
                band=turn_of(bands, key.topic, 0),
                asleep_s=ASLEEP_S,
            )

    def return_to_line(
        self, consumer: int, lease: BlockedKeyLease, line: str, *, last: bool, bands: Sequence[str] = ()
    ) -> Steps[None]:
        """Ends the lease on a key, and puts the key into a wait queue: at its own place, or as the ``last``. Messages that were
        parked behind a failure count as merely waiting from now on, and no longer against ``parked_max``. Runs in the caller's
        transaction, after ``hold``."""
        if lease.state != KeyBlockReason.WAITING.value:
            yield self._of(f"update {{s}}.parked set reason = 'waiting' where {KEY} and reason = 'behind'", consumer, lease.key)
        end = f"(select turn + 1 from {{s}}.blocked_keys where {IN_LINE} and line = :line order by turn desc limit 1)"
        yield self._of(
            "update {s}.blocked_keys set state = 'waiting', lease_until = null, next_at = {in:asleep_s}, line = :line, "
            f"turn = coalesce({end if last else 'null'}, :band + {_FIRST_POSITION}) where {KEY} and epoch = :epoch",
            consumer,
            lease.key,
            epoch=lease.epoch,
            line=line,
            band=turn_of(bands, lease.key.topic, 0),
            asleep_s=ASLEEP_S,
        )

    def leave_line(self, consumer: int, lease: BlockedKeyLease) -> Steps[None]:
        """Takes a leased key out of its wait queue. The key stays due, and its time in the queue does not count as time spent
        failing. Runs outside a transaction. Safe to repeat."""
        query = f"update {{s}}.blocked_keys set line = null, since = {{now}} where {KEY} and epoch = :epoch"
        yield self._of(query, consumer, lease.key, epoch=lease.epoch)

    def list_lines(self, consumer: int, *, after: str, most: int) -> Steps[list[str]]:
        """Returns the names of up to ``most`` wait queues that sort after ``after``. Reads one index entry for each. Runs
        outside a transaction."""
        query = f"{NAMED_LINES} select name from named where name is not null order by number"
        result = yield self._texts.sql(query, consumer=consumer, after=after, most=most)
        return [name for (name,) in result.rows]

    def first_turns(self, consumer: int, lines: Collection[str]) -> Steps[dict[str, WaitQueueHeadPositions]]:
        """Returns the lowest sort values (turns) of each of these wait queues that is not empty. Runs outside a transaction."""
        turn = f"select turn from {{s}}.blocked_keys where {IN_LINE} and line = asked.name"
        result = yield self._texts.sql(
            # COALESCE keeps the planner from using the index on due times, which would scan the sleeping keys of all wait
            # queues.
            f"select name, ({turn} order by turn limit 1), "
            f"({turn} and coalesce(next_at > {{now}}, false) order by turn limit 1) from {{rows:asked name text}}",
            consumer=consumer,
            asked=json.dumps([{"name": line} for line in lines]),
        )
        return {line: WaitQueueHeadPositions(first, asleep) for line, first, asleep in result.rows if first is not None}

    def wake_lines(self, consumer: int, counts: Mapping[str, int], *, from_end: bool = False) -> Steps[list[OrderingKey]]:
        """Makes the first keys of each wait queue due, or with ``from_end`` the newest: as many as ``counts`` says, at most
        ``WOKEN_MAX``. Returns the keys that were not due before. Skips locked keys. Runs outside a transaction. Any number of
        workers may repeat it."""
        woken = []
        few, order = select_end("topic, key, keyed, next_at", ":line", ":most", from_end=from_end)
        head = f"select * from ({few}) few order by {order} limit :most"
        asleep = f"select topic, key, keyed from ({head}) head where next_at > {{now}}"
        for line, most in counts.items():
            # Reads first: on SQLite an update waits for the write lock even if it finds no row.
            if (yield self._texts.sql(asleep, consumer=consumer, line=line, most=most)).rows:
                result = yield from self._texts.change_returning(
                    "update {s}.blocked_keys set next_at = {now} "
                    f"where consumer = :consumer and (topic, key, keyed) in ({asleep})",
                    returning="topic, keyed, key",
                    consumer=consumer,
                    line=line,
                    most=most,
                )
                woken += [OrderingKey(topic, bool(keyed), bytes(key)) for topic, keyed, key in result.rows]
        return woken

    def prolong_sleep(self, consumer: int) -> Steps[bool]:
        """Pushes back the due time of some queued keys that have waited for half of ``ASLEEP_S``, and returns whether there may
        be more. Otherwise all keys of a long wait queue would become due together, ahead of other queues' woken keys and of
        retries. Runs outside a transaction."""
        sleepy = (
            "select topic, key, keyed from {s}.blocked_keys where consumer = :consumer and state <> 'held' and "
            # COALESCE leaves the planner only the index on due times.
            "next_at > {now} and next_at < {in:half_s} and coalesce(state = 'waiting', false) "
            f"order by next_at limit {_PROLONGED_MAX} {{skip}}"
        )
        # Reads first, like ``wake_lines``.
        result = yield self._texts.sql(sleepy, consumer=consumer, half_s=ASLEEP_S / 2)
        if result.rows:
            yield self._texts.change(
                "update {s}.blocked_keys set next_at = {in:asleep_s} "
                f"where consumer = :consumer and (topic, key, keyed) in ({sleepy})",
                consumer=consumer,
                half_s=ASLEEP_S / 2,
                asleep_s=ASLEEP_S,
            )
        return len(result.rows) == _PROLONGED_MAX

    def find_turn(self, consumer: int, line: str, place: int) -> Steps[int | None]:
        """Returns the sort value (turn) of the key at this place in a wait queue, counting from 1; None if the queue is
        shorter. Runs outside a transaction."""
        result = yield self._texts.sql(
            f"select turn from {{s}}.blocked_keys where {IN_LINE} and line = :line order by turn limit 1 offset {place - 1:d}",
            consumer=consumer,
            line=line,
        )
        return result.rows[0][0] if result.rows else None

    def measure_waiting(self, consumer: int, most: int) -> Steps[tuple[int, int]]:
        """Returns the number and total bytes of the consumer's messages in wait queues, counting up to ``most``. Runs outside a
        transaction."""
        result = yield self._texts.sql(
            "select count(*), cast(coalesce(sum(size), 0) as {type:bigint}) from ("
            "select length(headers) + coalesce(length(body), 0) + coalesce(length(record_key), 0) as size "
            "from {s}.parked where consumer = :consumer and reason = 'waiting' limit :most) counted",
            consumer=consumer,
            most=most,
        )
        messages, size = result.rows[0]
        return messages, size
