"""A task that the code gives to Huey is judged like one for Celery."""

import sqlite3
from contextlib import closing

import pytest
from huey import MemoryHuey

from bothends.explorer import explore
from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.functions.callers import caller_of
from tests.explorer.replaying import NO_FAULT, replay

pytestmark = pytest.mark.slow

huey = MemoryHuey()


@huey.task()
def confirm():
    with closing(sqlite3.connect("shop.db")) as db:
        assert db.execute("select paid from bills").fetchall() == [(1,)]


def pay(delay_s):
    with closing(sqlite3.connect("shop.db")) as db, db:
        db.execute("update bills set paid = 1")
        confirm.schedule(delay=delay_s).get(blocking=True, timeout=0.01)


@pytest.mark.parametrize(("delay_s", "causes"), [(1, [FindingCause.BEFORE_COMMIT]), (3600, [])])
def test_a_short_delay_does_not_wait_for_the_commit_and_a_result_comes(delay_s, causes, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with closing(sqlite3.connect("shop.db")) as db:
        db.executescript("create table bills (paid); insert into bills values (0)")
    report = explore(pay, [delay_s])
    assert [finding.cause for finding in (*report.findings, *report.unchecked)] == causes, str(report)


def test_a_queue_that_is_imported_only_within_the_function_has_its_stand_in(lite):
    lite.warm = None
    lite.write("tasks.py", "import huey\napp = huey.MemoryHuey()\n@app.task()\ndef thank(): ...")
    lite.write(
        "shop.py",
        """
        import contextlib, sqlite3

        def pay():
            with contextlib.closing(sqlite3.connect("shop.db", isolation_level=None)) as db:
                if db.execute("update orders set paid = true where not paid").rowcount:
                    from tasks import thank
                    thank()
        """,
    )
    lite.check("shop:pay")
    assert "call thank.delay lost by a crash" in str(lite.report["findings"])


class Actor:
    def __init__(self, body):
        self.body = body

    def send(self): ...


class Settle:
    def __call__(self):
        with closing(sqlite3.connect("shop.db")) as db, db:
            db.execute("update orders set paid = true")


def test_the_body_of_a_task_may_be_an_object(lite, monkeypatch):
    monkeypatch.chdir(lite.path)
    report = replay(NO_FAULT, caller_of(Actor(Settle()), []), [()])
    assert report.ok, str(report)
    assert "the task's body is checked" in str(report)
