"""Events and tasks go through ORM handlers that fail now and then, while a worker is killed every second."""

import os
import signal
import threading
import time
from collections import Counter, defaultdict
from contextlib import closing

import pytest

from tests.django.task_projects import BACKEND, write_tasks
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

EVENTS, TASKS, KEYS = 5_000, 5_000, 100
CHILDREN = range(0, EVENTS, 10)
"""The handlers of these events enqueue a further task."""
SETTINGS = f"""
from bothends import Retry
RETRY = Retry(attempts=None, first_s=0.01, cap_s=0.1, crashes=None)  # a kill says nothing about the message
TASKS = {{"default": {{"BACKEND": {BACKEND!r}, "OPTIONS": {{"retry": RETRY}}}}}}
LOGGING = {{"version": 1, "disable_existing_loggers": False,
           "loggers": {{name: {{"level": "CRITICAL"}} for name in ("django.tasks", "django_tasks")}}}}
"""
MODELS = """
from django.db import models

class Effect(models.Model):
    kind = models.CharField(max_length=10)
    number = models.IntegerField()
    attempt = models.IntegerField()
    process = models.IntegerField()
    at = models.FloatField()

class Account(models.Model):
    total = models.IntegerField(default=0)
"""
EVENT = """
from dataclasses import dataclass
from bothends import event

@event("paid", key="account", topic="shop.events")
@dataclass(frozen=True)
class Paid:
    account: int
    number: int
"""
TASK = """
import functools, os, time

@functools.cache
def announce(pid):
    with open("handling", "a") as file:
        file.write(f"{pid} ")

def take_effect(kind, number, attempt):
    announce(os.getpid())
    Effect.objects.create(kind=kind, number=number, attempt=attempt, process=os.getpid(), at=time.time())
    if attempt <= (number % 50 == 0) + (number % 250 == 0):
        raise ValueError("fails after its writes")

@task(takes_context=True)
def work(context, kind, number):
    take_effect(kind, number, context.attempt)
"""
HANDLER = f"""
from django.conf import settings
from bothends.django import service
from shop.events import Paid
from shop.models import Account
from shop.tasks import take_effect, work

@service.consumer("accounts", retry=settings.RETRY).handle(Paid)
def book(paid, ctx):
    account = Account.objects.select_for_update().get(pk=paid.account)
    account.total += paid.number
    account.save()
    if paid.number in {CHILDREN}:
        work.enqueue("child", paid.number)
    take_effect("event", paid.number, ctx.attempt)
"""
PRODUCER = f"""
from shop.tasks import work

Account.objects.bulk_create(Account(pk=key) for key in range({KEYS}))
for first in range(0, {EVENTS}, 100):
    with transaction.atomic():
        for number in range(first, first + 100):
            outbox.add(Paid(number // 7 % {KEYS}, number))
            work.enqueue("task", number)
    with transaction.atomic():
        outbox.add(Paid(0, -1))
        work.enqueue("task", -1)
        transaction.set_rollback(True)
"""
FORKS = """
import asyncio, os, signal
from django.core.management.base import BaseCommand
from bothends import running
from bothends.service.application import load
from bothends.django import service
from bothends.runtime.assembly import prepare
from bothends.telemetry import logs

async def work(parent):
    async with running(service, relay=False):
        while os.getppid() == parent:
            await asyncio.sleep(0.1)

class Command(BaseCommand):
    def handle(self, **_):
        import shop.tasks
        prepare(load("bothends.django.app", {}))
        parent, children = os.getpid(), set()
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        try:
            while True:
                if len(children) == 3:
                    children.remove(os.wait()[0])
                if child := os.fork():
                    children.add(child)
                    with open("forked", "a") as file:
                        file.write(f"{child} ")
                else:
                    try:
                        logs.setup("json", "info", role="fork", pid=os.getpid())
                        asyncio.run(work(parent))
                    finally:
                        os._exit(1)
        except KeyboardInterrupt:
            for child in children:
                os.kill(child, signal.SIGKILL)
                os.waitpid(child, 0)
"""
"""Keeps three further workers running. Those of a supervisor cannot die each second: it pauses after quick deaths."""


class Killer(threading.Thread):
    """Kills a worker each second: the one that has been handling messages the longest, if that is a second or more. If none
    has, it takes the youngest fork, so that the others get to work on a slow machine too."""

    def __init__(self, folder):
        super().__init__()
        self.folder, self.killed, self.done = folder, [], threading.Event()

    def spared(self, name):
        """Returns the processes of a list that are not killed yet, in the order in which they came."""
        pids = dict.fromkeys(map(int, (self.folder / name).read_text().split()))
        return [pid for pid in pids if pid not in self.killed]

    def run(self):
        handling = self.spared("handling")
        while not self.done.wait(1):
            pid = handling[0] if handling else until(lambda: self.spared("forked"))[-1]
            os.kill(pid, signal.SIGKILL)
            self.killed.append(pid)
            handling = self.spared("handling")

    def close(self):
        self.done.set()
        self.join(HANG_S)


@pytest.mark.alone
def test_each_effect_happens_once_and_in_order(project):
    project.settings(SETTINGS)
    for name, code in (("models", MODELS), ("events", EVENT), ("handlers", HANDLER), ("management/commands/forks", FORKS)):
        project.write(f"shop/{name}.py", code)
    write_tasks(project, TASK)
    project.migrate()
    project.python(PRODUCER)
    expected = Counter(
        [*(("event", n) for n in range(EVENTS)), *(("task", n) for n in range(TASKS)), *(("child", n) for n in CHILDREN)]
    )
    for name in ("handling", "forked"):
        project.write(name, "")
    project.manage("bothends", "topics", "create")
    for command in (["bothends", "run"], ["forks"]):
        project.start(*command, BOTHENDS_LEASE_S="2")

    def count():
        return project.sql("select count(*) from (select distinct kind, number from shop_effect) as done")[0][0]

    project.until((project.folder / "handling").read_text)
    (killer := Killer(project.folder)).start()
    with closing(killer):
        for goal in [*range(500, len(expected), 500), len(expected)]:  # a slow machine may take its time, if it gets on
            until(lambda goal=goal: count() >= goal, meanwhile=lambda: time.sleep(0.5), said=lambda: project.log()[-6000:])
    project.close()

    rows = project.sql("select kind, number, attempt, process from shop_effect order by id")
    assert Counter((kind, number) for kind, number, *_ in rows) == expected
    booked, sent = defaultdict(list), defaultdict(list)
    for number in (number for kind, number, *_ in rows if kind == "event"):
        booked[number // 7 % KEYS].append(number)
    for number in range(EVENTS):
        sent[number // 7 % KEYS].append(number)
    assert booked == sent
    assert dict(project.sql("select id, total from shop_account")) == {key: sum(numbers) for key, numbers in sent.items()}
    assert project.sql(f"select reason from {project.table('dead_letters')}") == []
    retried = sum(attempt > 1 for _, _, attempt, _ in rows)
    assert retried >= len(expected) // 50
    at_work = set(killer.killed) & {process for *_, process in rows}
    assert at_work
    [(seconds,)] = project.sql("select max(at) - min(at) from shop_effect")
    print(
        f"{project.vendor}: {len(rows)} effects, {retried} after a failure, {len(killer.killed)} kills "
        f"in {seconds:.0f} seconds, {len(at_work)} of them of a worker that had committed effects"
    )
