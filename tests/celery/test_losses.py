"""Calls that a worker or the broker loses. Relays judge after seconds here, and not after a minute."""

import os
import signal

import pytest
from kombu import Queue

from tests.celery.test_publishing import take
from tests.waiting import HANG_S, freeze

pytestmark = pytest.mark.slow

QUICK = """
from bothends.celery import intervals
intervals.LEASE_S, intervals.CHECK_EVERY_S, intervals.EMPTY_FOR_S = 6.0, 0.5, 3.0
"""
TASKS = """
from celery.exceptions import Reject

def wait(name):
    is_first(name)
    while not Path("go").exists():
        time.sleep(0.02)

@shared_task
def export(name):
    wait(name)
    effect(name)

@shared_task(inbox=True)
def book(name):
    wait(name)
    effect(name)

@shared_task(inbox=True)
def kills():
    is_first("kills")
    if not Path("mended").exists():
        die()
    effect("kills")

@shared_task(acks_late=True)
def polls():
    is_first("polls")
    if len(Path("runs-polls").read_text()) < 8:
        raise Reject(requeue=True)
    effect("polls")

@shared_task
def exits():
    raise SystemExit

@shared_task
def exhausts():
    raise MemoryError
"""


def prepare(project):
    project.tasks(TASKS)
    project.settings(QUICK)
    project.migrate()
    return project.relay("run")


def runs(project, name):
    path = project.folder / f"runs-{name}"
    return len(path.read_text()) if path.exists() else 0


def redrive_all(project):
    project.manage("bothends", "dead", "redrive", *map(str, project.letters("id")), "--yes")


def register_worker(project):
    """Leaves the default queue as one that a worker with bothends has read."""
    worker = project.worker()
    project.until(lambda: project.sql(f"select 1 from {project.table('celery_workers')}") and " ready." in project.log())
    worker.terminate()
    worker.wait(HANG_S)


def outlast_a_check(project):
    """Returns when a relay has reported a call that was made just now, so it has also judged all earlier calls."""
    project.script(f"app.send_task('marker', queue={project.queue('urgent')!r})")
    take(project, "urgent", 1)
    project.until(lambda: all(state == "ended" for task, state in project.calls("task, state") if task == "marker"))


def test_the_calls_of_a_killed_worker_are_dead_letters_or_sent_again(project):
    prepare(project)
    doomed = project.worker()
    project.worker("--queues", project.queue("slow"), "--hostname", "other")
    project.script(f"export.delay('killed'); book.delay('once'); export.apply_async(['long'], queue={project.queue('slow')!r})")
    project.until(lambda: project.calls() == ["started"] * 3 and all(runs(project, n) for n in ("killed", "once", "long")))
    project.kill(doomed)
    project.until(lambda: project.calls() == ["dead", "sent", "started"])
    [(reason, error)] = project.letters("reason, error")
    assert (reason, "had started" in error, "may have run" in error) == ("worker_lost", True, True)
    (project.folder / "go").touch()
    project.worker()
    redrive_all(project)
    project.until(lambda: project.calls() == ["ended"] * 3)
    assert (project.effects(), project.letters(), project.calls("message")) == (["killed", "long", "once"], [], [None] * 3)


def test_a_dead_letter_closes_itself_when_its_worker_reports_again(on_redis):
    project = on_redis
    prepare(project)
    worker = project.worker()
    project.script("export.delay('frozen')")
    project.until(lambda: project.calls() == ["started"])
    freeze(worker.pid)
    project.until(project.letters)
    os.kill(worker.pid, signal.SIGCONT)
    project.until(lambda: project.calls() == ["started"])
    assert (project.letters(), project.letters(state="done")) == ([], ["worker_lost"])


def test_calls_that_the_broker_has_lost_are_dead_letters_whose_redrive_completes_a_chord(project, redis_url):
    project.store_results(redis_url)
    prepare(project)
    register_worker(project)
    project.script(f"""
        chord([note.si("first"), note.si("second")], total.s("sum"))()
        note.apply_async(["expired"], expires=0.1)
        note.apply_async(["for another application"], queue={project.queue("slow")!r})
        note.apply_async(["waits for its worker"], queue={project.queue("full")!r})
    """)
    project.until(lambda: project.calls() == ["sent"] * 5)
    with project.connect() as connection:
        queue = Queue(project.queue("default"), channel=connection.default_channel)
        queue.purge()  # on Redis, kombu deletes only the queues that this connection has declared
        queue.delete()
    take(project, "slow", 1)
    project.until(lambda: project.calls() == ["dead", "dead", "ended", "ended", "sent"])
    assert project.letters() == ["call_lost", "call_lost"]
    assert "may have run" in project.letters("error")[0]
    project.worker()
    redrive_all(project)
    project.until(lambda: len(project.effects()) == 3)
    assert project.effects() == ["first", "second", "sum 2"]


def test_a_task_that_always_kills_its_process_starts_five_times(project):
    prepare(project)
    project.worker()
    project.script("kills.delay(); polls.delay()")
    project.until(lambda: project.calls() == ["dead", "ended"])
    assert (runs(project, "kills"), project.effects(), project.letters()) == (5, ["polls"], ["worker_lost"])
    (project.folder / "mended").touch()
    redrive_all(project)
    project.until(lambda: project.effects() == ["kills", "polls"])


def test_tasks_that_leave_a_thread_without_an_outcome_are_dead_letters(on_each_database):
    project = on_each_database
    prepare(project)
    project.worker("--pool", "threads")
    project.script("exits.delay(); exhausts.delay(); note.delay('ordinary')")
    project.until(lambda: project.calls() == ["dead", "dead", "ended"])
    assert len(project.letters()) == 2


def test_calls_in_the_socket_of_a_busy_solo_worker_are_not_lost(on_rabbitmq):
    project = on_rabbitmq
    prepare(project)
    project.worker("--pool", "solo")
    project.script("export.delay('busy')")
    project.until(lambda: runs(project, "busy"))
    project.script("note.delay('unread')")
    outlast_a_check(project)
    outlast_a_check(project)
    assert (project.calls()[:2], project.letters()) == (["started", "sent"], [])


def test_a_worker_that_shuts_down_returns_the_calls_that_it_has_not_started(project):
    prepare(project)
    worker = project.worker("--concurrency", "1")
    project.script("export.delay('running'); note.delay('fetched')")
    project.until(lambda: project.calls() == ["started", "arrived"])
    worker.terminate()
    project.until(lambda: "Warm shutdown" in project.log())
    (project.folder / "go").touch()
    worker.wait(HANG_S)
    assert project.calls() == ["ended", "sent"]
    project.worker()
    project.until(lambda: project.calls() == ["ended", "ended"])
    assert (project.effects(), project.letters(), project.letters(state="done")) == (["fetched", "running"], [], [])


@pytest.mark.needs("postgresql")
def test_outcomes_wait_for_the_database_and_its_outage_makes_no_dead_letter(on_redis, proxy_before):
    project = on_redis
    proxy, _ = proxy_before(project.url)
    project.settings(f'DATABASES["default"]["PORT"] = {proxy.addresses["server"].port}')
    prepare(project)
    project.tasks(TASKS + "@shared_task\ndef quiet(name): wait(name); is_first(name); assert name == 'finishes'")
    project.worker()
    project.script("quiet.delay('finishes'); quiet.delay('fails')")
    project.until(lambda: project.calls() == ["started"] * 2)
    proxy.cut("server")
    (project.folder / "go").touch()
    project.until(lambda: "calls_not_recorded" in project.log() and all(project.calls("deadline < now()")))
    proxy.restore("server")
    project.until(lambda: project.calls() == ["ended", "dead"])
    assert (project.letters(), project.letters(state="done")) == (["handler_error"], [])


def test_a_call_that_is_lost_behind_a_binding_of_the_broker_is_a_dead_letter(on_rabbitmq):
    project, exchange = on_rabbitmq, on_rabbitmq.queue("slow")
    prepare(project)
    worker = project.worker()
    project.until(lambda: " ready." in project.log())
    with project.connect() as connection:
        connection.default_channel.exchange_declare(exchange, "fanout", auto_delete=False)
        connection.default_channel.queue_bind(project.queue("default"), exchange)
    call = f"note.apply_async(['routed'], exchange={exchange!r}, routing_key='any')"
    project.script(call)
    project.until(project.effects)
    worker.terminate()
    worker.wait(HANG_S)
    project.script(call)
    take(project, "default", 1)
    project.until(lambda: project.calls()[1:] in (["dead"], ["ended"]))
    assert project.letters() == ["call_lost"]


def test_a_queue_that_a_task_only_calls_does_not_count_as_read(on_redis):
    project = on_redis
    prepare(project)
    project.tasks(f"@shared_task\ndef forwards(): app.send_task('theirs', queue={project.queue('slow')!r})")
    project.worker("--pool", "threads")
    project.script("forwards.delay()")
    take(project, "slow", 1)
    project.until(lambda: project.calls()[1:] in (["dead"], ["ended"]))
    assert project.letters() == []


def test_a_call_that_a_full_worker_has_taken_from_redis_but_not_read_is_not_lost(on_redis):
    """A countdown raises the prefetch limit until it ends. The worker then leaves the answer to its last BRPOP unread."""
    project = on_redis
    project.settings("CELERY_WORKER_PREFETCH_MULTIPLIER, CELERY_BROKER_TRANSPORT_OPTIONS['polling_interval'] = 1, 80")
    prepare(project)
    project.worker("--concurrency", "1")
    project.until(lambda: " ready." in project.log())
    project.script("book.apply_async(['busy'], countdown=2, outbox=False)")
    project.until(lambda: runs(project, "busy"))
    project.script("note.delay('unread')")
    project.until(lambda: project.calls() == ["sent"])
    outlast_a_check(project)
    outlast_a_check(project)
    assert project.letters() == []
