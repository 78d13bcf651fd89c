"""An application with a real relay, workers, verifiers, a purger and a dashboard, whose duties recur at short intervals."""

import asyncio
import itertools
import re
import sys
from collections import Counter
from contextlib import closing
from dataclasses import dataclass
from datetime import timedelta
from html import unescape
from importlib.resources import files
from urllib.parse import urlsplit

from starlette.testclient import TestClient

from bothends import Permanent, Retry, Service, StepFailed, TimedOut, command, event, running
from bothends.engine.worker.heartbeat import HeartbeatThread
from bothends.runtime.purger import RetentionPurger
from bothends.service.application import of
from bothends.stores import open_store, schema
from bothends.stores.operations.queries import counted
from bothends.stores.sagas import operations
from bothends.stores.steps import run
from bothends.web.access import DashboardAuthenticator, User
from bothends.web.backend import DashboardBackend
from bothends.web.dashboard import Dashboard
from bothends.web.routes import ROUTES
from tests.features.lost_events.ends import QUICK
from tests.waiting import HANG_S, until

COUNTED = 100
"""Stands for each limit at which a count stops, so that tables of moderate size are far beyond it."""
_LIMITS = ("COUNT_MAX", "SCAN_MAX", "_RECENT_MAX")
_OPERATORS = tuple(
    f"bothends.{package}"
    for package in (
        *("admin", "engine.repairs", "features", "stores.operations", "stores.schema"),
        *("stores.erasure", "stores.lost_events.missing_events", "stores.requests", "stores.sagas", "stores.timers"),
    )
)
"""The packages whose modules have these limits."""
_SHORT = QUICK | {
    "features.lost_events.manifest_writer.EVERY_S": 0.2,
    "base.codecs.manifests.HEARTBEAT_S": 1.0,
    "features.lost_events.verifier.ROUND_S": 0.5,
    "features.lost_events.verifier.REPORTED_S": 100 * HANG_S,
    "engine.worker.maintenance._REPORT_S": 0.2,
    "engine.worker.maintenance_thread._APPLICATIONS_S": 0.2,
    "features.lost_events.verifier._CHECKED_S": 0.2,
    "features.lost_events.inbox_comparison._MANIFESTS_MAX": 5,
    "stores.lost_events.received_manifests._ROWS_MAX": COUNTED,
    "admin.purge._BATCH_FIRST": 5,
    "admin.metrics._JOBS_MAX": 5,
    "engine.worker.in_flight._LEASES_MAX": 4,
    "features.sagas.deadlines.ROUND_S": 0.1,
    "web.backend.QUERY_S": HANG_S,
    "admin.metrics.WAIT_S": HANG_S,
}
"""Short intervals, and batches that are as small beside the tables as the real ones are beside millions of rows."""
_SETTINGS = {"PARTITIONS": "2", "CREATE_TOPICS": "true", "PURGE_INTERVAL_S": "1", "PURGE_GRACE_S": "0", "POLL_IDLE_S": "0.05"}
_TEMPLATES = files("bothends.web") / "templates"
_LIVE = {
    route.path
    for route in ROUTES
    if route.template and "{" not in route.path
    if re.search(r"\blive = .*, true %}", (_TEMPLATES / f"{route.template}.html").read_text())
}
"""The pages that renew themselves."""
_SELECTIONS = ("open", "stuck", "all")
_TOKEN = "anna-0123456789abcdef"


@event("order.placed", key="key", topic="orders")
@dataclass(frozen=True)
class Placed:
    key: str
    fate: str = ""


@event("order.changed", key="key", topic="orders", sequence="version")
@dataclass(frozen=True)
class Changed:
    key: str
    version: int


@command("order.price", receiver="shop")
@dataclass(frozen=True)
class Price:
    key: str


@event("trip.wanted", key="key", topic="trips")
@dataclass(frozen=True)
class Wanted:
    key: str


@command("trip.book", key="key", receiver="shop")
@dataclass(frozen=True)
class Book:
    key: str


@event("trip.booked")
@dataclass(frozen=True)
class Booked: ...


@dataclass
class Trip: ...


def _add_saga(service):
    """Each instance gets an answer, and then waits in vain for an event."""
    trips = service.saga("trips", state=Trip, key="key", inbox_keep=timedelta(days=60))
    trips.step(Book, done=Booked)
    trips.starts(Wanted)(lambda wanted, s: s.send(Book(s.key), undo=None))
    trips.on(Booked)(lambda booked, s: s.expect(Wanted, within=timedelta(seconds=0.01)))
    trips.on(Wanted, StepFailed, TimedOut)(lambda cause, s: s.abort())


class Shop:
    """The consumers ``full`` and ``empty`` get the same events. The rows that fill the tables belong to the first."""

    def __init__(self, monkeypatch, database, broker):
        monkeypatch.setattr("bothends.features.lost_events.missing_events._RECENT_MAX", COUNTED)
        for name, value in _SHORT.items():
            monkeypatch.setattr(f"bothends.{name}", value)
        for module in [module for name, module in sys.modules.items() if name.startswith(_OPERATORS)]:
            for name in vars(module).keys() & _LIMITS:
                monkeypatch.setattr(module, name, COUNTED)
        monkeypatch.setitem(counted.__kwdefaults__, "cap", COUNTED)
        for name, value in _SETTINGS.items():
            monkeypatch.setenv(f"BOTHENDS_{name}", value)
        self._urls, self._lives, self._runs, self._purged = (database, broker), itertools.count(), Counter(), set()
        purge, begin = RetentionPurger._once, HeartbeatThread.__init__
        monkeypatch.setattr(
            HeartbeatThread, "__init__", lambda one, *given: (begin(one, *given), setattr(one, "_every_s", 0.05))[0]
        )
        monkeypatch.setattr(RetentionPurger, "_once", lambda purger, stop: (purge(purger, stop), self._purged.add(purger)))
        self.store = open_store(database)
        schema.apply(self.store)

    def service(self, **options):
        database, broker = self._urls
        service = Service(
            "shop", database=database, broker=broker, outbox_keep=timedelta(days=7), replies="shop.replies", **options
        )
        for name in ("full", "empty"):
            consumer = service.consumer(name, concurrency=1, retry=Retry(first_s=0.01), inbox_keep=timedelta(days=60))
            consumer.handle(Placed, effects=True)(self._placed(name))
            consumer.handle(Changed)(lambda change, ctx: None)
        prices = service.consumer("prices", concurrency=1)
        prices.handle(Price)(lambda price, ctx: ctx.reply(Placed(price.key)))
        prices.handle(Book)(lambda book, ctx: ctx.reply(Booked()))
        _add_saga(service)
        service.job("job", every=timedelta(seconds=1))(lambda run, ctx: self._runs.update(["job"]))
        return service

    def _placed(self, consumer):
        def placed(order, ctx):
            self._runs[consumer, order] += 1
            ctx.once("charge", lambda key: 1, result=int, if_unknown="repeat")
            if order.fate == "dies":
                raise Permanent("no such article")
            if order.fate == "fails once" and self._runs[consumer, order] == 1:
                raise TimeoutError("the warehouse does not answer")
            ctx.begin()

        return placed

    def sql(self, text, **params):
        with closing(self.store.connect()) as connection:
            return connection.execute(self.store.admin.sql(text, **params)).rows

    def live(self, **options):
        """Starts everything, lets events meet each fate, looks at the dashboard, and stops after a purge."""

        async def live():
            async with running(service):
                await asyncio.to_thread(self._work, service)

        service = self.service(**options)
        self._purged.clear()
        self.sql("update {s}.consumers set processed = 0")  # so no start asks for positions, which is not a recurring duty
        asyncio.run(live())
        self._look(service)

    def _work(self, service):
        life, jobs = f"life{next(self._lives)}", self._runs["job"]
        with closing(self.store.connect()) as connection:

            def holds(condition, **params):
                return connection.execute(self.store.admin.sql(f"select {condition}", **params)).rows[0][0]

            connection.begin()
            for fate in ("dies", "fails once", ""):
                service.outbox.add(connection.driver, Placed(life, fate), id=f"{life} {fate}.")
            for version in (2, 1):
                service.outbox.add(connection.driver, Changed(f"{life} entity", version), id=f"{life} {version}")
            service.outbox.add(connection.driver, Placed(f"{life} later"), delay=timedelta(seconds=0.3), id=f"{life} later")
            service.timers.set(connection.driver, Placed(f"{life} timer"), name=life, after=timedelta(seconds=0.1))
            service.outbox.add(connection.driver, Wanted(life))
            connection.commit()
            assert service.ask(Price(life), reply=Placed, timeout_s=HANG_S) == Placed(life)
            last = {
                (name, what) for name in ("full", "empty") for what in map(Placed, (life, f"{life} later", f"{life} timer"))
            }
            until(lambda: last <= self._runs.keys(), said=lambda: self._runs)
            listed = holds("coalesce((select listed from {s}.kept_topics where topic = 'orders'), 0)")
            heard = "(select count(distinct consumer) from {s}.sources where topic = 'orders' and number > :listed) = 2"
            until(lambda: holds(heard, listed=listed))
            self._list_and_erase_instance(connection, holds("id from {s}.consumers where name = 'shop.trips'"), life.encode())
        until(lambda: self._purged and self._runs["job"] > jobs)

    def _list_and_erase_instance(self, connection, saga, key):
        """Sends the statements of `sagas list` and those that `erase` has for sagas. Its others read whole tables."""
        admin = self.store.admin
        until(lambda: (row := run(operations.find(admin, saga, key), connection)) and row.record.instance.is_closed)
        for selection in _SELECTIONS:
            run(operations.page(admin, saga, selection, "", COUNTED), connection)
        run(operations.find_open(admin, ["s1", "c1"]), connection)
        run(operations.delete(admin, saga, key), connection)

    def _look(self, service):
        """Asks for health and metrics, and follows the links of the pages that renew themselves."""
        with closing(DashboardBackend(lambda: of(service))) as backend:
            client = TestClient(
                Dashboard(backend, DashboardAuthenticator({_TOKEN: User("anna")})),
                headers={"authorization": f"Bearer {_TOKEN}"},
            )
            links, seen = ["/", "/api/health", "/metrics", *(f"/sagas?show={one}" for one in _SELECTIONS)], set()
            for link in links:
                answer = client.get(link)
                assert answer.status_code in ((200, 503) if link == "/api/health" else (200,)), (link, answer.text)
                for found in map(unescape, re.findall(r'<a [^>]*href="(/[^"]*)"', answer.text)):
                    path = urlsplit(found).path
                    if path in _LIVE and (kind := (path, *re.findall(r"shop\.\w+", found))) not in seen:
                        seen.add(kind)
                        links.append(found)
        assert {kind[0] for kind in seen} == _LIVE
