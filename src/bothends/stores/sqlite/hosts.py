"""The step functions of a worker process on SQLite: its leases, its slow handler calls, and the transactions of stuck
handlers."""

import itertools
import json
import os
import shutil
from collections.abc import Sequence
from pathlib import Path
from weakref import WeakValueDictionary

from bothends.core.start_markers import StartMarkerCallInfo
from bothends.stores.common.hosts import HostSteps
from bothends.stores.common.running import ActiveHandlerRun, CurrentCallInBatch, RunningSteps
from bothends.stores.common.sessions import Session, SessionSteps
from bothends.stores.rows import ExternalCallPrimaryKey
from bothends.stores.sqlite.guard import GuardedSqliteConnection
from bothends.stores.steps import Sql, Steps

_SUFFIX = "-running"


class SqliteMultiConsumerSteps(HostSteps):
    """Renews many leases on SQLite with one statement, since each statement costs a flush to disk."""

    def renew_calls(self, effects: Sequence[ExternalCallPrimaryKey], *, worker: str, lease_s: float) -> Steps[None]:
        yield self._texts.change(
            "update {s}.effects set lease_until = {lease:lease_s} where worker = :worker and state = 'in_progress' and "
            "(consumer, source, message_id, name) in (select * from {rows:calls consumer, source, message_id, name})",
            calls=json.dumps([effect._asdict() for effect in effects]),
            worker=worker,
            lease_s=lease_s,
            **self._texts.lease_clock(),
        )


class SqliteRunningHandlers(RunningSteps):
    """Records a slow handler call in a file beside an SQLite database, since that call's transaction has the only write lock.

    For the same reason one file serves all workers. It counts only while the start marker that it names is open, so the file of
    a killed worker does no harm.
    """

    def _completed(self, markers: Sequence[ActiveHandlerRun]) -> Steps[list[ActiveHandlerRun]]:
        noted = _read((yield from _database()))
        return [marker._replace(call=noted.get((marker.worker, marker.id)) or marker.call) for marker in markers]

    def note(self, notes: Sequence[CurrentCallInBatch]) -> Steps[bool]:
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
    except OSError, ValueError, TypeError:
        return {}


class SqliteSessionTerminator(SessionSteps):
    """Lets a worker abort its own stuck handlers' SQLite connections. There are no heartbeats, because another process cannot
    end a frozen one's transaction.

    A handler's session is its connection, which only this process knows.
    """

    def __init__(self) -> None:
        self._numbers = itertools.count()
        self._open: WeakValueDictionary[Session, GuardedSqliteConnection] = WeakValueDictionary()

    def open(self, driver: object, lease_s: float) -> Steps[Session | None]:
        """Registers a handler's SQLite connection so that it can be aborted, and returns its session name. Returns None for an
        aiosqlite connection: a coroutine is cancelled instead, and rolls back by itself."""
        yield from ()
        if not isinstance(driver, GuardedSqliteConnection):
            return None
        session = Session(str(next(self._numbers)))
        self._open[session] = driver
        return session

    def end(self, session: Session) -> Steps[None]:
        yield from ()
        if (driver := self._open.pop(session, None)) is not None:
            driver.cut()
