"""Handlers that meet trouble through Django, in a real worker: with its pool, ``DEBUG``, and without time zones."""

import json
from contextlib import closing

import pytest

from tests.django.project import MODELS, Project

pytestmark = pytest.mark.slow

HANDLERS = """
import sys
from django.core.management import call_command
from django.db import connection, connections, transaction
from django.utils import timezone
from bothends import Retry
from bothends.django import outbox, service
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

def restarted():
    sql(f"select pg_terminate_backend({kept[-1].connection.info.backend_pid}, 60000)")

def aged():
    restarted()
    kept[-1].close_at = 0  # as after a quiet night

def reading():
    Effect.objects.using("replica").count()
    kept.append(connections["replica"])

reading_first = reading_again = reading

@service.consumer("night", topic="night").handle(OrderPlaced)
def night(placed):
    globals()[placed.order]()
    note("night")

def manual():
    transaction.on_commit(lambda: (transaction.set_autocommit(False), note("never")))

def exiting():
    transaction.on_commit(sys.exit)

def zone(name):
    note(f"{name} {timezone.get_current_timezone_name()}")

def travelling():
    timezone.activate("Europe/Rome")
    transaction.on_commit(lambda: (zone("callback in"), timezone.activate("Asia/Tokyo")))

def at_home():
    zone("handler in")

def secret():
    transaction.on_commit(lambda: int("sec" + "ret"))

def loading():
    outbox.add(OrderPlaced("emitted"))
    call_command("loaddata", "rows.json")

def checking():
    dangling()
    connection.check_constraints()
    raise AssertionError("not found")

def checked_commit():
    connection.check_constraints()
    sql("select 1; commit" if connection.vendor == "postgresql" else "commit")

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


def dead_letters(project):
    return {key.decode(): error for key, error in project.sql(f"select key, error from {project.table('dead_letters')}")}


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
def test_a_callback_does_not_get_a_connection_that_is_broken_or_too_old(tmp_path, pg_database):
    with closing(Project(tmp_path, pg_database)) as project:
        project.settings("DATABASES['default']['CONN_MAX_AGE'] = 3600")
        started(project, ["cut"])
        project.until(lambda: "cut" in effects(project))
        for order, sign in (("keeping", "after keeping"), ("aged", "after aged"), ("restarted", "restarted")):
            project.python(f"with transaction.atomic(): outbox.add(OrderPlaced({order!r}))")
            project.until(lambda sign=sign: sign in effects(project))
    assert effects(project) == with_callbacks(["cut", "keeping", "aged", "restarted"])


@pytest.mark.needs("postgresql")
@pytest.mark.parametrize("cause", ["aged", "restarted"])
def test_a_handler_does_not_get_a_connection_to_a_replica_that_is_broken_or_too_old(tmp_path, pg_database, cause):
    with closing(Project(tmp_path, pg_database)) as project:
        project.settings("DATABASES['replica'] = DATABASES['default'] | {'CONN_MAX_AGE': 3600}")
        started(project, ["reading_first", "reading"])  # a thread does not keep its first connection to a replica
        for sign, order, topic in (("after reading", cause, "night"), ("night", "reading_again", "shop.events")):
            project.until(lambda sign=sign: sign in effects(project))
            project.python(f"with transaction.atomic(): outbox.add(OrderPlaced({order!r}), topic={topic!r})")
        project.until(lambda: "reading_again" in effects(project) or dead_letters(project))
    assert "reading_again" in effects(project)
    assert "terminating connection" not in project.log()


def test_a_callback_has_the_context_of_its_handler_and_leaves_nothing_to_others(project):
    project.settings("TIME_ZONE, BOTHENDS['OPTIONS'] = 'UTC', {'redact': ['order']}")
    orders = ["manual", "travelling", "secret", "exiting"]
    started(project, orders)
    project.until(lambda: set(orders) <= set(effects(project)))
    project.python("with transaction.atomic(): outbox.add(OrderPlaced('at_home'))")
    project.until(lambda: "at_home" in effects(project))
    project.close()
    assert effects(project) == sorted([*with_callbacks([*orders, "at_home"]), "callback in Europe/Rome", "handler in UTC"])
    logged = [json.loads(line)["traceback"] for line in project.log().splitlines() if "on_commit_failed" in line]
    assert [one.splitlines()[-1].partition(";")[0] for one in logged] == [
        "django.db.transaction.TransactionManagementError: the callback has left autocommit off for 'default'",
        "ValueError: invalid literal for int() with base 10: '[redacted]'",
        "SystemExit",
    ]


def test_a_handler_may_check_constraints_and_still_cannot_commit(project):
    project.write("rows.json", '[{"model": "shop.effect", "fields": {"name": "loaded", "at": "2020-01-01T00:00Z"}}]')
    orders = ["checking", "checked_commit", "dangling", "loading"]
    started(project, orders)
    project.until(lambda: {*dead_letters(project), *effects(project)} >= set(orders))
    errors = dead_letters(project)
    assert {key: error.partition(":")[0].rpartition(".")[2] for key, error in errors.items() if key != "dangling"} == {
        "checking": "IntegrityError",
        "checked_commit": "HandlerEndedTransaction",
    }, errors
    project.until(lambda: "emitted" in effects(project))
    project.close()
    assert effects(project) == sorted([*with_callbacks(["loading", "emitted"]), "loaded"])
