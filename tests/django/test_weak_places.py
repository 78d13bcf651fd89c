"""Handlers that meet trouble through Django, in a real worker: with its pool, ``DEBUG``, and without time zones."""

from contextlib import closing

import pytest

from tests.django.project import MODELS, Project

HANDLERS = """
from django.db import connection, connections, transaction
from bothends import Retry
from bothends.django import service
from shop.events import OrderPlaced
from shop.models import *

seen, kept = set(), []

def note(name):
    Effect.objects.create(name=name)

def sql(text):
    with connection.cursor() as cursor:
        cursor.execute(text)

def once(text):
    if text not in seen:
        seen.add(text)
        with transaction.atomic():
            sql(text)

def dangling():
    Child.objects.create(effect_id=-1)

def deadlock():
    once("do $$ begin raise exception using errcode = '40P01'; end $$")

def lost():
    once("select pg_terminate_backend(pg_backend_pid())")

def cut():
    transaction.on_commit(lambda: sql("select pg_terminate_backend(pg_backend_pid())"))

def keeping():
    transaction.on_commit(lambda: kept.append(connections["default"]))

def aged():
    sql(f"select pg_terminate_backend({kept[0].connection.info.backend_pid}, 60000)")
    kept[0].close_at = 0  # as after a quiet night

@service.consumer("plain", retry=Retry(attempts=1), concurrency=1).handle(OrderPlaced)
def plain(placed):
    note(placed.order)
    globals().get(placed.order, lambda: None)()
    transaction.on_commit(lambda: note(f"after {placed.order}"))
"""
CHILD = """
class Child(models.Model):
    effect = models.ForeignKey(Effect, on_delete=models.CASCADE)
"""


def started(project, orders):
    project.write("shop/handlers.py", HANDLERS)
    project.write("shop/models.py", MODELS + CHILD)
    project.python(f"""
        from django.core.management import call_command
        call_command("migrate", run_syncdb=True)
        with transaction.atomic():
            outbox.add_many([OrderPlaced(one) for one in {orders!r}])
    """)
    project.start("bothends", "run", BOTHENDS_PARTITIONS="1")


def effects(project):
    return sorted(name for (name,) in project.sql("select name from shop_effect"))


def with_callbacks(orders):
    return sorted([*orders, *(f"after {one}" for one in orders)])


def test_a_deferred_key_a_deadlock_and_a_lost_connection_cost_no_other_message_anything(project):
    project.settings("DEBUG, USE_TZ = True, False")
    good = ["first", "second", "third"]
    if project.url:
        project.settings("DATABASES['default']['OPTIONS'] = {'pool': True}")
        good += ["deadlock", "lost"]
    started(project, [*good[:2], "dangling", *good[2:]])
    dead = f"select key, error from {project.table('dead_letters')}"
    project.until(lambda: project.sql(dead) and set(good) <= set(effects(project)))
    project.close()
    assert effects(project) == with_callbacks(good)
    [(key, error)] = project.sql(dead)
    assert (key, "foreign key" in error.lower()) == (b"dangling", True)


@pytest.mark.needs("postgresql")
def test_a_callback_does_not_get_a_connection_that_is_known_to_be_broken_or_too_old(tmp_path, pg_database):
    with closing(Project(tmp_path, pg_database)) as project:
        project.settings("DATABASES['default']['CONN_MAX_AGE'] = 3600")
        started(project, ["cut"])
        project.until(lambda: "cut" in effects(project))
        for order, sign in (("keeping", "after keeping"), ("aged", "aged")):
            project.python(f"with transaction.atomic(): outbox.add(OrderPlaced({order!r}))")
            project.until(lambda sign=sign: sign in effects(project))
    assert effects(project) == with_callbacks(["cut", "keeping", "aged"])
