"""What a task costs its caller and its worker, in statements and calls."""

import pytest

from tests.django.task_projects import backend_with, effects, write_tasks

pytestmark = pytest.mark.slow

TASKS = """
@task
def note(name):
    Effect.objects.create(name=name)
    return name
"""
COUNTING = """
from django.db import connection
from django.test.utils import CaptureQueriesContext
from shop.tasks import *

def sent(action):
    with CaptureQueriesContext(connection) as seen:
        action()
    return " ".join(one["sql"].split()[0].lower() for one in seen)
"""


def prepare(project):
    project.settings(backend_with("{'results': True}"))
    write_tasks(project, TASKS)
    project.migrate()


@pytest.mark.parametrize("binding", [False, True], ids=["client", "server"])
def test_a_call_and_its_event_are_one_statement_that_commits_with_the_caller(on_postgresql, binding):
    project = on_postgresql
    project.settings(f"DATABASES['default'].setdefault('OPTIONS', {{}})['server_side_binding'] = {binding}")
    prepare(project)
    said = project.python(
        COUNTING
        + """
from datetime import timedelta
from django.utils import timezone
print(sent(lambda: note.enqueue("100% :alone")))
with transaction.atomic():
    print(sent(lambda: note.using(run_after=timezone.now() + timedelta(days=1)).enqueue("later")))
with transaction.atomic():
    note.enqueue("rolled back")
    transaction.set_rollback(True)
"""
    )
    assert said.splitlines()[-2:] == ["with", "with"]
    assert project.sql("select count(*) from bothends.outbox") == project.sql("select count(*) from bothends.tasks") == [(2,)]
    joined = "select deliver_at is null from bothends.outbox join bothends.tasks using (id, source, topic) order by seq"
    assert project.sql(joined) == [(True,), (False,)]
    assert effects(project) == []


def test_a_call_whose_event_is_in_no_table_has_a_transaction(on_postgresql):
    on_postgresql.settings("BOTHENDS['OPTIONS'] = {'relay_source': 'message'}")
    prepare(on_postgresql)
    said = on_postgresql.python(COUNTING + "print(sent(lambda: note.enqueue('a')))")
    assert said.splitlines()[-1] == "begin select insert commit"
