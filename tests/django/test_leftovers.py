"""A run finds Django as the first one did, whatever earlier runs have done. Each consumer has one thread."""

from contextlib import closing

import pytest

from tests.django.project import MODELS, Project
from tests.django.task_projects import BACKEND, write_tasks

pytestmark = [pytest.mark.needs("postgresql"), pytest.mark.slow]

SETTINGS = f"""
from bothends import Retry
SHARED_APPS = INSTALLED_APPS = ["django_tenants", "django.contrib.contenttypes", "bothends.django", "shop"]
TENANT_APPS, TENANT_MODEL, TENANT_DOMAIN_MODEL = ["shop"], "shop.Client", "shop.Domain"
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
DATABASES["default"] |= {{"ENGINE": "django_tenants.postgresql_backend", "CONN_MAX_AGE": None}}
DATABASES["replica"] = dict(DATABASES["default"])
TENANT_LIMIT_SET_CALLS, TIME_ZONE, FORCE_SCRIPT_NAME = True, "UTC", "/shop"
TASKS = {{"default": {{"BACKEND": {BACKEND!r}, "OPTIONS": {{"concurrency": 1, "retry": Retry(attempts=1)}}}}}}
"""
TENANTS = """
from django_tenants.models import DomainMixin, TenantMixin
class Client(TenantMixin): ...
class Domain(DomainMixin): ...
"""
STEPS = """
from django import urls
from django.contrib.contenttypes.models import ContentType
from django.db import connection, connections
from django.db.backends.signals import connection_created
from django.utils import timezone, translation

def schema(alias="default"):
    with connections[alias].cursor() as cursor:
        return cursor.execute("select current_schema()").fetchone()[0]

def note(name):
    Effect.objects.create(name=name)

def marked(execute, *statement):
    return execute(*statement)

def connected(connection, **_):
    connection.cursor().execute("select 1")
    connection.greeted = True

connection_created.connect(connected)

def state():
    both = connections["default"], connections["replica"]
    return repr([
        schema(), schema("replica"), connection.settings_dict["SCHEMA"], ContentType.objects.get_for_model(Effect).pk,
        [(one.greeted, hasattr(one, "user"), marked in one.execute_wrappers, one.force_debug_cursor) for one in both],
        translation.get_language(), timezone.get_current_timezone_name(), urls.get_urlconf(), urls.get_script_prefix(),
    ])

def litter():
    for one in (connections["default"], connections["replica"]):
        one.set_schema("blue")
        one.user, one.force_debug_cursor = "anna", True
        one.execute_wrappers.append(marked)
    translation.activate("de"), timezone.activate("Asia/Tokyo"), urls.set_urlconf("blue"), urls.set_script_prefix("/blue")
    schema("replica"), ContentType.objects.get_for_model(Effect)

@task
def step(name):
    if name.startswith("look"):
        note(f"{name}: {state()}")
        transaction.on_commit(lambda: note(f"callback of {name}"))
        return
    if name == "callback":
        transaction.on_commit(litter)
        return
    litter()
    note(name)
    transaction.on_commit(lambda: note(f"callback of {name}"))
    assert name != "fails"

def finished(task_result, **_):
    if task_result.errors:
        note(f"failure of {task_result.args[0]}")

signals.task_finished.connect(finished)
"""
HANDLERS = """
from bothends.django import service
from shop.events import OrderPlaced
from shop.tasks import *

@service.consumer("shared", concurrency=1).handle(OrderPlaced)
def shared(placed):
    step.call(placed.order)

@service.consumer("calls", topic="calls").handle(OrderPlaced, effects=True)
def calls(placed, ctx):
    connection.set_schema("blue")
    with ctx.reading():
        Effect.objects.count()
    ctx.begin()
    note("after reading")
"""
CLEAN = (
    "['public', 'public', 'public', 1, [(True, False, False, False), (True, False, False, False)], "
    "'en-us', 'UTC', None, '/shop/']"
)


def test_the_tenant_and_all_else_that_a_run_chooses_ends_with_it(tmp_path, pg_database):
    tasks = ["look 0", "blue task", "look 1", "fails", "look 2", "callback", "look 3"]
    events = ["blue handler", "look 4", "callback", "look 5"]
    with closing(Project(tmp_path, pg_database)) as project:
        project.settings(SETTINGS)
        project.write("shop/models.py", MODELS + TENANTS)
        write_tasks(project, STEPS)
        project.write("shop/handlers.py", HANDLERS)
        project.python(f"""
            from django.core.management import call_command
            from shop.tasks import step
            call_command("migrate_schemas", shared=True, run_syncdb=True)
            connection.cursor().execute('''
                create schema blue;
                create table blue.shop_effect (like shop_effect including all);
                create table blue.django_content_type (like django_content_type including all);
                update django_content_type set id = id + 100;
                update django_content_type set id = 1 where model = 'effect';
                insert into blue.django_content_type values (2, 'shop', 'effect')''')
            with transaction.atomic():
                for name in {tasks!r}:
                    step.enqueue(name)
                outbox.add_many(map(OrderPlaced, {events!r}))
                outbox.add(OrderPlaced("1"), topic="calls")
        """)

        def names(schema):
            return sorted(name for (name,) in project.sql(f"select name from {schema}.shop_effect"))

        # One after the other, since the threads of a process share Django's cache of content types.
        for consumers, last in (("tasks.default,calls", "callback of look 3"), ("shared", "callback of look 5")):
            project.start("bothends", "run", "--consumers", consumers, BOTHENDS_PARTITIONS="1")
            project.until(lambda last=last: {last, "after reading"} <= {*names("public"), *names("blue")})
            project.close()
    looks = [name for name in tasks + events if name.startswith("look")]
    blue = ["blue handler", "blue task", "callback of blue handler", "callback of blue task"]
    assert (names("public"), names("blue")) == (
        sorted([*(f"{name}: {CLEAN}" for name in looks), *(f"callback of {name}" for name in looks)]),
        ["after reading", *blue, "failure of fails"],
    )


def test_a_harness_gives_the_test_its_own_tenant_back(tmp_path, pg_database):
    project = Project(tmp_path, pg_database)
    project.settings(SETTINGS + f"DATABASES['default']['TEST'] = {{'NAME': {pg_database.rpartition('/')[2]!r}}}")
    project.write("shop/models.py", MODELS + TENANTS)
    write_tasks(project, STEPS)
    project.python("""
        from django.core.management import call_command
        from bothends.django.testing import Harness
        from shop.tasks import *

        call_command("migrate_schemas", shared=True, run_syncdb=True)
        connection.cursor().execute("create schema blue; create table blue.shop_effect (like shop_effect including all)")
        with Harness(guard=False) as harness:
            for name in ("blue task", "fails"):
                step.enqueue(name)
                harness.settle()
                note(f"test after {name}")
    """)
    assert [project.sql(f"select name from {schema}.shop_effect order by id") for schema in ("public", "blue")] == [
        [("test after blue task",), ("test after fails",)],
        [("blue task",), ("callback of blue task",), ("failure of fails",)],
    ]
