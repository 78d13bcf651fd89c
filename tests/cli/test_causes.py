"""``dead hold``, ``release``, ``jobs`` and ``cancel``."""

import time
from types import SimpleNamespace

import pytest

from bothends.engine.repairs import redrive_jobs
from tests.admin.shelf import Shelf
from tests.cli.conftest import Cli

pytestmark = pytest.mark.slow


def test_hold_and_release(bothends: Cli, shelf: Shelf) -> None:
    shelf.letter("m1", fingerprint="8f31aa", age_s=3 * 86_400)
    shelf.letter("m2", fingerprint="8f32bb")
    note = ("--until", "3d", "--reason", "ticket 7")
    for wrong, said in (("8f3", "8f32bb --consumer inventory.stock"), ("00", "no dead letter has")):
        bothends("dead", "hold", wrong, *note, status=2)
        assert said in bothends.err
    assert "fingerprint 8f31aa of inventory.stock is on hold until" in bothends("dead", "hold", "8f31", *note)
    assert "1 dead letter of 1 cause" in bothends("health", status=1)
    assert "ticket 7" in bothends("dead", "list", "--group", "fingerprint")
    assert bothends.json("dead", "release", "8f31")["released"]
    assert "2 dead letters of 2 causes (problem began 3 d ago, owner: team-stock)" in bothends("health", status=1)


def test_a_job_is_left_to_workers_and_cancelled(bothends: Cli, shelf: Shelf) -> None:
    shelf.many_letters(3)
    assert "3 left\nthe workers continue the redrive as job 1" in bothends(
        "dead", "redrive", "--consumer", "stock", "--detach", "--yes"
    )
    shelf.sql("update {s}.redrive_jobs set next_at = 0")
    assert "start `bothends work`" in bothends("dead", "jobs")
    assert bothends("dead", "cancel", "1") == "job 1 is cancelled: 0 of 3 were redriven\n"


def test_ctrl_c_cancels_the_job(bothends: Cli, shelf: Shelf, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupted(_: float) -> None:
        raise KeyboardInterrupt

    shelf.many_letters(3)
    monkeypatch.setattr(redrive_jobs, "time", SimpleNamespace(monotonic=time.monotonic, sleep=interrupted))
    bothends("dead", "redrive", "--consumer", "stock", "--rate", "1", "--yes", status=1)
    assert [(one["state"], one["left"]) for one in bothends.json("dead", "jobs")] == [("cancelled", 2)]
