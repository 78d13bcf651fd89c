"""A folder with a user's code and sample database, in which commands run."""

import json
import os
import sqlite3
import textwrap
from contextlib import closing

import psycopg

from tests.explorer.warm import cold

TABLES = """
create table orders (id integer primary key, cents integer not null, paid boolean not null);
insert into orders values (7, 1200, false), (8, 500, false);
create table stock (id integer primary key, units integer not null);
insert into stock values (1, 1), (2, 5);
create table unsent (id integer primary key);
"""
UNCHECKED = {"fails", "nothing_ran", "no_end", "real_call", "real_write", "too_many_rows", "lasting_thread"}


class Folder:
    def __init__(self, path, url=None, warm=None):
        """With ``warm``, the check of a function is forked from it. A test of what is imported when sets it to None."""
        self.warm = warm
        self.path, self.url = path, url or f"sqlite:///{path}/shop.db"
        with self.connect() as db:
            db.executescript(TABLES) if url is None else db.execute(TABLES)

    def connect(self):
        is_lite = self.url.startswith("sqlite")
        return closing(sqlite3.connect(self.path / "shop.db") if is_lite else psycopg.connect(self.url, autocommit=True))

    def rows(self):
        with self.connect() as db:
            return [db.execute(f"select * from {name} order by 1").fetchall() for name in ("orders", "stock", "unsent")]

    def write(self, name, text, changes=()):
        text = textwrap.dedent(text)
        for old, new in dict(changes).items():
            assert old in text
            text = text.replace(old, new)
        (self.path / name).write_text(text)

    def run(self, *arguments):
        environment = {
            name: value for name, value in os.environ.items() if not name.startswith(("BOTHENDS", "DJANGO", "PYTEST"))
        }
        environment["DATABASE_URL"] = self.url
        if self.warm is not None and arguments[:2] == ("bothends", "check") and arguments[2].partition(":")[2]:
            return self.warm.run(["-m", *arguments], self.path, environment, arguments[2].split(":")[:1])
        return cold(["-m", *arguments], self.path, environment)

    def check(self, *arguments):
        """Returns the causes of the findings and of what could not be checked, after making sure that each is in its own
        place, that the exit status fits, and that the user's database is unchanged."""
        before = self.rows()
        done = self.run("bothends", "check", *arguments, "--json")
        assert (done.returncode in (0, 1, 3), done.stderr) == (True, ""), done
        (self.report,) = json.loads(done.stdout)["cases"]
        assert self.rows() == before
        found, unchecked = ([one["cause"] for one in self.report[part]] for part in ("findings", "could_not_check"))
        assert (UNCHECKED.isdisjoint(found), UNCHECKED.issuperset(unchecked)) == (True, True), self.report
        assert done.returncode == (1 if found else 3 if unchecked else 0)
        return sorted(found + unchecked)
