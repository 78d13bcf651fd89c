"""Shortens a finding's timeline by folding long sequences of reads, such as those of a login or of an ORM's lazy loading."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import groupby

from bothends.explorer.world.boundaries import BoundaryKind, FaultBoundary, Plan
from bothends.explorer.world.statements import describe_statement, is_housekeeping, may_write, tables_in

_FOLD_FROM = 4
_TABLES_MAX = 5


def folded_reads(boundaries: Sequence[FaultBoundary], plan: Plan) -> dict[int, str | None]:
    """Returns the boundary numbers of the SELECT statements that a finding's timeline leaves out. The first of each folded
    sequence maps to a summary, the others to None.

    The last read of a sequence stays, and so does the last read of each table that the run writes, since the code's decisions
    rest on these.
    """
    visible = [b for b in boundaries if b.number in plan or not is_housekeeping(b.text)]
    written = {
        name for b in visible if b.users and b.kind is BoundaryKind.SQL and may_write(b.text) for name in tables_in(b.text)
    }
    folded: dict[int, str | None] = {}
    for (is_read, _), group in groupby(visible, lambda b: (_is_read(b) and b.number not in plan, b.beside)):
        reads = list(group) if is_read else []
        kept = {name: b.number for b in reads for name in tables_in(b.text) & written}
        hidden = [b for b in reads[:-1] if b.number not in kept.values()]
        if len(hidden) >= _FOLD_FROM:
            folded |= dict.fromkeys(b.number for b in hidden)
            folded[hidden[0].number] = _describe_reads(hidden)
    return folded


def _is_read(b: FaultBoundary) -> bool:
    return (
        b.users
        and b.kind is BoundaryKind.SQL
        and describe_statement(b.text, users=True).lower().startswith("select")
        and not may_write(b.text)
    )


def _describe_reads(reads: Sequence[FaultBoundary]) -> str:
    tables = list(dict.fromkeys(name for b in reads for name in sorted(tables_in(b.text))))
    names = ", ".join([*tables[:_TABLES_MAX], *(["…"] if len(tables) > _TABLES_MAX else [])])
    return f"... {len(reads)} reads{' of ' + names if names else ''} ..."
