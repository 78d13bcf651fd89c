"""Tasks that keep deadlocking each other are named by ``health``."""

from contextlib import closing

import pytest

from tests.django.project import Project
from tests.django.task_projects import BACKEND, write_tasks

pytestmark = pytest.mark.slow

TASKS = """
from django.db import connection
from bothends.engine.worker.shared_state import MANY

left = {"40001": 2 * MANY, "40P01": MANY}

def lose(code):
    if left[code]:
        left[code] -= 1
        connection.cursor().execute(f"do $$ begin raise exception using errcode = '{code}'; end $$")
    Effect.objects.create(name=code)

@task
def conflicts():
    lose("40001")

@task
def index():
    lose("40P01")
"""


def test_health_names_the_task_and_the_remedy(tmp_path, pg_database):
    with closing(Project(tmp_path, pg_database)) as project:
        project.settings(f'TASKS = {{"default": {{"BACKEND": {BACKEND!r}}}}}')
        write_tasks(project, TASKS)
        project.migrate()
        project.python("from shop.tasks import *\nconflicts.enqueue()")
        project.start("bothends", "run")
        project.until(lambda: project.sql("select * from shop_effect"))
        project.python("from shop.tasks import *\nindex.enqueue()")
        project.until(lambda: '"event":"deadlocks"' in project.log())
        project.until(lambda: project.sql("select * from bothends.meta where name like 'warning:deadlocks:%'"))
        said = " ".join(project.manage("bothends", "health").split())
    assert "most often the task shop.tasks.index" in said
    assert "'atomic': False" in said
    assert project.log().count("its transaction was aborted by a deadlock") == 10
