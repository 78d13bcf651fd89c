"""``status`` follows calls through a real relay and a real Celery worker."""

import pytest

pytestmark = pytest.mark.slow

TASKS = """
@shared_task
def export():
    while not Path("go").exists():
        time.sleep(0.02)

@shared_task
def fails():
    raise ValueError("no")
"""


def test_calls_wait_run_and_fail_in_the_status(on_redis):
    project = on_redis

    def celery():
        return project.json("status")["outboxes"][0]["celery"]

    def counts():
        fields = ("waiting", "unsent", "scheduled", "running", "failed")
        return {task["task"].rpartition(".")[2]: [task[name] for name in fields] for task in celery()["tasks"]}

    project.tasks(TASKS)
    project.migrate()
    project.script("export.delay(), fails.delay(), note.apply_async(['later'], countdown=86_400)")
    assert counts()["export"] == [1, 1, 0, 0, 0]
    project.relay()
    project.until(lambda: counts() == {"export": [1, 0, 0, 0, 0], "fails": [1, 0, 0, 0, 0], "note": [0, 0, 1, 0, 0]})
    project.worker("--hostname", "one@host")
    project.until(lambda: counts() == {"export": [0, 0, 0, 1, 0], "fails": [0, 0, 0, 0, 1], "note": [0, 0, 1, 0, 0]})
    assert celery()["workers"] == [{"name": "one@host", "queues": [project.queue("default")]}]
    [consumer] = [one for one in project.json("status")["consumers"] if "celery_workers" in one]
    assert (consumer["lag"], consumer["dead"], consumer["celery_workers"]) == (0, 1, 1)
