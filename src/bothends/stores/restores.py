"""Records which unpublished events in a restored database its original may have published long ago. Times are Unix seconds."""

from collections.abc import Sequence
from typing import NamedTuple

from bothends.base.codecs import manifests
from bothends.core.relay_rules import MESSAGE_SEQ
from bothends.stores import dated_rows, meta
from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Steps
from bothends.stores.timers.timer_rows import has_fired_time

RECENT_S = 300.0
"""Seconds within which a duplicate counts as a normal repeat after a crash, which every inbox still recognises. A failover
takes less."""
_RESTORES_MAX = 10


class DatabaseRestoreRecord(NamedTuple):
    """A restore of the outbox's database from a backup, with the range of events that the original may have published
    already."""

    last_seq: int
    """The highest number of an event that the original had."""
    last_message: int
    """The highest number of the original's held or delayed events that came as messages of the write-ahead log."""
    since: float
    """When a relay last worked on the original, as far as the backup knows."""
    until: float
    """When a relay first worked on the restored database."""

    def has(self, seq: int) -> bool:
        return seq <= self.last_seq or MESSAGE_SEQ <= seq <= self.last_message


def quiet_since(texts: SqlBuilder) -> Steps[float | None]:
    """Returns the Unix time at which a relay last stored a cursor, which an idle one does too; 0 if none ever did. Returns None
    if that was within ``RECENT_S``, as after a mere failover."""
    result = yield texts.sql("select {unix}, (select {age:at} from {s}.relay_progress order by id desc limit 1)")
    now_s, age_s = result.rows[0]
    if age_s is None:
        return 0.0
    return float(now_s - age_s) if age_s > RECENT_S else None


def note(texts: SqlBuilder, since: float, last_seq: int | None = None) -> Steps[None]:
    """Records that the database was restored from a backup in which relays last worked at ``since``, so the events up to
    ``last_seq`` may have been published already. Without ``last_seq`` that applies to all events that wait now. Must be called
    before a relay stores a cursor. Does nothing if another relay has recorded this restore."""
    if any(abs(restore.since - since) < 1.0 for restore in (yield from recorded(texts)) if since):
        return
    highest = " union all ".join(
        f"select max(seq) as seq from {{s}}.{table} where seq {{side}} {MESSAGE_SEQ}" for table in ("outbox", "held", "delayed")
    )
    rows, messages = (f"(select coalesce(max(seq), 0) from ({highest.replace('{side}', side)}) t)" for side in ("<", ">="))
    timers = "exists (select 1 from {s}.timers)"
    now_s, last_row, last_message, has_timers = (yield texts.sql(f"select {{unix}}, {rows}, {messages}, {timers}")).rows[0]
    if last_row or last_message or has_timers:
        fields = [last_row if last_seq is None else last_seq, last_message, since]
        yield from dated_rows.write(texts, f"{meta.RESTORED}{now_s}", fields)


def note_if_quiet(texts: SqlBuilder) -> Steps[None]:
    """Records a possible restore from a backup, like ``note``, if no relay has worked recently."""
    if (since := (yield from quiet_since(texts))) is not None:
        yield from note(texts, since)


def recorded(texts: SqlBuilder) -> Steps[list[DatabaseRestoreRecord]]:
    """Returns the most recently recorded restores of this database."""
    rows = yield from dated_rows.read(texts, meta.RESTORED, _RESTORES_MAX)
    return [DatabaseRestoreRecord(row.fields[0], row.fields[1], row.fields[2], row.at_s) for row in rows]


def is_application_event(type: str) -> bool:
    """Returns whether an outbox row of this type is an application's event, and neither a resent copy nor a manifest."""
    return type not in ("", manifests.TYPE)


def is_numbered_when_due(time: bytes) -> bool:
    """Returns whether the event with this ``time`` is a timer's, which enters the outbox only when the timer fires."""
    return has_fired_time(time)


def due_times(texts: SqlBuilder, seqs: Sequence[int]) -> Steps[dict[int, float]]:
    """Returns the due time of each delayed event among the outbox numbers ``seqs``."""
    query = "select seq, {unix} - {age:deliver_at} from {s}.delayed where seq {any:seqs}"
    result = yield texts.sql(query, seqs=texts.values(seqs))
    return dict(result.rows)
