"""Runs ``shop.py`` with a release ("old") and with today's code ("new"), and looks at what they do."""

import json
import shutil
import sqlite3
import tempfile
import time
from collections import Counter
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import psutil

from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.stores import open_store
from bothends.testing.conformance.members import publish
from tests.programs.processes import running
from tests.waiting import HANG_S, until, until_none_left

CONSUMERS = ("charge", "ledger")
"""Each reads the topic of its name, and writes the table of its name."""


class Line(NamedTuple):
    """A line of the journal, or a row of the table ``what``."""

    what: str
    account: int
    number: int
    code: str
    value: str

    @property
    def order(self):
        return self.account, self.number


@contextmanager
def deployed(release, folder, name, database, broker, source):
    """Yields a deployment in which nothing runs yet. Ends its processes, and deletes its topics."""
    with ExitStack() as stack:
        deployment = Deployment(stack, release, folder, name, database, broker, source)
        yield deployment
        if not broker.startswith("kafka"):  # which forgets them by itself
            deployment.forget_groups()


class Deployment:
    def __init__(self, stack, release, folder, name, database, broker, source):
        self._stack, self._release, self._folder, self._source = stack, release, folder, source
        self._names = [f"{name}.{consumer}" for consumer in CONSUMERS]
        """Of the topics, and of their groups."""
        self._on_sqlite = database.startswith("sqlite")
        self._runs = {"old": [], "new": []}
        """Every ``bothends run`` so far."""
        self._live = {"old": [], "new": []}
        self._producers = {}
        self._variables = {
            "SHOP_NAME": name,
            "SHOP_OLD_TREE": str(release.tree()),
            "BOTHENDS_APP": "shop",
            "BOTHENDS_DATABASE_URL": database,
            "BOTHENDS_BROKER_URL": broker,
            "BOTHENDS_RELAY_SOURCE": source,
            "BOTHENDS_PARTITIONS": "4",
            "BOTHENDS_LOG_FORMAT": "json",
            "BOTHENDS_LOG_COUNTS_S": "0.2",
            "BOTHENDS_RUNTIME_DIR": stack.enter_context(tempfile.TemporaryDirectory()),
            "PYTHONDONTWRITEBYTECODE": "",
        }
        shutil.copy(Path(__file__).with_name("shop.py"), folder)
        (folder / "journal").touch()
        self._db = stack.enter_context(closing(self._connect(database)))
        self._db.execute("create table accounts (account int primary key, orders int)")
        for table in ("orders", *CONSUMERS):
            self._db.execute(
                f"create table {table} (seq {'integer' if self._on_sqlite else 'serial'} primary key, "
                "account int, number int, code text, value text)"
            )
        self._broker = stack.enter_context(closing(open_broker(broker))).grouped(open_store(database))
        for topic in self._names:
            stack.callback(self._broker.delete_topic, topic)

    def _connect(self, url):
        if self._on_sqlite:
            return sqlite3.connect(url.removeprefix("sqlite:///"), timeout=HANG_S, isolation_level=None)
        import psycopg

        return psycopg.connect(url, autocommit=True)

    # Processes

    def _python(self, code, *arguments):
        path = {"PYTHONPATH": self._release.environment()["PYTHONPATH"]} if code == "old" else {}
        return running(self._folder, *arguments, **self._variables, **path)

    def command(self, code, *arguments):
        with self._python(code, "-m", "bothends", *arguments) as command:
            assert command.process.wait(HANG_S) == 0, command.said()

    def start(self, code, runs):
        """Starts a producer, and ``runs`` times a relay with a worker."""
        self._producers[code] = self._stack.enter_context(self._python(code, "shop.py"))
        self._live[code] = [self._stack.enter_context(self._python(code, "-m", "bothends", "run")) for _ in range(runs)]
        self._runs[code] += self._live[code]
        for run in self._live[code]:
            run.line_with('"running"')

    def kill(self, code):
        """Sends SIGKILL to the producer, relays, workers and supervisors of that code."""
        for one in (self._producers.pop(code), *self._live[code]):
            children = psutil.Process(one.process.pid).children()
            one.process.kill()
            for child in children:
                with suppress(psutil.NoSuchProcess):  # on Linux it dies with its supervisor
                    child.kill()
            one.process.wait(HANG_S)
        self._live[code] = []

    def stop_producer(self, code):
        self._producers.pop(code).stop()

    def stop(self, code):
        for run in self._live[code]:
            assert run.stop() == 0, run.said()
        self._live[code] = []

    @contextmanager
    def stopping(self, code):
        """Sends SIGTERM before the block, and waits for the ends after it."""
        runs, self._live[code] = self._live[code], []
        for run in runs:
            run.process.terminate()
            run.line_with('"stopping"')
        yield
        for run in runs:
            assert run.process.wait(HANG_S) == 0, run.said()

    def slow_down(self, code):
        (self._folder / f"slow-{code}").touch()

    def speed_up(self, code):
        (self._folder / f"slow-{code}").unlink()

    def forget_groups(self):
        for name in self._names:
            self._broker.forget(name)

    def jam(self, code):
        (self._folder / f"jam-{code}").touch()

    def unjam(self, code):
        (self._folder / f"jam-{code}").unlink()

    # What has happened

    def rows(self, table):
        return [Line(table, *row) for row in self._db.execute(f"select account, number, code, value from {table} order by seq")]

    def ours(self, columns, table):
        """Selects from a table of bothends."""
        return self._db.execute(f"select {columns} from bothends{'_' if self._on_sqlite else '.'}{table}").fetchall()

    def columns(self):
        """Returns the table, name and type of every column."""
        return set(
            self._db.execute(
                "select t.name, c.name, c.type from sqlite_schema t, pragma_table_info(t.name) c"
                if self._on_sqlite
                else "select table_name, column_name, data_type from information_schema.columns where table_schema = 'bothends'"
            )
        )

    def journal(self, what, code=None):
        lines = (Line(*json.loads(line)) for line in (self._folder / "journal").read_text().split("\n")[:-1])
        return [line for line in lines if line.what == what and code in (None, line.code)]

    def _logged(self, code):
        return [json.loads(line) for run in self._runs[code] for line in run.said().split("\n")[:-1] if line.startswith("{")]

    def _work(self, codes):
        """Counts what each role of each code has done. Only one relay reads PostgreSQL's log, so there they count as one."""
        work = Counter()
        for code in codes:
            for table in ("orders", *CONSUMERS):
                work[table, code] = sum(row.code == code for row in self.rows(table))
            work["published", code if self._source == "poll" else "any"] += sum(
                line.get("published", 0) for line in self._logged(code) if line["event"] == "counts"
            )
        return work

    # Waiting

    def until(self, what, missing=str):
        """Fails at once if a process ends or breaks, or if a message is given up without need."""

        def said():
            last = {(code, line["event"]): line for code in self._runs for line in self._logged(code)}
            return "\n".join([missing(), *(f"{code}: {line}" for (code, _), line in last.items())])

        def check():
            for one in (*self._producers.values(), *self._live["old"], *self._live["new"]):
                assert one.process.poll() is None, one.said()[-4000:]
            broke = [line for code in self._runs for line in self._logged(code) if line["event"] == "broke"]
            assert not broke, broke[0]
            dead = self.ours("reason, error", "dead_letters where reason <> 'declined'")
            assert not dead, dead[0]
            time.sleep(0.1)

        return until(what, said=said, meanwhile=check)

    def until_none_left(self, left):
        until_none_left(left, wait=self.until)

    def see_work(self, *codes):
        """Waits until the producer, the relays and both consumers of each code have done more, and then more again. So their
        work overlaps, and a count that was logged late proves nothing."""
        for _ in range(2):
            self._see_more_than(self._work(codes), codes)

    def _see_more_than(self, before, codes):
        def idle():
            return [role for role, count in self._work(codes).items() if count <= before[role]]

        self.until(lambda: not idle(), lambda: f"idle: {idle()}")

    def deliver_again(self):
        """Publishes a copy of every event so far, and waits until the consumers' positions have passed them."""
        for name in self._names:
            records = {}
            for lag in self._broker.lag(name, [name]):
                offset = lag.low
                while offset < lag.high:
                    read = self._broker.read(name, partition=lag.partition, offset=offset, max_records=500)
                    records |= {record.value: record for record in read}
                    offset = read[-1].origin.offset + 1
            publish(self._broker, [Outgoing(name, one.key, one.value, list(one.headers)) for one in records.values()])
        self.see_all_read()

    def see_all_read(self):
        def lags():
            return [lag for name in self._names for lag in self._broker.lag(name, [name])]

        ends = {(lag.topic, lag.partition): lag.high for lag in lags()}
        self.until_none_left(lambda: sum(max(ends[lag.topic, lag.partition] - lag.position, 0) for lag in lags()))
