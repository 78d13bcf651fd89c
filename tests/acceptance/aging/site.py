"""Runs ``shop.py`` with real processes on a PostgreSQL whose clock the test moves."""

import shutil
from contextlib import closing, contextmanager
from pathlib import Path

import psycopg

from bothends.brokers import open_broker
from bothends.engine.repairs.topic_records import pages
from bothends.stores import open_store
from tests.acceptance.aged import DAY_S, AgedServer
from tests.acceptance.aging import shop
from tests.programs.processes import running
from tests.waiting import HANG_S, until


class Site:
    """``release`` is the code that runs; None is today's."""

    def __init__(self, folder, servers, *, on_postgresql):
        self.folder, self.servers, self._on_postgresql = folder, servers, on_postgresql
        self.server, self.database, self.release = AgedServer(15, servers, "first"), "shop", None
        self.server.up()
        self.server.create(self.database)
        shutil.copy(Path(shop.__file__), folder)

    @property
    def url(self):
        return self.server.url_of(self.database)

    @property
    def broker(self):
        return self.url if self._on_postgresql else f"embedded:///{self.folder}/events.db"

    def _variables(self):
        code = {"PYTHONPATH": str(self.release.tree() / "src")} if self.release else {}
        return code | {"BOTHENDS_APP": "shop", "BOTHENDS_DATABASE_URL": self.url, "BOTHENDS_BROKER_URL": self.broker}

    def python(self, *arguments):
        with running(self.folder, *arguments, **self._variables()) as one:
            assert one.process.wait(HANG_S) == 0, one.said()
            return one.said()

    def command(self, *arguments):
        return self.python("-m", "bothends", *arguments)

    def install(self):
        self.command("schema", "apply")
        self.command("topics", "create")
        self.python("shop.py")

    def deploy_today(self):
        """Goes from an earlier release to today's code."""
        if self.release:
            self.release = None
            self.command("schema", "apply")

    def rewrite(self, old, new):
        """Changes the program for the processes that start afterwards."""
        text = (self.folder / "shop.py").read_text()
        assert old in text
        (self.folder / "shop.py").write_text(text.replace(old, new))

    def sql(self, text):
        with psycopg.connect(self.url, autocommit=True) as connection:
            cursor = connection.execute(text)
            return [row[0] for row in cursor] if cursor.description else None

    def place(self, *names, **options):
        with psycopg.connect(self.url) as connection:
            for name in names:
                shop.place(connection, name, **options)

    @contextmanager
    def at_work(self, command="run"):
        with running(self.folder, "-m", "bothends", command, "--adopt", **self._variables()) as one:
            self._running = one
            yield one
            assert one.stop() == 0, one.said()

    def until(self, what):
        until(lambda: self._running.process.poll() is not None or what(), said=self._running.said)
        assert self._running.process.poll() is None, self._running.said()

    def work_until(self, name):
        """All orders have one key, so those before this one are settled too."""
        with self.at_work():
            self.until(lambda: name in self.effects())

    def age(self, days):
        self.server.age(days * DAY_S)

    def effects(self):
        return self.sql("select id from effects order by n")

    def dead(self):
        return self.sql("select message_id || ' ' || reason from bothends.dead_letters order by id")

    def published(self):
        """Returns the ids of the records that the topic still has."""
        with closing(open_broker(self.broker)) as broker:
            return [
                dict(record.headers)["ce_id"].decode()
                for end in broker.grouped(open_store(self.url)).lag("shop.books", ["shop.orders"])
                for page in pages(broker, end.topic, end.partition, end.low, end.high)
                for record in page
            ]

    def dumped(self):
        """Returns the whole database as text."""
        return self.server.dump(self.database, "text", "-Fp").read_text()

    def burn_transaction_ids(self, count):
        self.sql(f"do $$ begin for n in 1..{count} loop perform pg_current_xact_id(); commit; end loop; end $$")
