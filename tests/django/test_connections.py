"""Django in a real worker whose handlers borrow their connections, and whose role has a limit."""

import uuid
from contextlib import closing

import psycopg
import pytest

from tests.django.project import MODELS, Project
from tests.django.task_projects import BACKEND, write_tasks
from tests.django.test_leftovers import SETTINGS as TENANT_SETTINGS
from tests.django.test_leftovers import TENANTS
from tests.waiting import until, until_none_left

pytestmark = [pytest.mark.needs("postgresql"), pytest.mark.slow]

LIMIT, QUEUES, TASKS_EACH = 20, ["default", "mail", "reports"], 60
LIMITED = """
import gc
from bothends.engine.worker import thread_pool
gc.disable()  # it would close a forgotten connection at some time
thread_pool.IDLE_S = {idle_s}
DATABASES["default"] |= {{"CONN_MAX_AGE": {max_age}}}
DATABASES["replica"] = DATABASES["default"] | {{"USER": "postgres"}}
TASKS = {{"default": {{"BACKEND": {backend!r}, "QUEUES": {queues!r}}}}}
"""
TASKS = """
import time

def afterwards(name):
    Effect.objects.create(name=f"after {name}")
    time.sleep(0.05)

@task
def work(name, has_callback):
    time.sleep(0.1)
    Effect.objects.using("replica").exists()
    Effect.objects.create(name=name)
    if has_callback:
        transaction.on_commit(lambda: afterwards(name))
"""


@pytest.fixture
def limited_url(pg_database):
    role = f"role_{uuid.uuid4().hex}"
    with psycopg.connect(pg_database, autocommit=True) as admin:
        admin.execute(f"create role {role} login connection limit {LIMIT}")
        admin.execute(f'alter database "{admin.info.dbname}" owner to {role}')
        yield pg_database.replace("postgres@", f"{role}@")
        admin.execute(f"reassign owned by {role} to current_user; drop owned by {role}; drop role {role}")


@pytest.mark.parametrize(
    ("has_callback", "max_age"),
    [pytest.param(False, 0, id="default"), pytest.param(True, 0, id="callbacks"), pytest.param(True, None, id="persistent")],
)
def test_three_queues_leave_room_for_another_client(tmp_path, limited_url, has_callback, max_age):
    names = {f"{queue} {number}": queue for queue in QUEUES for number in range(TASKS_EACH)}
    wanted = sorted([*names, *(f"after {name}" for name in names if has_callback)])
    counts = []
    with closing(Project(tmp_path, limited_url)) as project:

        def left():
            """Each question comes from a new client with the same role, which fails if it is refused."""
            [(count, done)] = project.sql(
                "select count(*) - 1, (select count(*) from shop_effect) from pg_stat_activity where usename = current_user"
            )
            counts.append(count)
            assert "on_commit_failed" not in project.log()
            return max(0, len(wanted) - done)

        project.settings(LIMITED.format(idle_s=2, max_age=max_age, backend=BACKEND, queues=QUEUES))
        write_tasks(project, TASKS)
        project.python(f"""
            from django.core.management import call_command
            from shop.tasks import work
            call_command("migrate", run_syncdb=True)
            with transaction.atomic():
                for name, queue in {names!r}.items():
                    work.using(queue_name=queue).enqueue(name, {has_callback})
        """)
        project.start("bothends", "run")
        until_none_left(left, wait=project.until)
        print(f"connections: {max(counts)}")
        of_django = (
            "select usename from pg_stat_activity where datname = current_database() and application_name = '' "
            "and usename is not null and pid <> pg_backend_pid()"
        )
        until(lambda: len(project.sql(of_django)) == 1, said=lambda: project.sql(of_django))  # that of ``limited_url``
    assert sorted(name for (name,) in project.sql("select name from shop_effect")) == wanted
    assert "connection_refused" not in project.log()


@pytest.mark.parametrize(
    ("options", "setting", "said"),
    [
        ({}, {}, ["so handlers get fewer"]),
        ({}, {"BOTHENDS_CONNECTIONS": "9"}, ["may need 28 connections", "can be refused", "at most 4"]),
        ({}, {"BOTHENDS_CONNECTIONS": "4"}, []),
        ({"concurrency": 2}, {}, ["may need 22 connections", "can be refused"]),
        ({"atomic": False}, {"BOTHENDS_CONNECTIONS": "4"}, ["12 for tasks without a transaction", "can be refused"]),
        ({"atomic": False, "timeout_s": 600}, {}, ["(stop-timeout)", "without a transaction may take 600 s"]),
    ],
)
def test_doctor_counts_the_connections_of_callbacks(tmp_path, limited_url, options, setting, said):
    with closing(Project(tmp_path, limited_url)) as project:
        project.settings(f"TASKS = {{'default': {{'BACKEND': {BACKEND!r}, 'QUEUES': {QUEUES!r}, 'OPTIONS': {options!r}}}}}")
        write_tasks(project, TASKS)
        printed = project.python(
            """
            from contextlib import suppress
            from django.core.management import call_command, execute_from_command_line
            call_command("migrate", run_syncdb=True)
            with suppress(SystemExit):  # the tests' server has other risks
                execute_from_command_line(["manage.py", "bothends", "doctor"])
            """,
            **setting,
        )
    assert "consumer shop.tasks.mail" in printed
    assert ("(connections)" in printed, [part for part in said if part in printed]) == (bool(said), said), printed


HANDLERS = """
import time
from pathlib import Path
from django.db import connection, transaction
from django.db.backends.signals import connection_created
from bothends import EffectNotAllowed, Retry
from bothends.django import service
from shop.events import OrderPlaced
from shop.models import Effect

def connected(connection, **_):
    connection.cursor().execute("set app.greeting = 'hello'")
    connection.greeted = True

connection_created.connect(connected)

def found():
    with connection.cursor() as cursor:
        settings = "current_setting('TimeZone'), current_setting('app.greeting')"
        cursor.execute(f"select pg_backend_pid(), current_schema(), {settings}")
        return " ".join(map(str, [*cursor.fetchone(), connection.greeted, Effect.objects.earliest("id").at.tzinfo]))

def pause(name, text):
    Path(f"{name}.new").write_text(text)
    Path(f"{name}.new").rename(f"{name}.waits")
    while not Path(f"{name}.goes").exists():
        time.sleep(0.02)

def refused(use):
    try:
        use()
    except EffectNotAllowed as error:
        return "call ctx.begin() first" in str(error)

@service.consumer("calls", topic="calls", retry=Retry(attempts=1), timeout_s=3600).handle(OrderPlaced, effects=True)
def calls(placed, ctx):
    connection.set_schema("blue")
    with ctx.reading():
        read = found()
    pause(placed.order, read)
    assert refused(Effect.objects.count) and refused(lambda: connection.cursor().execute("delete from shop_effect"))
    ctx.begin()
    with transaction.atomic():
        Effect.objects.create(name=f"{placed.order}: {found()}")
    transaction.on_commit(lambda: Effect.objects.create(name=f"after {placed.order}"))

@service.consumer("holds", topic="holds", retry=Retry(attempts=1), timeout_s=3600).handle(OrderPlaced)
def holds(placed):
    pause(placed.order, found())
    connection.cursor().execute("set time zone 'Asia/Tokyo'")
    Effect.objects.create(name=placed.order)
"""


def test_a_run_keeps_its_tenant_and_the_projects_settings_from_one_connection_to_the_next(tmp_path, pg_database):
    """Handlers of ``holds`` take the connection on which a handler of ``calls`` has read, so that it must write on another."""
    with closing(Project(tmp_path, pg_database)) as project:
        project.settings(TENANT_SETTINGS + "DATABASES['default']['TIME_ZONE'] = 'America/Lima'")
        project.write("shop/models.py", MODELS + TENANTS)
        project.write("shop/handlers.py", HANDLERS)
        project.python("""
            from django.core.management import call_command
            call_command("migrate_schemas", shared=True, run_syncdb=True)
            connection.cursor().execute('''
                insert into shop_effect (name, at) values ('first', now());
                create schema blue;
                create table blue.shop_effect (like shop_effect including all);
                insert into blue.shop_effect (name, at) values ('first', now())''')
        """)
        project.start("bothends", "run", BOTHENDS_PARTITIONS="1")

        def wait_for(what):
            project.until(lambda: what() or project.sql("select 1 from bothends.dead_letters"))
            assert project.sql("select error from bothends.dead_letters") == []

        def session(text, schema):
            pid, *state = text.split()
            assert state == [schema, "America/Lima", "hello", "True", "America/Lima"]
            return int(pid)

        def begin(topic, order):
            project.python(f"with transaction.atomic(): outbox.add(OrderPlaced({order!r}), topic={topic!r})")
            wait_for((tmp_path / f"{order}.waits").exists)
            return session((tmp_path / f"{order}.waits").read_text(), "blue" if topic == "calls" else "public")

        def finish(order):
            (tmp_path / f"{order}.goes").touch()
            wait_for(lambda: project.sql(f"select 1 from blue.shop_effect where name = 'after {order}'"))
            [(name,)] = project.sql(f"select name from blue.shop_effect where starts_with(name, '{order}: ')")
            return session(name.removeprefix(f"{order}: "), "blue")

        try:
            first = begin("calls", "opened")
            assert begin("holds", "one") == first
            second = finish("opened")
            assert second != first

            assert begin("calls", "cut") == second
            project.sql(f"select pg_terminate_backend({second}, 90000)")
            third = finish("cut")
            assert third not in (first, second)

            assert begin("calls", "borrowed") == begin("holds", "two") == third
            (tmp_path / "one.goes").touch()
            wait_for(lambda: project.sql("select 1 from shop_effect where name = 'one'"))
            assert finish("borrowed") != third
        finally:
            for order in ("opened", "cut", "borrowed", "one", "two"):
                (tmp_path / f"{order}.goes").touch()
    assert project.sql("select name from public.shop_effect order by id") == [("first",), ("one",), ("two",)]
    assert "run_discarded" not in project.log()
