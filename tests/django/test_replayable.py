"""The handlers of a replayable consumer cannot leave work to Django's tasks or to ``on_commit``."""

import pytest

from tests.django.task_projects import backend_with, write_tasks

pytestmark = pytest.mark.slow

HANDLERS = """
from django.db import transaction
from bothends import Retry
from bothends.django import service
from shop.events import OrderPlaced
from shop.models import Effect
from shop.tasks import mail

@service.consumer("totals", replayable=True, retry=Retry(attempts=1)).handle(OrderPlaced)
def count(placed):
    Effect.objects.create(name=placed.order)
    if placed.order == "on_commit":
        transaction.on_commit(lambda: Effect.objects.create(name="callback"))
    if placed.order == "enqueue":
        mail.enqueue()
    if placed.order == "cancel":
        mail.get_backend().cancel("any")
"""
CASES = """
from django.db import transaction
from django.test import TestCase
from bothends.django import outbox
from bothends.django.testing import Harness
from shop.events import OrderPlaced
from shop.models import Effect

class Cases(TestCase):
    def test_only_writes_are_allowed(self):
        with transaction.atomic():
            for order in ("on_commit", "enqueue", "cancel", "writes"):
                outbox.add(OrderPlaced(order))
        with Harness() as harness:
            harness.settle()
            errors = [letter.error for letter in harness.dead]
        self.assertEqual(["is replayable" in error for error in errors], [True] * 3, errors)
        self.assertEqual([effect.name for effect in Effect.objects.all()], ["writes"])
"""


def test_tasks_and_callbacks_fail_the_handler(on_sqlite):
    on_sqlite.settings(backend_with('{"results": True}'))
    write_tasks(on_sqlite, "@task\ndef mail(): ...\n")
    on_sqlite.write("shop/handlers.py", HANDLERS)
    on_sqlite.write("shop/tests.py", CASES)
    assert "Ran 1 test" in on_sqlite.manage("test")
