"""Changes the outbox on PostgreSQL: adds events, and cancels and fires timers.

Firing is one statement, so that no process can freeze while it holds the timers' locks.
"""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Any

from msgspec.structs import asdict, astuple

from bothends.base.codecs.cloudevents import pack_attributes, pack_headers
from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.errors import StoreUnavailable
from bothends.stores.common.held import FIELDS
from bothends.stores.common.outbox import columns, duplicate
from bothends.stores.dialect import quoted_schema
from bothends.stores.steps import Sql, Steps
from bothends.stores.timers.timer_rows import BATCH_MAX, BYTES_MAX, DUE, EVER_S, FIRED, NAMED, TimerName, TimerSteps

ROWS_MAX = 500
"""Rows that one statement adds at most."""
_IF_NEW = " on conflict do nothing"
"""Ends an insert of events that may be there already, because their handler runs again."""
_INSERT_BYTES_MAX = 8 * 1024 * 1024
"""Bytes of bodies and headers in one statement; its last row may go beyond."""

_PLAIN = "id, source, type, topic, key, body, content_type, time"
_COLUMNS = f"{_PLAIN}, version, attributes, headers, deliver_at"
_TYPES = {
    "id": "text",
    "source": "text",
    "type": "text",
    "topic": "text",
    "key": "bytea",
    "body": "bytea",
    "content_type": "text",
    "time": "text",
    "version": "int",
    "attributes": "text",
    "headers": "bytea",
    "deliver_at": "timestamptz",
    "delay_s": "float8",
}
"""The fields of ``OutboxRow`` that are written, in its order."""
_VERSION = 1
"""The default of the table's column."""
_SCAN_MAX = 10 * BATCH_MAX
"""Most due timers among which a batch is chosen, while the keys of ``strict`` ones are locked."""
_CANCELS_MAX = 1_000
"""Most statements of one cancel. Each but the first follows the commit of another transaction that has deleted the timer."""
_CANCEL = (
    f"with gone as (delete from {{s}}.timers where {NAMED} returning 1) "
    f"select exists (select from gone), exists (select from {{s}}.timers where {NAMED})"
)


def lock_keys(s: str, rows_added: Sequence[OutboxRow]) -> Steps[None]:
    """Takes a transaction lock on the topic and key of each ``strict`` event, the same lock as the SQL function ``outbox_add``.
    The keys are sorted, so that two batches cannot deadlock. ``s`` is the quoted schema."""
    strict = [row for row in rows_added if row.strict and row.key is not None]
    # A second transaction that adds an event for one of these keys waits here until this one ends. So it gets its row number
    # later, and events of the key are numbered in the order of their commits.
    if strict:
        yield Sql(
            f"""
            select pg_advisory_xact_lock(hashtextextended('{s}.outbox key ' || topic || ' ' || encode(key, 'hex'), 0))
            from (select distinct topic, key from unnest(:topics::text[], :keys::bytea[]) as t (topic, key)
                order by topic, key) as sorted""",
            {"topics": [row.topic for row in strict], "keys": [row.key for row in strict]},
            rows=False,
        )


def statements(rows_added: Sequence[OutboxRow]) -> Iterator[Sequence[OutboxRow]]:
    """Splits rows into groups for one statement each. A group ends at ROWS_MAX rows, or with the row that reaches
    _INSERT_BYTES_MAX bytes."""
    begin = size = 0
    for end, row in enumerate(rows_added, 1):
        size += len(row.body or b"") + sum(len(name) + len(value) for name, value in row.headers)
        if end - begin == ROWS_MAX or size >= _INSERT_BYTES_MAX:
            yield rows_added[begin:end]
            begin = end
            size = 0
    if begin < len(rows_added):
        yield rows_added[begin:]


class PostgresqlOutbox:
    """Adds events to the outbox in one PostgreSQL schema: see ``OutboxSteps``."""

    def __init__(self, schema: str) -> None:
        self._s = s = quoted_schema(schema)
        plain = ", ".join(f":{name}" for name in _PLAIN.split(", "))
        # The last two fields, ``deliver_at`` and ``delay_s``, are combined into one value: ``due``.
        typed = ", ".join(f":{name}::{sql_type}" for name, sql_type in list(_TYPES.items())[:-2])
        due = "coalesce(:deliver_at::timestamptz, clock_timestamp() + make_interval(secs => :delay_s::float8))"
        # An event without options gets a shorter INSERT, because each parameter costs a microsecond.
        self._insert_plain = f"insert into {s}.outbox ({_PLAIN}) values ({plain})"
        self._insert = f"insert into {s}.outbox ({_COLUMNS}) values ({plain}, :version, :attributes, :headers, {due})"
        self._call = f"select {s}.outbox_add(:strict::bool, :given_id::bool, {typed}, {due})"
        self._insert_many = f"""
            insert into {s}.outbox ({_COLUMNS})
            select {_COLUMNS.removesuffix("deliver_at")}
                coalesce(deliver_at, clock_timestamp() + make_interval(secs => delay_s))
            from unnest({", ".join(f":{name}::{sql_type}[]" for name, sql_type in _TYPES.items())}) with ordinality
                as rows ({", ".join(_TYPES)}, number)
            order by number"""

    def add(self, rows_added: Sequence[OutboxRow], *, again: bool = False) -> Steps[None]:
        """Inserts events into the outbox. A row with a generated id and without ``strict`` needs one INSERT, whose result is
        not waited for."""
        # A row whose id the application chose needs its own answer, to learn whether the id is a duplicate. Other rows can
        # share a statement.
        if len(rows_added) > 1 and not any(row.given_id for row in rows_added):
            for batch in statements(rows_added):
                yield from self._add_many(batch, _IF_NEW if again else "")
            return
        for row in rows_added:
            if (statement := self.plain(row)) is not None:
                yield statement._replace(text=statement.text + _IF_NEW) if again else statement
                continue
            # The SQL function locks the key of a ``strict`` event and checks a given id. It returns false for a duplicate
            # instead of failing, so that the caller's transaction stays usable.
            added = yield Sql(self._call, columns(row), rows=row.given_id)
            if row.given_id and not added.rows[0][0]:
                raise duplicate(row)

    def plain(self, row: OutboxRow) -> Sql | None:
        """Returns the single INSERT that adds an ordinary event, without a result to wait for. Returns None for an event with a
        given id or ``strict``, which needs the SQL function ``outbox_add``."""
        if row.given_id or row.strict:
            return None
        if row.attributes or row.headers or row.deliver_at or row.delay_s or row.version != _VERSION:
            return Sql(self._insert, columns(row), rows=False)
        return Sql(self._insert_plain, asdict(row), rows=False)

    def _add_many(self, rows_added: Sequence[OutboxRow], end: str) -> Steps[None]:
        yield from lock_keys(self._s, rows_added)
        # Transpose the rows into one list for each column. ``OutboxRow`` has further fields after those in ``_TYPES``, which
        # ``strict=False`` drops.
        lists: dict[str, Any] = dict(zip(_TYPES, map(list, zip(*map(astuple, rows_added), strict=True)), strict=False))
        lists["attributes"] = [pack_attributes(row.attributes) for row in rows_added]
        lists["headers"] = [pack_headers(row.headers) for row in rows_added]
        yield Sql(self._insert_many + end, lists, rows=False)


class PostgresqlTimers(TimerSteps):
    _from_unix = "to_timestamp(cast(:{} as float8))"
    _due_unix = "extract(epoch from due_at)::float8"

    def cancel(self, source: str, name: str) -> Steps[bool]:
        """Deletes a timer, and returns whether it was pending. If the DELETE has waited for a transaction that replaced the
        timer's row, it does not see the new row. So it is repeated whenever it has seen a row and deleted none."""
        for _ in range(_CANCELS_MAX):
            done = yield self._texts.sql(_CANCEL, source=source, name=name)
            was_deleted, was_seen = done.rows[0]
            if was_deleted or not was_seen:
                return bool(was_deleted)
        raise StoreUnavailable(
            f"a timer is still pending after {_CANCELS_MAX} attempts to cancel it: repeat the transaction, and look for a "
            "trigger or a policy that prevents a DELETE from the table timers"
        )

    def fire_inside(self, back_s: float = EVER_S, only: TimerName | None = None) -> Steps[int]:
        named = {} if only is None else only._asdict()
        done = yield self._texts.sql(_fire_text(self._texts.quoted, bool(named)), back_s=float(back_s), **named)
        return int(done.rows[0][0])

    fire = fire_inside


@lru_cache(maxsize=16)
def _fire_text(quoted: str, is_named: bool) -> str:
    # One process fires at a time, or the batches of two would overtake each other.
    my_turn = f"(select pg_try_advisory_xact_lock(hashtextextended('{quoted}.timers', 0)))"
    # The same key lock as in ``outbox_add``. Only try it: waiting would deadlock with a caller that adds an event and then
    # cancels the timer.
    key_is_free = (
        f"pg_try_advisory_xact_lock(hashtextextended('{quoted}.outbox key ' || topic || ' ' || encode(key, 'hex'), 0))"
    )
    # A limit that the planner cannot read makes it follow the index, whatever the statistics say. A row that has changed since
    # the statement began has a ctid that the DELETE does not see, and is left to the next batch.
    return f"""
        with due as materialized (
            select place, due_at, size from (
                select ctid as place, due_at, strict, topic, key,
                    coalesce(octet_length(body), 0) + coalesce(octet_length(headers), 0) as size
                from {{s}}.timers where {DUE} and {NAMED if is_named else my_turn}
                order by due_at limit (select {_SCAN_MAX}) for update skip locked) unlocked
            where case when strict then {key_is_free} else true end limit {BATCH_MAX}),
        gone as (
            delete from {{s}}.timers where ctid = any (array(
                select place from (
                    select place, sum(size) over (order by due_at rows unbounded preceding) - size as before from due) summed
                where before < {BYTES_MAX}))
            returning *),
        added as (
            insert into {{s}}.outbox ({FIELDS}) select {FIRED} from gone order by due_at, time on conflict do nothing)
        select count(*) from gone"""
