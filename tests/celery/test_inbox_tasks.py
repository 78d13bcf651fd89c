"""Tasks that use the inbox take effect once under other base classes, across retries, and when databases fail."""

from textwrap import dedent
from types import SimpleNamespace

import pytest
from kombu import Queue

from bothends.celery.outages import wait_limit_s
from tests.celery.test_workers import dead
from tests.ports import reserved_port

pytestmark = pytest.mark.slow

IMPORTS = """
import psycopg
from celery import Task
from celery.exceptions import Ignore
from django.db import connection
from bothends.celery import outages

outages._PAUSE_S = 0.01
"""


def declare(project, code):
    """Writes a project's tasks, and creates its tables."""
    project.tasks(IMPORTS + dedent(code))
    project.migrate()


def succeeded(project, task):
    return sum(f"shop.tasks.{task}[" in line and "] succeeded in" in line for line in project.log().splitlines())


def runs(project, name):
    return len((project.folder / f"runs-{name}").read_text())


def errors(project):
    return sorted(error for (error,) in project.sql(f"select error from {project.table('dead_letters')}"))


BASE_CLASSES = """
class InContext(Task):
    def __call__(self, *args, **kwargs):
        return self.run(*args, **kwargs)

class Atomic(Task):
    def __call__(self, *args):
        with transaction.atomic():
            return super().__call__(*args)

@shared_task(base=InContext, autoretry_for=[OSError], default_retry_delay=0, inbox=True)
def book():
    effect("booked")
    if is_first("book"):
        raise OSError

@shared_task(base=Atomic, bind=True, inbox=True)
def enclosed(self, retries):
    effect("enclosed")
    if retries:
        raise self.retry(countdown=0)
"""


def test_a_base_class_with_its_own_call_method_keeps_the_guarantee(on_redis):
    project = on_redis
    declare(project, BASE_CLASSES)
    project.script("""
        for _ in range(2):
            book.apply_async(task_id="book", outbox=False)
            enclosed.apply_async([False], task_id="enclosed", outbox=False)
        enclosed.apply_async([True], outbox=False)
    """)
    project.worker("--concurrency", "1")
    project.until(lambda: succeeded(project, "enclosed") == 2)
    assert project.effects() == ["enclosed"]
    assert (project.stored(), runs(project, "book")) == (["book"], 1)
    project.relay()
    project.until(lambda: succeeded(project, "book") and dead(project))
    assert project.effects().count("booked") == 1
    [error] = errors(project)
    assert "remove that atomic() block" in error


RETRIES = """
@shared_task(inbox=True)
def book(name):
    is_first(name)
    effect(name)
    return [20, 22]

class DiesAfterCommit(Task):
    def on_success(self, *_):
        if is_first("lost"):
            die()

@shared_task(base=DiesAfterCommit, default_retry_delay=0, inbox=True)
def lost():
    effect("lost")

@shared_task(bind=True, inbox=True)
def polls(self, outbox):
    effect(f"poll {outbox} {self.request.retries}")
    if not self.request.retries:
        self.retry(countdown=0, throw=False, outbox=outbox)
        raise Ignore
"""


def test_a_call_takes_effect_once_whatever_its_retry_count(on_redis):
    """Celery 5.7 retries the task ``lost``, and earlier versions deliver its message again."""
    project = on_redis
    project.settings("CELERY_TASK_RETRY_ON_WORKER_LOST = True")
    declare(project, RETRIES)
    project.script("""
        from base64 import b64encode
        with transaction.atomic():  # a row in the form that release 0.4.0 has stored
            result = ["application/json", b64encode(b"[1, 2]").decode()]
            service.inbox.add(connection, "celery", source=book.name, id="old 0 0", result=result)
        for name, counts in [("old", [0]), ("rising", [0, 1]), ("falling", [1, 0])]:
            for retries in counts:
                book.apply_async([name], task_id=name, retries=retries, link=total.s(f"after {name}"), outbox=False)
        lost.delay(), polls.delay(True), polls.delay(False)
    """)
    project.relay()
    project.worker("--concurrency", "1")
    project.until(lambda: [succeeded(project, task) for task in ("total", "lost", "polls")] == [5, 1, 2])
    followers = [*["after falling 42"] * 2, "after old 3", *["after rising 42"] * 2]
    polls = ["poll False 0", "poll False 1", "poll True 0", "poll True 1"]
    assert (project.effects(), dead(project)) == ([*followers, "falling", "lost", *polls, "rising"], [])
    assert runs(project, "rising") == 1


FAILING_DATABASES = """
@shared_task(autoretry_for=[Exception], max_retries=2, default_retry_delay=0, inbox=True)
def reads_another(port):
    is_first("another")
    psycopg.connect(host="127.0.0.1", port=port)

@shared_task(inbox=True)
def disconnects(names):
    name = names.pop()
    effect(name)
    if is_first(name) or name == "always":
        connection.cursor().execute("select pg_terminate_backend(pg_backend_pid())")
"""


def test_only_the_loss_of_its_own_connection_runs_a_task_again(on_redis):
    project = on_redis
    declare(project, FAILING_DATABASES)
    with reserved_port() as port:
        project.script(f"reads_another.delay({port}), disconnects.delay(['once']), disconnects.delay(['always'])")
        project.relay()
        project.worker()
        project.until(lambda: (len(dead(project)) == 2 and project.effects()) or project.log().count(" received") > 50)
    assert [runs(project, name) for name in ("another", "once", "always")] == [3, 2, 11]
    assert (project.effects(), len(dead(project))) == (["once"], 2)


WITHOUT_WAITING = """
outages._WAIT_MAX_S = 0

@shared_task(bind=True, inbox=True)
def book(self):
    effect(f"{self.request.retries} {self.request.argsrepr} {self.request.kwargsrepr}")
    return [42]
"""


def test_an_outage_outlasts_the_delivery_limit_of_a_quorum_queue(on_rabbitmq, proxy_before):
    project = on_rabbitmq
    with project.connect() as connection:
        arguments = {"x-queue-type": "quorum", "x-delivery-limit": 3}
        Queue(project.queue("default"), queue_arguments=arguments, channel=connection.default_channel).declare()
    project.settings("""
        from kombu import Queue
        CELERY_TASK_QUEUES = [Queue(CELERY_TASK_DEFAULT_QUEUE, no_declare=True)]
        CELERY_WORKER_PREFETCH_MULTIPLIER = 0
    """)
    declare(project, WITHOUT_WAITING)
    project.script("book.apply_async(link=total.s('then'), argsrepr='(card)', kwargsrepr='(pin)', outbox=False)")
    proxy, _ = proxy_before(project.url)
    proxy.cut("server")
    project.settings(f'DATABASES["default"]["PORT"] = {proxy.addresses["server"].port}')
    project.worker()
    project.until(lambda: project.log().count(" received") > 8)
    proxy.restore("server")
    project.relay()
    project.until(lambda: succeeded(project, "total"))
    assert (project.effects(), dead(project)) == (["0 (card) (pin)", "then 42"], [])


@pytest.mark.parametrize(
    ("of_call", "of_task", "of_worker", "wait_s"),
    [
        (None, None, (None, None), 60),
        ((None, 20), 600, (None, None), 8),
        (None, 30, (900, None), 13),
        (None, None, (None, 10), 3),
    ],
)
def test_a_task_stops_waiting_before_its_time_limit(of_call, of_task, of_worker, wait_s):
    request, app = SimpleNamespace(timelimit=of_call), SimpleNamespace(conf=SimpleNamespace(bothends_time_limits=of_worker))
    task = SimpleNamespace(request=request, app=app, time_limit=of_task, soft_time_limit=None)
    assert wait_limit_s(task, elapsed_s=2) == wait_s


def nothing():
    pass


IDIOMS = """
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from decimal import Decimal as Unimported

@shared_task(inbox=True)
def book(options: Unimported) -> Unimported:
    effect(options["name"])

@shared_task(inbox=True)
def fail(name: Unimported):
    raise ValueError
"""


def test_a_task_takes_a_frozendict_and_its_annotations_may_name_unimported_types(on_redis):
    project = on_redis
    declare(project, IDIOMS)
    project.script("""
        book.delay(frozendict(name="json"))
        fail.delay("x")
    """)
    project.relay()
    project.worker()
    project.until(lambda: succeeded(project, "book") == 1 and project.letters())
    assert project.effects() == ["json"]
    assert b'"arg_names":["name"]' in bytes(project.letters("body")[0]).replace(b" ", b"")
