"""Callers, the relay and workers are killed under load, and the broker is cut off. ``CELERY_CALLS`` sets the number of
calls."""

import os
import signal
from collections import Counter

import pytest
from kombu import Connection

from tests.waiting import freeze, until_none_left

pytestmark = pytest.mark.slow

CALLS = int(os.environ.get("CELERY_CALLS", "600"))
OUTAGE_KILLS = CALLS // 250
"""For so many of the kills, which are a second apart, the broker is cut off: 20 of them with 5,000 calls."""
PREFETCH = 8
ONCE = """
@shared_task(inbox=True, ignore_result=True)
def once(name):
    effect(name)
    time.sleep(0.005)
    while os.path.exists("hold"):
        time.sleep(0.005)
"""
# Each start goes on behind the last committed number. A new caller is forked, since Django takes a second to start.
CALLER = """
import sys
from django.db import connection
from django.db.models import Max

def call(number):
    if sys.argv[1] == "once":
        once.delay(f"task {number}")
    elif number % 50 == 1:
        (note.si(f"task {number}") | note.si(f"chain {number}"))()
    elif number % 50 == 2:
        chord([note.si(f"task {number}"), note.si(f"member {number}")], total.s(f"chord {number}"))()
    else:
        note.apply_async([f"task {number}"], ignore_result=True)

def call_all():
    done = Effect.objects.filter(name__startswith="called").aggregate(last=Max("name"))["last"]
    for number in range(int(done.split()[1]) + 1 if done else 0, int(sys.argv[2])):
        with transaction.atomic():
            effect(f"called {number:06}")
            call(number)
            time.sleep(0.004)
            transaction.set_rollback(number % 10 == 0)
    os._exit(0)

while True:
    if not (pid := os.fork()):
        call_all()
    time.sleep(1)
    os.kill(pid, signal.SIGKILL)
    if os.waitpid(pid, 0)[1] == 0:
        break
"""
# A relay's second begins when it has started. On a busy machine it would otherwise be killed during its imports, each time.
RELAYS = """
import asyncio, bothends
from bothends.runtime import assembly
from bothends.service.application import observed

assembly.prepare(observed(service))
app.connection_for_write().transport  # imports the broker's client, which a relay only does at its first call
started, has_started = os.pipe()

async def relay():
    async with bothends.running(service, workers=False):
        os.write(has_started, b"x")
        await asyncio.Event().wait()

while True:
    if not (pid := os.fork()):
        asyncio.run(relay())
    os.read(started, 1)
    time.sleep(1)
    os.kill(pid, signal.SIGKILL)
    os.waitpid(pid, 0)
    with open("kills", "a") as file:
        file.write("x")
"""


def start(project, name, code, *arguments, **variables):
    head = "import django\ndjango.setup()\nfrom bothends.django import service\nfrom shop.tasks import *\n"
    project.write(name, head + code)
    return project.spawn(name, *arguments, **variables)


def kills(project):
    path = project.folder / "kills"
    return len(path.read_text()) if path.exists() else 0


def effects(project):
    return Counter(name for name in project.effects() if not name.startswith("called"))


def give_back_unacknowledged(project):
    """Does what kombu does on Redis after the visibility timeout. By itself it looks for such messages only every 100 seconds.
    With this short timeout, messages that a live worker has fetched are delivered again too."""
    with Connection(project.broker, transport_options=project.options | {"visibility_timeout": 1}) as connection:
        connection.default_channel.qos.restore_visible(num=100, interval=1)
        connection.default_channel.pool.disconnect()


def freeze_when_not_fetching(project, worker, earlier, count_left):
    """kombu first removes a message from Redis, and then records it as unacknowledged. A kill in between loses the message
    inside Celery. So the tasks are held until the worker has fetched as many as it may. ``earlier`` collects the
    unacknowledged messages of killed workers."""
    (project.folder / "hold").touch()
    with project.connect() as connection:
        channel = connection.default_channel
        key = f"{project.prefix}:{channel.unacked_key}"  # kombu adds no prefix to HKEYS

        def is_frozen_and_full():
            freeze(worker.pid)
            fetched = set(channel.client.hkeys(key))
            if len(fetched - earlier) >= PREFETCH or count_left() <= len(fetched):
                return True
            os.kill(worker.pid, signal.SIGCONT)

        project.until(is_frozen_and_full)
        earlier.update(channel.client.hkeys(key))
        channel.pool.disconnect()


@pytest.mark.alone
@pytest.mark.parametrize("tasks", ["unchanged", "once"])
def test_each_committed_call_takes_effect_once(project, tasks, redis_url, proxy_before):
    proxy, url = proxy_before(project.broker)
    project.tasks(ONCE)
    project.store_results(redis_url)
    project.settings("""
        CELERY_BROKER_TRANSPORT_OPTIONS["unacked_mutex_expire"] = 1  # a worker may be killed while it has that lock
        DATABASES["default"]["CONN_MAX_AGE"], CELERY_DB_REUSE_MAX = None, 10_000
    """)
    project.migrate()
    project.manage("bothends", "topics", "create")
    worker = project.worker()
    relays = start(project, "relays.py", RELAYS, BROKER=url)
    caller = start(project, "caller.py", CALLER, tasks, str(CALLS), BROKER=url)
    project.until(lambda: effects(project))
    proxy.cut("server")
    restore_at = kills(project) + OUTAGE_KILLS
    project.until(lambda: kills(project) >= restore_at)
    proxy.restore("server")

    committed = [number for number in range(CALLS) if number % 10]
    wanted = Counter(f"task {number}" for number in committed)
    if tasks == "unchanged":
        wanted.update(f"chain {number}" for number in committed if number % 50 == 1)
        wanted.update(name for n in committed if n % 50 == 2 for name in (f"member {n}", f"chord {n} 2"))
    of_killed_workers = set()
    for share in (0.2, 0.4, 0.6) if tasks == "once" else ():
        until_none_left(lambda: max(0, int(share * len(wanted)) - len(effects(project))), wait=project.until)  # noqa: B023
        if project.broker.startswith("redis"):
            freeze_when_not_fetching(project, worker, of_killed_workers, lambda: len(wanted - effects(project)))
        project.kill(worker)
        (project.folder / "hold").unlink(missing_ok=True)
        worker = project.worker()

    def count_missing():
        if tasks == "once" and project.broker.startswith("redis"):
            give_back_unacknowledged(project)
        return len(wanted - effects(project))

    until_none_left(count_missing, wait=project.until)
    assert caller.wait() == 0

    # Copies may still be on their way. A last call behind them, from a relay that is left alone, shows that they have come.
    project.kill(relays)
    project.relay()
    project.until(
        lambda: project.json("status")["outboxes"][0]["waiting"] == 0 and not {"waiting", "held"} & set(project.calls())
    )
    project.script("note.delay('last')")
    project.until(lambda: "last" in effects(project))
    assert effects(project) == wanted + Counter(["last"])
    print(f"{kills(project)} relays were killed, and workers dropped {project.log().count('copy_dropped')} copies")
