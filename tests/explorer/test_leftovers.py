"""Nothing that a handler starts goes on after the check, when it would reach the user's real database and servers."""

import logging.handlers
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from bothends import Service
from bothends.explorer import explore
from bothends.explorer.findings.causes import FindingCause
from tests.explorer.planted.events import ONE, Paid
from tests.waiting import HANG_S


def explored(action):
    service = Service("leftovers")
    service.consumer("start").handle(Paid)(lambda paid, ctx: action() and None)
    return explore(service, [ONE], budget=3)


@pytest.mark.parametrize("way", ["thread", "timer", "pool"])
def test_work_that_is_not_done_is_found_once_and_ended(way, monkeypatch):
    monkeypatch.setattr("bothends.testing.guard._JOIN_S", 0)
    is_over, has_acted, before = threading.Event(), threading.Event(), set(threading.enumerate())

    def act():
        is_over.wait(HANG_S)
        has_acted.set()

    with ThreadPoolExecutor(1) as pool:
        report = explored(
            {
                "thread": lambda: threading.Thread(target=act).start(),
                "pool": lambda: pool.submit(act),
                "timer": lambda: threading.Timer(HANG_S / 2, act).start(),
            }[way]
        )
        is_over.set()
        assert pool.submit(len, "it still works").result(HANG_S)
    for thread in set(threading.enumerate()) - before:
        thread.join(HANG_S)
    assert not has_acted.is_set()
    assert [finding.cause for finding in report.findings] == [FindingCause.LEFT_RUNNING]


def test_temporary_names_in_a_folder_of_the_users_are_removed(tmp_path):
    def export():
        with tempfile.NamedTemporaryFile(dir=tmp_path, delete=False):
            tempfile.mkdtemp(dir=tmp_path)

    (tmp_path / "kept").touch()
    report = explored(export)
    assert [path.name for path in tmp_path.iterdir()] == ["kept"]
    assert report.notes == (f"files that the code leaves in {tmp_path} under names of tempfile are not compared",)


@pytest.mark.parametrize(
    ("kind", "options"),
    [
        (logging.handlers.TimedRotatingFileHandler, {"when": "midnight"}),
        (logging.handlers.RotatingFileHandler, {"maxBytes": 9}),
    ],
)
def test_logs_are_not_rotated(tmp_path, kind, options):
    (tmp_path / "log").write_text("the user's\n")
    with closing(kind(tmp_path / "log", backupCount=1, **options)) as handler:
        explored(lambda: handler.handle(logging.makeLogRecord({"msg": "reserved"})))
    assert (tmp_path / "log").read_text().startswith("the user's\nreserved")
