"""Django's handlers behind PgBouncer, whose sessions take turns."""

from contextlib import closing

import pytest

from tests.django.project import Project, database_of
from tests.django.task_projects import backend_with, effects, write_tasks
from tests.suite.pgbouncer import SESSION_STATE, on_each_session

pytestmark = [pytest.mark.needs("postgresql", "pgbouncer"), pytest.mark.slow]

SESSIONS, ORDERS = 8, 12
HANDLERS = """
from django.db import connection
from django.db.backends.signals import connection_created
from bothends.django import service
from shop.events import OrderPlaced
from shop.models import Effect

def connected(connection, **_):
    if hasattr(connection, "bothends_driver"):  # what Django's own connections set is the project's matter
        connection.cursor().execute("set app.tenant = %s", ["blue"])

connection_created.connect(connected)

def found():
    with connection.cursor() as cursor:
        return cursor.execute("select current_setting('TimeZone') || ' ' || current_setting('app.tenant')").fetchone()[0]

@service.consumer("plain").handle(OrderPlaced, effects=True)
def plain(placed, ctx):
    with ctx.reading():
        read = found()
    ctx.begin()
    Effect.objects.create(name=f"{read}, {found()}")
    list(Effect.objects.iterator())
    if int(placed.order) % 3 == 0:
        connection.cursor().execute("set time zone 'Asia/Tokyo'; set app.tenant = 'red'")
"""


def test_each_transaction_has_the_projects_settings_and_leaves_none(tmp_path, pg_database, pooled):
    url = pooled(pg_database, size=SESSIONS, opened=SESSIONS)
    as_new = on_each_session(url, SESSIONS, SESSION_STATE)
    with closing(Project(tmp_path, pg_database)) as project:
        project.settings(f"DATABASES['default'] = {database_of(url) | {'TIME_ZONE': 'America/Lima'}!r}")
        project.write("shop/handlers.py", HANDLERS)
        project.python(f"""
            from django.core.management import call_command
            call_command("migrate", run_syncdb=True)
            with transaction.atomic():
                outbox.add_many([OrderPlaced(str(number)) for number in range({ORDERS})])
        """)
        project.start("bothends", "run", BOTHENDS_PARTITIONS="1")
        project.until(lambda: len(project.sql("select id from shop_effect")) == ORDERS)
    assert project.sql("select distinct name from shop_effect") == [("America/Lima blue, America/Lima blue",)]
    assert on_each_session(url, SESSIONS, SESSION_STATE) == as_new


CALLBACKS = """
from django.db import connection, transaction
from bothends.django import service
from shop.events import OrderPlaced
from shop.models import Effect

def bare():
    connection.cursor().execute("SET app.tenant = 'blue'")
    Effect.objects.create(name="bare")

@transaction.atomic
def within_atomic():
    connection.cursor().execute("set local app.tenant = 'blue'")
    Effect.objects.create(name="atomic")

@service.consumer("plain").handle(OrderPlaced)
def plain(placed):
    for callback in (bare, within_atomic, lambda: Effect.objects.update(name="last")):
        transaction.on_commit(callback)
"""


@pytest.mark.parametrize("is_pooled", [True, False])
def test_a_callback_that_relies_on_its_session_is_warned_of(tmp_path, pg_database, pooled, is_pooled):
    url = pooled(pg_database, size=SESSIONS) if is_pooled else pg_database
    with closing(Project(tmp_path, pg_database)) as project:
        project.settings(f"DATABASES['default'] = {database_of(url)!r}")
        project.write("shop/handlers.py", CALLBACKS)
        project.python("""
            from django.core.management import call_command
            call_command("migrate", run_syncdb=True)
            with transaction.atomic():
                outbox.add(OrderPlaced("1"))
        """)
        project.start("bothends", "run", BOTHENDS_PARTITIONS="1")
        project.until(lambda: project.sql("select name from shop_effect") == [("last",), ("last",)])
    assert project.log().count("changes a setting outside of atomic()") == is_pooled


def test_a_task_without_a_transaction_that_relies_on_its_session_is_warned_of(tmp_path, pg_database, pooled):
    with closing(Project(tmp_path, pg_database)) as project:
        project.settings(f"DATABASES['default'] = {database_of(pooled(pg_database, size=SESSIONS))!r}")
        project.settings(backend_with("{'atomic': False, 'results': True, 'unique': True}"))
        project.write("shop/handlers.py", CALLBACKS)
        write_tasks(project, "from shop import handlers\n@task\ndef both(): handlers.within_atomic(), handlers.bare()")
        project.migrate()
        project.python("from shop.tasks import both; both.enqueue()")
        project.start("bothends", "run", BOTHENDS_PARTITIONS="1")
        project.until(lambda: effects(project) == ["atomic", "bare"])
    assert project.log().count("changes a setting outside of atomic()") == 1
