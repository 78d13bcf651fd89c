"""Outages of SQLite files: the writers wait, the readers do not."""

import sqlite3
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from bothends.demo import lockholder
from bothends.demo.fault_injector import DemoSqliteLockFault
from tests.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
def files(tmp_path: Path) -> list[Path]:
    files = [tmp_path / "a.db", tmp_path / "b.db"]
    for file in files:
        db = sqlite3.connect(file, isolation_level=None)
        db.execute("pragma journal_mode = wal")
        db.execute("create table t (x)")
        db.close()
    return files


def can_write(file: Path) -> bool:
    db = sqlite3.connect(file, isolation_level=None, timeout=0)
    try:
        db.execute("begin immediate")
        db.execute("rollback")
        return True
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_BUSY:  # also BUSY_RECOVERY, while the holder opens the file
            raise
        return False
    finally:
        db.close()


def test_one_file_after_another_is_away(files: list[Path], monkeypatch: pytest.MonkeyPatch) -> None:
    seen = []

    def look(seconds: float) -> None:
        seen.append((seconds, *map(can_write, files)))
        for file in files:
            with closing(sqlite3.connect(file)) as db:
                assert db.execute("select count(*) from t").fetchone() == (0,)

    monkeypatch.setattr(lockholder, "time", SimpleNamespace(sleep=look))
    monkeypatch.setattr("sys.argv", ["lockholder", "2", *map(str, files)])
    lockholder.main()
    assert seen == [(2, False, True), (2, True, False)]
    outage = DemoSqliteLockFault(files, seconds=0.01)
    until(outage.ended)
    assert outage.happened
    assert all(map(can_write, files))


def test_an_outage_that_is_ended_early_does_not_count(files: list[Path]) -> None:
    outage = DemoSqliteLockFault(files, seconds=3600)
    until(lambda: not can_write(files[0]))
    assert not outage.ended()
    outage.end()
    assert outage.ended()
    assert not outage.happened
    assert can_write(files[0])


def test_a_lock_that_cannot_be_had_did_not_happen(tmp_path: Path) -> None:
    outage = DemoSqliteLockFault([tmp_path / "missing" / "a.db"], seconds=0.01)
    until(outage.ended)
    assert not outage.happened
