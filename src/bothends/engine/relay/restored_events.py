"""Marks the events that were still unpublished in a restored backup, because the original database may have published them
since (ADR 57)."""

from __future__ import annotations

from collections.abc import Sequence

from bothends.base.codecs import resent
from bothends.base.codecs.cloudevents import pack_headers, unpack_headers
from bothends.engine.relay.records import HEADERS, SEQ, TIME, TYPE, Row, added_at
from bothends.stores import restores
from bothends.stores.dialect import SqlBuilder
from bothends.stores.lost_events import kept_events
from bothends.stores.restores import DatabaseRestoreRecord
from bothends.stores.steps import Steps


def mark_restored(texts: SqlBuilder, known: Sequence[DatabaseRestoreRecord], rows: Sequence[Row]) -> Steps[Sequence[Row]]:
    """Returns ``rows``, adding the header ``bothends-restored`` to each row that the original database may have published well
    before it was restored from a backup. Raises ValueError if the headers of such a row cannot be read."""
    seqs = {
        row[SEQ]
        for row in rows
        if restores.is_application_event(row[TYPE]) and any(_was_in_backup(row, restore) for restore in known)
    }
    if not seqs:
        return rows
    due = yield from restores.due_times(texts, sorted(seqs))
    now_s = yield from kept_events.now_s(texts)
    return [_add_restored_header(row, known, due.get(row[SEQ], 0.0), now_s) if row[SEQ] in seqs else row for row in rows]


def _was_in_backup(row: Row, restore: DatabaseRestoreRecord) -> bool:
    """Returns whether the row was in the restored backup. For an event that gets its sequence number only when it is due,
    its time decides whether the original database may have published it too."""
    return restore.has(row[SEQ]) or (restores.is_numbered_when_due(row[TIME]) and added_at(row) < restore.until)


def _add_restored_header(row: Row, known: Sequence[DatabaseRestoreRecord], due_s: float, now_s: float) -> Row:
    """Returns the row with the header ``bothends-restored`` added, if it was ready to be published well before a restore.

    Only the event's own time shows that it was added after a promotion, or to a restored file. A time in the future is ignored.
    """
    added_s = added_at(row)
    ready_s = max(due_s, added_s if added_s <= now_s + restores.RECENT_S else 0.0)
    firsts = [
        first
        for restore in known
        if _was_in_backup(row, restore) and (first := max(restore.since, ready_s)) < restore.until - restores.RECENT_S
    ]
    if not firsts:
        return row
    header = resent.encode(resent.ResentEventHeader(resent.RESTORE, first=min(firsts), sent=now_s))
    headers = [] if row[HEADERS] is None else unpack_headers(row[HEADERS])
    # Prepend the header, because the two headers that carry a schema must remain the last ones.
    return (*row[:HEADERS], pack_headers([header, *headers]), *row[HEADERS + 1 :])
