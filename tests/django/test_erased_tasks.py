"""The result of a task whose call is erased."""

import pytest

from tests.django.test_task_results import enqueued, prepare, value

pytestmark = pytest.mark.slow


def test_a_call_that_is_given_up_has_failed_and_lost_its_arguments(project):
    prepare(project)
    [id] = enqueued(project, "note.enqueue('Elm-Street-7')")
    project.manage("bothends", "erase", "--key", id, "--unhandled", "--yes")
    status, args, error = value(project, "[one.status, one.args, one.errors[0].traceback]", f"one = note.get_result({id!r})")
    assert (status, args, error) == ("FAILED", [], "an operator has erased its content")


def test_a_redact_rule_hides_no_argument_from_the_search(on_sqlite):
    prepare(on_sqlite)
    on_sqlite.settings('BOTHENDS["OPTIONS"] = {"redact": ["password"]}')
    enqueued(on_sqlite, "note.enqueue({'body': 'Dear odile@example.org', 'headers': ['name', 'email']})")
    on_sqlite.python("from django.db import connection; connection.cursor().execute('delete from bothends_outbox')")
    on_sqlite.manage("bothends", "erase", "--key", "odile@example.org", "--yes", status=3)
