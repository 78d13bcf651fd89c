"""Notes a long call in a file beside an SQLite database, since that call's transaction has the only write lock.

For the same reason one file serves all workers. It counts only while the start marker that it names is open, so the file of a
killed worker does no harm.
"""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path

from bothends.core.running import Call
from bothends.stores.common.running import Begun, RunningSteps
from bothends.stores.steps import Sql, Steps

__all__ = ["SqliteRunning"]

_SUFFIX = "-running"


class SqliteRunning(RunningSteps):
    def _completed(self, markers: Sequence[Begun]) -> Steps[list[Begun]]:
        noted = _read((yield from _database()))
        return [one._replace(call=one.call or noted.get((one.worker, one.id))) for one in markers]

    def note(self, worker: str, calls: Mapping[int, Call | None]) -> Steps[set[int]]:
        """Raises OSError."""
        database = yield from _database()
        if not database:  # it is in memory
            return set()
        if running := [[worker, run, call.encoded()] for run, call in calls.items() if call is not None]:
            draft = Path(f"{database}{_SUFFIX}-{os.getpid()}")
            try:
                draft.touch(0o600)
                shutil.copymode(database, draft)  # who may read the database may read this, and nobody else
                draft.write_text(json.dumps(running), encoding="ascii")
                draft.replace(database + _SUFFIX)
            finally:
                draft.unlink(missing_ok=True)
        elif any((worker, run) in _read(database) for run in calls):
            Path(database + _SUFFIX).unlink(missing_ok=True)
        return set()


def _database() -> Steps[str]:
    return str((yield Sql("select file from pragma_database_list where name = 'main'")).rows[0][0])


def _read(database: str) -> dict[tuple[str, int], Call | None]:
    """Without a readable file, the markers show that it is not known which of their messages runs."""
    try:
        noted = json.loads(Path(database + _SUFFIX).read_bytes()) if database else []
        return {(worker, run): Call.decoded(call) for worker, run, call in noted}
    except (OSError, ValueError, TypeError):
        return {}
