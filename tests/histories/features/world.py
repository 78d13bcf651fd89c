"""Plays a plan on the product's relays, workers and commands, and keeps the ledger."""

import shlex
import sys
from collections import Counter
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from types import ModuleType

import msgspec

from bothends.brokers import open_broker
from bothends.stores import open_store
from tests.histories import commands, wiring
from tests.histories.application import MODULE
from tests.histories.features import application, site
from tests.histories.features.ledger import Ledger
from tests.histories.features.plans import TASKS, WORK
from tests.histories.processes import Process

_LINE_MAX = 500
RETENTION_S = 50
"""What topics say that they keep, in a plan with ``retention``. They delete nothing."""


class World:
    """There is one in a process."""

    def __init__(self, plan, clock, pace):
        self.plan, self.clock, self.pace = plan, clock, pace
        self.ledger = ledger = Ledger(plan)
        self.is_paused = False
        self.consumers = [WORK, TASKS] if plan.has_tasks else [WORK]
        """Those that call the provider."""
        self._processes = {}
        self._rows_read = Counter()
        wiring.connect(ledger=ledger, note=ledger.note, crashed=lambda text: ledger.fault("crash", text))
        self.code = sys.modules[MODULE] = ModuleType(MODULE)
        application.declare(self.code, plan, ledger)
        urls = {"shop": application.DATABASE}
        if plan.has_tasks:
            site.declare(self.code, plan, ledger)
            urls["site"] = site.DATABASE
        self.databases = {service: open_store(url).connect().driver for service, url in urls.items()}
        self.broker = open_broker(application.BROKER)
        self.run("schema", "apply")
        self.run("topics", "create")
        for database in self.databases.values():
            database.execute(f"create table {application.ROWS}")
        if "retention" in plan:
            for topic in self.broker.open_records()._topics.values():
                topic.about = msgspec.structs.replace(topic.about, keep_s=RETENTION_S)
        self._start("relay")
        self._start("work")
        ledger.transcript.clear()
        ledger.began_s = clock.now_s()

    def run(self, *arguments):
        """Returns a command's document, or None if it refuses."""
        return self.answer(*arguments).document

    def answer(self, *arguments):
        answer = commands.run(arguments)
        if {"health", "list", "show"}.isdisjoint(arguments[:2]):
            self.ledger.note(f"$ bothends {shlex.join(arguments)}: {answer.document or answer.said}"[:_LINE_MAX])
        if answer.has_crashed:
            self.ledger.fault("crash", f"`bothends {shlex.join(arguments)}`: {answer.said}")
        return answer

    def dead_letters(self):
        """Returns each open one with its entry, which is None for an answer to a saga."""
        letters = [
            one for service in self.databases for one in self.run("dead", "list", "--service", service, "--limit", "1000")
        ]
        return [(letter, self.ledger.by_id.get(letter["message_id"])) for letter in letters]

    def parked(self, consumer):
        """Returns the entries that wait in the consumer's database."""
        found = []
        for key in self.run("keys", "list", "--consumer", consumer, "--limit", "1000"):
            shown = self.run("keys", "show", key["key"] or key["message_id"], "--consumer", consumer, "--topic", key["topic"])
            found += [self.ledger.by_id[message["id"]] for message in shown["waiting"]]
        return found

    def unread(self, consumer):
        """Returns the entries whose records are beyond the consumer's stored position."""
        service, _, name = consumer.partition(".")
        records = []
        for lag in self.broker.lag(consumer, list(getattr(self.code, service).consumers[name].topics)):
            records += self.broker.read(lag.topic, partition=lag.partition, offset=max(lag.position, 0), max_records=1000)
        return [entry for record in records if (entry := self.ledger.entry_of(record))]

    def tick(self):
        self.pace.run(1)
        self._read_rows()

    def _read_rows(self):
        ledger = self.ledger
        for service, database in self.databases.items():
            for label, word in database.execute("select * from rows where rowid > ?", [self._rows_read[service]]).fetchall():
                self._rows_read[service] += 1
                (ledger.entries[label].effects if word == "effect" else ledger.notes[label, word]).append(ledger.now_s)
                if word != "effect":
                    ledger.note(f"{word}: {label}")

    # Processes

    def _start(self, role):
        members = range(2 if role == "work" and "two_workers" in self.plan else 1)
        self._processes[role] = [Process(self.pace, role, list(self.databases), member=member) for member in members]
        self.check_processes()

    def check_processes(self):
        for process in (one for some in self._processes.values() for one in some):
            for name, error in process.errors.items():
                self.ledger.fault("crash", f"{name} has stopped: {error!r}")

    @contextmanager
    def stopped(self, role):
        self.check_processes()
        for process in self._processes.pop(role):
            process.stop()
        self._read_rows()
        yield
        self._start(role)

    # The application's own transactions

    @contextmanager
    def transaction(self):
        database = self.databases["shop"]
        database.execute("begin")
        yield database
        database.commit()

    def send(self, message):
        """Returns the id that the product has given it."""
        delay = timedelta(seconds=message.delay_s)
        if message.kind == "task":
            task = self.code.unique_task if message.label.startswith("unique") else self.code.task
            run_after = datetime.fromtimestamp(self.clock.now_s(), UTC) + delay if delay else None
            task = task.using(priority=message.priority, run_after=run_after)
            return task.enqueue(label=message.equals or message.label, tenant=message.tenant).id
        happened = getattr(self.code, message.kind)(message.label, message.tenant, message.key, message.version)
        with self.transaction() as database:
            if message.kind == "timer":
                return str(self.code.shop.timers.set(database, happened, name=message.label, after=delay).id)
            return str(self.code.shop.outbox.add(database, happened, delay=delay or None))
