"""Marks the events that waited in an old backup as possible copies, so that consumers prove that they are new (ADR 57)."""

from __future__ import annotations

from collections.abc import Sequence

from bothends.codecs import manifests, resent
from bothends.codecs.cloudevents import pack_headers, unpack_headers
from bothends.relay.records import HEADERS, SEQ, TYPE, Row, added_at
from bothends.stores import kept, restores
from bothends.stores.dialect import SqlTexts
from bothends.stores.restores import RECENT_S, Restore
from bothends.stores.steps import Steps

__all__ = ["marked"]


def marked(texts: SqlTexts, known: Sequence[Restore], rows: Sequence[Row]) -> Steps[Sequence[Row]]:
    """Returns ``rows``, with the header ``bothends-resent`` on each that the original may have published well before the
    restore. Raises ValueError if the headers of such a row cannot be read."""
    last_seq, until = max(restore.last_seq for restore in known), max(restore.until for restore in known)
    restored = {
        row[SEQ] for row in rows if row[SEQ] <= last_seq and row[TYPE] not in ("", manifests.TYPE) and added_at(row) < until
    }
    if not restored:
        return rows
    due = yield from restores.due_times(texts, sorted(restored))
    now_s = yield from kept.now_s(texts)
    return [_marked(row, known, due.get(row[SEQ], 0.0), now_s) if row[SEQ] in restored else row for row in rows]


def _marked(row: Row, known: Sequence[Restore], due_s: float, now_s: float) -> Row:
    ready_s = max(added_at(row), due_s)
    firsts = [
        first
        for restore in known
        if row[SEQ] <= restore.last_seq and (first := max(restore.since, ready_s)) < restore.until - RECENT_S
    ]
    if not firsts:
        return row
    header = resent.encode(resent.Resent(resent.RESTORE, first=min(firsts), sent=now_s))
    own = [] if row[HEADERS] is None else unpack_headers(row[HEADERS])
    return (*row[:HEADERS], pack_headers([header, *own]), *row[HEADERS + 1 :])  # a schema's two headers must stay the last
