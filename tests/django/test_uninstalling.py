"""What Django's ``migrate bothends zero`` and ``flush`` do with tasks that the broker still has."""

import json

import pytest

from tests.django.task_projects import BACKEND, write_tasks
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow

TASKS = """
@task
def note(name):
    with open("runs", "a") as file:
        print(name, file=file)
"""
ENQUEUE = "from shop.tasks import note\nfor name in {}: note.enqueue(name)"


def runs(project):
    file = project.folder / "runs"
    return sorted(file.read_text().split()) if file.exists() else []


def count_unpublished(project):
    return json.loads(project.manage("bothends", "status", "--json"))["outboxes"][0]["waiting"]


def run_until(project, condition, *command):
    process = project.start("bothends", *command, BOTHENDS_PARTITIONS="1")
    project.until(condition)
    process.terminate()
    assert process.wait(HANG_S) == 0


@pytest.mark.parametrize("emptying", ["zero", "flush"])
def test_finished_tasks_stay_finished_and_published_ones_still_run(project, emptying):
    project.settings(f"TASKS = {{'default': {{'BACKEND': {BACKEND!r}}}}}")
    write_tasks(project, TASKS)
    project.migrate()
    project.python(ENQUEUE.format(["done"]))
    run_until(project, lambda: runs(project) == ["done"], "run")
    project.python(ENQUEUE.format(["published"]))
    run_until(project, lambda: count_unpublished(project) == 0, "relay")
    if emptying == "zero":
        project.manage("migrate", "bothends", "zero")
        project.migrate()
    else:
        project.manage("flush", "--no-input")
    project.python(ENQUEUE.format(["new"]))
    is_new_database = (project.vendor, emptying) == ("sqlite", "zero")
    run_until(project, lambda: "new" in runs(project), "run", *["--adopt"] * is_new_database)
    assert runs(project) == ["done", "new", "published"]
