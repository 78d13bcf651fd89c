"""Stores outbox events that cannot be published yet: held events, which the broker did not take, and delayed events."""

import json
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, NamedTuple

from bothends.core.relay_rules import BLOCKED, BODY_MAX, TOO_LARGE, RelayHeldWorkSummary, Row, mask_of, signed
from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Sql, Steps

FIELDS = "id, source, type, topic, key, body, content_type, time, version, attributes, headers"
"""Columns that are copied from the outbox to ``held`` and ``delayed``."""

_BYTES = frozenset({"id", "time"})
_COPIED = ", ".join(f"o.{name}" for name in FIELDS.split(", "))
_DAY_S = 86_400.0
_SOONEST_MAX = 200
"""How many of the earliest delayed rows, of all lanes, a relay searches for its next one, since no index has the lane. It finds
the other rows once they are due."""


class FenceableStatement(NamedTuple):
    """A writing SQL statement, split at the end of its WHERE clause so that a check of the relay's lease (the fence) can be
    inserted between ``text`` and ``end``."""

    text: str
    params: Mapping[str, Any]
    end: str = ""


def columns_of(table: str) -> str:
    """Returns the SQL select list for an event's columns in ``table``. Ids and times become bytes, ready to be sent. A body
    that is too large is selected as null: see ``flag_of``."""
    fields = {name: f"{{bytes:{table}.{name}}}" if name in _BYTES else f"{table}.{name}" for name in FIELDS.split(", ")}
    fields["body"] = f"case when length({table}.body) > {BODY_MAX} then null else {table}.body end"
    return ", ".join(fields.values())


def flag_of(table: str, other: str = "0") -> str:
    """Returns the SQL expression for an event row's flag: TOO_LARGE if the body exceeds the limit, else ``other``. The database
    can evaluate it without reading the body."""
    return f"case when length({table}.body) > {BODY_MAX} then {TOO_LARGE} else {other} end"


def held_rows(texts: SqlBuilder, table: str, lane: str = "o.lane", fence: str = "") -> str:
    """Returns the SQL that copies rows of ``table`` to ``held``. ``holding`` builds its parameters."""
    return (
        f"insert into {{s}}.held (seq, lane, {FIELDS}, state, passed, reason, error) select o.seq, {lane}, {_COPIED}, "
        "case holds.state when 'passed' then 'dead' else holds.state end, holds.state = 'passed', holds.reason, holds.error "
        "from {rows:holds seq bigint, state text, reason text, error text} "
        f"join {{s}}.{table} o on o.seq = holds.seq where o.seq {{any:held}}{fence}{texts.on_conflict('seq')}"
    )


def holding(texts: SqlBuilder, holds: Sequence[tuple[int, str, str, str]]) -> dict[str, Any]:
    """Returns the parameters of the SQL from ``held_rows``, for ``holds`` of the form (seq, state, reason, error)."""
    return {
        "holds": json.dumps(
            [dict(zip(("seq", "state", "reason", "error"), hold, strict=True)) for hold in holds], ensure_ascii=False
        ),
        "held": texts.values(hold[0] for hold in holds),
    }


def delayed_rows(texts: SqlBuilder, lane: str = "o.lane", fence: str = "") -> str:
    """Returns the SQL that copies the outbox rows whose numbers are in the parameter ``:delays`` to ``delayed``."""
    return (
        f"insert into {{s}}.delayed (seq, lane, {FIELDS}, deliver_at) select o.seq, {lane}, {_COPIED}, o.deliver_at "
        f"from {{s}}.outbox o where o.seq {{any:delays}}{fence}{texts.on_conflict('seq')}"
    )


def _of_lanes(row: str) -> str:
    return f"((cast(:lanes as {{type:bigint}}) >> {row}.lane) & 1) <> 0"


class HeldEventSteps(ABC):
    """Step functions with which a relay manages events that it cannot publish yet. They run outside a transaction.

    ``held`` has rows that the broker refused, rows behind them (the same lane, topic and key), and rows of a topic that is
    unavailable. ``delayed`` has rows that are due later. Only the relay that owns a lane changes its rows. Each function that
    takes ``me``, the relay's registration number, is fenced: it returns False, and changes nothing, if that registration has
    ended. All of them are safe to repeat.

    ``state`` of a held row is ``retrying`` (refused, and now published singly), ``behind`` (waits for an earlier row of its
    key), ``unavailable`` (its topic is unavailable) or ``dead``. Later rows of the key wait for a held row unless it is
    ``passed``. A row is *due* if it is ``retrying`` or ``behind``, every earlier row of its key is passed, and its delay is
    over. The tables maintain this themselves after each change: when a row is deleted, the next one of its key is due at once.

    Rows are as in ``OutboxReaderSteps.fetch``, with three more values: attempts, state, lane.
    """

    _fence: ClassVar[str] = ""
    """SQL that is appended to the WHERE clause of each change to check the relay's registration, for databases on which
    ``_fenced`` cannot lock the registration first."""
    _unflushed: ClassVar[str] = ""
    """SQL that is appended to a change so that its commit does not wait for the disk."""

    def __init__(self, texts: SqlBuilder) -> None:
        self._texts = texts
        self._rows = f"select 0, h.seq, {flag_of('h')}, {columns_of('h')}, h.attempts, h.state, h.lane"

    @abstractmethod
    def _fenced(self, me: int, changes: Sequence[Sql]) -> Steps[bool]:
        """Executes all ``changes`` if the relay's registration ``me`` still exists, and otherwise none. Returns whether it
        exists."""

    def fenced(self, me: int, changes: Sequence[FenceableStatement], *, flush: bool = True) -> Steps[bool]:
        """Executes changes to any tables atomically if the relay's registration ``me`` still exists, and returns whether it
        does. No change may depend on what another one writes. Without ``flush`` the commit need not wait for the disk."""
        end = "" if flush else self._unflushed
        statements = [self._texts.sql(change.text + self._fence + change.end + end, **change.params) for change in changes]
        return self._fenced(me, statements)

    def _change(self, me: int, text: str, **params: Any) -> Steps[bool]:
        return self.fenced(me, [FenceableStatement(text, params)])

    def work(self, lanes: int) -> Steps[RelayHeldWorkSummary]:
        """Returns which lanes of the bit mask ``lanes`` have held rows, when their next delayed row is due, and whether an
        operator has made a request. Called up to four times a second, so it must be cheap."""
        # ORDER BY makes PostgreSQL use the small index, whatever its statistics say.
        result = yield self._texts.sql(
            f"select 0, cast(l.lane as {{type:float}}) from {{s}}.relay_lanes l where {_of_lanes('l')} and "
            "(select h.seq from {s}.held h where h.lane = l.lane and not h.passed order by h.topic limit 1) is not null "
            "union all "
            "select 1, d.in_s from (select -{age:h.deliver_at} as in_s from {s}.delayed h "
            f"where h.deliver_at <= {{now}} and {_of_lanes('h')} order by h.deliver_at limit 1) d union all "
            "select 1, n.in_s from (select -{age:h.deliver_at} as in_s from (select lane, deliver_at from {s}.delayed "
            f"where deliver_at < {{in:day_s}} order by deliver_at limit {_SOONEST_MAX}) h "
            f"where {_of_lanes('h')} order by h.deliver_at limit 1) n union all "
            f"select 2, r.seq from (select h.seq from {{s}}.held h where h.owner_request is not null and {_of_lanes('h')} "
            "order by h.seq limit 1) r",
            lanes=signed(lanes),
            day_s=_DAY_S,
        )
        return RelayHeldWorkSummary(
            mask_of(int(value) for kind, value in result.rows if kind == 0),
            min((value for kind, value in result.rows if kind == 1), default=None),
            any(kind == 2 for kind, _ in result.rows),
        )

    def unavailable_topics(self, lanes: int, limit: int) -> Steps[list[str]]:
        """Returns topics that have rows in state ``unavailable``, in alphabetical order."""
        result = yield self._texts.sql(  # goes from topic to topic along the index, however many rows each has
            "with recursive t (topic) as (select min(topic) from {s}.held where state = 'unavailable' union all select "
            "(select min(h.topic) from {s}.held h where h.state = 'unavailable' and h.topic > t.topic) "
            "from t where t.topic is not null) select topic from t where topic is not null and topic = (select h.topic "
            f"from {{s}}.held h where h.state = 'unavailable' and h.topic >= t.topic and coalesce({_of_lanes('h')}, false) "
            "order by h.topic limit 1) limit :limit",
            lanes=signed(lanes),
            limit=limit,
        )
        return [row[0] for row in result.rows]

    @abstractmethod
    def blocked(self, keys: Sequence[tuple[int, str, bytes]]) -> Steps[set[tuple[str, bytes]]]:
        """Returns the (topic, key) of those ``keys`` (lane, topic, key) whose new events must wait behind a held row that is
        not passed. Called for each page of events."""

    def due(self, lanes: int, away: Sequence[str], limit: int) -> Steps[list[Row]]:
        """Returns the held rows of ``lanes`` that are due for another publish attempt, the longest due first. Leaves out the
        topics in ``away``."""
        result = yield self._texts.sql(
            f"{self._rows} from {{s}}.held h where h.next_at <= {{now}} and h.state in ('retrying', 'behind') and "
            f"{_of_lanes('h')} and not (h.topic {{text:away}}) order by h.next_at limit :limit",
            lanes=signed(lanes),
            away=self._texts.values(away),
            limit=limit,
        )
        return result.rows

    def run(self, lane: int, topic: str, key: bytes, limit: int) -> Steps[list[Row]]:
        """Returns the first held rows of one key that are not passed, in outbox order, whatever their state."""
        return (
            yield self._texts.sql(
                f"{self._rows} from {{s}}.held h where h.lane = :lane and h.topic = :topic and h.key = :key and "
                "not h.passed order by h.seq limit :limit",
                lane=lane,
                topic=topic,
                key=key,
                limit=limit,
            )
        ).rows

    def waiting(self, lanes: int, topic: str, limit: int) -> Steps[list[tuple[Row, bool]]]:
        """Returns the first held rows of this topic in state ``unavailable``, in outbox order. Each comes with a flag that is
        True if an earlier row of its key is in another state and not passed."""
        result = yield self._texts.sql(
            f"{self._rows}, exists (select 1 from {{s}}.held b where b.lane = h.lane and b.topic = h.topic and b.key = h.key "
            "and not b.passed and b.seq < h.seq and b.state <> 'unavailable') from {s}.held h where h.state = 'unavailable' "
            f"and h.topic = :topic and {_of_lanes('h')} order by h.seq limit :limit",
            lanes=signed(lanes),
            topic=topic,
            limit=limit,
        )
        return [(row[:-1], bool(row[-1])) for row in result.rows]

    def get_behind(self, me: int, seqs: Sequence[int]) -> Steps[bool]:
        """Changes held rows from ``unavailable`` to ``behind``, so that they wait for an earlier row of their key."""
        query = "update {s}.held set state = 'behind' where seq {any:seqs} and state = 'unavailable'"
        return self._change(me, query, seqs=self._texts.values(seqs))

    def release(self, me: int, seqs: Sequence[int]) -> Steps[bool]:
        """Deletes held rows that have now been published."""
        return self._change(me, "delete from {s}.held where seq {any:seqs}", seqs=self._texts.values(seqs))

    def suspect(self, me: int, seqs: Sequence[int], reason: str, error: str) -> Steps[bool]:
        """Changes held rows to ``retrying``. The broker refused them as part of a batch, so each is published singly next."""
        query = "update {s}.held set state = 'retrying', reason = :reason, error = :error where seq {any:seqs}"
        return self._change(me, query, seqs=self._texts.values(seqs), reason=reason, error=error)

    def retry(
        self,
        me: int,
        seq: int,
        *,
        attempts: int,
        delay_s: float | None,
        passed: bool,
        reason: str,
        error: str,
    ) -> Steps[bool]:
        """Records that the broker refused a held row for the ``attempts``-th time. The row is due again in ``delay_s`` seconds;
        None makes it ``dead``. With ``passed``, later rows of its key no longer wait for it."""
        return self._change(
            me,
            "update {s}.held set attempts = :attempts, state = :state, passed = :passed, reason = :reason, error = :error, "
            "next_at = {in:delay_s} where seq = :seq",
            seq=seq,
            attempts=attempts,
            delay_s=delay_s,
            state="dead" if delay_s is None else "retrying",
            passed=passed,
            reason=reason,
            error=error,
        )

    def requests(self, lanes: int, limit: int) -> Steps[list[tuple[int, str]]]:
        """Returns operators' pending requests for held rows, in outbox order: (seq, ``retry``, ``skip`` or ``discard``)."""
        result = yield self._texts.sql(
            f"select h.seq, h.owner_request from {{s}}.held h where h.owner_request is not null and {_of_lanes('h')} "
            "order by h.seq limit :limit",
            lanes=signed(lanes),
            limit=limit,
        )
        return [(row[0], row[1]) for row in result.rows]

    def grant(self, me: int, seq: int, request: str) -> Steps[bool]:
        """Carries out an operator's request for a held row, and clears the request. ``retry`` makes a dead or retrying row due
        again with all its attempts, and leaves any other row as it is. ``skip`` makes the row dead and passed. ``discard``
        deletes it."""
        changes = {
            "discard": "delete from {s}.held where seq = :seq",
            "skip": "update {s}.held set owner_request = null, state = 'dead', passed = true, next_at = null where seq = :seq",
            "retry": "update {s}.held set owner_request = null, passed = passed and state <> 'dead', "
            "next_at = case when state in ('dead', 'retrying') then {now} else next_at end, "
            "attempts = case when state in ('dead', 'retrying') then 0 else attempts end, "
            "state = case when state = 'dead' then 'retrying' else state end where seq = :seq",
        }
        return self._change(me, changes[request], seq=seq)

    def delayed_due(self, lanes: int, limit: int) -> Steps[list[Row]]:
        """Returns delayed rows that are due, the earliest first, in the format of ``OutboxReaderSteps.fetch``. The flag is
        TOO_LARGE as there, or BLOCKED if the row's key has held rows that are not passed."""
        blocked = (  # not EXISTS: PostgreSQL might read all held rows for a few keys
            "(select 1 from {s}.held b where b.lane = h.lane and b.topic = h.topic and b.key = h.key and not b.passed limit 1)"
        )
        result = yield self._texts.sql(
            f"select 0, h.seq, {flag_of('h', f'case when {blocked} = 1 then {BLOCKED} else 0 end')}, {columns_of('h')} "
            f"from {{s}}.delayed h where h.deliver_at <= {{now}} and {_of_lanes('h')} order by h.deliver_at, h.seq "
            "limit :limit",
            lanes=signed(lanes),
            limit=limit,
        )
        return result.rows

    def delayed_done(self, me: int, seqs: Sequence[int], holds: Sequence[tuple[int, str, str, str]]) -> Steps[bool]:
        """Deletes delayed rows that were published (``seqs``), and moves others to the held rows: (seq, state, reason,
        error), with the states of ``Hold``."""
        gone = self._texts.values([*seqs, *(hold[0] for hold in holds)])
        changes = [self._texts.sql("delete from {s}.delayed where seq {any:gone}" + self._fence, gone=gone)]
        if holds:
            hold_rows = self._texts.sql(held_rows(self._texts, "delayed", fence=self._fence), **holding(self._texts, holds))
            changes.insert(0, hold_rows)
        return self._fenced(me, changes)
