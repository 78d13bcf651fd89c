"""Tasks with ``run_after``, as an operator sees and steers them."""

import json

import pytest

from tests.django.task_projects import effects
from tests.django.test_task_results import enqueued, prepare, settled, shown, value

pytestmark = pytest.mark.slow


def test_a_call_that_an_operator_cancels_or_hastens_has_its_result(project):
    prepare(project, "'tasks': {'shop.tasks.index': {'unique': True}}")
    later = "using(run_after=timezone.now() + timedelta(days=1)).enqueue"
    cancelled, hastened, revoked = enqueued(project, f"index.{later}('a'), note.{later}('b'), note.{later}('c')")
    assert value(project, f"backend.cancel({revoked!r})")
    listed = json.loads(project.manage("bothends", "scheduled", "list", "--name", "shop.tasks.note", "--json"))["scheduled"]
    assert [(one["id"], one["state"]) for one in listed] == [(hastened, "in_outbox"), (revoked, "task_cancelled")]
    project.manage("bothends", "scheduled", "run", revoked, "--yes", status=2)
    for verb, id in (("cancel", cancelled), ("cancel", revoked), ("run", hastened)):
        project.manage("bothends", "scheduled", verb, id, "--yes")
    project.start("bothends", "run")
    settled(project, 1)
    assert shown(project, [cancelled, revoked, hastened]) == [
        *[["FAILED", 0, ["CancelledError"], None, 2]] * 2,
        ["SUCCESSFUL", 1, [], {"name": "b", "pair": [1, 2]}, 4],
    ]
    assert effects(project) == ["b"]
    assert project.sql(f"select distinct state, unique_key from {project.table('tasks')}") == [("ended", None)]


def test_a_call_for_a_removed_queue_is_reported_unless_it_is_cancelled(project):
    prepare(project)
    project.settings("TASKS['default']['QUEUES'] = ['default', 'mail']")
    later = "note.using(queue_name='mail', run_after=timezone.now() + timedelta(days=3)).enqueue"
    cancelled, _ = enqueued(project, f"{later}('a'), {later}('b')")
    assert value(project, f"backend.cancel({cancelled!r})")

    def stranded():
        return [
            (one["where"], one["what"]) for one in json.loads(project.manage("bothends", "status", "--json"))["left_behind"]
        ]

    project.manage("bothends", "topics", "create")
    assert stranded() == []
    project.settings("TASKS['default']['QUEUES'] = ['default']")
    [(where, what)] = stranded()
    assert (where, "1 delayed event" in what) == ("shop.tasks.mail", True)
