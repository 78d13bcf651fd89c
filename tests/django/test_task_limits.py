"""Limits as an option of tasks."""

from contextlib import closing

import pytest

from tests.django.project import Project
from tests.django.task_projects import BACKEND, write_tasks

pytestmark = pytest.mark.slow

SETTINGS = f"""
from bothends import Limit
limited = {{"limit": Limit("tenant", rate="1/h", by="tenant")}}
TASKS = {{"default": {{"BACKEND": {BACKEND!r}, "OPTIONS": {{"tasks": {{"shop.tasks.note": limited}}}}}}}}
"""
TASKS = """
@task
def note(name, tenant):
    Effect.objects.create(name=name)

@task
def free(name):
    Effect.objects.create(name=name)
"""
TESTS = """
from django.test import TestCase
from bothends.django.testing import Harness
from shop.models import Effect
from shop.tasks import free, note

class Tasks(TestCase):
    def test(self):
        with Harness() as harness:
            note.enqueue("a1", 1)
            note.enqueue("a2", tenant=1)
            note.enqueue("b1", 2)
            free.enqueue("free")
            harness.settle()
        assert [one.name for one in Effect.objects.order_by("id")] == ["a1", "b1", "free", "a2"]
"""


def test_a_task_is_limited_by_an_argument_that_it_must_have(tmp_path):
    with closing(Project(tmp_path)) as project:
        project.settings(SETTINGS)
        write_tasks(project, TASKS)
        project.write("shop/tests.py", TESTS)
        project.manage("test", "shop")
        project.settings('limited["limit"] = Limit("tenant", rate="1/h", by="org")')
        said = project.manage("check")
        assert "by='org', which is not a parameter of shop.tasks.note" in said
