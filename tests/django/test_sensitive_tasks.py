"""The arguments that a task's ``@sensitive_variables`` names are hidden from operators."""

import json
import sys

import pytest

from tests.django.task_projects import backend_with, dead, effects, write_tasks

pytestmark = pytest.mark.slow

TASKS = """
import functools, logging
from pathlib import Path
from django.views.decorators.debug import sensitive_variables

def check(user, password):
    if not Path("mended").exists():
        logging.getLogger("shop").warning("trying %s", password)
        raise ValueError(f"{password} is wrong")
    Effect.objects.create(name=f"{user} {password}")

def traced(function):
    return functools.wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))

@task
@traced
@sensitive_variables("password")
def log_in(user, password):
    check(user, password)

@task
@sensitive_variables("password")
async def log_in_later(user, password):
    raise ValueError(password)

@task
@sensitive_variables()
def everything(*secrets, **more):
    raise ValueError

@task
@sensitive_variables("fields")
def store(user, **fields):
    raise ValueError
"""
ENQUEUE = """
from datetime import timedelta
from django.core.management import call_command
from django.utils import timezone
from shop.tasks import *

call_command("migrate", run_syncdb=True, verbosity=0)
log_in.enqueue("ada", "s3cret-1")
log_in_later.enqueue("ada", password="s3cret-2")
everything.enqueue("s3cret-3", pin="s3cret-4")
store.enqueue(user="ada", pin="s3cret-5")
print(log_in.using(run_after=timezone.now() + timedelta(days=1)).enqueue("ada", "s3cret-6").id)
"""


def test_operators_do_not_see_them_and_a_redrive_uses_them(on_sqlite):
    project = on_sqlite
    project.settings(backend_with('{"retry": Retry(attempts=1)}'))
    write_tasks(project, TASKS)
    later = project.python(ENQUEUE).split()[-1]
    project.start("bothends", "run", BOTHENDS_PARTITIONS="1")
    project.until(lambda: len(dead(project)) == 4)
    letters = [json.loads(project.manage("bothends", "dead", "show", str(id), "--json")) for id in range(1, 5)]
    scheduled = project.manage("bothends", "scheduled", "show", later)
    assert "s3cret" not in json.dumps(letters) + scheduled + project.log()
    assert "trying [redacted]" in project.log()
    assert "ada" in scheduled
    assert sum("ada" in letter["body"] for letter in letters) == 3

    [id] = [str(letter["id"]) for letter in letters if letter["name"] == "shop.tasks.log_in"]
    project.write("mended", "")
    project.write(
        "editor.py", "import sys, pathlib; f = pathlib.Path(sys.argv[1]); f.write_text(f.read_text().replace('ada', 'eve'))"
    )
    edited = project.manage("bothends", "dead", "edit", id, "--redrive", "--yes", VISUAL=f"{sys.executable} editor.py")
    assert "s3cret" not in edited
    project.until(lambda: effects(project) == ["eve s3cret-1"])
