"""Release 0.4.0 has no table of calls. What it has stored is sent and redriven, and its processes run beside today's."""

import itertools

import pytest

from tests.celery.test_losses_under_load import PATIENT, QUICK, count_unfinished, open_letters, shorten
from tests.releases.listed import BY_VERSION
from tests.waiting import until_none_left

pytestmark = pytest.mark.history

TASKS = """
from bothends.celery import InboxTask

@shared_task(bind=True)
def charge(self, name, cents=0):
    if not os.path.exists("mended"):
        raise ValueError("the card is unknown")
    effect(f"{name} {cents} {getattr(self.request, 'tenant', None)}")
    return 1

def work(name):
    effect(name)
    Path("ran on old" if "OLD" in os.environ else "ran on new").touch()
    time.sleep(0.02)

plain = shared_task(name="plain")(work)
once = shared_task(name="once", base=InboxTask)(work)
"""
FAILING = "(charge.s('failed', cents=5).set(headers={'tenant': 'ada'}) | note.si('follow-up'))()"
CALLS = 12


@pytest.fixture
def old():
    """The variables with which a process runs release 0.4.0."""
    return {"OLD": "1", "PYTHONPATH": BY_VERSION["0.4.0"].environment()["PYTHONPATH"]}


def redrive_all(project):
    (project.folder / "mended").touch()
    project.manage("bothends", "dead", "redrive", *map(str, open_letters(project)), "--yes")


def wait_until_settled(project, effects):
    unclosed = "select id from bothends.dead_letters where state <> 'done'"
    project.until(
        lambda: set(effects) <= set(project.effects()) and not project.sql(unclosed) and not count_unfinished(project)
    )
    assert project.effects() == sorted(effects)


def test_calls_and_dead_letters_that_0_4_0_has_stored_are_sent_and_redriven(project, old, proxy_before):
    project.tasks(TASKS)
    project.manage("migrate", "--run-syncdb", **old)
    assert project.sql("select to_regclass('bothends.celery_calls')") == [(None,)]
    proxy, url = proxy_before(project.broker)
    relay, worker = project.relay(BROKER=url, **old), project.worker(**old)
    project.script(FAILING, **old)
    project.until(lambda: open_letters(project))
    project.kill(worker)
    project.script("note.delay('in the broker')", **old)
    project.until(lambda: project.json("status", **old)["outboxes"][0]["waiting"] == 0)
    proxy.cut("server")
    project.script("note.delay('held'); once.delay('held too')", **old)
    project.until(lambda: len(project.sql("select 1 from bothends.held")) == 2)
    project.kill(relay)
    project.script("note.delay('in the outbox'); note.apply_async(['countdown'], countdown=3)", **old)

    project.migrate()
    project.relay("run")
    project.worker()
    redrive_all(project)
    wait_until_settled(
        project, ["failed 5 ada", "follow-up", "in the broker", "held", "held too", "in the outbox", "countdown"]
    )
    assert project.sql("select 1 from bothends.held") == []
    assert len(project.sql("select 1 from bothends.dead_letters")) == 1


def test_old_and_new_processes_side_by_side_lose_double_and_report_nothing(project, old):
    project.tasks(TASKS)
    shorten(project, PATIENT)
    project.migrate()
    project.worker("--hostname", "old@shop", **old)
    project.worker("--hostname", "new@shop")
    project.until(lambda: all(f"{name}@shop ready" in project.log() for name in ("old", "new")))
    wanted = []

    def call_from_both_releases(relays):
        for caller, variables in {"old": old, "new": {}}.items():
            names = [f"{relays}, {caller} caller, {number}" for number in range(CALLS)]
            calls = list(zip(names, itertools.cycle(["plain", "once"]), itertools.cycle([None, None, 1])))
            code = f"""
                for name, task, countdown in {calls!r}:
                    with transaction.atomic():
                        app.tasks[task].apply_async([name], countdown=countdown)
            """
            project.script(code, **variables)
            wanted.extend(names)
        until_none_left(lambda: len(set(wanted) - set(project.effects())), wait=project.until)

    old_relay = project.relay(**old)
    call_from_both_releases("old relay")
    project.relay()
    project.until(lambda: len(project.sql("select 1 from bothends.relays")) == 2)
    call_from_both_releases("both relays")
    assert old_relay.poll() is None
    project.kill(old_relay)
    call_from_both_releases("new relay")

    wait_until_settled(project, wanted)
    assert project.sql("select reason, error from bothends.dead_letters") == []
    assert {path.name for path in project.folder.glob("ran on *")} == {"ran on old", "ran on new"}
    assert project.sql("select 1 from bothends.celery_calls where deliveries = 0"), "the old worker has taken no such call"


def test_a_worker_of_0_4_0_redrives_new_dead_letters(project, old):
    project.tasks(TASKS)
    shorten(project, QUICK)
    project.migrate()
    project.relay()
    worker = project.worker()
    project.script(FAILING)
    project.until(lambda: open_letters(project) and project.sql("select 1 from bothends.celery_workers"))
    project.kill(worker)
    project.script("once.delay('lost')")
    taken = []
    project.until(lambda: any(message.headers["task"] == "once" for message in project.take("default", taken)))
    project.until(lambda: ("lost", "call_lost") in open_letters(project).values())
    assert sorted(open_letters(project).values()) == [("failed", "handler_error"), ("lost", "call_lost")]

    project.worker()
    project.relay("work", **old)
    redrive_all(project)
    wait_until_settled(project, ["failed 5 ada", "follow-up", "lost"])
