"""Each task has a circuit of its own, and its outage is no failure."""

import pytest

from tests.django.task_projects import backend_with, write_tasks

pytestmark = pytest.mark.slow

TASKS = """
DOWN = [True]

@task
def charge(name):
    if DOWN[0]:
        raise ConnectionError
    Effect.objects.create(name=name)

@task
def note(name):
    Effect.objects.create(name=name)
"""
CASES = """
from django.test import TestCase
from bothends.django.testing import Harness
from shop.tasks import *

class Cases(TestCase):
    def test_calls_wait_while_other_tasks_run(self):
        with Harness() as harness:
            results = [charge.enqueue(str(n)) for n in range(8)]
            harness.settle()
            note.enqueue("other")
            harness.settle()
            self.assertEqual((harness.dead, Effect.objects.count()), ([], 1))
            self.assertEqual({charge.get_result(one.id).status for one in results}, {"READY"})
            DOWN[0] = False
            harness.settle()
        self.assertEqual({charge.get_result(one.id).status for one in results}, {"SUCCESSFUL"})
        self.assertEqual(Effect.objects.count(), 9)
"""


def test_a_task_with_one_attempt_outlives_an_outage(on_sqlite):
    on_sqlite.settings(backend_with("{'retry': Retry(attempts=1, unavailable=[ConnectionError]), 'results': True}"))
    write_tasks(on_sqlite, TASKS)
    on_sqlite.write("shop/tests.py", CASES)
    assert "Ran 1 test" in on_sqlite.manage("test")


HOSTS = """
@task
def deliver(host, number):
    if host == "down.example":
        raise ConnectionError
    Effect.objects.create(name=host)
"""
CASES_OF_HOSTS = """
from django.test import TestCase
from bothends.django.testing import Harness
from shop.tasks import *

class Cases(TestCase):
    def test_other_hosts_are_served(self):
        with Harness() as harness:
            for number, host in enumerate(["down.example"] * 40 + ["well.example"] + ["down.example"] * 40):
                deliver.enqueue(host, number)
            harness.settle()
            self.assertEqual((harness.dead, Effect.objects.count()), ([], 1))
"""


def test_by_names_a_parameter_of_the_task(on_sqlite):
    on_sqlite.settings(backend_with("{'retry': Retry(attempts=1, unavailable=[ConnectionError], by='host')}"))
    write_tasks(on_sqlite, HOSTS)
    on_sqlite.write("shop/tests.py", CASES_OF_HOSTS)
    assert "Ran 1 test" in on_sqlite.manage("test")
