"""Tasks without a transaction, asynchronous ones, and options for one task."""

import json

import pytest

from tests.django.task_projects import backend_with, dead, effects, write_tasks

pytestmark = pytest.mark.slow

TASKS = """
import asyncio, sys, time
from contextlib import closing
from pathlib import Path
from django.db import connection, connections

def wait_for(name):
    while not Path(name).exists():
        time.sleep(0.02)

@task
def note(name):
    Effect.objects.create(name=name)

@task(takes_context=True)
def free_report(context):
    Effect.objects.create(name=f"progress {context.attempt}")
    note.enqueue(f"child {context.attempt}")
    with transaction.atomic(durable=True):
        transaction.on_commit(lambda: Effect.objects.create(name=f"after the commit {context.attempt}"))
    with connection.cursor() as cursor:
        cursor.execute("vacuum")
    Effect.objects.using("audit").create(name="audit")
    with closing(connection.copy("not in the settings")) as another:
        another.cursor().execute("select 1")
    wait_for("go on")
    if context.attempt == 1:
        raise ValueError("bad input")

@task
def free_open():
    transaction.atomic().__enter__()
    Effect.objects.create(name="never")

@task
def free_begins():
    connection.cursor().execute("begin")
    Effect.objects.create(name="never")

@task
def free_late(within):
    # It goes on after its timeout, as on a Python without ctypes, and is waited for however slow the test is.
    sys.modules["bothends.base.system.interrupts"]._request = None
    sys.modules["bothends.engine.worker.abandoned_threads"]._GRACE_S = float("inf")
    try:
        with transaction.atomic() if within else open(__file__):
            if within:
                Effect.objects.create(name="never")
            wait_for("too late")
            if not within:
                Effect.objects.create(name="never")
    except Exception as error:
        Path(f"refused {within}").write_text(str(error))

@task
async def awaits(name):
    await asyncio.sleep(0)
    await Effect.objects.acreate(name=name)
    await note.aenqueue(f"child of {name}")
    raise ValueError("after the write")

client = {}

@task
async def shares(name):
    # A client with open connections remembers the event loop that has used it first.
    loop = client.setdefault("loop", asyncio.get_running_loop())
    await asyncio.gather(loop.run_in_executor(None, int), Effect.objects.acreate(name=name))

@task
async def hangs():
    try:
        await asyncio.Event().wait()
    finally:
        Path("cancelled").touch()

@task
def audit():
    Effect.objects.using("audit").create(name="never")

@task
def gone(how):
    Effect.objects.create(name="never")
    note.enqueue("never")
    if how.startswith("group"):
        inner = ExceptionGroup("inner", [Effect.DoesNotExist()])
        raise ExceptionGroup("outer", [inner] if how == "group" else [inner, KeyError()])
    Effect.objects.get(pk=0) if how == "missing" else 1 / 0

@task
def exits():
    sys.exit(3)

def finished(task_result, **_):
    error = task_result.errors[0].exception_class.__name__ if task_result.errors else None
    with open("finished", "a") as file:
        print(task_result.task.name, task_result.status, error, file=file)

signals.task_finished.connect(finished)
"""


def start(project, options, calls):
    project.settings(f"""
        DATABASES["audit"] = {{"ENGINE": "django.db.backends.sqlite3", "NAME": "audit.sqlite3"}}
        {backend_with(options)}""")
    write_tasks(project, TASKS)
    project.python(f"""
        from django.core.management import call_command
        from shop.tasks import *
        for alias in connections:
            call_command("migrate", run_syncdb=True, database=alias, verbosity=0)
        {calls}""")
    project.start("bothends", "run")


def finished(project):
    path = project.folder / "finished"
    return path.read_text().splitlines() if path.exists() else []


def test_a_task_without_a_transaction_shows_its_progress_and_keeps_it_when_it_fails(project):
    start(
        project, "{'retry': Retry(first_s=0), 'tasks': {'shop.tasks.free_report': {'atomic': False}}}", "free_report.enqueue()"
    )
    project.until(lambda: "after the commit 1" in effects(project))
    project.sql("alter table shop_effect add column remark text")
    (project.folder / "go on").touch()
    project.until(lambda: len(finished(project)) == 4)
    assert effects(project) == [f"{what} {attempt}" for what in ("after the commit", "child", "progress") for attempt in (1, 2)]
    assert [line for line in finished(project) if "free" in line] == [
        "free_report FAILED ValueError",
        "free_report SUCCESSFUL None",
    ]
    assert project.python("print(Effect.objects.using('audit').count())") == "2\n"


def test_a_transaction_that_is_left_open_fails_the_run_and_async_tasks_need_none(project):
    options = """{'retry': Retry(attempts=1), 'tasks': {'shop.tasks.free_open': {'atomic': False},
        'shop.tasks.free_begins': {'atomic': False}}}"""
    start(
        project,
        options,
        "free_open.enqueue(), free_begins.enqueue(), awaits.enqueue('async'), audit.enqueue(), exits.enqueue()",
    )
    project.until(lambda: len(finished(project)) == 6)
    assert effects(project) == ["async", "child of async"]
    assert sorted(finished(project)) == [
        "audit FAILED EffectNotAllowed",
        "awaits FAILED ValueError",
        "exits FAILED SystemExit",
        "free_begins FAILED TransactionManagementError",
        "free_open FAILED TransactionManagementError",
        "note SUCCESSFUL None",
    ]
    project.until(lambda: len(dead(project)) == 5)
    assert sum('give the task "atomic": False' in error for _, error in dead(project)) == 1


@pytest.mark.needs("postgresql")
def test_a_task_that_has_timed_out_can_neither_write_nor_commit_and_a_coroutine_is_cancelled(on_postgresql):
    project = on_postgresql
    options = (
        """{'tasks': {'shop.*': {'timeout_s': 0.5, 'retry': Retry(attempts=1)}, 'shop.tasks.free_late': {'atomic': False}}}"""
    )
    start(project, options, "free_late.enqueue(True), free_late.enqueue(False), hangs.enqueue()")
    project.until(lambda: project.log().count("handler_abandoned") == 3)
    (project.folder / "too late").touch()
    project.until(lambda: len(dead(project)) == 3)
    assert {reason for reason, _ in dead(project)} == {"handler_timeout"}
    assert all("timeout_s=0.5" in error for _, error in dead(project))
    project.until(lambda: all((project.folder / name).exists() for name in ("refused True", "refused False", "cancelled")))
    assert effects(project) == []


def test_async_tasks_share_a_client(project):
    start(project, "{'retry': Retry(attempts=1)}", "[shares.enqueue(name) for name in 'abc']")
    project.until(lambda: len(finished(project)) == 3)
    assert finished(project) == ["shares SUCCESSFUL None"] * 3
    assert effects(project) == ["a", "b", "c"]


def test_an_ignored_error_rolls_the_task_back_and_is_no_failure(project):
    options = "{'retry': Retry(attempts=1), 'tasks': {'shop.tasks.gone': {'ignore': ['shop.models.Effect.DoesNotExist']}}}"
    start(project, options, "gone.enqueue('missing'), gone.enqueue('otherwise')")
    project.until(lambda: len(finished(project)) == 2 and dead(project))
    assert sorted(finished(project)) == ["gone FAILED ZeroDivisionError", "gone SUCCESSFUL None"]
    assert (len(dead(project)), effects(project)) == (1, [])
    assert project.sql(f"select count(*) from {project.table('inbox')}") == [(2,)]


def test_an_exception_group_is_ignored_if_all_of_its_errors_are(on_sqlite):
    options = "{'retry': Retry(attempts=1), 'ignore': ['shop.models.Effect.DoesNotExist']}"
    start(on_sqlite, options, "gone.enqueue('group'), gone.enqueue('group with a bug')")
    on_sqlite.until(lambda: len(finished(on_sqlite)) == 2)
    assert sorted(finished(on_sqlite)) == ["gone FAILED ExceptionGroup", "gone SUCCESSFUL None"]
    assert effects(on_sqlite) == []


def test_the_most_specific_options_count_and_a_name_that_leads_nowhere_is_reported(on_sqlite):
    on_sqlite.settings(
        backend_with("""{'timeout_s': 10, 'ignore': ['shop.models.Gone'], 'tasks': {
            'shop.tasks.note': {'timeout_s': 30}, 'shop.tasks.*': {'timeout_s': 20, 'retry': Retry(attempts=2)},
            'shop.*': {'timeout_s': 900, 'atomic': False}, 'shop.tasks.nte': {}, 'shop.tasks': {}, 'shop.tasks.old': {},
            'shop.tasks.renamed': {}, 'shopping.*': {}}}""")
    )
    write_tasks(on_sqlite, TASKS + "old, renamed = exits, note")
    said = on_sqlite.python("""
        import json
        from bothends import Message
        from bothends.django.task_calls import TaskCall
        consumer = service.consumers["tasks.default"]
        found = [consumer.handlers["django.task"].refine(TaskCall(name, [], {}), Message("1", "s", "t", None, (), b"{}"))
                 for name in ("shop.tasks.note", "shop.tasks.gone", "shop.jobs.x", "shops.tasks.note")]
        print(json.dumps([consumer.timeout_s, *([one.timeout_s, one.retry.attempts, one.effects] for one in found)]))""")
    assert json.loads(said) == [900, [30, 2, True], [20, 2, True], [900, 5, True], [10, 5, False]]
    warnings = [line for line in on_sqlite.manage("check").splitlines() if "bothends.W004" in line]
    expected = [
        "shop.models.Gone', which cannot",
        "'shop.tasks', which is not a task",
        "nte', which cannot",
        "go by the name",
        "shopping",
    ]
    assert [sum(text in line for line in warnings) for text in expected] == [1] * len(warnings) == [1] * 5


def test_a_test_case_runs_them_too_and_reads_their_results(project):
    options = "{'results': True, 'retry': Retry(attempts=2), 'tasks': {'shop.tasks.free': {'atomic': False}}}"
    project.settings(backend_with(options))
    write_tasks(
        project,
        TASKS
        + """
signals.task_finished.disconnect(finished)

@task
def free(fails):
    row = Effect.objects.create(name="progress")
    with transaction.atomic(durable=True):
        transaction.on_commit(lambda: note.enqueue("child"))
    if fails:
        Effect.objects.create(pk=row.pk) if fails == "twice" else 1 / 0
    return row.name
""",
    )
    project.write(
        "shop/tests.py",
        """
        from django.test import TestCase, TransactionTestCase
        from bothends.django.testing import Harness
        from shop.tasks import *

        class Cases:
            def test_results(self):
                results = [free.enqueue(False), free.enqueue(True), awaits.enqueue("async"), note.enqueue("cancelled")]
                self.assertTrue(note.get_backend().cancel(results[-1].id))
                with Harness(deliver_twice=True) as harness:
                    harness.settle()
                for result in results:
                    result.refresh()
                self.assertEqual([(one.status, one.attempts) for one in results],
                                 [("SUCCESSFUL", 1), ("FAILED", 2), ("FAILED", 2), ("FAILED", 0)])
                self.assertEqual(results[0].return_value, "progress")
                self.assertEqual(results[1].errors[1].exception_class, ZeroDivisionError)
                self.assertEqual(sorted(Effect.objects.values_list("name", flat=True)),
                                 ["async"] * 2 + ["child"] * 3 + ["child of async"] * 2 + ["progress"] * 3)

            def test_an_error_of_the_database(self):
                result = free.enqueue("twice")
                with Harness() as harness:
                    harness.settle()
                self.assertEqual(free.get_result(result.id).errors[0].exception_class.__name__, "IntegrityError")

        class Within(Cases, TestCase): ...
        class Committing(Cases, TransactionTestCase): ...""",
    )
    assert "Ran 4 tests" in project.manage("test")


def test_the_threshold_for_late_calls_applies_to_each_queue(on_sqlite):
    on_sqlite.settings(backend_with("{'alert_late_s': 60}") + "; TASKS['default']['QUEUES'] = ['default', 'mail']")
    on_sqlite.migrate()
    consumers = json.loads(on_sqlite.manage("bothends", "status", "--json"))["consumers"]
    thresholds = {consumer["consumer"].partition(".")[2]: consumer["alert_late_s"] for consumer in consumers}
    assert thresholds == {"tasks.default": 60, "tasks.mail": 60}
