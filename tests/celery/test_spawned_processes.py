"""A prefork pool that spawns its processes, as on macOS. They run the tasks in an unpickled copy of the Celery application."""

import pytest

from tests.celery.test_guide import FLASK_APPLICATION, code
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow

SPAWN = f"""
import billiard, os
os.environ["FORKED_BY_MULTIPROCESSING"] = "1"  # Celery 5.7 sets it; without it, 5.4 runs no task in a spawned process
billiard.set_start_method("spawn", force=True)
CELERY_WORKER_PROC_ALIVE_TIMEOUT = {HANG_S}
"""
TASKS = """
from bothends.celery.outages import wait_limit_s

@shared_task(inbox=True, bind=True)
def book(self):
    effect(f"waits {wait_limit_s(self, 0):.0f} s")
    note.delay("called")

@shared_task(bind=True)
def rolls_back(self):
    with transaction.atomic():
        note.delay("rolled back")
        self.replace(note.si("replaced"))
"""


def test_tasks_use_the_inbox_and_the_outbox(on_redis):
    project = on_redis
    project.settings(SPAWN)
    project.tasks(TASKS)
    project.migrate()
    project.relay()
    project.worker("--concurrency", "1", "--time-limit", "100")
    project.script("rolls_back.delay(); book.delay()")
    project.until(lambda: project.letters() or project.calls() == ["ended"] * 4)
    assert (project.effects(), project.letters()) == (["called", "replaced", "waits 50 s"], [])


def test_the_inbox_works_if_no_module_with_tasks_imports_bothends(on_redis):
    project = on_redis
    project.settings(SPAWN)
    application = FLASK_APPLICATION.replace("(settings,", "('settings',")  # Celery cannot pickle a module
    project.write("myapp.py", application.replace("has_receipt = True", "has_receipt ^= True"))
    project.write("wsgi.py", code("python")[1])
    variables = {"DATABASE_URL": project.url.replace("postgresql:", "postgresql+psycopg:"), "DJANGO_SETTINGS_MODULE": ""}
    project.call("-m", "bothends", "schema", "apply", "--app", "wsgi", **variables)
    project.sql("create table orders as select 1 as id, false as has_receipt")
    twice = "import wsgi\nfor _ in range(2): wsgi.send_receipt.apply_async([1], task_id='same', outbox=False)"
    project.call("-c", twice, **variables)
    project.worker("--concurrency", "1", app="wsgi.celery_app", **variables)
    project.until(lambda: project.log().count("] succeeded") + project.log().count("] raised") == 2)
    assert project.sql("select has_receipt from orders") == [(True,)], project.log()
    assert project.sql("select 1 from bothends.inbox where source = 'myapp.send_receipt'")
