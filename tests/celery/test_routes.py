"""A relay must know the queue of a call in order to report its loss."""

import pytest

from tests.celery.test_losses import QUICK
from tests.celery.test_publishing import take
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow


def test_lost_calls_for_a_headers_exchange_or_an_automatic_queue_are_dead_letters(on_rabbitmq):
    project = on_rabbitmq
    slow, full, urgent = map(project.queue, ("slow", "full", "urgent"))
    project.settings(QUICK)
    project.settings(f"""
        from kombu import Exchange, Queue, binding
        BY_HEADERS = Exchange({slow!r}, "headers")
        CELERY_TASK_QUEUES = [
            Queue({project.queue("default")!r}),
            Queue({slow!r}, BY_HEADERS, binding_arguments={{"kind": "mail", "size": "large"}}),
            Queue({full!r}, [binding(BY_HEADERS, arguments={{"x-match": "any", "size": "small", "paid": True}})]),
        ]
    """)
    project.migrate()
    project.relay()
    worker = project.worker("--queues", f"{slow},{full},{urgent}")
    project.until(lambda: project.sql("select 1 from bothends.celery_workers") and " ready." in project.log())
    worker.terminate()
    worker.wait(HANG_S)
    project.script(f"""
        for size in ("large", "small"):
            note.apply_async([size], queue={slow!r}, headers={{"kind": "mail", "size": size}})
        note.apply_async(["automatic"], exchange={urgent!r}, routing_key={urgent!r})
    """)
    for name in ("slow", "full", "urgent"):
        take(project, name, 1)
    project.until(lambda: set(project.calls()) <= {"dead", "ended"})
    assert project.calls("state, queue") == [("dead", slow), ("dead", full), ("dead", urgent)]
