"""The step functions of ``bothends erase`` that differ between databases."""

from collections.abc import Sequence

from bothends.stores.steps import Steps


class ErasureSteps:
    """The database-specific step functions for erasing a key's data. The defaults suit a database whose relays delete outbox
    rows once they are published."""

    def passed_by_relays(self, seqs: Sequence[int]) -> Steps[set[int]]:
        """Returns those outbox row numbers among ``seqs`` that relays have published, or copied to ``held`` or ``delayed``.
        Only needed with ``Dialect.keeps_published``. Runs in or outside a transaction."""
        yield from ()
        return set()

    def overwrite_deleted(self) -> Steps[None]:
        """Makes this connection overwrite deleted data on disk, if the database can. Runs outside a transaction."""
        yield from ()

    def empty_log(self) -> Steps[bool]:
        """Empties the write-ahead log, which may still contain erased data, and returns whether it did. Runs outside a
        transaction."""
        yield from ()
        return False
