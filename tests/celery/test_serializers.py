"""What a relay needs from the body of a call. It does not import the tasks, so it may lack their serializer."""

import pytest

from tests.celery.test_losses import QUICK, redrive_all, register_worker
from tests.celery.test_publishing import take

pytestmark = pytest.mark.slow

OWN_SERIALIZER = """
import json
from kombu.serialization import register
register("shop", json.dumps, json.loads, "application/x-shop")
"""


def test_lost_calls_are_reported_and_redriven_without_their_serializer(on_redis):
    project = on_redis
    project.settings(QUICK + 'CELERY_ACCEPT_CONTENT = ["json", "shop"]')
    project.tasks(OWN_SERIALIZER)
    project.migrate()
    project.relay("run")
    register_worker(project)
    project.script("for name in ('json', 'shop'): note.apply_async([name], serializer=name)")
    take(project, "default", 2)
    project.until(lambda: len(project.letters()) == 2 or "SerializerNotInstalled" in project.log())
    assert project.letters() == ["call_lost"] * 2
    project.worker()
    redrive_all(project)
    project.until(lambda: project.effects() == ["json", "shop"])


def test_a_countdown_in_the_body_of_protocol_1_is_sent_at_once_but_is_not_due(on_redis):
    project = on_redis
    project.settings("CELERY_TASK_PROTOCOL = 1")
    project.migrate()
    project.script("note.apply_async(['later'], countdown=3600); note.delay('now')")
    project.relay()
    project.until(lambda: project.calls() == ["sent", "sent"])
    assert project.calls("due_at > now()") == [True, False]
