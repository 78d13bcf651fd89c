"""Unusual ways in which a worker receives a call or ends its run. Each call still finishes, or becomes a dead letter."""

import os
import signal
from contextlib import closing

import pytest
from kombu import Queue

from tests.celery.project import CeleryProject
from tests.celery.test_losses import QUICK, outlast_a_check, register_worker, runs
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow

WAITS = """
@shared_task
def waits(name):
    Path("pid").write_text(str(os.getpid()))
    is_first(name)
    while not Path("go").exists():
        time.sleep(0.02)
"""
GREEN_POOLS = '''
from celery.concurrency import solo
from kombu.asynchronous.timer import Timer

class Killing(solo.TaskPool):
    """Reports what the gevent and eventlet pools report for a greenlet that a cold shutdown has killed."""

    def apply_async(self, target, args, *, callback, **options):
        return super().apply_async(target, args, callback=lambda _: callback((False, None, None)), **options)

class Starved(solo.TaskPool):
    """Behaves like the gevent pool while a task computes: it has free places, but reads no message and runs no timer."""

    is_green, Timer = True, Timer

    def __init__(self, *args, **options):
        super().__init__(*args, **options)
        self.limit = 100
'''


def prepare(project, tasks):
    project.tasks(tasks)
    project.settings(QUICK)
    project.migrate()
    project.relay("run")


def start_green(project, pool):
    project.write("shop/pools.py", GREEN_POOLS)
    project.worker("--pool", "custom", CELERY_CUSTOM_WORKER_POOL=f"shop.pools:{pool}")


def test_a_worker_records_its_calls_without_the_poll_function_that_eventlet_removes(on_redis):
    project = on_redis
    prepare(project, "import select\nif 'GREEN' in os.environ: del select.poll")
    project.worker("--pool", "threads", GREEN="1")
    project.script("total.delay(None, 'fails')")
    project.until(lambda: project.calls() in (["dead"], ["ended"]))
    assert project.letters() == ["handler_error"]


def test_the_call_of_a_killed_greenlet_has_not_finished(on_redis):
    project = on_redis
    prepare(project, "")
    start_green(project, "Killing")
    project.script("note.delay('killed')")
    project.until(lambda: project.calls() in (["dead"], ["ended"]))
    assert project.letters() == ["worker_lost"]


def test_calls_in_the_socket_of_a_starved_green_worker_are_not_lost(on_rabbitmq):
    project = on_rabbitmq
    prepare(project, WAITS)
    start_green(project, "Starved")
    project.script("waits.delay('computes')")
    project.until(lambda: runs(project, "computes"))
    project.script("note.delay('unread')")
    outlast_a_check(project)
    outlast_a_check(project)
    assert (project.calls()[:2], project.letters()) == (["started", "sent"], [])


def test_a_task_that_dies_in_the_process_of_a_revoked_task_is_a_dead_letter(on_redis):
    project = on_redis
    project.settings("CELERY_WORKER_ENABLE_REMOTE_CONTROL = True")
    prepare(project, WAITS)
    project.worker("--concurrency", "1")
    project.script("waits.apply_async(['revoked'], task_id='revoked'); waits.delay('next')")
    project.until(lambda: runs(project, "revoked"))
    project.script("app.control.revoke('revoked', terminate=True, signal='SIGUSR1')")
    project.until(lambda: runs(project, "next") and project.calls() == ["ended", "started"])
    os.kill(int((project.folder / "pid").read_text()), signal.SIGKILL)
    project.until(lambda: project.calls()[1] != "started")
    assert (project.calls(), project.letters()) == (["ended", "dead"], ["worker_lost"])


def test_a_worker_that_has_lost_the_broker_does_not_hide_the_death_of_the_next_worker(on_rabbitmq, proxy_before):
    project = on_rabbitmq
    prepare(project, WAITS)
    proxy, url = proxy_before(project.broker)
    project.worker("--concurrency", "1", BROKER=url)
    project.script("waits.delay('running'); waits.delay('fetched')")
    project.until(lambda: project.calls() == ["started", "arrived"])
    proxy.cut("server")
    doomed = project.worker("--hostname", "next")
    project.until(lambda: runs(project, "fetched"))
    project.kill(doomed)
    project.until(lambda: project.letters() == ["worker_lost"])
    outlast_a_check(project)
    assert (project.calls()[:2], project.letters(state="done")) == (["started", "dead"], [])


REGISTERED_LATE = """
from celery.signals import celeryd_after_setup

@celeryd_after_setup.connect
def register(**_):
    app.task(name="late")(effect)
"""


def test_a_task_that_is_registered_while_the_worker_starts_is_not_reported_as_lost(on_redis):
    project = on_redis
    prepare(project, REGISTERED_LATE)
    project.worker("--pool", "solo")
    project.script("app.send_task('late', ['ran'])")
    project.until(lambda: project.calls() in (["dead"], ["ended"]))
    assert (project.effects(), project.letters()) == (["ran"], [])


STARTS_NOT_WRITTEN = """
from bothends.stores.celery_calls import receiving

receiving.start = None  # fails, as on SQLite while the task has the write lock

@shared_task(inbox=True)
def kills():
    is_first("kills")
    die()
"""


def test_starts_that_could_not_be_written_count_towards_the_limit(on_each_database):
    project = on_each_database
    prepare(project, STARTS_NOT_WRITTEN)
    project.worker()
    project.script("kills.delay()")
    project.until(lambda: project.letters() or runs(project, "kills") > 5)
    assert (runs(project, "kills"), project.letters()) == (5, ["worker_lost"])


KILLS_THE_WORKER = """
from celery.concurrency.prefork import TaskPool

# The main process never gets to record what the child reports, as when the task has taken SQLite's write lock first.
apply_async = TaskPool.apply_async
TaskPool.apply_async = lambda *args, accept_callback, **options: apply_async(*args, **options)

@shared_task(inbox=True)
def kills():
    os.killpg(0, signal.SIGKILL)
"""


def test_a_start_counts_on_sqlite_although_the_task_kills_its_whole_worker(tmp_path, redis_url):
    with closing(CeleryProject(tmp_path, None, redis_url)) as project:
        project.tasks(KILLS_THE_WORKER)
        project.migrate()
        project.relay()
        project.script("kills.delay()")
        project.worker().wait(HANG_S)
        assert project.calls("state, starts") == [("started", 1)]


SENDS_A_COPY = """
from django.db import connection
from bothends.celery import outages
from celery import Task

outages._WAIT_MAX_S = 0

class Counted(Task):
    def before_start(self, *_):
        vars(self.request)["x-delivery-count"] = 1  # as on a quorum queue

    def signature_from_request(self):
        return super().signature_from_request(queue=os.environ["COPIES"])

@shared_task(base=Counted, inbox=True)
def book():
    effect("booked")
"""


def test_the_copy_that_a_task_sends_in_an_outage_is_still_tracked(on_redis, proxy_before):
    project = on_redis
    prepare(project, SENDS_A_COPY)
    register_worker(project)
    project.script("book.delay()")
    project.until(lambda: project.calls() == ["sent"])
    proxy, _ = proxy_before(project.url)
    proxy.cut("server")
    project.settings(f'DATABASES["default"]["PORT"] = {proxy.addresses["server"].port}')
    project.worker(COPIES=project.queue("slow"))
    project.until(lambda: " ignored" in project.log())
    proxy.restore("server")
    project.until(lambda: project.calls() in (["dead"], ["ended"]))
    assert (project.calls("note"), project.letters()) == ([None], ["call_lost"])
    with project.connect() as connection:
        copy = Queue(project.queue("slow"), channel=connection.default_channel).get(no_ack=True)
    assert [copy.headers["bothends_call"]] == project.calls("id")
