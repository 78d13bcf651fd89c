"""Operators see jobs."""

import re
from pathlib import Path

import pytest

from tests.admin.shelf import Shelf
from tests.cli.conftest import SHOP, Cli

pytestmark = pytest.mark.slow


def test_status_and_health_show_a_job_without_a_worker(bothends: Cli, project: Path) -> None:
    (project / "shop.py").write_text(SHOP + 'inventory.job("count", cron="30 2 * * *")(lambda run: None)\n')
    bothends("schema", "apply")
    assert "(job)" not in bothends("topics", "create")
    assert "job inventory.count (30 2 * * * UTC): last success none, next 2" in bothends("status")
    assert "inventory.count: no worker runs this job" in bothends("health", status=1)
    bothends("purge", "--yes")


def test_a_job_that_a_worker_has_started_can_be_paused(bothends: Cli, project: Path, shelf: Shelf) -> None:
    (project / "shop.py").write_text(SHOP + 'inventory.job("count", cron="30 2 * * *")(lambda run: None)\n')
    shelf.run(shelf.store.inbox.register(name="inventory.count", service="inventory", owner="", start_at="earliest", topics=()))
    assert "is paused" in bothends("consumers", "pause", "inventory.count", "--yes")
    assert "is running" in bothends("consumers", "resume", "inventory.count", "--yes")
    assert [row["processed"] for row in bothends.json("consumers", "list") if row["consumer"] == "inventory.count"] == [0]


def test_status_shows_all_times_of_a_job_in_its_time_zone(bothends: Cli, project: Path, shelf: Shelf) -> None:
    job = 'inventory.job("count", cron="30 2 * * *", timezone="Asia/Tokyo")(lambda run: None)\n'
    (project / "shop.py").write_text(SHOP + job)
    shelf.consumer("inventory.count")
    shelf.inbox("2026-01-03T17:30:00Z", "p", consumer="inventory.count")
    shelf.parked("2026-01-04T17:30:00Z", consumer="inventory.count")
    times = r"last success 2026-01-04T02:30:00\+09:00, next \S+\+09:00; open: 2026-01-05T02:30:00\+09:00"
    assert re.search(times, bothends("status"))
