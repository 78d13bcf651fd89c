"""Cancelled and unique calls that meet a limit or an outage."""

import pytest

from tests.django.task_projects import backend_with, dead, effects, write_tasks

pytestmark = pytest.mark.slow

TASKS = """
from bothends import NotSent, Unavailable

@task
def note(name):
    Effect.objects.create(name=name)

@task
def down(not_sent):
    raise Unavailable("crm", not_sent=not_sent)

@task
def again(name):
    Effect.objects.create(name=name)
    if Effect.objects.count() < 2:
        again.enqueue(name)

@task
def free(name):
    Effect.objects.create(name=name)

@task
def fails(not_sent):
    raise NotSent if not_sent else ValueError

backend = note.get_backend()
"""
CASES = """
from datetime import timedelta
from django.test import TestCase
from bothends.django.testing import Harness
from shop.tasks import *

class Cases(TestCase):
    def test_equal_calls_join_one_that_has_sent_nothing(self):
        with Harness() as harness:
            first = down.enqueue(True)
            harness.settle().advance(timedelta(hours=2)).settle()
            self.assertEqual(down.enqueue(True).id, first.id)

    def test_equal_calls_do_not_join_one_that_may_have_had_an_effect(self):
        with Harness() as harness:
            first = down.enqueue(False)
            harness.settle()
            self.assertNotEqual(down.enqueue(False).id, first.id)

    def test_a_task_does_not_join_its_own_call(self):
        with Harness() as harness:
            again.enqueue("a")
            harness.settle()
        self.assertEqual(Effect.objects.count(), 2)
"""


def prepare(project, options=""):
    limited = "{'shop.tasks.note': {'limit': Limit('crm', rate='1/h')}}"
    project.settings("from bothends import Limit")
    project.settings(backend_with(f"{{'results': True, 'unique': True, 'tasks': {limited}, {options}}}"))
    write_tasks(project, TASKS)


def printed(project, code):
    return project.python(f"from shop.tasks import *\n{code}").splitlines()[-1]


def wait_for_rows(project, table, count, condition="true"):
    project.until(lambda: project.sql(f"select count(*) from {project.table(table)} where {condition}") == [(count,)])


def test_the_harness_joins_calls_as_a_worker_does(on_sqlite):
    prepare(on_sqlite)
    on_sqlite.write("shop/tests.py", CASES)
    assert "Ran 3 tests" in on_sqlite.manage("test")


def test_cancelled_calls_take_no_slot_and_equal_calls_join_one_that_waits(project):
    prepare(project)
    project.migrate()
    assert printed(project, "print(all([backend.cancel(note.enqueue(str(n)).id) for n in range(3)]))") == "True"
    project.start("bothends", "run")
    wait_for_rows(project, "inbox", 3)
    assert project.sql(f"select count(*) from {project.table('parked')}") == [(0,)]
    printed(project, "print(note.enqueue('kept'))")
    wait_for_rows(project, "inbox", 4, "state = 'p'")
    waiting = printed(project, "print(note.enqueue('waits').id)")
    wait_for_rows(project, "parked", 1)

    project.sql(f"update {project.table('tasks')} set due = due - 7200")  # a parked call is not lost, however late it is
    assert printed(project, "print(note.enqueue('waits').id)") == waiting
    assert printed(project, f"print(backend.cancel({waiting!r}), note.get_result({waiting!r}).attempts)") == "True 0"
    project.sql(f"update {project.table('blocked_keys')} set next_at = since")
    wait_for_rows(project, "inbox", 5, "state = 'p'")
    assert printed(project, f"print(note.get_result({waiting!r}).status)") == "FAILED"
    assert (effects(project), dead(project)) == (["kept"], [])


@pytest.mark.parametrize("atomic", [True, False])
def test_equal_calls_join_a_failed_call_only_if_it_has_sent_nothing(project, atomic):
    prepare(project, f"'atomic': {atomic}, 'retry': Retry(first_s=300)")
    project.migrate()
    both = "print(fails.enqueue(True).id, fails.enqueue(False).id)"
    unsent, sent = printed(project, both).split()
    project.start("bothends", "run")
    wait_for_rows(project, "parked", 2, "history <> '[]'")
    assert [id in (unsent, sent) for id in printed(project, both).split()] == [True, False]


@pytest.mark.parametrize("atomic", [True, False])
def test_a_call_that_is_stopped_right_before_its_run_is_not_counted(on_sqlite, atomic):
    project = on_sqlite
    prepare(project, f"'atomic': {atomic}")
    project.migrate()
    assert printed(project, "print(all([backend.cancel(free.enqueue(str(n)).id) for n in range(3)]))") == "True"
    project.sql(f"update {project.table('tasks')} set state = 'ended'")  # only the test before the run finds these
    project.start("bothends", "run")
    wait_for_rows(project, "inbox", 3, "state = 'p'")
    printed(project, "print(free.enqueue('kept'))")
    wait_for_rows(project, "inbox", 4, "state = 'p'")
    wait_for_rows(project, "consumers", 1, "processed > 0")
    assert project.sql(f"select sum(processed) from {project.table('consumers')}") == [(1,)]
    assert effects(project) == ["kept"]
