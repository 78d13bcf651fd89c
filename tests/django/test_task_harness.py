"""What Django's own tests of a backend expect of a run in the test's process."""

import pytest

from tests.django.task_projects import backend_with, write_tasks

pytestmark = pytest.mark.slow

TASKS = """
@task
def fails(interrupted):
    raise KeyboardInterrupt if interrupted else ValueError
"""
CASES = """
from django.test import TestCase
from bothends.django.testing import Harness
from shop.tasks import *

class Cases(TestCase):
    def test_a_failure_is_logged_as_an_error(self):
        fails.enqueue(False)
        with Harness() as harness, self.assertLogs(signals.logger, "ERROR"):
            harness.settle()

    def test_ctrl_c_ends_the_test(self):
        fails.enqueue(True)
        with self.assertRaises(KeyboardInterrupt), Harness() as harness:
            harness.settle()
        self.assertFalse(Effect.objects.exists())
"""


def test_a_harness_hides_neither_a_failure_nor_an_interrupt(on_sqlite):
    on_sqlite.settings(backend_with("{}"))
    write_tasks(on_sqlite, TASKS)
    on_sqlite.write("shop/tests.py", CASES)
    assert "Ran 2 tests" in on_sqlite.manage("test")
