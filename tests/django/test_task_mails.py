"""Which failures of tasks reach ``ADMINS``, with real workers and Django's own handler."""

import json
import time
from contextlib import closing

import pytest

from bothends.base.system.processes import this_process
from bothends.stores import notices, open_store
from bothends.stores.schema import apply
from bothends.stores.steps import run
from tests.django.project import Project
from tests.django.task_projects import BACKEND, write_tasks
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow

SETTINGS = f"""
import django
from bothends import Retry
ADMINS = ["ops@example.org"] if django.VERSION >= (6,) else [("Ops", "ops@example.org")]
package = "django.tasks" if django.VERSION >= (6,) else "django_tasks"
EMAIL_BACKEND = "shop.mails.Backend"
BOTHENDS["OPTIONS"] = {{"redact": ["email"]}}
TASKS = {{
    "default": {{"BACKEND": {BACKEND!r}, "OPTIONS": {{"retry": Retry(attempts=4, first_s=0.01, crashes=1)}}}},
    "short": {{"BACKEND": {BACKEND!r}, "QUEUES": ["short"], "OPTIONS": {{"retry": Retry(attempts=1), "timeout_s": 0.1}}}},
    "immediate": {{"BACKEND": package + ".backends.immediate.ImmediateBackend"}},
}}
if django.VERSION < (6,):
    LOGGING = {{
        "version": 1,
        "handlers": {{"mail": {{"level": "ERROR", "class": "django.utils.log.AdminEmailHandler"}}}},
        "loggers": {{"django_tasks": {{"handlers": ["mail"]}}}},
    }}
"""
MAILS = """
import json, os, signal, threading
from django.core.mail.backends.base import BaseEmailBackend

class Backend(BaseEmailBackend):
    def send_messages(self, messages):
        if os.path.exists("kills"):
            os.remove("kills")
            os.kill(os.getpid(), signal.SIGKILL)
        while os.path.exists("waits"):
            open("waiting", "w").close()
            threading.Event().wait(0.01)
        with open("mails", "a") as file:
            file.writelines(json.dumps([one.subject, one.body]) + "\\n" for one in messages)
"""
TASKS = """
import os, signal, threading

@task
def fails(email):
    raise ValueError(f"no mailbox {email} at /lookup?token={os.getpid()}")

@task(takes_context=True)
def recovers(context):
    if context.attempt < 3:
        raise ConnectionError
    Effect.objects.create(name="recovered")

@task(backend="short", queue_name="short")
def hangs():
    threading.Event().wait()

@task
def crashes():
    os.kill(os.getpid(), signal.SIGKILL)

@task
def last():
    raise KeyError

def finished(task_result, **_):
    if task_result.errors:
        Effect.objects.create(name=f"{task_result.task.name} failed")

signals.task_finished.connect(finished)
"""


def mails(project):
    file = project.folder / "mails"
    return [json.loads(line) for line in file.read_text().split("\n")[:-1]] if file.exists() else []


def about(project, name):
    return [mail for mail in mails(project) if f"shop.tasks.{name}" in mail[0]]


@pytest.fixture
def project(tmp_path, pg_database):
    with closing(Project(tmp_path, pg_database)) as project:
        project.settings(SETTINGS)
        project.write("shop/mails.py", MAILS)
        write_tasks(project, TASKS)
        project.migrate()
        yield project


def enqueue(project, code):
    project.python(f"from shop.tasks import *\n{code}")


def test_ten_failing_calls_make_one_mail_however_often_workers_are_replaced(project):
    enqueue(project, "recovers.enqueue()\nfor _ in range(10): fails.enqueue('ada@example.org')")
    project.start("bothends", "run", BOTHENDS_REPLACE_AFTER_RUNS="12")
    count = "select (select count(*) from bothends.dead_letters), (select count(*) from shop_effect)"
    project.until(lambda: project.sql(count) == [(10, 40 + 2 + 1)])  # receivers get every failed attempt
    enqueue(project, "last.enqueue()")
    project.until(lambda: about(project, "last"))
    project.close()
    assert len(mails(project)) == 2
    [(subject, body)] = about(project, "fails")
    assert subject.endswith("path=shop.tasks.fails is given up: handler_error")
    assert "ValueError: no mailbox [redacted] at /lookup?token=***" in body
    assert "in fails" in body
    assert "manage.py bothends dead list" in body
    assert "ada@" not in body
    lines = [json.loads(line) for line in project.log().splitlines() if "path=shop.tasks.fails state=FAILED" in line]
    assert [(line["level"], "ValueError" in line["traceback"]) for line in lines] == [("warning", True)] * 40


def test_a_timeout_and_a_crash_make_a_mail(project):
    enqueue(project, "crashes.enqueue()")
    project.start("bothends", "run")
    project.until(lambda: about(project, "crashes"))
    enqueue(project, "hangs.enqueue()")
    project.until(lambda: about(project, "hangs"))
    assert [subject.rpartition(" ")[2] for subject, _ in mails(project)] == ["worker_lost", "handler_timeout"]


def test_a_mail_that_is_lost_with_its_process_does_not_silence_its_cause(project):
    (project.folder / "kills").touch()
    enqueue(project, "last.enqueue()")
    project.start("bothends", "run")
    project.until(lambda: "child_died" in project.log())
    enqueue(project, "last.enqueue()")
    project.until(lambda: about(project, "last"))


def test_a_mail_server_that_holds_up_the_end_of_a_process_is_told(project):
    (project.folder / "waits").touch()
    enqueue(project, "last.enqueue()")
    running = project.start("bothends", "run")
    project.until((project.folder / "waiting").exists)
    running.terminate()
    project.until(lambda: "admins_not_told" in project.log())
    (project.folder / "waits").unlink()
    assert (running.wait(HANG_S), len(mails(project))) == (0, 1)


def test_a_call_that_cannot_be_read_makes_a_mail(project):
    enqueue(
        project,
        """
from bothends.django.task_calls import TaskCall
with transaction.atomic():
    outbox.add(TaskCall("shop.tasks.last", [], {}), topic="shop.tasks.default", subject="shop.tasks.last")""",
    )
    project.sql("""update bothends.outbox set body = '{"task": 1}'""")
    project.start("bothends", "run")
    project.until(lambda: about(project, "last"))


def test_the_failures_of_other_backends_stay_errors(project):
    enqueue(project, "last.using(backend='immediate').enqueue()")
    assert [subject.rpartition(" ")[2] for subject, _ in mails(project)] == ["state=FAILED"]


@pytest.mark.parametrize("kind", ["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))])
def test_a_cause_is_told_once_in_its_time_and_only_so_many_are(kind, tmp_path, request):
    store = open_store(f"sqlite:///{tmp_path}/db" if kind == "sqlite" else request.getfixturevalue("pg_database"))
    apply(store)
    with closing(store.connect()) as connection:

        def claims(causes):
            return [run(notices.claim(store.admin, cause, within_s=3600, most=2), connection) for cause in causes]

        assert claims("aabc") == [True, False, True, False]
        long_ago = f"{time.time() - 7200} []"
        connection.execute(store.admin.change("update {s}.meta set value = :value where name like 'notice:%'", value=long_ago))
        assert claims("acb") == [True, True, False]
        run(notices.mark_notified(store.admin, "a"), connection)
        earlier = "update {s}.meta set value = :at || substr(value, length(value) - :length + 1) where name = :name"
        for cause, fields in (("a", []), ("c", [this_process(store.dialect.has_server)])):
            rest = f" {json.dumps(fields)}"
            at = str(time.time() - 600)
            connection.execute(store.admin.change(earlier, at=at, length=len(rest), name=f"notice:{cause}"))
        assert claims("acc") == [False, True, False]  # a claim that was never told has run out
