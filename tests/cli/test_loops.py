"""Commands tell the truth about a consumer that only ``inbox.add`` has used: it has no worker, no topics and no group."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from datetime import timedelta
from pathlib import Path

import pytest

from bothends import Service
from bothends.stores import Store
from bothends.stores.schema import apply
from tests.admin.shelf import Shelf
from tests.cli.conftest import Cli
from tests.cli.test_downgrades import store as store
from tests.waiting import until

pytestmark = [pytest.mark.needs("postgresql"), pytest.mark.slow]
LOOP = "inventory.counts"


def add(shelf: Shelf, consumer: str, id: str = "m1", keep: timedelta | None = None) -> bool:
    shelf.connection.begin()
    first = Service("inventory").inbox.add(shelf.connection.driver, consumer, id=id, keep=keep)
    shelf.connection.commit()
    return first


@pytest.fixture
def used(store: Store) -> Iterator[Shelf]:
    apply(store)
    with closing(store.connect()) as connection:
        yield Shelf(store, connection)


@pytest.fixture(params=["", "eu-"])
def prefix(request: pytest.FixtureRequest, project: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setenv("BOTHENDS_GROUP_PREFIX", request.param)
    return request.param


def test_a_loop_needs_neither_worker_nor_broker(bothends: Cli, used: Shelf, project: Path, prefix: str) -> None:
    (project / "shop.py").write_text('from bothends import Service\ninventory = Service("inventory")\n')
    (project / "bothends.toml").write_text('app = "shop"\n')
    add(used, "counts")
    used.sql("update {s}.consumers set seen_at = {ago:age_s}", age_s=3600.0)
    assert f"{LOOP} uses the inbox without a worker" in bothends("status")
    assert "no worker is alive" not in bothends.out
    assert bothends("health") == "healthy\n"
    assert [(row["consumer"], row["state"]) for row in bothends.json("trace", "m1")] == [(LOOP, "processed")]
    assert [(row["consumer"], row["processed"]) for row in bothends.json("consumers", "list")] == [(LOOP, None)]
    for command in (["pause"], ["resume"], ["reset", "--to", "earliest"]):
        bothends("consumers", *command, LOOP, "--yes", status=2)
        assert "only inbox.add has used it" in bothends.err
    bothends("purge", "--yes")
    bothends("consumers", "forget", LOOP, status=2)
    assert "take effect again" in bothends.err
    assert not add(used, "counts")
    bothends("consumers", "forget", LOOP, "--yes")
    assert add(used, "counts")


def test_a_declared_consumer_that_only_a_loop_has_used_was_never_started(bothends: Cli, used: Shelf, prefix: str) -> None:
    add(used, "stock")
    assert f"never started: {prefix}inventory.stock\n" in bothends("status")
    assert [row["topics"] for row in bothends.json("status")["consumers"]] == [["orders.events"]]
    bothends("consumers", "pause", "stock", "--yes", status=2)
    assert "only inbox.add has used it" in bothends.err
    bothends("consumers", "forget", "inventory.stock", "--yes", status=2)
    assert "is declared" in bothends.err


def test_a_relay_alone_purges_expired_rows(bothends: Cli, shelf: Shelf, monkeypatch: pytest.MonkeyPatch) -> None:
    add(shelf, "counts", "kept")
    add(shelf, "counts", "expired", timedelta(microseconds=1))
    bothends("topics", "create")
    monkeypatch.setenv("BOTHENDS_PURGE_GRACE_S", "0")
    monkeypatch.setenv("BOTHENDS_PURGE_INTERVAL_S", "0.1")
    with subprocess.Popen([sys.executable, "-m", "bothends", "relay"]) as relay:
        try:
            until(lambda: [row[0] for row in shelf.sql("select id from {s}.inbox")] == ["kept"])
        finally:
            relay.terminate()
