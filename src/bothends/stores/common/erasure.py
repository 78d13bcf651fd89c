"""Has the steps of ``bothends erase`` in which databases differ."""

from __future__ import annotations

from collections.abc import Sequence

from bothends.stores.steps import Steps

__all__ = ["ErasureSteps"]


class ErasureSteps:
    """The defaults are those of a database whose relays delete the rows that are done."""

    def passed_by_relays(self, seqs: Sequence[int]) -> Steps[set[int]]:
        """Alone or inside. Returns those of these rows of the outbox that are published, or copied to ``held`` or
        ``delayed``. Needed with ``Dialect.keeps_published``."""
        yield from ()
        return set()

    def needed_for_deletes(self) -> Steps[list[str]]:
        """Alone or inside. Returns what the tables' owner must run before the outbox's rows can be deleted or updated."""
        yield from ()
        return []

    def overwrite_deleted(self) -> Steps[None]:
        """Alone. Lets this connection overwrite what it deletes, if the database can."""
        yield from ()

    def empty_log(self) -> Steps[bool]:
        """Alone. Empties the write-ahead log, and returns whether it did."""
        yield from ()
        return False
