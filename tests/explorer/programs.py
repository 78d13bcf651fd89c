"""Small functions on SQLite, which differ in a line or two."""

import textwrap

HEAD = """
import contextlib, json, queue, random, secrets, sqlite3, threading, time, uuid
from concurrent.futures import ThreadPoolExecutor
from bothends.explorer import recorded
@contextlib.contextmanager
def transaction():
    with contextlib.closing(sqlite3.connect("shop.db")) as db, db:
        yield db
def sql(text, *values):
    with transaction() as db:
        return db.execute(text, values).fetchall()
class Outside:
    def delay(self, order_id, idempotency_key=None): ...
    def delete(self, key): ...
    def put_state(self, idempotency_key): ...
outside = recorded(Outside())
"""


def causes_of(folder, code, *arguments, tables=""):
    """Checks the function ``f`` of ``code``."""
    with folder.connect() as db:
        db.executescript(tables)
    folder.write("app.py", HEAD + textwrap.dedent(code))
    return folder.check("app:f", *arguments)


def endings(folder):
    return [line for finding in folder.report["findings"] for line in finding["in_the_end"]]
