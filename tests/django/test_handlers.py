"""Handlers that use Django's ORM, in a real worker. One run of ``manage.py bothends run`` tries all of them."""

from contextlib import closing

import pytest

from tests.django.project import Project

HANDLERS = """
import threading
from asgiref.sync import async_to_sync, sync_to_async
from django.db import IntegrityError, close_old_connections, connection, connections, transaction
from django.db.backends.signals import connection_created
from bothends import Retry
from bothends.django import outbox, service
from bothends.django.orm import ORM
from shop.events import OrderPlaced
from shop.models import Effect

RETRY = Retry(attempts=3, first_s=0.01)
ON_SERVER = connection.vendor == "postgresql"

def note(name, **more):
    return Effect.objects.create(name=name, **more)

def sql(text, using="default"):
    with connections[using].cursor() as cursor:
        cursor.execute(text)
        return cursor.fetchone() if cursor.description else None

def set_path(connection, **_):
    if connection.vendor == "postgresql":
        connection.cursor().execute("set search_path = public, pg_catalog")

connection_created.connect(set_path)

def retried(ctx):
    note("retried")
    transaction.on_commit(lambda: note(f"committed in attempt {ctx.attempt}"))
    transaction.on_commit(lambda: 1 / 0)
    transaction.on_commit(lambda: note("after a failed callback"))
    before = ORM.get().callback_count
    transaction.on_commit(lambda: note(f"callbacks begun: {ORM.get().callback_count - before}"))
    outbox.add(OrderPlaced("caused"))
    assert ctx.attempt == 3

def caused(ctx):
    note(f"caused: {bool(ctx.message.causation_id)}")

def nested(ctx):
    first = note("nested")
    try:
        with transaction.atomic():
            outbox.add(OrderPlaced("never"))
            transaction.on_commit(lambda: note("never"))
            note("never", pk=first.pk)
    except IntegrityError:
        close_old_connections()
        connection.close()
    [locked] = Effect.objects.select_for_update().filter(pk=first.pk, at__year__gt=2000).iterator()
    assert (locked.at, locked.at.tzinfo) == (first.at, connection.timezone)
    assert sql("select 1", "other") == (1,)

def swallowed(ctx):
    try:
        note("never", pk=note("never").pk)
    except IntegrityError:
        pass

def committing(ctx):
    note("never")
    transaction.commit()

def elsewhere(ctx):
    sql("create table never (n int)", "other")

def in_a_loop(ctx):
    async_to_sync(sync_to_async(note, thread_sensitive=False))("never")

def in_a_thread(ctx):
    thread = threading.Thread(target=lambda: (sql("create table threads (n int)", "other"), connections.close_all()))
    thread.start()
    thread.join()
    note("in_a_thread")

def setting(ctx):
    if ON_SERVER:
        for text in ("set time zone 'Asia/Tokyo'", "set search_path = pg_catalog", "set role none"):
            sql(text)

def after_setting(ctx):
    if ON_SERVER:
        found = sql("select current_setting('TimeZone'), current_setting('search_path'), current_user")
        assert found == ("America/Lima", "public, pg_catalog", connection.settings_dict["OPTIONS"]["assume_role"]), found
    note("after_setting")

@service.consumer("plain", retry=RETRY, concurrency=1).handle(OrderPlaced)
def plain(placed, ctx):
    globals()[placed.order](ctx)

@service.consumer("calls", topic="calls", retry=RETRY).handle(OrderPlaced, effects=True)
def calls(placed, ctx):
    if placed.order == "too_early":
        note("never")
    with ctx.reading():
        Effect.objects.count()
    ctx.once("other", lambda key: str(sql("create table once (n int)", "other")), result=str)
    ctx.begin()
    note("calls")

@service.consumer("batches", topic="batches").handle(OrderPlaced, batch=True)
def batches(placed, ctx):
    Effect.objects.bulk_create([Effect(name=one.order) for one in placed])
    outbox.add_many([OrderPlaced("caused") for _ in placed])

@service.consumer("awaited", topic="awaited", retry=RETRY).handle(OrderPlaced)
async def awaited(placed, ctx):
    await Effect.objects.acount()
"""
SENT = {
    "shop.events": [
        "retried",
        "nested",
        "swallowed",
        "committing",
        "elsewhere",
        "in_a_loop",
        "in_a_thread",
        "setting",
        "after_setting",
    ],
    "calls": ["too_early", "calls"],
    "batches": ["batch"],
    "awaited": ["awaited"],
}
EFFECTS = [
    "after a failed callback",
    "after_setting",
    "batch",
    "callbacks begun: 4",
    "calls",
    "caused: False",
    "caused: True",
    "committed in attempt 3",
    "in_a_thread",
    "nested",
    "retried",
]
DEAD = {
    "swallowed": "atomic() of its own",
    "committing": "forbidden when an 'atomic' block",
    "elsewhere": "the database 'other'",
    "in_a_loop": "from another thread",
    "too_early": "ctx.begin()",
    "awaited": "write it with `def`",
}


def test_a_handler_runs_as_a_view_does_and_commits_with_its_inbox_row(project):
    project.write("shop/handlers.py", HANDLERS)
    project.settings("DATABASES['other'] = {'ENGINE': 'django.db.backends.sqlite3', 'NAME': 'other.db'}")
    if project.url:  # a built-in role, so that the server is left without a new one
        project.settings("""
            DATABASES["default"] |= {"TIME_ZONE": "America/Lima", "OPTIONS": {"assume_role": "pg_database_owner"}}
        """)
        project.sql(f'grant create on database "{project.url.rpartition("/")[2]}" to pg_database_owner')
    project.python(f"""
        from django.core.management import call_command
        call_command("migrate", run_syncdb=True)
        with transaction.atomic():
            outbox.add_many([(OrderPlaced(one), {{"topic": topic}}) for topic, some in {SENT!r}.items() for one in some])
    """)
    worker = project.start("bothends", "run", BOTHENDS_PARTITIONS="1")
    effects, dead = "select name from shop_effect", f"select key, error from {project.table('dead_letters')}"
    project.until(lambda: len(project.sql(effects)) + len(project.sql(dead)) >= len(EFFECTS) + len(DEAD))
    project.close()
    errors = {key.decode(): error for key, error in project.sql(dead)}
    assert {key: DEAD[key] if DEAD.get(key, "?!") in error else error for key, error in errors.items()} == DEAD
    assert sorted(name for (name,) in project.sql(effects)) == EFFECTS
    assert "on_commit_failed" in project.log()
    assert project.log().count("a thread writes through Django's ORM") == 1
    assert "own connection" not in project.log()
    assert worker.returncode == 0


@pytest.mark.slow
def test_without_the_app_a_write_through_django_is_warned_of(tmp_path):
    with closing(Project(tmp_path)) as project:
        project.settings("INSTALLED_APPS = ['shop']")
        project.write(
            "own.py",
            """
            import django
            django.setup()
            from django.core.management import call_command
            from bothends import Service
            from bothends.testing import Harness
            from shop.events import OrderPlaced
            from shop.models import Effect

            call_command("migrate", run_syncdb=True)
            shop = Service("shop")

            @shop.consumer("stock").handle(OrderPlaced)
            def reserve(placed):
                Effect.objects.count()
                Effect.objects.create(name="outside")

            with Harness(shop, guard=False) as h:
                Effect.objects.create(name="no handler")
                h.connection().execute("begin")
                shop.outbox.add_many(h.connection(), [OrderPlaced("1"), OrderPlaced("2")])
                h.connection().commit()
                h.settle()
        """,
        )
        said = project.call("own.py")
    assert said.count("RuntimeWarning") == 1, said
    assert "own.py:16: RuntimeWarning: a handler writes through Django's own connection" in said


@pytest.mark.slow
def test_a_failed_run_does_not_repeat_its_neighbour_in_the_harness(project):
    project.write(
        "shop/tests.py",
        """
        from contextlib import suppress
        from django.db import connection, transaction
        from django.test import TransactionTestCase
        from bothends import HandlerEndedTransaction, Permanent
        from bothends.django import outbox, service
        from bothends.django.testing import Harness
        from shop.events import OrderPlaced
        from shop.models import Effect

        RUNS = []

        @service.consumer("mail").handle(OrderPlaced)
        def mail(placed):
            RUNS.append(placed.order)
            if placed.order != "only fails":
                Effect.objects.create(name=placed.order)
                transaction.on_commit(lambda: RUNS.append(f"after {placed.order}"))
            if placed.order == "fails later":  # the worker fails the run after the handler has returned
                with suppress(HandlerEndedTransaction), connection.cursor() as cursor:
                    cursor.execute("commit")
            elif placed.order != "good":
                raise Permanent(placed.order)

        class Cases(TransactionTestCase):
            def test_runs(self):
                for name in ("only fails", "writes", "fails later"):
                    RUNS.clear()
                    with Harness() as harness:
                        with transaction.atomic():
                            outbox.add_many([(OrderPlaced(one), {"key": "same"}) for one in ("good", name)])
                        harness.settle()
                    self.assertEqual(RUNS, ["good", name, "after good", name])
                self.assertEqual([effect.name for effect in Effect.objects.all()], ["good"] * 3)
        """,
    )
    assert "Ran 1 test" in project.manage("test")
