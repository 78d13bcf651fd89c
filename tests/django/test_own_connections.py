"""An outage that a run meets on a connection of Django's own costs no attempt, like one on the worker's connection."""

from contextlib import closing

import psycopg
import pytest

from bothends.engine.handling.transactions.consumer_config import LOST_CONNECTIONS_MAX
from tests.django.project import Project
from tests.django.task_projects import backend_with, dead, effects, write_tasks
from tests.django.test_connections import limited_url  # noqa: F401

pytestmark = pytest.mark.slow

OPTIONS = """{
    "retry": Retry(attempts=1),
    "tasks": {f"shop.tasks.{name}": {"atomic": False}
              for name in ("free", "free_refusing", "free_breaking", "free_elsewhere", "free_asking")},
}"""
TASKS = """
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from django.db import connection
from bothends import Permanent, Service, command
from bothends.stores.django_connections import url_of
from shop.events import OrderPlaced

def count(name):
    with open(f"runs of {name}", "a") as file:
        file.write(".")
    return len(Path(f"runs of {name}").read_text())

def break_connection():
    if connection.vendor == "sqlite":
        connection.cursor().execute("attach '/missing/file' as missing")
    connection.cursor().execute("select pg_terminate_backend(pg_backend_pid())")

@task
def atomic(name):
    Effect.objects.create(name=name)

@task
def free(name):
    count(name)
    Effect.objects.create(name=name)

@task
async def awaits(name):
    count(name)
    await Effect.objects.acreate(name=name)

@task
def free_breaking(name, times):
    try:
        if count(name) <= times:
            break_connection()
    except Exception as error:
        raise RuntimeError("the export has failed") from error
    Effect.objects.create(name=name)

@task
def free_refusing(name):
    count(name)
    try:
        break_connection()
    except Exception as error:
        raise Permanent("do not repeat") from error

@task
def breaking_in_thread(name):
    def read():
        try:
            break_connection()
        finally:
            connection.close()

    if count(name) == 1:
        with ThreadPoolExecutor() as pool:
            pool.submit(read).result()
    Effect.objects.create(name=name)

@command("card.charge", receiver="payments")
@dataclass
class Charge: ...

@task
def free_asking():
    front = Service("front", database=url_of(connection), replies="front.replies")
    front.ask(Charge(), reply=OrderPlaced, timeout_s=0.001, id="card")

@task
def free_elsewhere(name):
    count(name)
    Effect.objects.using("away").count()
"""


def prepare(project, calls):
    project.settings(backend_with(OPTIONS))
    project.settings("DATABASES['away'] = {'ENGINE': 'django.db.backends.sqlite3', 'NAME': '/missing/file'}")
    write_tasks(project, TASKS)
    project.python(
        f"from django.core.management import call_command; call_command('migrate', run_syncdb=True)\n"
        f"from shop.tasks import *; {calls}"
    )
    project.start("bothends", "run")


def runs(project):
    return {file.name.removeprefix("runs of "): len(file.read_text()) for file in project.folder.glob("runs of *")}


def test_a_lost_connection_is_excused_a_few_times_and_another_database_never(project):
    has_server = project.vendor == "postgresql"
    calls = "free_breaking.enqueue('once', 1); free_breaking.enqueue('always', 99); free_elsewhere.enqueue('elsewhere')"
    prepare(project, calls + "; breaking_in_thread.enqueue('thread')" * has_server)
    project.until(lambda: len(dead(project)) + len(effects(project)) == 3 + has_server)
    on_server = {"thread": 2} if has_server else {}
    assert runs(project) == {"once": 2, "always": LOST_CONNECTIONS_MAX + 1, "elsewhere": 1, **on_server}
    assert effects(project) == ["once", *["thread"] * has_server]
    assert ("handler_error", "RuntimeError: the export has failed") in dead(project)


def test_a_task_that_calls_its_lost_connection_permanent_does_not_run_again(project):
    prepare(project, "free_refusing.enqueue('refusing')")
    project.until(lambda: dead(project))
    assert runs(project) == {"refusing": 1}


def test_the_request_of_a_task_without_a_transaction_is_an_outside_call(project):
    prepare(project, "free_asking.enqueue()")
    project.until(lambda: dead(project))
    assert project.sql(f"select name, state from {project.table('effects')}") == [("(ask) card", "unknown")]


@pytest.mark.needs("postgresql")
def test_tasks_wait_without_running_while_the_database_refuses_connections(tmp_path, pg_database, limited_url):  # noqa: F811
    with closing(Project(tmp_path, limited_url)) as project, psycopg.connect(pg_database, autocommit=True) as admin:
        role = psycopg.conninfo.conninfo_to_dict(limited_url)["user"]
        project.settings("import os; DATABASES['default']['USER'] = os.environ.get('USER_NAME', DATABASES['default']['USER'])")
        prepare(project, "atomic.enqueue('first')")
        project.url = pg_database  # the settings keep the role, and the test's own connections have no limit
        project.until(lambda: effects(project) == ["first"])
        admin.execute(f"alter role {role} connection limit 0")
        project.python("from shop.tasks import *; free.enqueue('free'); awaits.enqueue('awaits')", USER_NAME="postgres")
        project.until(lambda: dead(project) or (runs(project) and "outage_began" in project.log()))
        admin.execute(f"alter role {role} connection limit -1")
        project.until(lambda: dead(project) or len(effects(project)) == 3)
        assert dead(project) == []
        assert max(runs(project).values()) == 2
