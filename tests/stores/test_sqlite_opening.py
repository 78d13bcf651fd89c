"""A file that is opened while another process has the write lock and it is not in WAL mode yet: SQLite answers BUSY to the
change at once, whatever the timeout is. It is waited for."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from bothends.base.system import sqlite_wal
from bothends.brokers.embedded import SqliteLogConnection
from bothends.errors import StoreUnavailable
from bothends.stores import open_store
from bothends.stores.sqlite.connection import connect, connect_async
from bothends.stores.steps import Sql, run


def open_store_file(path: Path) -> None:
    connect(f"sqlite:///{path}").close()


def open_in_a_coroutine(path: Path) -> None:
    async def opened() -> None:
        await (await connect_async(f"sqlite:///{path}")).close()

    asyncio.run(opened())


def open_log(path: Path) -> None:
    file = SqliteLogConnection(str(path))
    with file.reading() as connection:
        connection.execute("select count(*) from meta").fetchone()
    file.close()


@pytest.mark.parametrize("open_one", [open_store_file, open_in_a_coroutine, open_log])
def test_whoever_changes_a_new_file_is_waited_for(
    tmp_path: Path, open_one: Callable[[Path], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    def pause(seconds: float) -> None:
        pauses.append(seconds)
        if len(pauses) == 3:
            first.execute("rollback")

    path, pauses = tmp_path / "new.db", []
    monkeypatch.setattr(sqlite_wal, "time", SimpleNamespace(monotonic=lambda: sum(pauses), sleep=pause))
    with closing(sqlite3.connect(path, isolation_level=None, check_same_thread=False)) as first:
        first.execute("begin immediate")
        open_one(path)
    assert len(pauses) == 3
    with closing(sqlite3.connect(path)) as look:
        assert look.execute("pragma journal_mode").fetchone() == ("wal",)


def test_a_folder_that_is_not_there_is_said_at_once(tmp_path: Path) -> None:
    with pytest.raises(StoreUnavailable, match="check that the folder exists"):
        connect(f"sqlite:///{tmp_path}/no/where.db")


def test_a_connection_can_be_told_to_wait_only_briefly_for_the_write_lock(tmp_path):
    store = open_store(f"sqlite:///{tmp_path}/shop.db")
    with closing(store.connect()) as connection:
        run(store.admin.limit_write_wait(0.25), connection)
        assert connection.execute(Sql("pragma busy_timeout")).rows == [(250,)]
