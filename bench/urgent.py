"""How soon an urgent task of Django begins behind a backlog of its own queue."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psycopg
from psycopg.conninfo import conninfo_to_dict

from bench import places
from bench.figures import figure, goal, report

ROUNDS = 10
BACKLOG, BACKLOG_QUICK = 50_000, 1_000
TASK_MS = 10
BETWEEN = 100
"""Other tasks that end before each urgent one is enqueued."""
WAIT_S = 600

FILES = {
    "manage.py": "import django.core.management as m; m.execute_from_command_line()",
    "shop/__init__.py": "",
    "shop/tasks.py": f"""
import django, importlib, time
from django.db import connection
task = importlib.import_module("django.tasks" if django.VERSION >= (6,) else "django_tasks").task

@task
def other():
    time.sleep({TASK_MS / 1000})

@task(priority=1)
def urgent(enqueued_s):
    connection.cursor().execute("insert into waits (seconds) values (%s)", [time.time() - enqueued_s])
""",
    "enqueue.py": """
import django, sys, time
django.setup()
from django.db import connection, transaction
from shop.tasks import other, urgent

connection.ensure_connection()
with transaction.atomic():
    for _ in range(int(sys.argv[1])):
        other.enqueue()
for _ in sys.stdin:
    urgent.enqueue(time.time())
""",
}
SETTINGS = """
SECRET_KEY = "only for the bench"
INSTALLED_APPS = ["bothends.django", "shop"]
BOTHENDS = {"SERVICE": "shop"}
TASKS = {"default": {"BACKEND": "bothends.django.tasks.Backend"}}
"""


def measure(rounds: int | None = None, quick: bool = False) -> dict[str, Any]:
    rounds, backlog = rounds or (1 if quick else ROUNDS), BACKLOG_QUICK if quick else BACKLOG
    waits = waits_s(backlog, rounds)
    figures = {"wait_s": figure(waits, "s", 3), "longest_s": figure([max(waits)], "s", 3)}
    return report(
        "An urgent task",
        """A Django project with default settings, so PostgreSQL is the broker. A relay publishes the backlog, and then one
        worker starts. Each round enqueues a task with a priority, and times it from before `enqueue` to its first line.""",
        """The other tasks are short. An urgent one still waits for a free thread, and for the relay if that is behind.""",
        setting={"backlog": backlog, "task_ms": TASK_MS, "rounds": rounds},
        figures=figures,
        goals=[goal("start of an urgent task", figures["longest_s"], "at most", 2)],
    )


def waits_s(backlog: int, rounds: int) -> list[float]:
    with (
        places.database(tables=False) as url,
        tempfile.TemporaryDirectory(prefix="bothends-bench-") as folder,
        psycopg.connect(url, autocommit=True) as connection,
    ):
        project, others = Project(Path(folder), url), backlog + 2 * BETWEEN * rounds

        def count(table: str) -> int:
            return int(connection.execute(f"select count(*) from {table}").fetchall()[0][0])

        project.manage("migrate")
        connection.execute("create table waits (id serial, seconds float8)")
        with project.running("enqueue.py", str(others)) as web, project.running("manage.py", "bothends", "relay"):
            assert web.stdin is not None
            project.until(lambda: project.lag() == others)
            with project.running("manage.py", "bothends", "work"):
                for number in range(rounds):
                    enough = count("bothends.inbox") + BETWEEN
                    project.until(lambda: count("bothends.inbox") >= enough)  # noqa: B023
                    print(file=web.stdin, flush=True)
                    project.until(lambda: count("waits") > number)  # noqa: B023
        return [seconds for (seconds,) in connection.execute("select seconds from waits order by id")]


class Project:
    def __init__(self, folder: Path, url: str) -> None:
        parts = conninfo_to_dict(url)
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": parts.pop("dbname"), "OPTIONS": parts}
        (folder / "shop").mkdir()
        for name, text in (FILES | {"settings.py": f"{SETTINGS}DATABASES = {{'default': {database!r}}}"}).items():
            (folder / name).write_text(text)
        variables = {name: value for name, value in os.environ.items() if not name.startswith("BOTHENDS_")}
        variables |= {"DJANGO_SETTINGS_MODULE": "settings", "BOTHENDS_RUNTIME_DIR": str(folder / "run")}
        self._options: dict[str, Any] = {"cwd": folder, "env": variables | {"BOTHENDS_LOG_LEVEL": "warning"}, "text": True}
        self._processes: list[subprocess.Popen[str]] = []

    def manage(self, *arguments: str) -> str:
        return str(subprocess.check_output([sys.executable, "manage.py", *arguments], timeout=WAIT_S, **self._options))

    def lag(self) -> int:
        return int(json.loads(self.manage("bothends", "status", "--json"))["consumers"][0]["lag"] or 0)

    @contextmanager
    def running(self, *arguments: str) -> Iterator[subprocess.Popen[str]]:
        with subprocess.Popen([sys.executable, *arguments], stdin=subprocess.PIPE, **self._options) as process:
            self._processes.append(process)
            try:
                yield process
            finally:
                process.terminate()

    def until(self, what: Callable[[], bool]) -> None:
        deadline = time.monotonic() + WAIT_S
        while not what():
            if time.monotonic() > deadline or any(one.poll() is not None for one in self._processes):
                raise SystemExit("a process that was measured broke or hangs; what it said is above")
            time.sleep(0.05)
