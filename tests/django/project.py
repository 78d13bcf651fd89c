"""A Django project in a folder, with the app ``shop``."""

import os
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from textwrap import dedent
from urllib.parse import urlsplit

import psycopg

from tests.waiting import HANG_S, until

MANAGE = """
import os, sys
from django.core.management import execute_from_command_line
os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
execute_from_command_line(sys.argv)
"""
SETTINGS = """
SECRET_KEY = "only for tests"
INSTALLED_APPS = ["bothends.django", "shop"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
BOTHENDS = {"SERVICE": "shop"}
"""
MODELS = """
from django.db import models

class Effect(models.Model):
    name = models.CharField(max_length=200)
    at = models.DateTimeField(auto_now_add=True)
"""
EVENTS = """
from dataclasses import dataclass
from bothends import event

@event("order.placed", key="order", topic="shop.events")
@dataclass(frozen=True)
class OrderPlaced:
    order: str
"""
HEAD = """
import django
django.setup()
from django.db import connection, connections, transaction
from bothends.django import inbox, outbox, service
from shop.events import *
from shop.models import *
"""


def database_of(url):
    """Django's settings for a URL of PostgreSQL."""
    parts = urlsplit(url)
    return {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": parts.path[1:],
        "USER": parts.username,
        "PASSWORD": parts.password or "",
        "HOST": parts.hostname,
        "PORT": parts.port,
    }


class Project:
    def __init__(self, folder: Path, url: str | None = None):
        self.folder, self.url, self.started = folder, url, []
        self.vendor = "postgresql" if url else "sqlite"
        database = (
            database_of(url)
            if url
            else {
                "ENGINE": "django.db.backends.sqlite3",
                "NAME": str(folder / "db.sqlite3"),
                "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": HANG_S},
            }
        )
        self.write("manage.py", MANAGE)
        self.write("settings.py", f"{SETTINGS}DATABASES = {{'default': {database!r}}}\n")
        self.write("shop/__init__.py", "")
        self.write("shop/models.py", MODELS)
        self.write("shop/events.py", EVENTS)

    def write(self, name, text):
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name).write_text(dedent(text))

    def settings(self, text):
        """Adds lines to the settings."""
        with (self.folder / "settings.py").open("a") as file:
            file.write(dedent(text) + "\n")

    def environment(self, **variables):
        kept = {name: value for name, value in os.environ.items() if not name.startswith("BOTHENDS_")}
        return {
            **kept,
            "DJANGO_SETTINGS_MODULE": "settings",
            "BOTHENDS_RUNTIME_DIR": str(self.folder / "run"),
            "BOTHENDS_STOP_TIMEOUT_S": str(HANG_S),
            **variables,
        }

    def call(self, *arguments, status=0, **variables):
        """Runs Python in the folder, and returns all that it prints."""
        done = subprocess.run(
            [sys.executable, *arguments],
            cwd=self.folder,
            env=self.environment(**variables),
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            stdin=subprocess.DEVNULL,
            timeout=4 * HANG_S,
        )
        assert done.returncode == status, done.stdout[-6000:]
        return done.stdout

    def manage(self, *arguments, **options):
        return self.call("manage.py", *arguments, **options)

    def migrate(self):
        return self.manage("migrate", "--run-syncdb")

    def python(self, code, **options):
        """Runs ``code`` after ``HEAD``."""
        self.write("script.py", HEAD + dedent(code))
        return self.call("script.py", **options)

    def start(self, *arguments, **variables):
        """Starts ``manage.py`` with these arguments. What it prints is in ``log()``."""
        with (self.folder / "processes.log").open("a") as log:
            self.started.append(
                subprocess.Popen(
                    [sys.executable, "manage.py", *arguments],
                    cwd=self.folder,
                    env=self.environment(**variables),
                    stdout=log,
                    stderr=log,
                    stdin=subprocess.DEVNULL,
                )
            )
        return self.started[-1]

    def log(self):
        return (self.folder / "processes.log").read_text()

    def until(self, condition):
        until(condition, said=lambda: self.log()[-6000:])

    def sql(self, text):
        """Returns the rows of one statement, which is committed."""
        own = psycopg.connect(self.url) if self.url else sqlite3.connect(self.folder / "db.sqlite3", timeout=HANG_S)
        with closing(own):
            cursor = own.execute(text)
            rows = cursor.fetchall() if cursor.description else []
            own.commit()
            return rows

    def table(self, name):
        """Returns the name of a table of bothends."""
        return f"bothends.{name}" if self.url else f"bothends_{name}"

    def close(self):
        for process in self.started:
            process.send_signal(signal.SIGTERM)
        for process in self.started:
            process.wait(2 * HANG_S)
