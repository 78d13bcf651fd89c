"""What Celery's workers do with a call after an operator has redriven, discarded or erased it."""

import os
import signal

import pytest

from tests.celery.test_losses import redrive_all, register_worker, runs
from tests.celery.test_publishing import take
from tests.celery.test_worker_endings import prepare
from tests.waiting import freeze

pytestmark = pytest.mark.slow


def erase(project, key):
    project.manage("bothends", "erase", "--key", key, "--unhandled", "--yes")


def publish_again(project, messages):
    with project.connect() as connection:
        for message in messages:
            fields = {name: getattr(message, name) for name in ("body", "headers", "content_type", "content_encoding")}
            connection.Producer().publish(routing_key=project.queue("default"), **fields)


def test_a_lost_call_that_was_discarded_or_erased_does_not_run_when_it_turns_up(on_redis):
    project = on_redis
    prepare(project, "")
    register_worker(project)
    project.script("for name in ('discarded', 'erased', 'open'): note.delay(name)")
    messages = take(project, "default", 3)
    project.until(lambda: project.calls() == ["dead"] * 3)
    discarded, erased, _ = project.calls("letter")
    numbers = dict(project.letters("message_id, id"))
    project.manage("bothends", "dead", "discard", str(numbers[discarded]), "--yes")
    erase(project, erased)
    publish_again(project, messages)
    project.worker("--pool", "solo")
    project.until(lambda: "open" in project.effects())
    assert project.effects() == ["open"]


FAILS_LATER = """
@shared_task
def fails(name):
    is_first(name)
    while not Path("go").exists():
        time.sleep(0.02)
    raise ValueError
"""


def test_the_failure_of_an_erased_call_does_not_store_its_arguments_again(on_redis):
    project = on_redis
    prepare(project, FAILS_LATER)
    worker = project.worker("--pool", "solo")
    project.script("fails.delay('eve')")
    project.until(lambda: runs(project, "eve"))
    freeze(worker.pid)
    project.until(project.letters)
    erase(project, *project.calls("id"))
    (project.folder / "go").touch()
    os.kill(worker.pid, signal.SIGCONT)
    project.script("note.delay('next')")
    project.until(project.effects)
    assert (project.calls("state, message")[0], project.letters()) == (("ended", None), [])


def test_a_redriven_direct_call_with_protocol_1_loses_its_expiry(on_redis):
    project = on_redis
    project.settings("CELERY_TASK_PROTOCOL = 1")
    prepare(project, "")
    worker = project.worker("--pool", "solo")
    project.script("app.send_task('new', ['ran'], expires=-1, outbox=False)")
    project.until(project.letters)
    project.kill(worker)
    project.tasks("app.task(name='new')(effect)")
    project.worker("--pool", "solo")
    redrive_all(project)
    project.until(lambda: project.calls() == ["ended"])
    assert project.effects() == ["ran"]


FAILS_UNTIL_REPAIRED = """
@shared_task
def fails(name):
    is_first(name)
    if not Path("repaired").exists():
        raise ValueError
    effect(name)
"""


def fail_twice(project, between=lambda: None):
    """Lets a worker get the message of a failing call twice, as after a redelivery. Only the relay of bothends runs."""
    project.tasks(FAILS_UNTIL_REPAIRED)
    project.migrate()
    project.relay()
    project.script("fails.delay('twice')")
    [message] = take(project, "default", 1)
    project.worker("--pool", "solo")
    for count in (1, 2):
        publish_again(project, [message])
        project.until(lambda count=count: len(project.sql(f"select 1 from {project.table('dead_letters')}")) == count)
        if count == 1:
            between()
    (project.folder / "repaired").touch()


def test_a_call_has_one_open_dead_letter_however_many_deliveries_fail(on_redis):
    fail_twice(on_redis)
    assert on_redis.letters("message_id") == on_redis.calls("letter")


def test_a_call_that_fails_again_while_its_redrive_waits_is_sent_once(on_redis):
    project = on_redis
    fail_twice(project, lambda: redrive_all(project))
    redrive_all(project)
    project.relay("work")
    project.until(lambda: len(project.letters(state="done")) == 2)
    project.script("note.delay('next')")
    project.until(lambda: "next" in project.effects() and set(project.calls()) == {"ended"})
    assert project.effects() == ["next", "twice"]


def test_a_discarded_call_runs_if_its_dead_letter_is_redriven_after_all(on_redis):
    project = on_redis
    fail_twice(project)
    [number] = map(str, project.letters("id"))
    project.manage("bothends", "dead", "discard", number, "--yes")
    project.manage("bothends", "dead", "redrive", number, "--yes")
    project.relay("work")
    project.until(project.effects)
    assert project.effects() == ["twice"]
