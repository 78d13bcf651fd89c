import sqlite3
from pathlib import Path

from bothends.testing.open_descriptors import open_now


def test_a_connection_that_only_waits_for_the_garbage_collector_is_not_open(tmp_path: Path) -> None:
    path = str(tmp_path.resolve() / "shop.db")
    circle: list[object] = [sqlite3.connect(path).execute("create table orders (id)")]
    circle.append(circle)
    assert path in open_now()
    del circle
    assert path not in open_now()
