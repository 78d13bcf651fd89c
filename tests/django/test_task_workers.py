"""What a worker does around its tasks, in a project whose ``LOGGING`` disables the loggers that exist."""

import json
from contextlib import closing

import pytest

from tests.django.project import Project
from tests.django.task_projects import BACKEND, backend_with, write_tasks

SETTINGS = f"""
from bothends import Retry
INSTALLED_APPS += ["billing", "broken", "exits"]
LOGGING = {{
    "version": 1,
    "handlers": {{"file": {{"class": "logging.FileHandler", "filename": "shop.log"}}}},
    "root": {{"handlers": ["file"], "level": "WARNING"}},
}}
ROOT_URLCONF = "urls"
BOTHENDS["OPTIONS"] = {{"redact": ["email"], "include": ["shop.included"]}}
TASKS = {{"default": {{"BACKEND": {BACKEND!r}, "OPTIONS": {{"concurrency": 1, "retry": Retry(attempts=1)}}}}}}
TASKS["default"]["OPTIONS"]["tasks"] = {{"shop.tasks.greet": {{"on_dead": "shop.tasks.give_up"}}}}
"""
TASKS = """
from django.db import IntegrityError

@task
def note(name):
    Effect.objects.create(name=name)

@task(takes_context=True)
def greet(context, name, email, *others):
    Effect.objects.create(name="never")
    raise ValueError(f"{name} has no mailbox {email}")

def give_up(task_result):
    cause = task_result.errors[-1].exception_class.__name__
    note.enqueue(f"{task_result.task.name}({task_result.args[0]}) is {task_result.status} by {cause}")

@task
def swallows():
    try:
        Effect.objects.create(pk=Effect.objects.create(name="never").pk)
    except IntegrityError:
        pass

@task
def imports():
    from shop.late import late
    late.enqueue()
"""
RECEIVER = """
import sys
from shop.library import first

def finished(task_result, **_):
    if task_result.errors:
        Effect.objects.create(name=f"{task_result.task.name} failed with {sys.exc_info()[0].__name__}")

signals.task_finished.connect(finished)
"""
ENQUEUE = """
from django.core.management import call_command
from shop.tasks import *
from shop.included import included
from shop.library import first
from shop.unused import unused
from shop.views import viewed

call_command("migrate", run_syncdb=True, verbosity=0)
first.enqueue()
greet.enqueue("Ada", "ada@example.org", "more")
swallows.enqueue()
included.enqueue()
viewed.enqueue()
unused.enqueue()
with transaction.atomic():
    outbox.add({"task": "broken.tasks.any", "args": [], "kwargs": {}}, type="django.task", topic="shop.tasks.default")
imports.enqueue()
"""


@pytest.fixture(scope="module")
def worked(tmp_path_factory):
    with closing(Project(tmp_path_factory.mktemp("worked"))) as project:
        project.settings(SETTINGS)
        write_tasks(project, TASKS)
        write_tasks(project, "@task\ndef first(): Effect.objects.create(name='first')", "shop/library.py")
        for name, module in {"late": "late", "included": "included", "viewed": "views", "unused": "unused"}.items():
            write_tasks(project, f"@task\ndef {name}(): Effect.objects.create(name={name!r})", f"shop/{module}.py")
        project.write("urls.py", "import shop.views\nurlpatterns = []")
        project.write("exits/tasks.py", "print('not for bothends')\nraise SystemExit(0)")
        write_tasks(project, RECEIVER, "billing/tasks.py")
        project.write("broken/tasks.py", "import celery_is_missing")
        project.python(ENQUEUE)
        project.start("bothends", "run", BOTHENDS_PARTITIONS="1")
        project.until(lambda: "late" in effects(project) or "shop.late" in str(errors(project)))
        project.until(lambda: " is " in str(effects(project)) or "on_dead_failed" in project.log())
    return project


def effects(project):
    return [name for (name,) in project.sql("select name from shop_effect order by id")]


def errors(project):
    return [error for (error,) in project.sql("select error from bothends_dead_letters order by id")]


@pytest.mark.slow
def test_what_a_receiver_records_of_a_failure_is_kept(worked):
    assert [name for name in effects(worked) if "failed" in name or name == "never"] == [
        "greet failed with ValueError",
        "swallows failed with TransactionManagementError",
    ]


@pytest.mark.slow
def test_the_tasks_that_a_worker_knows_do_not_depend_on_those_it_has_run(worked):
    assert {"first", "viewed"} <= set(effects(worked))


def test_a_task_runs_whoever_has_imported_its_module_and_a_message_imports_none(worked):
    assert {"included", "late"} <= set(effects(worked))
    assert [error.split("'")[1] for error in errors(worked) if "cannot find the task" in error] == ["shop.unused.unused"]


@pytest.mark.slow
def test_the_dead_letter_of_a_task_whose_module_is_not_loaded_names_cause_and_remedy(worked):
    [error] = [error for error in errors(worked) if "cannot find the task" in error]
    assert "an import inside a function" in error
    assert "at the top of its app's tasks.py" in error


@pytest.mark.slow
def test_the_application_loads_without_the_tasks_of_other_libraries(worked):
    assert json.loads(worked.manage("bothends", "dead", "show", "1", "--json"))["consumer"] == "shop.tasks.default"


@pytest.mark.slow
def test_an_app_whose_tasks_cannot_be_imported_fails_only_its_own(worked):
    assert "No module named 'celery_is_missing'" in errors(worked)[-1]
    assert '"event":"tasks_not_imported"' in worked.log()


@pytest.mark.slow
def test_dead_letters_are_logged(worked):
    assert '"event":"message_dead"' in worked.log()
    own = (worked.folder / "shop.log").read_text()
    assert own.count("message_dead ") == worked.log().count('"event":"message_dead"')
    assert "ada@" not in own


@pytest.mark.slow
def test_on_dead_is_called_for_the_tasks_that_have_it(worked):
    assert [name for name in effects(worked) if " is " in name] == ["greet(Ada) is FAILED by ValueError"]
    histories = [json.loads(history) for (history,) in worked.sql("select history from bothends_dead_letters order by id")]
    assert [history[-1].get("on_dead") for history in histories[:2]] == [{"state": "done"}, None]


@pytest.mark.slow
def test_a_worker_runs_the_tasks_of_the_release_that_it_started_with(on_sqlite):
    on_sqlite.settings(backend_with("{}") + "\nimport logging; logging.basicConfig(filename='shop.log')")
    release = "@task\ndef note(): Effect.objects.create(name={!r})"
    write_tasks(on_sqlite, release.format("old"))
    on_sqlite.settings("INSTALLED_APPS += ['legacy']")
    on_sqlite.write("legacy/tasks.py", "open('patched', 'w').close()\nfrom gevent import monkey\nmonkey.patch_all()")
    on_sqlite.migrate()
    on_sqlite.start("bothends", "run")
    on_sqlite.until(lambda: '"event":"ready","role":"work"' in on_sqlite.log())
    write_tasks(on_sqlite, release.format("newer"))
    on_sqlite.python("from shop.tasks import note; note.enqueue()")
    on_sqlite.until(lambda: effects(on_sqlite))
    assert effects(on_sqlite) == ["old"]
    assert not (on_sqlite.folder / "patched").exists()
    assert "ready" in (on_sqlite.folder / "shop.log").read_text()


@pytest.mark.slow
def test_a_worker_does_not_start_with_an_on_dead_that_cannot_be_called(on_sqlite):
    on_sqlite.settings(backend_with("{'on_dead': 'shop.tasks.give_up'}"))
    write_tasks(on_sqlite, "def give_up(self, exc, task_id): ...")
    on_sqlite.migrate()
    on_sqlite.start("bothends", "work")
    on_sqlite.until(lambda: '"event":"cannot_start"' in on_sqlite.log())
    assert "(task_result)" in on_sqlite.log()


@pytest.mark.slow
def test_an_argument_is_redacted_by_the_name_of_its_parameter(worked):
    assert errors(worked)[0] == "ValueError: Ada has no mailbox [redacted]"
    assert "ada@" not in worked.log()
    body = json.loads(worked.manage("bothends", "dead", "show", "1", "--json"))["body"]
    assert json.loads(body)["args"] == ["Ada", "[redacted]", "more"]


@pytest.mark.slow
def test_the_failure_of_a_task_that_has_run_too_long_is_signalled(tmp_path):
    with closing(Project(tmp_path)) as project:
        project.settings(f"""
            from bothends import Retry
            TASKS = {{"default": {{"BACKEND": {BACKEND!r}, "OPTIONS": {{"timeout_s": 0.1, "retry": Retry(attempts=1)}}}}}}""")
        write_tasks(
            project,
            """
            import os, time

            @task
            def slow():
                while not os.path.exists("late"):
                    time.sleep(0.01)
                Effect.objects.create(name="never")

            def finished(task_result, **_):
                Effect.objects.create(name=task_result.status)

            signals.task_finished.connect(finished)""",
        )
        project.python("""
            from django.core.management import call_command
            from shop.tasks import slow
            call_command("migrate", run_syncdb=True)
            slow.enqueue()""")
        project.start("bothends", "run")
        project.until(lambda: errors(project))
        project.write("late", "")
        project.until(lambda: effects(project))
    assert effects(project) == ["FAILED"]
