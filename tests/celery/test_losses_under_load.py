"""Under load, every committed call runs or becomes a dead letter, whatever is killed or lost, and no call is reported without
a cause. ``CELERY_CALLS`` sets the number of calls."""

import json
from collections import Counter

import pytest
import redis
from kombu import Queue

from tests.celery.test_kills import CALLS, RELAYS, kills, start
from tests.waiting import until_none_left

pytestmark = [pytest.mark.slow, pytest.mark.alone]

QUICK = {"LEASE_S": 4, "CHECK_EVERY_S": 0.5, "EMPTY_FOR_S": 1}
"""A stall of the machine may cause a dead letter, which is a permitted outcome beside faults."""
PATIENT = {"LEASE_S": 12, "CHECK_EVERY_S": 1, "EMPTY_FOR_S": 6}
"""For tests that permit no dead letter. A process may stall for several seconds."""
LONG_S = 2 * PATIENT["LEASE_S"] + PATIENT["EMPTY_FOR_S"]
PHASES = 5
TASKS = """
from celery import current_task

def work(name, seconds):
    if current_task.request.delivery_info["redelivered"]:
        with open("redelivered", "a") as file:
            file.write(f"{name}\\n")
    time.sleep(seconds)
    effect(name)
    time.sleep(0.002)

plain = shared_task(name="plain", ignore_result=True)(work)
late = shared_task(name="late", ignore_result=True, acks_late=True)(work)
once = shared_task(name="once", ignore_result=True, inbox=True)(work)
"""
# Each attempt at a call has a name of its own, so a call from a killed transaction cannot pass for a committed one.
# A caller's time begins after its first call, which imports much.
CALLER = """
import sys, uuid
from django.db.models import Max

def call_all(has_begun=None):
    done = Effect.objects.filter(name__startswith="called").aggregate(last=Max("name"))["last"]
    for number in range(int(done.split()[1]) + 1 if done else 0, int(sys.argv[1])):
        task = (plain, late, once)[number % 3]
        name = f"{number:06} {task.name} {uuid.uuid4().hex}"
        with transaction.atomic():
            effect(f"called {name}")
            task.apply_async([name, 0.002], countdown=1 if number % 7 == 0 else None)
            time.sleep(0.004)
            transaction.set_rollback(number % 10 == 0)
        if has_begun and number % 10:
            has_begun = os.close(has_begun)
    os._exit(0)

app.connection_for_write().transport, app.amqp.router, app.backend, plain.name  # once for all callers
if sys.argv[2] == "spared":
    call_all()
while True:
    begun, has_begun = os.pipe()
    if not (pid := os.fork()):
        call_all(has_begun)
    os.close(has_begun)
    os.read(begun, 1)
    os.close(begun)
    time.sleep(0.25)
    os.kill(pid, signal.SIGKILL)
    if os.waitpid(pid, 0)[1] == 0:
        break
    with open("killed callers", "a") as file:
        file.write("x")
"""


def shorten(project, times):
    """Sets the times after which a call counts as lost. Processes with the variable ``OLD`` are left alone."""
    project.settings(f"""
        if "OLD" not in os.environ:
            from bothends.celery import intervals
            vars(intervals).update({times!r})
    """)


def prepare(project, times):
    project.tasks(TASKS)
    shorten(project, times)
    project.settings("""
        CELERY_BROKER_TRANSPORT_OPTIONS["unacked_mutex_expire"] = 1  # a worker may be killed while it has that lock
        DATABASES["default"]["CONN_MAX_AGE"], CELERY_DB_REUSE_MAX = None, 10_000
    """)
    project.migrate()
    project.manage("bothends", "topics", "create")


def committed(project):
    return {name.removeprefix("called ") for name in project.effects() if name.startswith("called")}


def runs(project):
    return Counter(name for name in project.effects() if not name.startswith("called"))


def redelivered(project):
    """Counts the runs of messages that the broker has delivered again. Even without ``acks_late``, a task can finish in a child
    process before the worker has sent its acknowledgement, and the worker can be killed then."""
    (path := project.folder / "redelivered").touch()
    return Counter(path.read_text().splitlines())


def open_letters(project):
    """Returns the first argument and the reason of each open dead letter, by its number."""
    found = project.letters("id, body, reason")
    return {id: (json.loads(bytes(body))["args"][0], reason) for id, body, reason in found}


def count_unfinished(project):
    return project.sql("select count(*) from bothends.celery_calls where state not in ('dead', 'ended')")[0][0]


def lose_queues(project, least):
    """Makes the broker lose the project's queue once it has ``least`` messages, with all that workers have not acknowledged."""
    with project.connect() as connection:
        queue = Queue(project.queue("default"), channel=connection.default_channel)
        until_none_left(lambda: max(0, least - queue.queue_declare().message_count), wait=project.until)
        queue.delete()
        if project.options:
            connection.default_channel.pool.disconnect()
            with redis.Redis.from_url(project.broker) as server:
                for key in server.scan_iter(f"{project.prefix}:*", count=10_000):
                    server.delete(key)


def wait_for(project, caller, calls):
    until_none_left(lambda: (caller.poll() is None) * (calls + 1 - len(committed(project))), wait=project.until)
    assert caller.returncode == 0, project.log()[-6000:]


def call_under_faults(project):
    """Makes the calls in phases. A whole worker is killed in each, and in the second the broker then loses its queues. Relays
    are killed each second, except in the last phase, where one relay lives long enough to look for lost calls."""
    share = CALLS // PHASES
    worker, relays = project.worker(), start(project, "relays.py", RELAYS)
    for phase in range(1, PHASES + 1):
        if phase == PHASES:
            project.kill(relays)
            project.relay("run")
        enough = len(runs(project)) + share // 10
        caller = start(project, "caller.py", CALLER, str(phase * share), "killed")
        until_none_left(lambda: max(0, enough - len(runs(project))), wait=project.until)  # noqa: B023
        project.kill(worker)
        if phase == 2:  # the calls of one more phase make sure that the queue fills
            wait_for(project, caller, CALLS)
            caller = start(project, "caller.py", CALLER, str(phase * share + share // 2), "killed")
            lose_queues(project, share // 4)
        worker = project.worker()
        wait_for(project, caller, CALLS)


def test_each_committed_call_runs_or_is_a_dead_letter(project):
    prepare(project, QUICK)
    call_under_faults(project)
    wanted = committed(project)

    def count_unexplained():
        return len(wanted - {name for name, _ in open_letters(project).values()} - runs(project).keys())

    until_none_left(lambda: count_unexplained() + count_unfinished(project), wait=project.until)
    letters, before = open_letters(project), runs(project)
    reasons = Counter(reason for _, reason in letters.values())
    assert before.keys() <= wanted
    assert {"call_lost"} <= reasons.keys() <= {"call_lost", "worker_lost"}

    project.manage("bothends", "dead", "redrive", *map(str, letters), "--yes")
    unclosed = "select id from bothends.dead_letters where state <> 'done'"
    until_none_left(
        lambda: len(wanted - runs(project).keys()) + count_unfinished(project) + len(project.sql(unclosed)), wait=project.until
    )
    after = runs(project)
    assert after.keys() == wanted
    repeated = Counter(name.split()[1] for name, count in after.items() if count > 1)
    assert "once" not in repeated
    explained = Counter(name for name, _ in letters.values()) + redelivered(project)
    assert [name for name, count in after.items() if name.split()[1] == "plain" and count > 1 + explained[name]] == []
    callers = (project.folder / "killed callers").stat().st_size
    print(f"{callers} callers, {kills(project)} relays and {PHASES} workers were killed; {len(wanted)} calls were committed")
    print(f"{len(before)} had run before the redrive; dead letters: {dict(reasons)}; run again: {dict(repeated)}")


def test_long_tasks_and_a_deep_queue_make_no_dead_letter(project):
    """Two tasks occupy the worker for longer than a relay needs to report a loss. Meanwhile some calls wait in the worker, and
    the others in the broker. At the end, two more run for as long while the queue is empty."""
    prepare(project, PATIENT)
    project.relay()
    project.worker()
    project.script(f"plain.delay('first plain', {LONG_S}); once.delay('first once', {LONG_S})")
    project.until(lambda: len(project.sql("select 1 from bothends.celery_calls where starts > 0")) == 2)
    wait_for(project, start(project, "caller.py", CALLER, str(CALLS), "spared"), CALLS)
    project.script(f"late.delay('last late', {LONG_S}); once.delay('last once', {LONG_S}); plain.delay('prefetched', 0)")
    wanted = Counter([*committed(project), "first plain", "first once", "last late", "last once", "prefetched"])
    until_none_left(lambda: len(wanted - runs(project)) + count_unfinished(project), wait=project.until)
    assert project.sql("select reason, error from bothends.dead_letters") == []  # nor one that has closed itself
    assert runs(project) == wanted
    assert project.sql("select id from bothends.celery_calls where deliveries <> 1 or starts <> 1") == []
