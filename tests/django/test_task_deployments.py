"""A long task without a transaction, while workers are replaced and its table is migrated."""

import pytest

from tests.django.task_projects import backend_with, effects, write_tasks
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow

TASKS = """
import os, time
from pathlib import Path

@task
def export():
    Effect.objects.create(name="began")
    for step in ("half", "all"):
        while not Path(step).exists():
            time.sleep(0.02)
        Effect.objects.create(name=step)
    return "done"

@task
def note():
    Effect.objects.create(name=f"served by {os.getppid()}")
"""
MIGRATION = """
from django.db import migrations, models

class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial")]
    operations = [migrations.AddField("effect", "remark", models.TextField(null=True))]
"""


def prepare(project):
    project.settings(backend_with("{'results': True, 'concurrency': 2, 'atomic': False, 'timeout_s': 3600}"))
    write_tasks(project, TASKS)
    project.manage("makemigrations", "shop")
    project.migrate()


def value(project, expression):
    return project.python(f"from shop.tasks import *\nprint({expression})").splitlines()[-1]


def started(project):
    worker = project.start("bothends", "run", BOTHENDS_STOP_TIMEOUT_S="3600")
    project.until(lambda: f'"event":"running","role":"supervisor","pid":{worker.pid},' in project.log())
    return worker


def steps(project):
    return [name for name in effects(project) if not name.startswith("served")]


def test_a_long_task_shows_its_progress_lets_a_migration_pass_and_begins_once_in_two_deployments(project):
    prepare(project)
    id = value(project, "export.enqueue().id")
    status = f"export.get_result({id!r}).status"
    first = old = started(project)
    try:
        project.until(lambda: steps(project))
        for deployment in range(2):
            new = started(project)
            old.terminate()
            old = new
            project.until(lambda new=new: value(project, "note.enqueue().id") and f"served by {new.pid}" in effects(project))
            assert value(project, status) == "RUNNING"
            if deployment == 0:
                project.write("shop/migrations/0002_remark.py", MIGRATION)
                assert "shop.0002_remark... OK" in project.migrate()
                project.write("half", "")
                project.until(lambda: "half" in steps(project))
        assert first.poll() is None
    finally:
        project.write("half", "")
        project.write("all", "")
    assert first.wait(HANG_S) == 0
    assert value(project, f"{status}, export.get_result({id!r}).attempts") == "SUCCESSFUL 1"
    assert steps(project) == ["all", "began", "half"]


@pytest.mark.needs("postgresql")
def test_a_copy_of_its_call_waits_for_it(on_postgresql):
    """A relay that takes over publishes the last events again. A call has no key that would keep its copies in line."""
    project = on_postgresql
    prepare(project)
    value(project, "export.enqueue().id")
    project.sql("create table kept as select * from bothends.outbox")
    started(project)
    markers = "select last_value from bothends.runs_id_seq"
    try:
        project.until(lambda: steps(project) and '"source":"wal"' in project.log())
        project.sql("delete from bothends.outbox")
        project.sql("insert into bothends.outbox overriding system value select * from kept")
        project.until(lambda: len(steps(project)) > 1 or project.sql(markers)[0][0] > 3)
    finally:
        project.write("half", "")
        project.write("all", "")
    project.until(lambda: project.sql("select 1 from bothends.inbox") and not project.sql("select 1 from bothends.runs"))
    project.close()
    assert steps(project) == ["all", "began", "half"]
