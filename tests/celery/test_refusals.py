"""Calls that the broker refuses or a worker cannot read, and how their redrives arrive."""

import json

import pytest

from tests.celery.project import first_argument
from tests.celery.test_losses import redrive_all
from tests.celery.test_publishing import take

pytestmark = pytest.mark.slow

QUICK = """
from bothends.celery import dispatching
dispatching._RETRIES = dispatching._RETRIES._replace(cap_s=0.1)
"""
FRAGILE = """
@shared_task(bind=True)
def fragile(self, name):
    assert name == "edited" or Path("mended").exists()
    effect(f"{name} {self.request.delivery_info['routing_key']} {self.request.delivery_info['priority']} {self.request.stamps}")
"""


def use_topic_exchange(project):
    slow = project.queue("slow")
    project.settings(f"""
        from kombu import Exchange, Queue
        CELERY_TASK_QUEUES = [Queue({project.queue("default")!r}), Queue({slow!r}, Exchange({slow!r}, "topic"), "mail.de.#")]
    """)
    return slow


def test_an_unroutable_call_is_a_dead_letter_and_holds_up_no_other(project):
    slow = use_topic_exchange(project)
    project.settings(QUICK)
    project.migrate()
    project.script(f"for key in ('mail.fr.a', 'mail.de.a'): note.apply_async([key], queue={slow!r}, routing_key=key)")
    project.relay()
    project.until(lambda: project.calls("state, queue") == [("dead", f"(exchange {slow})"), ("sent", slow)])
    assert (list(map(first_argument, project.take("slow"))), project.letters()) == (["mail.de.a"], ["call_refused"])


def test_invalid_calls_are_dead_letters_and_calls_for_a_queue_that_cannot_be_declared_wait(on_rabbitmq):
    project = on_rabbitmq
    project.settings(QUICK)
    project.migrate()
    with project.connect() as connection:
        connection.default_channel.queue_declare(
            project.queue("full"), durable=True, auto_delete=False, arguments={"x-max-length": 9}
        )
    project.script(f"""
        import uuid
        note.delay("before")
        note.apply_async(["header"], headers={{"request": uuid.uuid4()}})
        note.apply_async(["never expires"], expires=20 * 365 * 86_400)
        note.apply_async(["other arguments"], queue={project.queue("full")!r})
        note.delay("after")
    """)
    project.relay("run")
    project.until(lambda: project.calls() == ["sent", "dead", "dead", "held", "sent"] and project.calls("attempts")[3] > 6)
    assert set(map(first_argument, project.take("default"))) == {"before", "after"}
    assert "cannot be declared" in project.manage("bothends", "health", status=1)
    redrive_all(project)
    assert list(map(first_argument, take(project, "default", 1))) == ["never expires"]


def test_health_does_not_quote_a_call_that_cannot_be_encoded(on_rabbitmq):
    project = on_rabbitmq
    project.settings("from bothends.celery import dispatching\ndispatching._REFUSALS_MAX = 1_000")
    project.migrate()
    project.script('import uuid\nnote.apply_async(["header"], headers={"customer": uuid.UUID(int=0xC0FFEE)})')
    project.relay("run")
    project.until(lambda: project.calls() == ["held"])
    health = project.manage("bothends", "health", status=1)
    assert ("it cannot be encoded" in health, "c0ffee" in health) == (True, False)


def test_health_does_not_quote_a_call_that_the_database_refuses(on_redis):
    project = on_redis
    project.migrate()
    project.script("""
        from django.db import connection
        connection.cursor().execute("alter table bothends.celery_calls add check (false)")
        note.apply_async(["a"], task_id="eve-example")
    """)
    project.relay("run")
    project.until(lambda: "CheckViolation" in project.manage("bothends", "status", "--json"))
    health = project.manage("bothends", "health", status=1)
    assert ("CheckViolation (SQLSTATE 23514)" in health, "eve-example" in health) == (True, False)


def test_a_redrive_arrives_as_the_original_did_or_with_edited_arguments(project):
    slow = use_topic_exchange(project)
    project.tasks(FRAGILE)
    project.migrate()
    project.script(f"""
        for name in ("stored", "direct", "wrong"):
            call = fragile.s(name)
            call.stamp(batch="7")
            call.apply_async(queue={slow!r}, routing_key="mail.de.a", priority=3, compression="gzip", outbox=name != "direct")
    """)
    project.relay("run")
    project.worker()
    project.until(lambda: len(project.letters()) == 3)
    [(id, body)] = [(id, json.loads(bytes(body))) for id, body in project.letters("id, body") if b"wrong" in bytes(body)]
    project.write("body.json", json.dumps(body | {"args": ["edited"]}))
    project.manage("bothends", "dead", "edit", str(id), "--body", "body.json", "--yes")
    (project.folder / "mended").touch()
    redrive_all(project)
    project.until(lambda: project.calls() == ["ended"] * 3)
    assert project.effects() == [f"{name} mail.de.a 3 {{'batch': '7'}}" for name in ("direct", "edited", "stored")]


def test_a_message_that_a_worker_cannot_decode_is_a_dead_letter_that_can_be_redriven(on_redis):
    project = on_redis
    project.settings('CELERY_ACCEPT_CONTENT = os.environ.get("ACCEPT", "json").split()')
    project.migrate()
    project.script("for way in (True, False): note.apply_async([f'pickled {way}'], serializer='pickle', outbox=way)")
    project.relay("run")
    worker = project.worker()
    project.until(lambda: project.letters() == ["undecodable"] * 2)
    worker.terminate()
    worker.wait()
    redrive_all(project)
    project.worker(ACCEPT="json pickle")
    project.until(lambda: project.effects() == ["pickled False", "pickled True"])
