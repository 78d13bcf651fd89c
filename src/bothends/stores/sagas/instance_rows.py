"""Locks and stores the instances of sagas, and finds those whose deadline is due."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from bothends.core.consuming import UnstorableSagaState
from bothends.errors import ConfigError, InvalidEvent
from bothends.stores.common.parked_messages import MESSAGE
from bothends.stores.dialect import SqlBuilder
from bothends.stores.rows import OrderingKey, ParkedOrDeadMessage
from bothends.stores.sagas.instance import SagaInstanceState, SagaTimelineEntry
from bothends.stores.steps import Steps
from bothends.telemetry import logs

COLUMNS = "consumer, key, id, record, format, started, {unix} - started"
_log = logs.get("worker")
_FORMAT = 1
_VALUES_MAX = 32
_RECORD_BYTES_MAX = 8_000_000
_DAMAGED_S = 60.0
"""Seconds after which a damaged row with a due deadline is read again."""
_POSTPONE = "update {s}.sagas set fire_at = :at where consumer = :consumer and key = :key"


class SagaRecord(msgspec.Struct, omit_defaults=True):
    instance: SagaInstanceState = SagaInstanceState()
    correlation_id: str | None = None
    timeline: list[SagaTimelineEntry] = msgspec.field(default_factory=list)


class SagaRow(NamedTuple):
    consumer: int
    key: str
    id: str
    record: SagaRecord
    started_s: float
    age_s: float


class _SagaColumnValues(NamedTuple):
    """The columns of the table ``sagas`` that are written when an instance is saved."""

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
_LATE_SUCCESS = ("done", "late_success")
_STORED_LATE_SUCCESS = ("failed", "undo_failed")
"""The status and trouble with which a late success is stored. No other step has this pair. It is part of the stored format,
and must not change."""


def _translate_steps(record: SagaRecord, old: tuple[str, str], new: tuple[str, str]) -> SagaRecord:
    """Returns ``record`` with the status and trouble ``new`` in the steps that have ``old``."""
    if record.instance.stage != "aborted":
        return record
    steps = tuple(
        replace(step, status=new[0], trouble=new[1]) if (step.status, step.trouble) == old else step
        for step in record.instance.steps
    )
    return replace(record, instance=replace(record.instance, steps=steps))


def row_of(values: Sequence[Any]) -> SagaRow:
    """Builds a saga instance's row from the selected ``COLUMNS``. Raises ConfigError for a newer format, and for a damaged
    record."""
    consumer, key, id, record, format, started_s, age_s = values
    if format > _FORMAT:
        raise ConfigError(f"a newer release of bothends has stored the instance {id}; use that release")
    try:
        decoded = _translate_steps(_decode(record), _STORED_LATE_SUCCESS, _LATE_SUCCESS)
        return SagaRow(consumer, bytes(key).decode(), id, decoded, float(started_s), float(age_s))
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ConfigError(
            f"the row with the id {id} in the table sagas is damaged; restore the row from a backup, or resolve the "
            "instance's steps manually and delete the row"
        ) from error


def lock_or_add(texts: SqlBuilder, consumer: int, new_ids: Mapping[str, str]) -> Steps[list[SagaRow]]:
    """Locks and returns the saga instances with the keys of ``new_ids``, inserting missing ones with the given ids. A second
    transaction waits, even for a new row, and then reads what the first has saved. Runs in the caller's transaction."""
    rows: list[SagaRow] = []
    for values, params in _as_values([(consumer, key.encode(), new_ids[key], _NEW) for key in sorted(new_ids)]):
        result = yield from texts.upsert(
            f"insert into {{s}}.sagas as g (started, consumer, key, id, record) values {values}",
            unique="consumer, key",
            update="started = g.started",
            returning=COLUMNS,
            **params,
        )
        rows += map(row_of, result.rows)
    return rows


def lock_by_ids(texts: SqlBuilder, consumer: int, ids: Collection[str]) -> Steps[list[SagaRow]]:
    """Locks and returns the consumer's saga instances with these ids. Filters by consumer in Python, because without statistics
    the planner might prefer an index on that column. Runs in the caller's transaction."""
    if not ids:
        return []
    query = f"select {COLUMNS} from {{s}}.sagas where id {{text:ids}} order by key {{lock}}"
    result = yield texts.sql(query, ids=texts.values(ids))
    return [row_of(row) for row in result.rows if row[0] == consumer]


def save(texts: SqlBuilder, rows: Iterable[SagaRow]) -> Steps[None]:
    """Saves saga instances: their records, and the columns derived from these. Runs in the caller's transaction, which must
    have locked the rows. Raises InvalidEvent, before yielding any statement, if an instance that has not ended is too large."""
    return _write(texts, [(row.consumer, row.key.encode(), *_saved_of(row)) for row in rows])


def _write(texts: SqlBuilder, rows: Sequence[tuple[Any, ...]]) -> Steps[None]:
    """Updates existing saga rows. It uses an upsert, which never inserts here but always finds each row by its key, whereas the
    plan of a join would depend on statistics."""
    for values, params in _as_values(rows):
        yield from texts.upsert(
            f"insert into {{s}}.sagas (started, consumer, key, {', '.join(_SagaColumnValues._fields)}) values {values}",
            unique="consumer, key",
            update=", ".join(f"{name} = excluded.{name}" for name in _SagaColumnValues._fields),
            **params,
        )


def _saved_of(row: SagaRow) -> _SagaColumnValues:
    instance = row.record.instance
    record = msgspec.msgpack.encode(_translate_steps(row.record, _LATE_SUCCESS, _STORED_LATE_SUCCESS))
    if len(record) > _RECORD_BYTES_MAX and instance.stage in ("unstarted", "running"):
        raise InvalidEvent(
            f"the instance has {len(record)} bytes, the limit is {_RECORD_BYTES_MAX}; send references to large content"
        )
    alarm = instance.alarm()
    return _SagaColumnValues(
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
    """Yields SQL VALUES lists for ``rows``, with their parameters; each row begins with the current time. The lists' lengths
    are powers of two, so that few distinct texts enter the statement caches."""
    while rows:
        count = min(_VALUES_MAX, 1 << (len(rows).bit_length() - 1))
        named = [{f"v{n}_{column}": value for column, value in enumerate(row)} for n, row in enumerate(rows[:count])]
        text = ", ".join(f"({{unix}}, :{', :'.join(row)})" for row in named)
        yield text, {name: value for row in named for name, value in row.items()}
        rows = rows[count:]


def find_due(texts: SqlBuilder, consumers: Sequence[int]) -> Steps[dict[int, float]]:
    """Returns the consumers that have a saga deadline due and are not paused, each with the database's time. Runs outside a
    transaction."""
    result = yield texts.sql(
        "select id, {unix} from {s}.consumers c where id {any:consumers} and not paused and (select fire_at from {s}.sagas g "
        "where g.consumer = c.id and fire_at is not null order by fire_at limit 1) <= {unix}",
        consumers=texts.values(consumers),
    )
    return {consumer: float(now_s) for consumer, now_s in result.rows}


def lock_due(texts: SqlBuilder, consumer: int, until_s: float, most: int) -> Steps[list[SagaRow]]:
    """Locks and returns the first saga instances whose deadline was due at ``until_s``. Skips locked rows, and postpones
    damaged ones, which ``health`` then reports as overdue. Runs in the caller's transaction."""
    result = yield texts.sql(
        f"select {COLUMNS} from {{s}}.sagas where consumer = :consumer and fire_at <= :until_s and format <= {_FORMAT} "
        f"order by fire_at limit {most:d} {{skip}}",
        consumer=consumer,
        until_s=until_s,
    )
    rows = []
    for values in result.rows:
        try:
            rows.append(row_of(values))
        except ConfigError as error:
            _log.warning("saga_deadlines_wait", error=str(error), effect="the deadlines of other instances still fire")
            yield texts.change(_POSTPONE, consumer=consumer, key=values[1], at=until_s + _DAMAGED_S)
    return rows


def postpone(texts: SqlBuilder, row: SagaRow, age_s: float) -> Steps[None]:
    """Makes a saga instance's deadline due again when the instance is ``age_s`` seconds old. Runs in the caller's transaction,
    after ``lock_due``."""
    yield texts.change(_POSTPONE, consumer=row.consumer, key=row.key.encode(), at=row.started_s + age_s)


def read_parked(
    texts: SqlBuilder, consumer: int, after: ParkedOrDeadMessage | None, most: int
) -> Steps[list[ParkedOrDeadMessage]]:
    """Returns up to ``most`` of a consumer's parked messages, continuing after the message ``after``. Runs outside a
    transaction."""
    columns = ", ".join("''" if name in ("fingerprint", "history") else name for name in MESSAGE)
    result = yield texts.sql(
        f"select {columns} from {{s}}.parked where consumer = :consumer and id >= :id and (id > :id or position > :position) "
        f"order by id, position limit {most:d}",
        consumer=consumer,
        id="" if after is None else after.id,
        position=-1 if after is None else after.position,
    )
    return list(map(_message_of, result.rows))


def read_refused(
    texts: SqlBuilder, consumer: int, after: ParkedOrDeadMessage | None, most: int
) -> Steps[list[ParkedOrDeadMessage]]:
    """Like ``read_parked``, for the open dead letters whose handler has left a state that cannot be stored."""
    renamed = {"id": "message_id", "dead_letter": "id", "fingerprint": "''", "history": "''"}
    result = yield texts.sql(
        f"select {', '.join(renamed.get(name, name) for name in MESSAGE)} from {{s}}.dead_letters where consumer = :consumer "
        f"and state = 'open' and reason = :reason and position > :position order by position limit {most:d}",
        consumer=consumer,
        reason=UnstorableSagaState.REASON,
        position=-1 if after is None else after.position,
    )
    return list(map(_message_of, result.rows))


def _message_of(row: Sequence[Any]) -> ParkedOrDeadMessage:
    return ParkedOrDeadMessage(OrderingKey(row[0], bool(row[1]), bytes(row[2])), *row[3:])
