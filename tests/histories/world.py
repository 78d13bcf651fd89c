"""The application on its databases and its broker, with the verbs of which steps are made."""

import shlex
import time
from collections import Counter
from contextlib import closing, contextmanager
from datetime import datetime, timedelta

from bothends import ConfigError
from bothends.stores import open_store
from bothends.stores.steps import Sql
from tests.histories import application, commands, excuses, payments, trips, wiring
from tests.histories.application import CLASS_OF, KEYS, REJECTIONS, TABLES, TOPIC_OF, Release
from tests.histories.faults import Fault
from tests.histories.ledger import Event, Ledger
from tests.histories.processes import Process

_READING = {"status", "health", "list", "show", "check"}
_ROUNDING_S = 0.001
_IDLE_SETTLES, _WAITING_SETTLES_MAX = 3, 100
_START_S = 3
"""How long a process takes to start."""


def _of_plain_events(rows):
    """``trip_oracle.py`` judges the saga and its receiver, and ``payment_oracle.py`` the payments."""
    return [row for row in rows if row["consumer"] not in (*trips.CONSUMERS, *payments.CONSUMERS)]


class World:
    """``pace`` lets the product work, and ``ground`` has its servers. There is one world in a process."""

    def __init__(self, ground, clock, pace):
        self.ground, self.clock, self.pace = ground, clock, pace
        self.ledger = Ledger()
        self.release = Release()
        self.failures = {}
        self.runs = Counter()
        self.has_had_outage = self.has_had_limit = False
        self.relay = self.workers = self.backup = None
        self.paused = set()
        """First names of consumers."""
        self.transcript = []
        self.said = ""
        """The notes and errors that the latest command has printed."""
        self.counts = Counter()
        self._crashes = []
        wiring.connect(ledger=self.ledger, note=self.note, crashed=self._crashes.append)
        self.declare(self.release)
        self.run("schema", "apply")
        self.run("topics", "create")
        for service, table in (*TABLES.items(), ("stock", REJECTIONS), ("shop", trips.BOOKINGS), ("stock", payments.RECEIPTS)):
            self.sql(service, f"create table {table}")

    def note(self, line):
        self.transcript.append(line)

    # Commands

    def run(self, *arguments):
        """Returns the command's document, or None if the product refuses with a reason."""
        answer = commands.run(arguments)
        self.said = answer.said
        if _READING.isdisjoint(arguments[:2]):
            self.note(f"$ bothends {shlex.join(arguments)}")
            self.counts["commands"] += 1
        if answer.has_crashed:
            raise Fault("crash", f"`bothends {shlex.join(arguments)}`: {answer.said}")
        if answer.document is None:
            self.refused(answer.said)
        return answer.document

    def change(self, *arguments):
        return self.run(*arguments, "--yes")

    def read(self, *arguments):
        if (document := self.run(*arguments)) is None:
            raise Fault("crash", f"`bothends {shlex.join(arguments)}` gives no answer: {self.transcript[-1]}")
        return document

    def missing(self):
        found = self.read("missing", "list", "--service", "stock", "--limit", "10000")
        return found | {part: _of_plain_events(found[part]) for part in ("events", "verified")}

    def dead_letters(self, *filters):
        return _of_plain_events(self.read("dead", "list", "--service", "stock", "--limit", "10000", *filters))

    def parked(self):
        """Returns the messages that wait in a consumer's database, each with its ``consumer`` and ``id``."""
        return [
            {"consumer": key["consumer"], "id": message["id"]}
            for key in _of_plain_events(self.read("keys", "list"))
            for message in self.read("keys", "show", key["key"], "--consumer", key["consumer"], "--topic", key["topic"])[
                "waiting"
            ]
        ]

    def waiting_keys(self):
        """Returns the keys that stand in a line, for a limit or for the end of an outage."""
        if not (self.has_had_outage or self.has_had_limit):
            return []
        return [key["key"] for key in self.read("keys", "list") if key["state"] == "waiting"]

    def refused(self, reason):
        self.note(f"refused: {reason}")
        self.counts["refusals"] += 1

    # The application's own tables

    def sql(self, service, text):
        with closing(open_store(self.ground.urls[service]).connect()) as connection:
            return connection.execute(Sql(text)).rows

    def effects(self):
        return Counter(map(tuple, self.sql("stock", "select label, handler from effects")))

    def traffic(self, *, delay_s=0, failure=None, keys=KEYS):
        """Commits one event of each type."""
        with closing(open_store(self.ground.urls["shop"]).connect()) as connection:
            connection.begin()
            for type_ in TOPIC_OF:
                number = len(self.ledger.events) + 1
                label = f"{type_}-{number}"
                delay = timedelta(seconds=delay_s) if delay_s else None
                connection.execute(Sql(f"insert into orders values ('{label}')"))
                happened = CLASS_OF[type_](keys[number % len(keys)], label)
                id = self._code.shop.outbox.add(connection.driver, happened, delay=delay)
                self.ledger.events[str(id)] = Event(label, type_, time.time() + delay_s, happened.key, is_ordered=not delay)
                if failure is not None:
                    self.failures[label] = failure
            connection.commit()
        self.note(f"events {number - len(TOPIC_OF) + 1} to {number} are added")

    def settle(self, seconds=None):
        """Lets the product publish and handle what it can."""
        self.pace.run(seconds or self.ground.settle_s)
        if self.ground.lacks_a_queue(self.release.consumers):
            self.ledger.lose(self.ledger.published())
        excuses.standing(self)
        if self._crashes:
            raise Fault("crash", self._crashes[0])

    def let_lines_move(self):
        """Lets the product work for as long as keys wait and handlers run. Returns whether any key has waited. "Waiting alone
        is healthy", and with late timers a line takes one tick for each message. One that stands still gets no more time."""
        idle = 0
        for settles in range(_WAITING_SETTLES_MAX):
            if idle == _IDLE_SETTLES or not self.waiting_keys():
                return settles > 0
            before = self.runs.total()
            self.settle()
            idle = idle + 1 if self.runs.total() == before else 0
        return True

    def let_compare(self):
        """Lets the product work until it has compared all events, or has had the time to. Returns what is missing then."""
        self.settle()
        if self.is_verified(missing := self.missing()):
            return missing
        self.settle(self.ground.compare_s)
        return self.missing()

    def is_verified(self, missing, *, unless_missing=False):
        """Returns whether, by this answer of `missing list`, each consumer has verified the latest event of each topic."""
        in_order = sorted(self.ledger.published(), key=lambda event: event.published_s)
        latest_s = {event.topic: event.published_s for event in in_order}
        verified = [
            entry
            for entry in missing["verified"]
            if datetime.fromisoformat(entry["until"]).timestamp() > latest_s[entry["topic"]] - _ROUNDING_S
            or (unless_missing and entry["missing"])
        ]
        return len(verified) == sum(len(consumer.topics) for consumer in self.release.consumers)

    # Processes

    def declare(self, release):
        for consumer in release.consumers:
            self.ledger.has_had[consumer.first_name].update(consumer.handlers)
            before = self.release.consumer(consumer.first_name)
            if before and consumer.verifies and not before.verifies:
                self.ledger.inbox_on_s[consumer.first_name] = time.time()
            for handler in set(consumer.handlers).difference(before.handlers if before else ()):
                (self.ledger.moved_s if self.release.consumer_of(handler) else self.ledger.added_s)[handler] = time.time()
        self.has_had_limit |= any(consumer.is_limited for consumer in release.consumers)
        self.release, self.ledger.keeps = release, release.keeps
        self._code = application.declare(release, self.ground.urls, self.failures, self.runs, self.ledger.payments)

    def start(self, *, relay=True, workers=True, adopt=False):
        """Starts what does not run. Returns False if a relay or worker refuses to."""
        started = []
        if workers and self.workers is None:
            self.workers = self.new_process("work", adopt=adopt)
            started.append(self.workers)
        if relay and self.relay is None:
            self.relay = self.new_process("relay", adopt=adopt)
            started.append(self.relay)
        reasons = [error for process in started for error in process.errors.values() if isinstance(error, ConfigError)]
        for reason in reasons:
            self.refused(reason)
        return not reasons

    def new_process(self, role, *, member=0, adopt=False):
        self.note(f"$ bothends {role}{' --adopt' * adopt}")
        self.clock.forward(_START_S)
        services = list(TABLES) if self.release.has_saga else ["shop" if role == "relay" else "stock"]
        return Process(self.pace, role, services, member=member, adopt=adopt)

    def stop(self, *, relay=True, workers=True):
        if relay and self.relay is not None:
            self.note("the relay is stopped")
            self.relay.stop()
            self.relay = None
        if workers and self.workers is not None:
            self.note("the workers are stopped")
            self.workers.stop()
            self.workers = None
            excuses.standing(self, has_worked=True)

    @contextmanager
    def stopped(self, *, relay=True, workers=True):
        """Afterwards starts those that ran before."""
        relay, workers = relay and self.relay is not None, workers and self.workers is not None
        self.stop(relay=relay, workers=workers)
        yield
        self.start(relay=relay, workers=workers)
