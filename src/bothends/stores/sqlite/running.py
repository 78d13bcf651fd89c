"""Records a slow handler call in a file beside an SQLite database, since that call's transaction has the only write lock.

For the same reason one file serves all workers. It counts only while the start marker that it names is open, so the file of a
killed worker does no harm.
"""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Sequence
from pathlib import Path

from bothends.core.start_markers import StartMarkerCallInfo
from bothends.stores.common.running import HandlerRunInProgress, RunningCallNote, RunningSteps
from bothends.stores.steps import Sql, Steps

_SUFFIX = "-running"


class SqliteRunningHandlers(RunningSteps):
    def _completed(self, markers: Sequence[HandlerRunInProgress]) -> Steps[list[HandlerRunInProgress]]:
        noted = _read((yield from _database()))
        return [marker._replace(call=noted.get((marker.worker, marker.id)) or marker.call) for marker in markers]

    def note(self, notes: Sequence[RunningCallNote]) -> Steps[bool]:
        """Writes the running handler calls to the file beside the database, or deletes that file when its call has ended.
        Raises OSError."""
        database = yield from _database()
        if not database:  # it is in memory
            return True
        if running := [[worker, run, call.encoded()] for worker, run, _, call in notes if call is not None]:
            draft = Path(f"{database}{_SUFFIX}-{os.getpid()}")
            try:
                draft.touch(0o600)
                shutil.copymode(database, draft)  # who may read the database may read this, and nobody else
                draft.write_text(json.dumps(running), encoding="ascii")
                draft.replace(database + _SUFFIX)
            finally:
                draft.unlink(missing_ok=True)
        elif _read(database).keys() & {(note.worker, note.run) for note in notes}:
            Path(database + _SUFFIX).unlink(missing_ok=True)
        return True


def _database() -> Steps[str]:
    return str((yield Sql("select file from pragma_database_list where name = 'main'")).rows[0][0])


def _read(database: str) -> dict[tuple[str, int], StartMarkerCallInfo | None]:
    """Returns the handler calls recorded in the file beside ``database``, by (worker, start marker). Empty if the file cannot
    be read; it is then not known which message of a batch is running."""
    try:
        noted = json.loads(Path(database + _SUFFIX).read_bytes()) if database else []
        return {(worker, run): StartMarkerCallInfo.decoded(call) for worker, run, call in noted}
    except (OSError, ValueError, TypeError):
        return {}
