"""Countdowns wait in the database, where revocations reach them."""

import pytest

from tests.celery.project import first_argument
from tests.celery.test_publishing import take

pytestmark = pytest.mark.slow

PLAIN_CELERY = """
from celery import Celery
other = Celery(set_as_current=False)
other.config_from_object("django.conf:settings", namespace="CELERY")
"""


def test_countdowns_and_retries_wait_in_the_database_until_they_are_due(on_each_database):
    project = on_each_database
    project.tasks("@shared_task(bind=True)\ndef retries(self): raise self.retry(countdown=3600)")
    project.migrate()
    project.relay()
    project.script("note.apply_async(['tomorrow'], countdown=86_400); note.apply_async(['soon'], countdown=1)")
    assert list(map(first_argument, take(project, "default", 1))) == ["soon"]
    project.worker()
    project.script("retries.delay()")
    project.until(lambda: project.calls("state, note")[2:] == [("ended", "retried"), ("waiting", None)])
    assert project.calls()[0] == "waiting"


def test_a_revoked_countdown_does_not_run_on_a_worker_that_has_never_heard_of_that(on_each_database):
    project = on_each_database
    project.store_results(project.broker)
    project.migrate()
    project.script("note.apply_async(['in the outbox'], countdown=3600, task_id='early').revoke()")
    project.relay()
    project.script("""
        for name in ("by id", "by stamp", "kept"):
            call = note.s(name)
            call.stamp(batch=name)
            call.apply_async(countdown=3600, task_id=name)
    """)
    project.until(lambda: project.calls() == ["sent", "waiting", "waiting", "waiting"])
    project.script("app.control.revoke(['by id']); app.control.revoke_by_stamped_headers({'batch': 'by stamp'})")
    project.worker()
    project.until(lambda: project.calls() == ["ended", "ended", "ended", "waiting"])
    project.script("assert {app.AsyncResult(id).state for id in ('early', 'by id', 'by stamp')} == {'REVOKED'}")
    assert (project.effects(), project.letters()) == ([], [])


def test_a_worker_stores_a_revocation_from_a_program_without_bothends(on_redis):
    project = on_redis
    project.settings("CELERY_WORKER_ENABLE_REMOTE_CONTROL = True")
    project.migrate()
    project.relay()
    project.worker()
    project.script("note.apply_async(['revoked'], countdown=3600, task_id='revoked'); note.delay('ready')")
    project.until(lambda: project.calls() == ["waiting", "ended"])
    project.script(PLAIN_CELERY + "other.control.revoke('revoked')")
    project.until(lambda: project.calls() == ["ended", "ended"])
    assert project.effects() == ["ready"]


def test_a_countdown_for_a_quorum_queue_skips_rabbitmqs_delay_queues(on_rabbitmq):
    project, name = on_rabbitmq, on_rabbitmq.queue("default")
    project.settings(f"""
        from kombu import Exchange, Queue
        QUORUM = {{"x-queue-type": "quorum"}}
        CELERY_TASK_QUEUES = [Queue({name!r}, Exchange({name!r}, "topic"), {name!r}, queue_arguments=QUORUM)]
    """)
    project.migrate()
    project.relay()
    project.worker()
    project.script("note.apply_async(['later'], countdown=3600)")
    project.until(lambda: project.calls("state, queue") == [("waiting", name)] and " ready." in project.log())
    project.sql("update bothends.celery_calls set deadline = now() returning 1")
    project.until(lambda: project.calls() == ["arrived"])


OWN_STRATEGY = """
def ignores_expiry(task, app, consumer):  # as the strategy of celery-batches does
    def handle(message, *_):
        effect(message.decode()[0][0])
        message.ack()
    return handle

@shared_task(Strategy="shop.tasks:ignores_expiry")
def collects(name): ...
"""


def test_a_revoked_countdown_does_not_reach_a_tasks_own_strategy(on_redis):
    project = on_redis
    project.store_results(project.broker)
    project.tasks(OWN_STRATEGY)
    project.migrate()
    project.relay()
    project.script("collects.apply_async(['revoked'], countdown=3600, task_id='revoked').revoke()")
    project.until(lambda: project.calls() == ["sent"])
    project.script("collects.delay('kept')")
    project.worker("--pool", "solo")
    project.until(lambda: "kept" in project.effects() and project.calls() == ["ended"] * 2)
    assert (project.effects(), project.letters()) == (["kept"], [])
    project.script("assert app.AsyncResult('revoked').state == 'REVOKED'")
