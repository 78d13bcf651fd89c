"""What the application's own code does around a task that uses the inbox: base classes, hooks and attributes."""

import pytest
from celery import Celery, Task

from bothends import ConfigError, Service
from bothends.celery import install
from tests.celery.test_inbox_tasks import declare, errors, nothing, succeeded

pytestmark = pytest.mark.slow

HOOKS = """
import asyncio, uuid
from celery.exceptions import MaxRetriesExceededError

class PerTenant(Task):
    def __call__(self):
        for tenant in ("ada", "bob", "cy"):
            try:
                self.run(tenant)
            except OSError:
                pass

@shared_task(base=PerTenant, inbox=True, typing=False)
def bill(tenant):
    if tenant == "ada":
        raise OSError
    effect(f"billed {tenant}")

each = shared_task(inbox=True, name="each")(effect)

@shared_task(inbox=True)
def for_each_tenant():
    for tenant in ("ada", "bob", "cy"):
        each.delay(tenant)

class Traced(Task):
    def before_start(self, id, args, kwargs):
        kwargs["trace"] = uuid.uuid4().hex

@shared_task(base=Traced, inbox=True)
def traced(trace=None):
    effect("traced")

class InLoop(Task):
    def __call__(self):
        return asyncio.run(self.run())

@shared_task(base=InLoop, inbox=True, ignore_result=True)
async def awaits():
    pass

@shared_task(bind=True, inbox=True)
def gives_up(self):
    try:
        self.retry(max_retries=0)
    except MaxRetriesExceededError:
        effect("gave up")
"""


def test_code_around_the_task_never_makes_it_take_effect_twice(on_redis):
    project = on_redis
    declare(project, HOOKS)
    project.script("""
        for retries in range(2):
            bill.apply_async(task_id="bill", outbox=False)
            for_each_tenant.apply_async(task_id="for each", outbox=False)
            traced.apply_async(task_id="traced", outbox=False)
            gives_up.apply_async(task_id="gives_up", retries=retries, outbox=False)
        awaits.apply_async(outbox=False)
        note.apply_async(["last"], outbox=False)
    """)
    project.worker("--pool", "solo")
    project.until(lambda: succeeded(project, "note"))
    assert (project.effects(), project.stored()) == (["billed bob", "gave up", "last", "traced"], ["each"] * 3)
    coroutine, *repeated = errors(project)
    assert "awaits returned a coroutine" in coroutine
    assert ["bill has already run" in error for error in repeated] == [True, True]


OTHER_ARGUMENTS = """
@shared_task(bind=True, inbox=True)
def pays(self, card):
    if not self.request.retries:
        raise self.retry(args=["second card"], countdown=0, outbox=False)
    effect(card)
"""


def test_a_retry_with_other_arguments_is_the_same_call(on_redis):
    project = on_redis
    declare(project, OTHER_ARGUMENTS)
    project.script("pays.apply_async(['first card'], task_id='pays', outbox=False)")
    project.worker("--pool", "solo")
    project.until(lambda: succeeded(project, "pays"))
    # Celery 5.7 sends this message if the first attempt's process dies after its retry.
    project.script("pays.apply_async(['first card'], task_id='pays', retries=1, outbox=False)")
    project.until(lambda: succeeded(project, "pays") == 2)
    assert project.effects() == ["second card"]


LATE_RETRIES = """
class Polls(Task):
    def __call__(self):
        if super().__call__() < 2:
            raise self.retry(countdown=0)

@shared_task(base=Polls, bind=True, inbox=True)
def polls(self):
    effect(f"poll {self.request.retries}")
    return self.request.retries

@shared_task(bind=True, inbox=True)
def on_commit(self):
    effect(f"on_commit {self.request.retries}")
    if not self.request.retries:
        transaction.on_commit(lambda: self.retry(countdown=0, throw=False, headers={"own": 1}))
    elif self.request.retries == 1:
        raise self.retry(countdown=0, headers={"own": 2}, outbox=False)

class RetriesErrors(Task):
    def __call__(self):
        try:
            return super().__call__()
        except ZeroDivisionError:
            raise self.retry(countdown=0)

@shared_task(base=RetriesErrors, inbox=True)
def pays():
    effect("paid")
    transaction.on_commit(lambda: 1 / 0)

@shared_task(bind=True, max_retries=5)
def last(self):
    if self.request.retries < 5:
        raise self.retry(countdown=0)
"""


def test_a_retry_after_the_commit_runs_the_task_again_unless_an_error_caused_it(on_redis):
    project = on_redis
    declare(project, LATE_RETRIES)
    project.script("for task in (polls, on_commit, pays, last): task.apply_async(outbox=False)")
    project.worker("--pool", "solo")
    project.until(lambda: succeeded(project, "last"))
    assert project.effects() == ["on_commit 0", "on_commit 2", "paid", "poll 0", "poll 1", "poll 2"]


def test_an_application_keeps_its_own_inbox_and_tx_attributes(tmp_path):
    class Mail(Task):
        @property
        def inbox(self):
            raise AssertionError("this connects to a mail server")

    with Celery(set_as_current=False) as app:
        app.task(name="mail", base=Mail, shared=False, lazy=False)(nothing)
        book = app.task(name="book", inbox=True, shared=False, lazy=False)(nothing)
        install(app, Service("shop", database=f"sqlite:///{tmp_path}/shop.db"))
        book.tx = "payment-7"
        assert book.tx == "payment-7"


def test_the_number_one_turns_the_option_on():
    with Celery(set_as_current=False) as app, pytest.raises(ConfigError, match="book uses the inbox"):
        app.task(name="book", inbox=1, shared=False)(nothing)()
