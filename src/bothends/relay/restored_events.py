"""Marks the events that waited in a restored backup, since its original may have published them (ADR 57)."""

from __future__ import annotations

from collections.abc import Sequence

from bothends.codecs import manifests, resent
from bothends.codecs.cloudevents import pack_headers, unpack_headers
from bothends.relay.records import HEADERS, SEQ, TIME, TYPE, Row, added_at
from bothends.stores import kept_events, restores
from bothends.stores.common.timers import has_fired_time
from bothends.stores.dialect import SqlTexts
from bothends.stores.restores import Restore
from bothends.stores.steps import Steps

__all__ = ["mark_restored"]


def mark_restored(texts: SqlTexts, known: Sequence[Restore], rows: Sequence[Row]) -> Steps[Sequence[Row]]:
    """Returns ``rows``, with the header ``bothends-restored`` on each that the original may have published well before the
    restore. Raises ValueError if the headers of such a row cannot be read."""
    seqs = {
        row[SEQ] for row in rows if row[TYPE] not in ("", manifests.TYPE) and any(_was_in_backup(row, one) for one in known)
    }
    if not seqs:
        return rows
    due = yield from restores.due_times(texts, sorted(seqs))
    now_s = yield from kept_events.now_s(texts)
    return [_add_restored_header(row, known, due.get(row[SEQ], 0.0), now_s) if row[SEQ] in seqs else row for row in rows]


def _was_in_backup(row: Row, restore: Restore) -> bool:
    """The event of a timer gets its number only when it fires. Its time says whether the original may have fired it."""
    return restore.has(row[SEQ]) or (has_fired_time(row[TIME]) and added_at(row) < restore.until)


def _add_restored_header(row: Row, known: Sequence[Restore], due_s: float, now_s: float) -> Row:
    """Adds the header if the row was ready to be published well before a restore.

    Only the event's own time shows that it was added after a promotion or to a restored file. A time in the future is ignored.
    """
    added_s = added_at(row)
    ready_s = max(due_s, added_s if added_s <= now_s + restores.RECENT_S else 0.0)
    firsts = [
        first
        for one in known
        if _was_in_backup(row, one) and (first := max(one.since, ready_s)) < one.until - restores.RECENT_S
    ]
    if not firsts:
        return row
    header = resent.encode(resent.Resent(resent.RESTORE, first=min(firsts), sent=now_s))
    own = [] if row[HEADERS] is None else unpack_headers(row[HEADERS])
    return (*row[:HEADERS], pack_headers([header, *own]), *row[HEADERS + 1 :])  # a schema's two headers must stay the last
