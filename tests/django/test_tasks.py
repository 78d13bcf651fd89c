"""The backend for Django's tasks."""

import json
from pathlib import Path

import pytest

from tests.django.task_projects import BACKEND, INTERFACE, dead, effects, write_tasks
from tests.docs.pages import blocks

pytestmark = pytest.mark.slow

PAGE = Path(__file__).parents[2] / "docs/how-to/django-tasks.md"
REFERENCE = Path(__file__).parents[2] / "docs/reference/tasks.md"
TASKS = """
import time
from pathlib import Path
from bothends import Permanent

@task
def note(name):
    Effect.objects.create(name=name)

@task(takes_context=True)
def flaky(context, *, until):
    with open("attempts", "a") as file:
        print(context.attempt, context.task_result.id, file=file)
    Effect.objects.create(name=f"flaky {context.attempt}")
    note.enqueue(f"child {context.attempt}")
    if context.attempt < until:
        raise ValueError("not yet")
    return "at last"

@task
def nested():
    try:
        with transaction.atomic():
            note.enqueue("in a savepoint that is rolled back")
            raise KeyError
    except KeyError:
        transaction.on_commit(lambda: note.enqueue("from on_commit"))

@task(queue_name="mail")
def refund():
    Effect.objects.create(name="refund")
    if not Path("mended").exists():
        raise Permanent("no such card")

@task(queue_name="reports")
def slow():
    while not Path("mended").exists():
        time.sleep(0.05)

def plain():
    Path("plain was called").touch()

def finished(task_result, **_):
    if task_result.task.name == "flaky":
        with open("finished", "a") as file:
            print(task_result.status, task_result.errors[0].exception_class_path if task_result.errors else
                  task_result.return_value, file=file)

signals.task_finished.connect(finished)
"""
ENQUEUE = """
from datetime import timedelta
from django.utils import timezone
from asgiref.sync import async_to_sync
from bothends import InvalidEvent
from shop.tasks import *

if connection.vendor == "postgresql":
    slow.enqueue()  # delays no other queue
note.enqueue("alone")
async_to_sync(note.aenqueue)("awaited")
with transaction.atomic():
    note.enqueue("rolled back")
    transaction.set_rollback(True)
with transaction.atomic():
    try:
        note.enqueue(float("nan"))
    except InvalidEvent:
        note.enqueue(name="after a refusal")
note.using(run_after=timezone.now() + timedelta(days=1)).enqueue("tomorrow")
note.using(run_after=timezone.now() + timedelta(milliseconds=300)).enqueue("soon")
nested.enqueue()
refund.enqueue()
print(flaky.enqueue(until=3).id)
with transaction.atomic():
    for name in ("shop.tasks.plain", "shop.tasks.Path", "shop.script.anything", "os.abort", ""):
        outbox.add({"task": name, "args": [], "kwargs": {}}, type="django.task", topic="shop.tasks.default")
"""


def test_tasks_commit_with_their_caller_and_take_effect_once(project):
    project.settings(f"""
        from bothends import Retry
        USE_TZ, TIME_ZONE = {project.vendor == "postgresql"}, "America/Lima"
        TASKS = {{"default": {{"BACKEND": {BACKEND!r}, "QUEUES": ["default", "mail", "reports"],
                              "OPTIONS": {{"retry": Retry(attempts=3, first_s=0)}}}}}}""")
    write_tasks(project, TASKS)
    project.write("shop/script.py", "open('script was imported', 'w').close()")
    project.migrate()
    id = project.python(ENQUEUE).strip()
    project.start("bothends", "run")
    expected = ["after a refusal", "alone", "awaited", "child 3", "flaky 3", "from on_commit", "soon"]
    project.until(lambda: set(effects(project)) >= set(expected) and len(dead(project)) == 6)
    assert [reason for reason, _ in dead(project)] == ["permanent"] + ["transient"] * 5
    assert not {"plain was called", "script was imported"} & {path.name for path in project.folder.iterdir()}

    (project.folder / "mended").touch()
    project.manage("bothends", "dead", "redrive", "--consumer", "shop.tasks.mail", "--reason", "mended", "--wait", "--yes")
    assert effects(project) == sorted([*expected, "refund"])
    assert (project.folder / "attempts").read_text().splitlines() == [f"{attempt} {id}" for attempt in (1, 2, 3)]
    assert (project.folder / "finished").read_text().splitlines() == ["FAILED builtins.ValueError"] * 2 + ["SUCCESSFUL at last"]


def test_ordinary_arguments_arrive_a_moved_task_is_found_and_code_that_has_not_run_is_no_success(on_sqlite):
    on_sqlite.settings(f"TASKS = {{'default': {{'BACKEND': {BACKEND!r}}}}}")
    note = "@task\ndef note(*args, **kwargs): Effect.objects.create(name=repr((args, kwargs)))\n"
    others = """
@task
def forgets(): return note.aenqueue()
@task
def yields(): yield
async def hidden(): ...
@task
def decorated(): return hidden()
"""
    write_tasks(on_sqlite, note + others)
    on_sqlite.python("""
        from django.core.management import call_command
        from django.utils.safestring import mark_safe
        from shop.tasks import *
        call_command("migrate", run_syncdb=True)
        Size, Rank = models.TextChoices("Size", "BIG"), models.IntegerChoices("Rank", "FIRST")
        note.enqueue(mark_safe("<p>"), True, more={Size.BIG: [Rank.FIRST, type("Ratio", (float,), {})(0.5), None]})
        for one in (forgets, yields, decorated):
            one.enqueue()""")
    write_tasks(on_sqlite, note, "shop/moved.py")
    write_tasks(on_sqlite, "from shop.moved import note" + others)
    on_sqlite.start("bothends", "run")
    on_sqlite.until(lambda: effects(on_sqlite) and len(dead(on_sqlite)) == 3)
    assert effects(on_sqlite) == ["(('<p>', True), {'more': {'BIG': [1, 0.5, None]}})"]
    assert on_sqlite.sql("select count(*) from bothends_dead_letters where error like '%whose code has not run%'") == [(3,)]


def test_what_it_cannot_do_is_refused(on_sqlite):
    on_sqlite.settings(f"TASKS = {{'default': {{'BACKEND': {BACKEND!r}}}}}")
    write_tasks(
        on_sqlite,
        """
        @task
        def note(value): ...
        def plain(): ...
        renamed = task(plain)""",
    )
    said = json.loads(
        on_sqlite.python(f"""
        import json
        from django.conf import settings
        from bothends.django.tasks import declare_queues
        from shop.tasks import *

        def declare(**entry):
            settings.TASKS = {{"other": {{"BACKEND": {BACKEND!r}, "QUEUES": ["other"], **entry}}}}
            declare_queues()

        def refusal(code):
            try:
                eval(code)
            except Exception as error:
                return f"{{type(error).__name__}}: {{error}}"

        print(json.dumps([refusal(code) for code in {list(REFUSED)!r}]))""")
    )
    for (code, expected), refusal in zip(REFUSED.items(), said, strict=True):
        assert expected in str(refusal), code


REFUSED = {
    "note.get_result('1')": "NotImplementedError: TASKS['default'] does not store task results; add 'results': True",
    "note.get_backend().cancel('1')": "NotImplementedError",
    "note.using(queue_name='other')": "Queue 'other' is not valid",
    "note.enqueue(object())": "TypeError: Unsupported type",
    "note.enqueue({1: 2})": "InvalidEvent",
    "note.enqueue(2 ** 64)": "InvalidEvent",
    "note.enqueue('x' * 900_001)": "InvalidEvent",
    "note.enqueue(json.loads('[' * 101 + ']' * 101))": "nested more than 100 deep",
    "note.enqueue(value=json.loads('[' * 600 + ']' * 600))": "InvalidEvent: ",  # which limit it meets depends on the Python
    "note.enqueue((ring := []).append(ring) or ring)": "InvalidEvent: the arguments of shop.tasks.note are nested",
    "note.enqueue((loop := [], loop.append(loop), loop.append(loop)))": "or contain themselves",
    "renamed.enqueue()": "InvalidEvent: workers cannot find shop.tasks.plain",
    "declare(QUEUES=[])": "ConfigError: TASKS['other']: workers must know each queue",
    "declare(QUEUES='mail')": "ConfigError: TASKS['other']: workers must know each queue",
    "declare(QUEUES=['default'])": "another backend has the queue 'default'",
    "declare(QUEUES=['a b'])": "ConfigError: a consumer's name",
    "declare(OPTIONS={'TIMEOUT': 1})": "unknown option 'TIMEOUT'",
    "declare(OPTIONS={'retry': 3})": "must be of type Retry",
    "declare(OPTIONS={'timeout_s': 0})": "timeout_s up to 86400 and above 0",
    "declare(OPTIONS={'atomic': 'False'})": "must be of type bool",
    "declare(OPTIONS={'unique': True})": "add 'results': True",
    "declare(OPTIONS={'results': True, 'results_keep': 7})": "must be of type timedelta",
    "declare(OPTIONS={'ignore': KeyError})": "must be of type list",
    "declare(OPTIONS={'ignore': [int]})": "not an exception class",
    "declare(OPTIONS={'tasks': {'shop*': {}}})": "'shop*' in 'tasks' is not a valid task name",
    "declare(OPTIONS={'tasks': {'shop.*': 3}})": "are not a dict",
    "declare(OPTIONS={'tasks': {'shop.*': {'concurrency': 1}}})": "the task 'shop.*' has the unknown option 'concurrency'",
    "declare(OPTIONS={'tasks': {'shop.*': {'timeout_s': float('nan')}}})": "timeout_s up to 86400 and above 0",
}


def test_the_module_loads_without_a_tasks_interface(on_sqlite):
    """Celery imports the module ``tasks`` of every installed app."""
    on_sqlite.settings("import sys; sys.modules['django_tasks'] = None")
    assert on_sqlite.python("import bothends.django.tasks; print(list(service.consumers))") == "[]\n"


def test_the_code_of_bothends_is_not_searched_for_events(on_sqlite):
    """That would take seconds at each start of a worker."""
    on_sqlite.settings(f"TASKS = {{'default': {{'BACKEND': {BACKEND!r}}}}}")
    assert (
        on_sqlite.python("""
        import bothends.django.app
        from bothends.admin.topics import declared, modules_of
        print(*(name for name in modules_of(service) if "bothends" in name), *declared(service))
    """)
        == "shop.tasks-high.default shop.tasks.default shop.tasks-low.default shop.events\n"
    )


def test_each_topic_that_the_project_publishes_to_gets_one_for_its_manifests(on_sqlite):
    on_sqlite.settings(f"""
        from datetime import timedelta
        BOTHENDS |= {{"BROKER": "embedded:///broker.db", "OPTIONS": {{"outbox_keep": timedelta(days=1)}}}}
        TASKS = {{"default": {{"BACKEND": {BACKEND!r}}}}}""")
    said = on_sqlite.python("""
        from django.core.management import call_command
        call_command("migrate", verbosity=0)
        service.consumer("stock", dead_letter_topic="dead").handle(OrderPlaced)(lambda placed: None)
        with transaction.atomic():
            outbox.add(OrderPlaced("1"), topic="waiting")
        call_command("bothends", "topics", "create", "--json")""")
    assert {f"{topic}.bothends-manifests" for topic in ("shop.tasks.default", "dead", "waiting")} <= {
        *json.loads(said)["created"]
    }


def test_events_that_the_apps_only_add_get_their_topics(on_sqlite):
    on_sqlite.settings("""
        from datetime import timedelta
        INSTALLED_APPS += ["billing"]
        BOTHENDS |= {"BROKER": "embedded:///broker.db", "OPTIONS": {"outbox_keep": timedelta(days=1)}}""")
    on_sqlite.write("billing/views.py", "from bothends.django import outbox\nfrom shop.events import OrderPlaced")
    on_sqlite.write("billing/unused.py", "from bothends import event\n@event('unused', topic='unused')\nclass Unused: ...")
    on_sqlite.migrate()
    said = on_sqlite.manage("bothends", "topics", "create", "--json")
    assert json.loads(said)["created"] == ["shop.events", "shop.events.bothends-manifests"]


def test_the_names_of_arguments_fit_the_call_and_change_neither_its_limit_nor_its_contract(on_sqlite):
    on_sqlite.settings(f"TASKS = {{'default': {{'BACKEND': {BACKEND!r}}}}}")
    write_tasks(
        on_sqlite,
        """
        from functools import wraps

        def with_client(function):
            return wraps(function)(lambda *args, **kwargs: function("client", *args, **kwargs))

        @task
        @with_client
        def injected(client, email): ...
        @task
        @transaction.atomic
        def wrapped(email, name): ...
        @task
        def many(name, *numbers): ...""",
    )
    on_sqlite.python("""
        from django.core.management import call_command
        from shop.tasks import *
        call_command("migrate", verbosity=0)
        injected.enqueue("a@b.c"), wrapped.enqueue("a@b.c", name="Ada"), many.enqueue("Ada", *range(100_000))
        call_command("bothends", "contracts", "write")""")
    calls = [json.loads(body) for (body,) in on_sqlite.sql("select body from bothends_outbox order by seq")]
    assert [call["arg_names"] for call in calls] == [[], ["email"], ["name", "numbers"]]
    contract = json.loads((on_sqlite.folder / "contracts/django.task.v1.json").read_text())
    assert sorted(contract["properties"]) == ["args", "kwargs", "task"]


def test_the_page_is_true(on_sqlite):
    first, models, tasks, progress, options = (block.text for block in blocks(PAGE))
    more_options, handlers, periodic_task = (block.text for block in blocks(REFERENCE))
    expired_for = """    expired_for = models.TextField(default=f"{date.today():%Y-%m}")"""
    on_sqlite.write("shop/models.py", f"from datetime import date\n{models}{expired_for}")
    on_sqlite.write("shop/tasks.py", tasks.replace("from django.tasks import task", INTERFACE) + periodic_task)
    on_sqlite.write("shop/progress.py", progress)
    on_sqlite.settings(f"INSTALLED_APPS = ['shop']\n{first}")
    on_sqlite.migrate()
    id, said = on_sqlite.python("""
        from shop.progress import progress
        from shop.tasks import sign_up
        print(id := sign_up(), progress(id))""").split()
    assert said == "Ready"
    on_sqlite.settings(options)
    assert "no issues" in on_sqlite.manage("check")
    on_sqlite.settings(more_options)
    on_sqlite.write("shop/handlers.py", handlers)
    on_sqlite.start("bothends", "run")
    on_sqlite.until(lambda: on_sqlite.sql("select points from shop_account") == [(100,)])
    assert on_sqlite.python(f"from shop.progress import progress; print(progress({id!r}))") == "100 points\n"

    on_sqlite.write(
        "shop/tests.py",
        """
        from datetime import timedelta
        from django.test import TestCase
        from bothends.django.testing import Harness
        from shop.models import Account
        from shop.tasks import expire_points

        class Points(TestCase):
            def test_they_expire(self):
                Account.objects.create(points=100)
                with Harness() as harness:
                    harness.advance(timedelta(days=32)).settle()
                expire_points.call(Account.objects.get().expired_for)
                self.assertEqual(Account.objects.get().points, 50)""",
    )
    said = on_sqlite.manage("test")
    assert "Ran 1 test" in said
    assert "no issues" in said


def test_a_test_case_runs_tasks_in_its_transaction(on_sqlite):
    on_sqlite.settings(f"TASKS = {{'default': {{'BACKEND': {BACKEND!r}, 'QUEUES': ['default', 'mail', 'reports']}}}}")
    write_tasks(on_sqlite, TASKS)
    on_sqlite.write(
        "shop/tests.py",
        """
        from django.test import TestCase
        from bothends.django.testing import Harness
        from shop.tasks import Effect, note

        class Notes(TestCase):
            def test_once(self):
                note.enqueue("outside of atomic")
                self.assertFalse(Effect.objects.exists())
                with Harness(deliver_twice=True) as harness:
                    harness.settle()
                self.assertEqual(Effect.objects.get().name, "outside of atomic")""",
    )
    assert "Ran 1 test" in on_sqlite.manage("test")
