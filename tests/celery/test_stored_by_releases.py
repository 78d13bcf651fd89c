"""Today's code takes over the calls, dead letters and inbox rows that a release's own code has stored."""

import pytest

from tests.celery.test_inbox_tasks import errors, succeeded
from tests.celery.test_losses_under_load import QUICK, count_unfinished, open_letters, shorten
from tests.releases.listed import BY_VERSION

pytestmark = [pytest.mark.history, pytest.mark.slow]

ONCE = """
if "OLD" in os.environ:
    from bothends.celery import InboxTask
    ONCE = {"base": InboxTask}
else:
    ONCE = {"inbox": True}
"""
TASKS = (
    ONCE
    + """
@shared_task(bind=True)
def charge(self, name, cents=0):
    if not os.path.exists("mended"):
        raise ValueError("the card is unknown")
    effect(f"{name} {cents} {getattr(self.request, 'tenant', None)}")
    return 1

once = shared_task(name="once", **ONCE)(effect)
"""
)
FAILING = "(charge.s('failed', cents=5).set(headers={'tenant': 'ada'}) | note.si('follow-up'))()"


def code_of(version):
    """Returns the variables with which a process runs that release."""
    return {"OLD": "1", "PYTHONPATH": BY_VERSION[version].environment()["PYTHONPATH"]}


def redrive_all(project):
    (project.folder / "mended").touch()
    project.manage("bothends", "dead", "redrive", *map(str, open_letters(project)), "--yes")


def wait_until_settled(project, effects):
    unclosed = "select id from bothends.dead_letters where state <> 'done'"
    project.until(
        lambda: set(effects) <= set(project.effects()) and not project.sql(unclosed) and not count_unfinished(project)
    )
    assert project.effects() == sorted(effects)


def test_calls_and_dead_letters_that_0_4_0_has_stored_are_sent_and_redriven(project, proxy_before):
    old = code_of("0.4.0")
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


def test_a_call_that_a_worker_of_0_4_0_has_run_is_not_reported_as_lost(on_each_database):
    """That worker records an arrival only in the inbox. It does not check the tables' version, so it may outlast the
    migration."""
    project, previous = on_each_database, code_of("0.5.0")
    project.tasks(TASKS)
    project.manage("migrate", "--run-syncdb", **previous)
    relay, worker = project.relay(**previous), project.worker(**code_of("0.4.0"))
    project.script("note.delay('before')", **previous)
    project.until(lambda: succeeded(project, "note") == 1 and project.calls() == ["sent"])
    project.migrate()
    assert project.calls() == ["ended"]

    project.script("note.delay('after')", **previous)
    project.until(lambda: succeeded(project, "note") == 2 and project.calls() == ["ended", "sent"])
    project.kill(relay)
    project.kill(worker)
    shorten(project, QUICK)
    project.worker()
    project.until(lambda: project.sql(f"select 1 from {project.table('celery_workers')}"))
    project.relay()
    project.until(lambda: "sent" not in project.calls())
    assert project.calls("state, note") == [("ended", "its arrival is recorded only in the inbox")] * 2
    assert (project.effects(), project.letters()) == (["after", "before"], [])


INBOX_TASKS = (
    ONCE
    + """
from celery import Task

@shared_task(**ONCE)
def book(name):
    effect(name)
    return [20, 22]

@shared_task(bind=True, **ONCE)
def retries(self):
    effect(f"attempt {self.request.retries}")
    if not self.request.retries:
        raise self.retry(countdown=0)

TENANTS = ("ada", "bob")
bill_tenant = shared_task(name="bill_tenant", **ONCE)(effect)

if "OLD" in os.environ:
    class PerTenantTask(Task):
        def __call__(self):
            for tenant in TENANTS:
                self.run(tenant)

    class Base(InboxTask, PerTenantTask): ...

    @shared_task(base=Base, typing=False)
    def bill(tenant):
        effect(tenant)
else:
    @shared_task(inbox=True)
    def bill():
        for tenant in TENANTS:
            bill_tenant.delay(tenant)
"""
)
DELIVERIES = """
book.apply_async(["first"], task_id="book", link=total.s("then"), outbox=False)
book.apply_async(["other arguments"], task_id="book", outbox=False)
retries.apply_async(task_id="retries", outbox=False)
bill.apply_async(task_id="bill", outbox=False)
"""


@pytest.mark.parametrize("version", ["0.4.0", "0.5.0"])
def test_what_inbox_task_has_recorded_does_not_run_again_with_the_option(on_each_database, version):
    project, old = on_each_database, code_of(version)
    project.tasks(INBOX_TASKS)
    project.manage("migrate", "--run-syncdb", **old)
    # Celery raises the retry count of a call whose process has died, and the first message can still come back. Only 0.5.0
    # records that the call has taken effect, whatever the count.
    counts = [1] if version == "0.4.0" else [0, 1, 2]
    project.script(f"{DELIVERIES}book.apply_async(['lost'], task_id='lost', retries=1, outbox=False)", **old)
    worker = project.worker("--pool", "solo", **old)
    project.until(lambda: succeeded(project, "book") == 3)
    project.kill(worker)
    done = ["ada", "bob", "first", "lost"]
    assert (project.effects(), project.stored()) == (done, ["total", "retries"])

    project.migrate()
    project.script(f"""{DELIVERIES}
for count in {counts}:
    book.apply_async(["lost"], task_id="lost", retries=count, outbox=False)
for name in ("new", "new", "new with other arguments"):
    book.apply_async([name], task_id="new", outbox=False)
""")
    project.worker("--pool", "solo")
    project.until(lambda: succeeded(project, "book") == 3 + 2 + len(counts) + 3)
    done += ["new", "new with other arguments"]
    assert (project.effects(), project.stored()) == (done, ["total", "retries", "total"])

    project.script("bill.delay()")
    project.relay()
    done += ["ada", "bob", "attempt 1", "then 42", "then 42"]
    project.until(lambda: len(project.effects()) >= len(done) and set(project.calls()) == {"ended"})
    assert (project.effects(), errors(project)) == (sorted(done), [])
