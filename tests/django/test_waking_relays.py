"""A Django transaction that has added events wakes the relays on its machine, once it is committed."""

from tempfile import TemporaryDirectory

import pytest

from tests.django.task_projects import write_tasks

pytestmark = pytest.mark.slow

PROGRAM = """
import os
import pytest
from django.test import TestCase
from bothends.base.system import wakeup

relay = wakeup.RelayWakeUpSocket(wakeup.database_of(service.database), os.environ["BOTHENDS_SHOP_RUNTIME_DIR"])
sent, send = [], wakeup._send
wakeup._send = lambda path: (sent.append(path), send(path))

woken_before_callback = []
with transaction.atomic():
    transaction.on_commit(lambda: woken_before_callback.append(relay.was_notified()))
    with pytest.raises(KeyError), transaction.atomic():
        outbox.add(OrderPlaced("rolled back"))
        raise KeyError
    outbox.add(OrderPlaced("one"))
    service.outbox.add(connection, OrderPlaced("two"))
    assert not relay.was_notified()
assert (woken_before_callback, len(sent)) == ([True], 1)

with transaction.atomic():
    outbox.add_many([OrderPlaced("many")])
assert relay.was_notified()

with pytest.raises(KeyError), transaction.atomic():
    outbox.add(OrderPlaced("rolled back"))
    raise KeyError
with transaction.atomic():
    Effect.objects.create(name="without an event")
assert not relay.was_notified()

# Django refuses on_commit callbacks under manual transaction management.
transaction.set_autocommit(False)
outbox.add(OrderPlaced("manual"))
assert not relay.was_notified()
transaction.commit()
transaction.set_autocommit(True)

blocks = TestCase._enter_atomics()
with TestCase.captureOnCommitCallbacks() as callbacks, transaction.atomic():
    outbox.add(OrderPlaced("in a test case"))
assert callbacks == []
TestCase._rollback_atomics(blocks)

wakeup._send = lambda path: 1 / 0
called = []
with TestCase().assertLogs("bothends", "WARNING") as logged, transaction.atomic():
    transaction.on_commit(lambda: called.append(True))
    outbox.add(OrderPlaced("committed all the same"))
[line] = logged.output
assert "relay_not_woken" in line and "ZeroDivisionError" in line and called == [True], line
relay.close()
"""
TASKS = """
import os
from bothends.base.system import wakeup
from shop.tasks import note

relay = wakeup.RelayWakeUpSocket(wakeup.database_of(service.database), os.environ["BOTHENDS_RUNTIME_DIR"])
note.enqueue()
assert relay.was_notified()
with transaction.atomic():
    note.enqueue()
    assert not relay.was_notified()
assert relay.was_notified()
relay.close()
"""


def test_a_commit_with_events_wakes_them_once_and_before_the_projects_callbacks(project):
    project.migrate()
    with TemporaryDirectory(prefix="be-") as folder:  # a socket's path must be short
        project.python(PROGRAM, BOTHENDS_SHOP_RUNTIME_DIR=folder)


def test_a_task_call_wakes_them_with_or_without_a_transaction(project):
    project.settings('TASKS = {"default": {"BACKEND": "bothends.django.tasks.Backend", "OPTIONS": {"results": True}}}')
    write_tasks(project, "@task\ndef note(): ...\n")
    project.migrate()
    with TemporaryDirectory(prefix="be-") as folder:
        project.python(TASKS, BOTHENDS_RUNTIME_DIR=folder)
