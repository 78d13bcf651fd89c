"""A Django project with an ordinary Celery application, real prefork workers and a real broker."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import uuid
from textwrap import dedent

import redis
from kombu import Connection, Queue

from tests.django.project import Project
from tests.waiting import HANG_S

APP = """
from celery import Celery

app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
"""
TASKS = """
import os, signal, time
from pathlib import Path
from celery import chain, chord, group, shared_task
from django.db import transaction
from shop.celery_app import app
from shop.models import Effect

def effect(name):
    Effect.objects.create(name=name)

def is_first(name):
    with open(f"runs-{name}", "a") as file:
        file.write("x")
        return file.tell() == 1

def die():
    os.kill(os.getpid(), signal.SIGKILL)

@shared_task
def note(name):
    effect(name)
    return 1

@shared_task
def total(parts, name):
    effect(f"{name} {sum(parts)}")
"""
QUEUES = ("default", "slow", "full", "urgent")


class CeleryProject(Project):
    """Its queues are ``self.queue(name)``. Processes use the broker at the variable ``BROKER``, by default the real one."""

    def __init__(self, folder, url, broker):
        super().__init__(folder, url)
        self.broker, self.prefix, self.groups = broker, f"celery-{uuid.uuid4().hex[:10]}", []
        self.results = None
        self.options = {"global_keyprefix": f"{self.prefix}:"} if broker.startswith("redis") else {}
        self.write("shop/celery_app.py", APP)
        self.tasks("")
        self.settings(f"""
            import os
            USE_TZ = True
            BOTHENDS["CELERY"] = "shop.celery_app.app"
            CELERY_BROKER_URL = os.environ.get("BROKER", {broker!r})
            CELERY_BROKER_TRANSPORT_OPTIONS = {self.options!r}
            CELERY_TASK_DEFAULT_QUEUE = {self.queue("default")!r}
            CELERY_WORKER_ENABLE_REMOTE_CONTROL = False
            CELERY_WORKER_LOST_WAIT = 1
        """)

    def queue(self, name):
        return f"{self.prefix}-{name}"

    def tasks(self, code):
        self.write("shop/tasks.py", TASKS + dedent(code))

    def store_results(self, redis_url):
        self.results = redis_url
        self.settings(f"""
            CELERY_RESULT_BACKEND, CELERY_RESULT_EXPIRES = {redis_url!r}, 3600
            CELERY_RESULT_BACKEND_TRANSPORT_OPTIONS = {{"global_keyprefix": "{self.prefix}:"}}
        """)

    def script(self, code, **options):
        """Runs ``code`` with all names of the tasks' module."""
        return self.python(f"from shop.tasks import *\n{dedent(code)}", **options)

    def spawn(self, *arguments, **variables):
        """Starts Python in a process group of its own, so that ``kill`` also ends its children."""
        environment = self.environment(C_FORCE_ROOT="1", **variables)
        with (self.folder / "processes.log").open("a") as log:
            options = {"stdout": log, "stderr": log, "stdin": subprocess.DEVNULL, "start_new_session": True}
            self.groups.append(subprocess.Popen([sys.executable, *arguments], cwd=self.folder, env=environment, **options))
        return self.groups[-1]

    def kill(self, process):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait(HANG_S)
        self.groups.remove(process)

    def worker(self, *arguments, app="shop.celery_app", **variables):
        quiet = ("--without-mingle", "--without-gossip", "--without-heartbeat", "--loglevel", "info")
        return self.spawn("-m", "celery", "--app", app, "worker", "--concurrency", "2", *quiet, *arguments, **variables)

    def relay(self, command="relay", **variables):
        return self.spawn("manage.py", "bothends", command, **variables)

    def json(self, *arguments, **options):
        return json.loads(self.manage("bothends", *arguments, "--json", **options).splitlines()[-1])

    def effects(self):
        return sorted(name for (name,) in self.sql("select name from shop_effect"))

    def stored(self):
        """Returns the tasks of the calls in the outbox, in their order. For tests without a relay."""
        return [topic.rpartition(".")[2] for (topic,) in self.sql(f"select topic from {self.table('outbox')} order by seq")]

    def calls(self, columns="state"):
        """Returns these columns of the calls that a relay has taken from the outbox, in the order of the calls."""
        found = self.sql(f"select {columns} from {self.table('celery_calls')} where task <> '' order by id")
        return found if "," in columns else [value for (value,) in found]

    def letters(self, columns="reason", state="open"):
        found = self.sql(f"select {columns} from {self.table('dead_letters')} where state = '{state}' order by id")
        return found if "," in columns else [value for (value,) in found]

    def connect(self):
        return Connection(self.broker, transport_options=self.options)

    def take(self, name, messages=None):
        """Removes the messages of a queue, appends them to ``messages``, and returns that list."""
        messages = [] if messages is None else messages
        with self.connect() as connection, contextlib.suppress(*connection.channel_errors):  # it may not exist yet
            while (message := Queue(self.queue(name), channel=connection.default_channel).get(no_ack=True)) is not None:
                messages.append(message)
        return messages

    def close(self):
        for process in list(self.groups):
            self.kill(process)
        super().close()
        with self.connect() as connection:
            for name in QUEUES:
                Queue(self.queue(name), channel=connection.default_channel).delete()
                connection.default_channel.exchange_delete(self.queue(name))
            if self.options:
                connection.default_channel.pool.disconnect()
        for url in filter(None, [self.broker if self.options else None, self.results]):
            with redis.Redis.from_url(url) as server:
                for key in server.scan_iter(f"{self.prefix}:*", count=10_000):
                    server.delete(key)


def first_argument(message):
    return message.decode()[0][0]
