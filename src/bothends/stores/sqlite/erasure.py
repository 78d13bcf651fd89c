"""Keeps erased content out of an SQLite file and its write-ahead log."""

from __future__ import annotations

from bothends.stores.erasure.steps import ErasureSteps
from bothends.stores.steps import Sql, Steps


class SqliteErasure(ErasureSteps):
    def overwrite_deleted(self) -> Steps[None]:
        yield Sql("pragma secure_delete = on")

    def empty_log(self) -> Steps[bool]:
        """Checkpoints and truncates SQLite's write-ahead log, and returns whether it could. Waits for readers and writers up to
        the connection's busy timeout."""
        [(is_busy, _, _)] = (yield Sql("pragma wal_checkpoint(truncate)")).rows
        return not is_busy
