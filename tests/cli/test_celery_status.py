"""``status``, ``health`` and ``mute`` with Celery calls, for an application that is loaded without its Celery setup."""

import pytest

from tests.admin.celery_rows import add_calls, add_consumer, add_worker

pytestmark = pytest.mark.slow

DAY_S = 86_400


def test_status_lists_calls_and_workers_and_the_consumer_is_not_drained(bothends, shelf):
    add_consumer(shelf)
    add_worker(shelf, "celery@\x1b[2J", "slow")
    add_calls(shelf, "sent", 30)
    add_calls(shelf, "started", 2, task="[red]\x1b[2J\nreport", queue="slow", deadline_s=-DAY_S)
    out = bothends("status")
    rows = {cells[0]: cells[1:] for cells in (line.split("\t") for line in out.splitlines())}
    assert "Celery calls (inventory.celery): 30 waiting, 0 scheduled, 2 running, 0 failed; 1 Celery worker" in rows
    assert rows["inventory.celery"][:3] == ["30", "0.0", "no: 30 waiting"]
    assert rows["shop.mail"][:3] == ["default", "30", "0"]
    assert rows["[red]\\x1b[2J report"] == ["slow", "0", "0", "", "0", "2", "0", "1"]
    assert rows["celery@\\x1b[2J"] == ["slow"]
    assert bothends.json("status")["outboxes"][0]["celery"]["waiting"] == 30


def test_health_warns_of_a_late_call_and_a_mute_covers_only_its_queue(bothends, shelf):
    def late():
        return [one["what"] for one in bothends.json("health")["warnings"] if one["kind"] == "late"]

    bothends("topics", "create")
    shelf.relay("one", left_s=DAY_S)
    add_calls(shelf, "sent", queue="foreign", due_s=2 * DAY_S)
    assert len(late()) == 1
    bothends("mute", "late", "inventory.celery", "--until", "1d", "--reason", "another application reads it", "--yes")
    assert late() == []
    add_calls(shelf, "sent", task="shop.charge", due_s=DAY_S)
    assert late()[0].endswith("; also late: shop.charge (queue default)")
