"""Runs a command of today's code, and kills its own process with SIGKILL inside a transaction.

``python dying.py WHEN COMMAND...``. ``WHEN`` is ``amid``: after five statements that change tables;
``commit``: before the first commit; ``log``: before the embedded log's new format is recorded, with all else done.
"""

import os
import re
import signal
import sqlite3
import sys

from bothends import cli

WHEN, *COMMAND = sys.argv[1:]
changes = []


def die():
    os.kill(os.getpid(), signal.SIGKILL)


def before(statement):
    """Sees each statement for the database just before it runs."""
    if (WHEN == "amid" and len(changes) == 5) or (WHEN == "commit" and statement.lower() == "commit"):
        die()
    if re.match(r"\s*(create (?!schema)|alter|drop)", statement, re.IGNORECASE):
        changes.append(statement)


def before_in_log(statement):
    if WHEN == "log" and statement.startswith("pragma user_version ="):
        die()


def connect(path, *arguments, real=sqlite3.connect, **options):
    connection = real(path, *arguments, **options)
    connection.set_trace_callback(before_in_log if "events.db" in str(path) else before if "shop.db" in str(path) else None)
    return connection


def watch_postgresql():
    from bothends.stores.postgresql.connection import PostgresqlConnection

    execute, commit = PostgresqlConnection.execute, PostgresqlConnection.commit
    PostgresqlConnection.execute = lambda self, statement: before(statement.text) or execute(self, statement)
    PostgresqlConnection.commit = lambda self: before("commit") or commit(self)


sqlite3.connect = connect
if os.environ["BOTHENDS_DATABASE_URL"].startswith("postgresql"):
    watch_postgresql()
cli.main(COMMAND)
