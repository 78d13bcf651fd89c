"""The result of a task whose call is erased."""

from tests.django.test_task_results import enqueued, prepare, value


def test_a_call_that_is_given_up_has_failed_and_lost_its_arguments(project):
    prepare(project)
    [id] = enqueued(project, "note.enqueue('Elm-Street-7')")
    project.manage("bothends", "erase", "--key", id, "--unhandled", "--yes")
    status, args, error = value(project, "[one.status, one.args, one.errors[0].traceback]", f"one = note.get_result({id!r})")
    assert (status, args, error) == ("FAILED", [], "an operator has erased its content")
