"""Worker processes with one thread each share the long tasks of a queue, also if they outnumber its partitions."""

import os
import signal

import pytest

from tests.django.task_projects import backend_with, dead, effects, write_tasks

pytestmark = [pytest.mark.needs("postgresql"), pytest.mark.slow]

PROCESSES = 10
TASKS = """
import os, time

@task
def long(name):
    with open("begun", "a") as file:
        file.write(f"{name} {os.getpid()}\\n")
    while not os.path.exists("may_end"):
        time.sleep(0.1)
    Effect.objects.create(name=name)
"""


def test_ten_processes_run_ten_long_tasks_at_once(on_postgresql):
    """Then one is killed, and its task runs again."""
    project = on_postgresql
    names = [f"task{number}" for number in range(PROCESSES)]

    def begun():
        return [line.split() for line in (project.folder / "begun").read_text().splitlines()]

    def members():
        return project.sql("select count(*) from bothends.group_members where group_name = 'shop.tasks.default'")

    project.settings(backend_with("{'concurrency': 1}"))
    write_tasks(project, TASKS)
    project.write("begun", "")
    project.migrate()
    project.start("bothends", "relay")
    project.start("bothends", "work", "--processes", str(PROCESSES))
    try:
        project.until(lambda: members() == [(PROCESSES,)])
        project.python(f"from shop.tasks import long\nfor name in {names}: long.enqueue(name)")
        project.until(lambda: len(begun()) >= PROCESSES)
        assert sorted(name for name, _ in begun()) == names
        assert len({pid for _, pid in begun()}) == PROCESSES

        killed, pid = begun()[0]
        os.kill(int(pid), signal.SIGKILL)
        project.until(lambda: len(begun()) > PROCESSES)
    finally:
        project.write("may_end", "")
    project.until(lambda: len(effects(project)) >= PROCESSES)
    assert (effects(project), dead(project)) == (names, [])
    assert [name for name, _ in begun()[PROCESSES:]] == [killed]
