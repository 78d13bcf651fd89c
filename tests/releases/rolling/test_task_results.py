"""A worker of a release that stores no results runs calls whose results today's code reads."""

import json
import os
import signal
from contextlib import closing

import pytest

from tests.django.project import Project
from tests.django.task_projects import BACKEND, effects, write_tasks
from tests.releases.listed import RELEASES

pytestmark = pytest.mark.history
[RELEASE] = [release for release in RELEASES if release.commit == "fda14bde"]
SETTINGS = f"""
import os
from bothends import Retry
OPTIONS = {{"retry": Retry(attempts=2, first_s=0)}} | ({{}} if "OLD" in os.environ else {{"results": True}})
TASKS = {{"default": {{"BACKEND": {BACKEND!r}, "OPTIONS": OPTIONS}}}}
"""
TASKS = """
import os, time
from pathlib import Path
import bothends

def record(name):
    Effect.objects.create(name=f"{name} by {bothends.__version__}")

@task(takes_context=True)
def flaky(context, until):
    record(f"flaky {until}")
    if context.attempt < until:
        raise KeyError(context.attempt)

@task
def waits():
    record("waits")
    Path("new").write_text(str(os.getpid()))
    Path("new").rename("began")
    while not Path("go on").exists():
        time.sleep(0.02)
"""


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))])
def project(request, tmp_path):
    with closing(Project(tmp_path, request.getfixturevalue("pg_database") if request.param == "postgresql" else None)) as made:
        made.settings(SETTINGS)
        write_tasks(made, TASKS)
        made.migrate()
        yield made
        made.write("go on", "")


def start_old(project, role):
    return project.start("bothends", role, OLD="1", PYTHONPATH=RELEASE.environment()["PYTHONPATH"])


def value(project, expression):
    return json.loads(
        project.python(f"import json\nfrom shop.tasks import *\nprint(json.dumps({expression}))").splitlines()[-1]
    )


def shown(project, ids):
    results = f"map(waits.get_backend().get_result, {ids!r})"
    return value(project, f"[[one.status, one.attempts, len(one.errors), bool(one.finished_at)] for one in {results}]")


def settled(project, count):
    project.until(lambda: project.sql(f"select count(*) from {project.table('inbox')} where state <> 'k'") == [(count,)])


def test_calls_on_an_old_worker_run_once_and_their_status_is_true_after_failures_and_a_kill(project):
    ids = value(project, "[flaky.enqueue(until).id for until in (1, 2, 3)]")
    start_old(project, "relay")
    supervisor = start_old(project, "work")
    settled(project, 3)
    first, second, third = shown(project, ids)
    assert first == second == ["SUCCESSFUL", 1, 0, True]  # the release keeps no record of failures before a success
    assert third == ["FAILED", 2, 2, True]

    ids = value(project, "[waits.enqueue().id]")
    project.until((project.folder / "began").exists)
    assert shown(project, ids) == [["RUNNING", 1, 0, False]]
    supervisor.kill()
    os.kill(int((project.folder / "began").read_text()), signal.SIGKILL)
    project.until(lambda: shown(project, ids) == [["READY", 0, 0, False]])

    project.write("go on", "")
    start_old(project, "work")
    settled(project, 4)
    assert shown(project, ids) == [["SUCCESSFUL", 1, 0, True]]
    assert effects(project) == [f"{name} by {RELEASE.version}" for name in ("flaky 1", "flaky 2", "waits")]
