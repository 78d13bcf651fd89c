"""Locks and stores the instances of sagas, and finds those whose deadline is due."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from bothends.core.sagas import Entry, Instance
from bothends.errors import ConfigError, InvalidEvent
from bothends.stores.common.parked_messages import MESSAGE
from bothends.stores.dialect import SqlTexts
from bothends.stores.rows import OrderingKey, StoredMessage
from bothends.stores.steps import Steps
from bothends.telemetry import logs

__all__ = [
    "COLUMNS",
    "SagaRecord",
    "SagaRow",
    "find_due",
    "lock_by_ids",
    "lock_due",
    "lock_or_add",
    "postpone",
    "read_parked",
    "row_of",
    "save",
]

COLUMNS = "consumer, key, id, record, format, started, {unix} - started"
_log = logs.get("worker")
_FORMAT = 1
_VALUES_MAX = 32
_RECORD_BYTES_MAX = 8_000_000
_DAMAGED_S = 60.0
"""Seconds after which a damaged row with a due deadline is read again."""
_POSTPONE = "update {s}.sagas set fire_at = :at where consumer = :consumer and key = :key"


class SagaRecord(msgspec.Struct, omit_defaults=True):
    instance: Instance = Instance()
    correlation_id: str | None = None
    timeline: list[Entry] = msgspec.field(default_factory=list)


class SagaRow(NamedTuple):
    consumer: int
    key: str
    id: str
    record: SagaRecord
    started_s: float
    age_s: float


class _Saved(NamedTuple):
    id: str
    record: bytes
    status: str
    phase: str
    fire_at: float | None
    alarm_at: float | None
    trouble: str | None
    closed: float | None


_decode = msgspec.msgpack.Decoder(SagaRecord).decode
_NEW = msgspec.msgpack.encode(SagaRecord())


def row_of(values: Sequence[Any]) -> SagaRow:
    """Reads ``COLUMNS``. Raises ConfigError for a newer format, and for a damaged record."""
    consumer, key, id, record, format, started_s, age_s = values
    if format > _FORMAT:
        raise ConfigError(f"a newer release of bothends has stored the instance {id}; use that release")
    try:
        return SagaRow(consumer, bytes(key).decode(), id, _decode(record), float(started_s), float(age_s))
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ConfigError(
            f"the row with the id {id} in the table sagas is damaged; take it from a backup, or settle its steps by hand and "
            f"delete it"
        ) from error


def lock_or_add(texts: SqlTexts, consumer: int, new_ids: Mapping[str, str]) -> Steps[list[SagaRow]]:
    """Inside. ``new_ids`` has the keys, each with an id for a new row. A second transaction waits, also for a new row, and then
    gets what the first has saved."""
    rows: list[SagaRow] = []
    for values, params in _as_values([(consumer, key.encode(), new_ids[key], _NEW) for key in sorted(new_ids)]):
        found = yield from texts.upsert(
            f"insert into {{s}}.sagas as g (started, consumer, key, id, record) values {values}",
            unique="consumer, key",
            update="started = g.started",
            returning=COLUMNS,
            **params,
        )
        rows += map(row_of, found.rows)
    return rows


def lock_by_ids(texts: SqlTexts, consumer: int, ids: Collection[str]) -> Steps[list[SagaRow]]:
    """Inside. The statement leaves out the consumer, whose indexes a plan without statistics might prefer."""
    if not ids:
        return []
    found = yield texts.sql(
        f"select {COLUMNS} from {{s}}.sagas where id {{text:ids}} order by key {{lock}}", ids=texts.values(ids)
    )
    return [row_of(row) for row in found.rows if row[0] == consumer]


def save(texts: SqlTexts, rows: Iterable[SagaRow]) -> Steps[None]:
    """Inside, with the rows locked. Writes their records and the columns that follow from these. The call itself raises
    InvalidEvent if an instance that has not ended is too large."""
    return _write(texts, [(row.consumer, row.key.encode(), *_saved_of(row)) for row in rows])


def _write(texts: SqlTexts, rows: Sequence[tuple[Any, ...]]) -> Steps[None]:
    """No row is ever inserted: an upsert finds each by its key, whereas the plan of a join would depend on statistics."""
    for values, params in _as_values(rows):
        yield from texts.upsert(
            f"insert into {{s}}.sagas (started, consumer, key, {', '.join(_Saved._fields)}) values {values}",
            unique="consumer, key",
            update=", ".join(f"{name} = excluded.{name}" for name in _Saved._fields),
            **params,
        )


def _saved_of(row: SagaRow) -> _Saved:
    instance = row.record.instance
    record = msgspec.msgpack.encode(row.record)
    if len(record) > _RECORD_BYTES_MAX and instance.stage in ("unstarted", "running"):
        raise InvalidEvent(
            f"the instance has {len(record)} bytes, the limit is {_RECORD_BYTES_MAX}; send references to large content"
        )
    alarm = instance.alarm()
    return _Saved(
        id=row.id,
        record=record,
        status=instance.status,
        phase=instance.phase,
        fire_at=next((row.started_s + due_s for due_s, _ in instance.deadlines()), None),
        alarm_at=None if alarm is None else row.started_s + alarm.at_s,
        trouble=None if alarm is None else alarm.trouble,
        closed=row.started_s + row.age_s if instance.is_closed else None,
    )


def _as_values(rows: Sequence[tuple[Any, ...]]) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields VALUES lists with their parameters; each row begins with the time. Their lengths are powers of two, so that few
    texts fill the caches of statements."""
    while rows:
        count = min(_VALUES_MAX, 1 << (len(rows).bit_length() - 1))
        named = [{f"v{n}_{column}": value for column, value in enumerate(row)} for n, row in enumerate(rows[:count])]
        text = ", ".join(f"({{unix}}, :{', :'.join(row)})" for row in named)
        yield text, {name: value for row in named for name, value in row.items()}
        rows = rows[count:]


def find_due(texts: SqlTexts, consumers: Sequence[int]) -> Steps[dict[int, float]]:
    """Alone. Returns those of the consumers that have a due deadline and are not paused, each with the database's time."""
    found = yield texts.sql(
        "select id, {unix} from {s}.consumers c where id {any:consumers} and not paused and (select fire_at from {s}.sagas g "
        "where g.consumer = c.id and fire_at is not null order by fire_at limit 1) <= {unix}",
        consumers=texts.values(consumers),
    )
    return {consumer: float(now_s) for consumer, now_s in found.rows}


def lock_due(texts: SqlTexts, consumer: int, until_s: float, most: int) -> Steps[list[SagaRow]]:
    """Inside. Returns the first instances that were due at ``until_s``. Skips those that a transaction has locked,
    and postpones damaged ones, which ``health`` then reports as overdue."""
    found = yield texts.sql(
        f"select {COLUMNS} from {{s}}.sagas where consumer = :consumer and fire_at <= :until_s and format <= {_FORMAT} "
        f"order by fire_at limit {most:d} {{skip}}",
        consumer=consumer,
        until_s=until_s,
    )
    rows = []
    for values in found.rows:
        try:
            rows.append(row_of(values))
        except ConfigError as error:
            _log.warning("saga_deadlines_wait", error=str(error), effect="those of other instances fire")
            yield texts.change(_POSTPONE, consumer=consumer, key=values[1], at=until_s + _DAMAGED_S)
    return rows


def postpone(texts: SqlTexts, row: SagaRow, age_s: float) -> Steps[None]:
    """Inside, after ``lock_due``. Lets the instance be due again at this age."""
    yield texts.change(_POSTPONE, consumer=row.consumer, key=row.key.encode(), at=row.started_s + age_s)


def read_parked(texts: SqlTexts, consumer: int, after: StoredMessage | None, most: int) -> Steps[list[StoredMessage]]:
    """Alone. Returns the next page of a consumer's parked messages."""
    columns = ", ".join("''" if name in ("fingerprint", "history") else name for name in MESSAGE)
    found = yield texts.sql(
        f"select {columns} from {{s}}.parked where consumer = :consumer and id >= :id and (id > :id or position > :position) "
        f"order by id, position limit {most:d}",
        consumer=consumer,
        id="" if after is None else after.id,
        position=-1 if after is None else after.position,
    )
    return [StoredMessage(OrderingKey(row[0], bool(row[1]), bytes(row[2])), *row[3:]) for row in found.rows]
