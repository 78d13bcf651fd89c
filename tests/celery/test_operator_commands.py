"""What Celery's workers do with a call after an operator has redriven, discarded or erased it."""

from tests.celery.test_losses import redrive_all
from tests.celery.test_worker_endings import prepare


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
