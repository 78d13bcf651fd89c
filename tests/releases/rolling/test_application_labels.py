"""Workers of two releases must give an application the same label, or ``health`` takes them for two applications.

The label has a checksum of the names in each handler's code, and bothends writes some handlers itself. The expected
labels are those that release 0.5.0 gives on the same version of Python.
"""

import subprocess
import sys
from dataclasses import dataclass

import pytest

from bothends import Service, event
from bothends.engine.worker.application_identity import application_of


@event("e", topic="t", key="id")
@dataclass
class Started:
    id: str


@dataclass
class St:
    n: int = 0


def begin(event, ctx):
    ctx.finish()


def test_the_consumer_of_replies_keeps_its_label():
    [replies] = Service("shop", replies="shop.replies").consumers.values()
    assert application_of(replies) == "replies.py:declare_replies.<locals>.store_reply #c3677484"


def test_a_saga_keeps_its_label():
    shop = Service("shop")
    shop.saga("g", state=St, key="id").starts(Started)(begin)
    assert application_of(shop.consumers["g"]) == "saga.py:St saga.py:St saga.py:begin #d0a83764"


@pytest.mark.slow
def test_a_queue_of_django_tasks_keeps_its_label():
    program = """
import django
from django.conf import settings
from bothends.engine.worker.application_identity import application_of

settings.configure(
    INSTALLED_APPS=["bothends.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "unused.db"}},
    BOTHENDS={"SERVICE": "shop"},
    TASKS={"default": {"BACKEND": "bothends.django.tasks.Backend"}},
)
django.setup()
from bothends.django import service
print(application_of(service.consumers["tasks.default"]))
"""
    label = subprocess.check_output([sys.executable, "-c", program], text=True).strip()
    assert label == "task_backend.py:Backend._handler.<locals>.run_task #ef6f1d84"
