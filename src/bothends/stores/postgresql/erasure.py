"""Determines on PostgreSQL which outbox rows are published."""

from collections.abc import Sequence

from bothends.stores.erasure.steps import ErasureSteps
from bothends.stores.postgresql.dialect import PostgresqlAdminSteps
from bothends.stores.postgresql.identity import is_moved
from bothends.stores.postgresql.rotation import CURSORS
from bothends.stores.steps import Steps


class PostgresqlErasure(ErasureSteps):
    def __init__(self, texts: PostgresqlAdminSteps) -> None:
        self._texts = texts

    def passed_by_relays(self, seqs: Sequence[int]) -> Steps[set[int]]:
        """Returns those outbox row numbers among ``seqs`` that the relays' cursors have passed. Returns none in a database that
        was restored or moved, where the cursors prove nothing until a relay has adjusted them."""
        if (yield from is_moved(self._texts)):
            return set()
        result = yield self._texts.sql(
            f"with cursors as materialized ({CURSORS}) select o.seq from {{s}}.outbox o join cursors c "
            "on c.lane = {s}.lane(o.key, o.seq) where o.seq {any:seqs} and o.seq <= c.hwm "
            "and pg_visible_in_snapshot(o.xid, c.snapshot)",
            seqs=self._texts.values(seqs),
        )
        return {seq for (seq,) in result.rows}
