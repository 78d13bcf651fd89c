"""Tasks with the inbox whose code runs more than once for a message, or whose message is delivered more than once."""

import pytest

from tests.celery.test_inbox_tasks import declare, errors, succeeded

pytestmark = pytest.mark.slow

CALLS_ITSELF = """
@shared_task(bind=True, inbox=True)
def walks(self, steps):
    effect(f"step {steps}")
    if steps:
        transaction.on_commit(lambda: self(steps - 1))
"""


def test_a_task_that_calls_itself_after_its_commit_runs(on_redis):
    project = on_redis
    declare(project, CALLS_ITSELF)
    project.script("for _ in range(2): walks.apply_async([2], task_id='walks', outbox=False)")
    project.worker("--pool", "solo")
    project.until(lambda: succeeded(project, "walks") == 2)
    assert (project.effects(), errors(project)) == (["step 0", "step 1", "step 2"], [])


PICKLED = """
@shared_task(inbox=True)
def prices():
    return {7: 100}

@shared_task(inbox=True)
def charge(prices):
    effect(repr(prices))
"""


def test_a_redelivery_gives_the_next_task_the_same_argument_whatever_the_result_serializer(on_redis):
    project = on_redis
    project.settings("CELERY_TASK_SERIALIZER, CELERY_ACCEPT_CONTENT = 'pickle', ['json', 'pickle']")
    declare(project, PICKLED)
    project.script("""
        for _ in range(2):
            prices.apply_async(task_id="prices", chain=[charge.s().set(task_id="charge", outbox=False)], outbox=False)
    """)
    project.worker("--pool", "solo")
    project.until(lambda: succeeded(project, "charge") == 2)
    assert project.effects() == ["{7: 100}"]
