"""Switches an SQLite file to WAL mode while other processes may do the same.

SQLite answers BUSY to this change at once, whatever timeout is set, so it must be retried.
"""

import sqlite3
import time

PAUSE_S = 0.005


def is_busy(error: sqlite3.OperationalError) -> bool:
    return error.sqlite_errorcode & 0xFF == sqlite3.SQLITE_BUSY


def enter(connection: sqlite3.Connection, timeout_s: float) -> None:
    """Switches the file to WAL mode. Retries for at most ``timeout_s`` seconds, then raises the error of sqlite3."""
    deadline = time.monotonic() + timeout_s
    while True:
        try:
            connection.execute("pragma journal_mode = wal").fetchall()  # until its row is read, the statement is active
            return
        except sqlite3.OperationalError as error:
            if not is_busy(error) or time.monotonic() >= deadline:
                raise
        time.sleep(PAUSE_S)
