"""Records which waiting events the original of a restored database may have published long ago. Times are Unix seconds."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from bothends.stores import dated_rows
from bothends.stores.dialect import SqlTexts
from bothends.stores.steps import Steps

__all__ = ["RECENT_S", "Restore", "due_times", "note", "note_if_quiet", "quiet_since", "recorded"]

RECENT_S = 300.0
"""Seconds within which a copy counts as a repeat after a crash, which every inbox knows. A failover takes less."""
_ROW = "restored:"
_RESTORES_MAX = 10


class Restore(NamedTuple):
    last_seq: int
    """The highest number of an event that the original had."""
    since: float
    """When a relay last worked on the original, as far as the backup knows."""
    until: float
    """When a relay first worked on the restored database."""


def quiet_since(texts: SqlTexts) -> Steps[float | None]:
    """Returns when a relay last stored a cursor, which an idle one does too. None if that was lately, as before a failover."""
    found = yield texts.sql("select {unix}, (select {age:at} from {s}.relay_progress order by id desc limit 1)")
    now_s, age_s = found.rows[0]
    if age_s is None:
        return 0.0
    return float(now_s - age_s) if age_s > RECENT_S else None


def note(texts: SqlTexts, last_seq: int, since: float) -> Steps[None]:
    """Must be called before a relay stores a cursor."""
    yield from dated_rows.write(texts, f"{_ROW}{last_seq}:{since:.0f}", [last_seq, since])


def note_if_quiet(texts: SqlTexts) -> Steps[None]:
    """Does the same for all events that wait now, if no relay has worked lately."""
    if (since := (yield from quiet_since(texts))) is not None:
        highest = " union all ".join(f"select max(seq) as seq from {{s}}.{table}" for table in ("outbox", "held", "delayed"))
        if (last_seq := (yield texts.sql(f"select max(seq) from ({highest}) tables")).rows[0][0]) is not None:
            yield from note(texts, last_seq, since)


def recorded(texts: SqlTexts) -> Steps[list[Restore]]:
    """Returns the latest ones."""
    rows = yield from dated_rows.read(texts, _ROW, _RESTORES_MAX)
    return [Restore(row.fields[0], row.fields[1], row.at_s) for row in rows]


def due_times(texts: SqlTexts, seqs: Sequence[int]) -> Steps[dict[int, float]]:
    """Returns when those of these events are due that are delayed."""
    found = yield texts.sql(
        "select seq, {unix} - {age:deliver_at} from {s}.delayed where seq {any:seqs}", seqs=texts.values(seqs)
    )
    return dict(found.rows)
