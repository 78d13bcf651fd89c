"""``bothends check`` knows that a call in a transaction commits with it."""

from contextlib import closing

import pytest

from tests.celery.project import CeleryProject

pytestmark = pytest.mark.slow

PLACE = """
@shared_task
def remark(name):
    Effect.objects.get(name=name)

def place(outbox):
    with transaction.atomic():
        if not Effect.objects.filter(name="order").exists():
            effect("order")
            remark.apply_async(["order"], outbox=outbox)
"""


@pytest.mark.parametrize(("outbox", "causes"), [(True, []), (False, ["before_commit"])])
def test_a_call_in_a_transaction_is_a_finding_only_if_it_bypasses_the_outbox(tmp_path, redis_url, outbox, causes):
    with closing(CeleryProject(tmp_path, None, redis_url)) as project:
        project.tasks(PLACE)
        project.migrate()
        [case] = project.json("check", "shop.tasks:place", f"--call={outbox}", status=int(bool(causes)))["cases"]
    assert [finding["cause"] for finding in case["findings"]] == causes
