"""Today's code reads the results of calls that were enqueued by 0.5.0, and run by a worker of 0.2.0, which stored none."""

import json
import os
import signal
from contextlib import closing

import pytest

import bothends
from tests.django.project import Project
from tests.django.task_projects import BACKEND, effects, write_tasks
from tests.releases.listed import BY_VERSION
from tests.waiting import HANG_S

pytestmark = [pytest.mark.history, pytest.mark.slow]
RELEASE = BY_VERSION["0.2.0"]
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
        made.manage("migrate", "--run-syncdb", **code_of(BY_VERSION["0.5.0"]))
        yield made
        made.write("go on", "")


def code_of(release):
    return {"PYTHONPATH": release.environment()["PYTHONPATH"]}


def start_old(project, role):
    return project.start("bothends", role, OLD="1", **code_of(RELEASE))


def value(project, expression, **variables):
    program = f"import json\nfrom shop.tasks import *\nprint(json.dumps({expression}))"
    return json.loads(project.python(program, **variables).splitlines()[-1])


def shown(project, ids):
    results = f"map(waits.get_backend().get_result, {ids!r})"
    return value(project, f"[[one.status, one.attempts, len(one.errors), bool(one.finished_at)] for one in {results}]")


def settled(project, count):
    project.until(lambda: project.sql(f"select count(*) from {project.table('inbox')} where state <> 'k'") == [(count,)])


def test_their_status_is_true_after_failures_and_a_kill(project):
    caller = code_of(BY_VERSION["0.5.0"])
    ids = value(project, "[flaky.enqueue(until).id for until in (1, 2, 3)]", **caller)
    relay, supervisor = start_old(project, "relay"), start_old(project, "work")
    settled(project, 3)
    ids += value(project, "[waits.enqueue().id]", **caller)
    project.until((project.folder / "began").exists)
    supervisor.kill()
    os.kill(int((project.folder / "began").read_text()), signal.SIGKILL)
    relay.terminate()
    relay.wait(HANG_S)

    project.migrate()
    first, second, third, _ = shown(project, ids)
    assert first == second == ["SUCCESSFUL", 1, 0, True]  # the release has kept no record of failures before a success
    assert third == ["FAILED", 2, 2, True]
    project.until(lambda: shown(project, ids)[3] == ["READY", 0, 0, False])

    project.write("go on", "")
    project.start("bothends", "run")
    settled(project, 4)
    assert shown(project, ids)[3][0] == "SUCCESSFUL"
    by_old = [f"flaky {until} by {RELEASE.version}" for until in (1, 2)]
    assert effects(project) == [*by_old, f"waits by {bothends.__version__}"]
