"""Each way of being stuck turns ``health`` red and names its cause, on each broker, and ``health`` is green again afterwards.

All limits are the true ones. Each way lets its documented time pass, and ``health`` must be red at the next look. Without a
server, workers run on simulated time. With one, the clock by which they judge themselves stands still unless the test moves it,
and the stored times are moved back by as much.
"""

import sqlite3
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pika
import pytest
from pika.adapters.thread_safe_connection import Connection

from bothends import ConfigError, Service
from bothends.admin import metrics, status
from bothends.admin.console import AdminSession
from bothends.admin.health import findings, of_consumer, of_outbox
from bothends.admin.lag import BrokerReading, _add_lag
from bothends.brokers import open_broker
from bothends.engine.relay import Relay
from bothends.engine.relay.settings import RelaySettings
from bothends.engine.worker import Worker
from bothends.engine.worker.in_flight import InFlightTracker
from bothends.engine.worker.maintenance import ConsumerMaintenance
from bothends.engine.worker.stall_detector import StallDetector
from bothends.errors import Blame, PublishError
from bothends.explorer.world.clock import install_sqlite_clock
from bothends.features.wiring import status_hooks
from bothends.message import RecordPosition
from bothends.service.application import of
from bothends.stores import troubles
from bothends.stores.fetched_ages import MessageAge
from bothends.stores.troubles import HealthProblem
from bothends.testing.clock import earlier
from tests.admin.shelf import Shelf
from tests.engine.worker.conftest import TOPIC, Desk, prepared
from tests.engine.worker.simulated import Stage, staged
from tests.engine.worker.working import Run, join, publish
from tests.waiting import HANG_S, until
from tests.wired import relay_hooks

SERVERS = {"kafka": "kafka", "rabbitmq": "amqp", "queue": "amqp", "redis": "redis"}
TIMEOUT_S, EVERY_S = 1.0, 2
PRIVATE = "ada@example.org"


class Site:
    """One consumer, at most one worker, and an operator's console."""

    def __init__(self, desk: Desk, broker: Any, topic: str, console: AdminSession) -> None:
        self.desk, self.broker, self.topic, self.console = desk, broker, topic, console
        self.run: Run | None = None
        self.sent = self.reports = 0
        self.passed_s = 0.0

    def lets_pass(self, seconds: float) -> None:
        """Returns when a running worker has judged itself after so many seconds, of which one is left for its round."""
        if Stage.current is not None:
            time.sleep(seconds)
            return
        self.passed_s += seconds - 1
        self.desk.run(earlier(self.desk.store, "inbox", ["changed_at"], seconds))
        self.desk.connection.execute(
            self.desk.store.admin.change(
                "update {s}.meta set value = cast(cast(value as float) - :by as text) where name like :start or name like :got",
                by=seconds,
                start="start:%",
                got="received:%",
            )
        )
        if self.run is None:
            self.desk.run(earlier(self.desk.store, "consumers", ["seen_at"], seconds))
        else:
            self.reported()

    def reported(self) -> None:
        before = self.reports
        until(lambda: self.reports >= before + 2)

    def start(self) -> None:
        self.run = Run(self.desk, self.broker)

    def stop(self) -> None:
        run, self.run = self.run, None
        if run is not None and not run.failed():
            run.stop()

    def create(self) -> None:
        self.broker.create_topic(self.topic, 1)

    def delete(self) -> None:
        self.broker.delete_topic(self.topic)

    def send(self) -> None:
        self.sent += 1
        publish(self.broker, self.desk, [(f"m{self.sent}", "o1")], self.topic)

    def works(self) -> None:
        self.send()
        until(lambda: f"m{self.sent}" in self.desk.effects())

    def is_fetched(self) -> bool:
        with self.run.worker.in_flight_lock as in_flight:
            return in_flight.has_records() and not in_flight.unsettled_work()

    def numbers(self) -> dict[str, Any]:
        return status.read(self.console, None, status_hooks())

    def health(self) -> dict[str, str]:
        return {one.kind: one.what for one in findings(self.numbers(), status_hooks())}


class QueueSite(Site):
    @contextmanager
    def channel(self) -> Iterator[Any]:
        with Connection(pika.URLParameters(self.broker.url)) as connection:
            yield connection.channel()

    def create(self) -> None:
        with self.channel() as channel:
            channel.queue_declare(self.topic.removeprefix("queue:"), durable=True)

    def delete(self) -> None:
        with self.channel() as channel:
            channel.queue_delete(self.topic.removeprefix("queue:"))

    def send(self) -> None:
        self.sent += 1
        with self.channel() as channel:
            channel.basic_publish(
                "",
                self.topic.removeprefix("queue:"),
                b'{"order":"o1"}',
                pika.BasicProperties(message_id=f"m{self.sent}", type="order.placed"),
            )
            channel.queue_declare(self.topic.removeprefix("queue:"), passive=True)  # is answered after the message is taken


@contextmanager
def position_is_lost(site: Site) -> Iterator[None]:
    site.stop()
    site.broker.set_position(site.desk.consumer.name, RecordPosition(site.topic, 0, 100))
    site.start()
    until(site.run.failed)
    yield
    site.broker.set_position(site.desk.consumer.name, RecordPosition(site.topic, 0, 0))
    site.start()


@contextmanager
def topic_is_deleted(site: Site) -> Iterator[None]:
    site.stop()
    site.send()
    site.delete()
    site.start()
    yield
    assert site.numbers()["consumers"][0]["lag"] is None
    site.create()


@contextmanager
def worker_breaks(site: Site) -> Iterator[None]:
    def fail(*_: object) -> None:
        raise ValueError(PRIVATE)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Worker, "_queue_records", fail)
        site.send()
        until(site.run.failed)
        yield
    site.start()


@contextmanager
def nothing_finishes(site: Site) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(InFlightTracker, "hand_out", lambda *_: None)
        site.send()
        until(site.is_fetched)
        site.reported()
        site.lets_pass(65 + site.desk.consumer.timeout_s)
        yield
    site.send()  # wakes the handler threads


@contextmanager
def worker_is_denied(site: Site) -> Iterator[None]:
    tries = []

    def deny(*_: object) -> None:
        tries.append(1)
        raise PublishError("access is denied", blame=Blame.BROKER, reason="denied")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(type(site.run.worker._subscription), "poll", deny)
        _fails_for(site, 20, tries)
        yield


@contextmanager
def retries_are_refused(site: Site) -> Iterator[None]:
    tries = []

    def refuse(*_: object, **__: object) -> None:
        tries.append(1)
        raise sqlite3.DatabaseError(PRIVATE)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(type(site.desk.store.inbox), "lease_due", refuse)
        site.run.worker._shared.wake_maintenance()  # as when a message is parked: an idle worker leases nothing
        _fails_for(site, 20, tries)
        yield


def _fails_for(site: Site, seconds: float, tries: list[int]) -> None:
    """Lets the time pass from the first failure on. A second try shows that the one before it is recorded. The clock
    never leaps by ``SILENT_S``: another user of the server that succeeds just then would end the outage."""
    until(lambda: len(tries) >= (1 if Stage.current else 2))
    if Stage.current is not None:
        site.lets_pass(seconds)
        return
    for _ in range(2):
        site.lets_pass((seconds + 1) / 2)
        tries.clear()
        until(lambda: len(tries) >= 2)
    site.reported()


@contextmanager
def worker_is_gone(site: Site) -> Iterator[None]:
    site.stop()
    site.send()
    site.lets_pass(31)
    yield
    site.start()


@contextmanager
def killed_outside_a_handler(site: Site) -> Iterator[None]:
    """Each worker fetches the message, and ends without a trace before it has begun with it."""
    site.stop()
    site.send()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(InFlightTracker, "hand_out", lambda *_: None)
        patch.setattr(StallDetector, "clear_at_stop", lambda _: iter(()))
        for last in (False, False, True):
            site.start()
            until(site.is_fetched)
            site.reported()
            if not last:
                site.stop()
            site.lets_pass((65 + site.desk.consumer.timeout_s) / 3)
        yield
    site.send()  # wakes the handler threads


@contextmanager
def process_keeps_dying(site: Site) -> Iterator[None]:
    inbox, number = site.desk.store.inbox, site.run.worker._shared.config.number
    marker = site.desk.run(inbox.mark_start(number, "dead", '[["orders", "poison"]]', alone=True, crashes=1))
    yield
    site.desk.run(inbox.void("dead", [marker]))


WAYS = [  # the way, the kind of its finding, and a part of its text
    (position_is_lost, "position_lost", "the stored position 100 is beyond"),
    (topic_is_deleted, "topic_unavailable", "is missing"),
    (worker_breaks, "worker_stopped", "a worker has stopped: ValueError"),
    (nothing_finishes, "stalled", "a worker is alive"),
    (worker_is_denied, "worker_cut_off", "access is denied"),
    (retries_are_refused, "worker_cut_off", "DatabaseError"),
    (worker_is_gone, "no_worker", "no worker has been alive"),
    (killed_outside_a_handler, "stalled", "workers have started 3 times"),
    (process_keeps_dying, "crashing", "crashed repeatedly"),
]
ROWS = [
    pytest.param(
        name,
        *way,
        id=f"{'server-' * (name in SERVERS)}{name}-{way[0].__name__}",
        marks=[pytest.mark.needs("postgresql", SERVERS[name])] if name in SERVERS else [],
    )
    for name in ("memory", "embedded", *SERVERS)
    for way in WAYS
    if (name, way[0]) != ("queue", position_is_lost)
]


@pytest.fixture
def broker(request: pytest.FixtureRequest, name: str, tmp_path: Path) -> Iterator[Any]:
    url = {"memory": f"memory://{uuid.uuid4().hex}", "embedded": f"embedded:///{tmp_path}/events.db"}.get(name)
    with closing(open_broker(url or request.getfixturevalue(f"{SERVERS[name]}_url"))) as opened:
        yield opened


@pytest.fixture
def site(
    request: pytest.FixtureRequest,
    name: str,
    broker: Any,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> Iterator[Site]:
    monkeypatch.setattr("bothends.admin.console._PING_S", HANG_S)
    monkeypatch.setattr("bothends.admin.console.limited", lambda steps, *_: steps)  # its thread knows no simulated time
    url, topic = f"sqlite:///{tmp_path}/shop.db", TOPIC
    if name in SERVERS:
        url, topic = request.getfixturevalue("pg_database"), f"{request.getfixturevalue('topic_prefix')}orders"
    with nullcontext() if name in SERVERS else staged(), closing(Desk(prepared(url))) as desk:
        desk.service = Service(desk.service.name, database=url, broker=broker.url)
        topic, options = (f"queue:{topic}", {"ordered": False}) if name == "queue" else (topic, {})
        timeout_s = HANG_S if name in SERVERS else TIMEOUT_S
        desk.declare(lambda event, ctx: desk.note(ctx), topic=topic, timeout_s=timeout_s, **options)
        with closing(AdminSession(of(desk.service))) as console:
            if Stage.current is not None:
                install_sqlite_clock(console.database(desk.service).connection.driver, Stage.current.clock)
            found = (QueueSite if name == "queue" else Site)(desk, broker.grouped(desk.store), topic, console)
            _watch(found, monkeypatch)
            found.create()
            try:
                yield found
            finally:
                found.stop()
                found.delete()
                found.broker.forget(desk.consumer.name)


def _watch(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """Counts the rounds in which workers may report, and gives them the site's clock unless time is simulated."""
    do_round = ConsumerMaintenance.do_round

    def counted(maintenance: ConsumerMaintenance, connection: Any) -> None:
        do_round(maintenance, connection)
        site.reports += 1

    monkeypatch.setattr(ConsumerMaintenance, "do_round", counted)
    if Stage.current is None:
        clock = SimpleNamespace(monotonic=lambda: site.passed_s, time=lambda: time.time() + site.passed_s)
        for module in ("engine.worker.stall_detector", "telemetry.outages", "admin.lag", "admin.outbox_numbers"):
            monkeypatch.setattr(f"bothends.{module}.time", clock)
        monkeypatch.setattr("bothends.telemetry.outages._outages", {})
        for name in ("maintenance._IDLE_S", "maintenance._OUTAGE_S", "worker._START_AGAIN_S"):
            monkeypatch.setattr(f"bothends.engine.worker.{name}", 0.05)
        monkeypatch.setattr("bothends.engine.worker.maintenance._REPORT_S", 0.0)


def _turns_green(site: Site, but: set[str]) -> None:
    until(lambda: set(site.health()) <= but, said=site.health, meanwhile=lambda: site.lets_pass(3))


@pytest.mark.slow
@pytest.mark.parametrize(("name", "way", "kind", "cause"), ROWS)
def test_health_turns_red_names_the_cause_and_turns_green_again(site: Site, way: Any, kind: str, cause: str) -> None:
    site.start()
    site.works()
    _turns_green(site, but=set())
    with way(site):
        numbers = site.numbers()
        assert cause in {one.kind: one.what for one in findings(numbers, status_hooks())}.get(kind, ""), findings(
            numbers, status_hooks()
        )
        assert PRIVATE not in str(numbers)
        gauges, name = metrics.gauges(site.console, numbers, status_hooks()), site.desk.consumer.name
        assert gauges["consumer_alive", name] == [0] if kind == "no_worker" else gauges["consumer_troubles", name] >= [1]
    site.works()
    _turns_green(site, but={"topic_lost"} if way is topic_is_deleted else set())  # that stays for seven days


@pytest.mark.parametrize("name", ["memory"])
def test_a_first_start_on_an_old_backlog_gets_its_time(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    site.send()
    site.lets_pass(3_600)
    monkeypatch.setattr(InFlightTracker, "hand_out", lambda *_: None)
    site.start()
    site.lets_pass(5)
    assert site.health() == {}


@pytest.mark.slow
@pytest.mark.parametrize("name", [pytest.param("queue", id="server-queue", marks=pytest.mark.needs("postgresql", "amqp"))])
def test_restarts_on_an_empty_queue_are_no_trouble(site: Site) -> None:
    for _ in range(3):
        site.stop()
        site.start()
        until(lambda: not site.numbers()["consumers"][0]["start_ages_s"], meanwhile=lambda: site.lets_pass(30))
    assert site.health() == {}


@contextmanager
def runs_never_begin(site: Site) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(InFlightTracker, "hand_out", lambda *_: None)
        site.lets_pass(2 * EVERY_S + 62)
        yield
        site.stop()
    site.start()


@contextmanager
def runs_are_not_planned(site: Site) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("bothends.features.jobs.planning.plan", lambda *_, **__: 1 / 0)
        site.lets_pass(20)
        yield


@contextmanager
def nobody_runs_the_job(site: Site) -> Iterator[None]:
    site.stop()
    site.lets_pass(31)
    yield
    site.start()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["memory"])
@pytest.mark.parametrize(
    ("way", "kind", "cause"),
    [
        (runs_never_begin, "job_late", "has not finished"),
        (runs_are_not_planned, "worker_cut_off", "ZeroDivisionError"),
        (nobody_runs_the_job, "no_worker", "no worker runs this job"),
    ],
)
def test_a_stuck_job_turns_health_red_and_green_again(site: Site, way: Any, kind: str, cause: str) -> None:
    runs, service = [], site.desk.service
    service.consumers.clear()
    service.job("tick", every=timedelta(seconds=EVERY_S), timeout_s=TIMEOUT_S)(lambda run, ctx: runs.append(run))
    [site.desk.consumer] = service.consumers.values()
    site.start()
    until(lambda: runs)
    assert site.health() == {}
    with way(site):
        assert cause in site.health().get(kind, ""), site.health()
        runs.clear()
    until(lambda: runs)
    _turns_green(site, but=set())


@pytest.mark.slow
@pytest.mark.parametrize("name", ["memory"])
def test_a_worker_with_nothing_to_read_stays_healthy(site: Site) -> None:
    site.start()
    time.sleep(70)  # simulated
    assert site.health() == {}


def _kinds(shelf: Shelf) -> list[str]:
    return [one.kind for row in shelf.run(status.consumer_status(shelf.admin)) for one in of_consumer(row)]


def _age(shelf: Shelf, seconds: float) -> None:
    for name, value in shelf.sql("select name, value from {s}.meta where name like :rows", rows="trouble:%"):
        at_s, _, rest = value.partition(" ")
        shelf.sql("update {s}.meta set value = :value where name = :name", name=name, value=f"{float(at_s) - seconds} {rest}")


@pytest.mark.parametrize(("reporter", "others_work", "stays"), [("", False, True), ("", True, False), ("killed", False, False)])
def test_a_trouble_that_nobody_clears_ends_unless_it_is_still_true(
    shelf: Shelf,
    reporter: str,
    others_work: bool,
    stays: bool,
) -> None:
    """Workers of an older release clear nothing, and neither does a killed one."""
    shelf.consumer()
    shelf.run(troubles.note(shelf.admin, "inventory.stock", reporter, HealthProblem("some", "what", "fix")))
    _age(shelf, 3_600)
    shelf.sql("update {s}.consumers set seen_at = {ago:age_s}", age_s=0 if others_work else 3_600)
    assert _kinds(shelf) == ["some"] * stays


def test_restarts_are_no_progress(shelf: Shelf, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shelf.consumer()
    shelf.sql("update {s}.consumers set started_at = {now}, seen_at = {in:day_s}", day_s=86_400)
    monkeypatch.setattr("bothends.admin.lag._read_ages", lambda *_: [MessageAge(TOPIC, 3_600.0, None)])
    [consumer] = shelf.run(status.consumer_status(shelf.admin))
    consumer["long_runs"] = []
    with closing(open_broker(f"embedded:///{tmp_path}/log.db")) as broker:
        broker.create_topic(TOPIC, 1)
        _add_lag(consumer, BrokerReading(broker, [consumer]), [], patience_s=600)
    assert [one.kind for one in of_consumer(consumer)] == ["stalled"]


def test_a_partition_that_the_broker_leaves_out_is_not_counted_as_empty(
    shelf: Shelf,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    shelf.consumer()
    [consumer] = shelf.run(status.consumer_status(shelf.admin))
    with closing(open_broker(f"embedded:///{tmp_path}/log.db")) as broker:
        broker.create_topic(TOPIC, 2)
        whole = broker.lag("inventory.stock", [TOPIC])
        monkeypatch.setattr(broker, "lag", lambda *_: whole[:1])
        _add_lag(consumer, BrokerReading(broker, [consumer]), [], patience_s=600)
    [finding] = of_consumer(consumer)
    assert (consumer["lag"], finding.what.endswith("for only 1 of its 2 partitions")) == (None, True)


def test_a_service_with_only_jobs_needs_no_broker(shelf: Shelf) -> None:
    service = Service("inventory", database=shelf.store.url)
    service.job("tick", every=timedelta(hours=1))(lambda run, ctx: None)
    with closing(AdminSession(of(service))) as console:
        assert [one.kind for one in findings(status.read(console, None, status_hooks()), status_hooks())] == ["no_worker"]


@pytest.mark.usefixtures("patient")
def test_a_relay_says_why_it_has_stopped_until_the_next_one_runs(shelf: Shelf, tmp_path: Path) -> None:
    def found() -> list[Any]:
        return of_outbox("orders", shelf.run(status.outbox_status(shelf.admin)))

    shelf.sql("insert into {s}.meta (name, value) values ('broker', 'kafka:other')")
    stop, ready = threading.Event(), threading.Event()
    with closing(open_broker(f"embedded:///{tmp_path}/log.db")) as broker:
        with pytest.raises(ConfigError):
            Relay(shelf.store, broker, hooks=relay_hooks).run(stop)
        [finding] = found()
        assert (finding.kind, "belongs to broker kafka:other" in finding.what) == ("relay_stopped", True)
        thread = threading.Thread(
            target=Relay(shelf.store, broker, settings=RelaySettings(adopt=True), hooks=relay_hooks).run,
            args=(stop, ready),
            daemon=True,
        )
        thread.start()
        try:
            assert ready.wait(HANG_S)
        finally:
            stop.set()
            join(thread)
    assert found() == []


DYING = """
import os, sys, threading
from bothends import Service
from bothends.brokers import open_broker
from bothends.stores import open_store
from bothends.engine.worker import Worker
from bothends.features import wiring
from tests.engine.worker.conftest import Placed

consumer = Service("inventory").consumer("stock")
consumer.handle(Placed)(lambda event: os._exit(9))
worker = Worker(consumer, open_store(sys.argv[1]), open_broker(sys.argv[2]), member="only", features=wiring)
worker.run(threading.Event(), threading.Event())
"""


@pytest.mark.slow
def test_processes_that_really_die_on_one_record(shelf: Shelf, tmp_path: Path) -> None:
    url = f"embedded:///{tmp_path}/log.db"
    with closing(Desk(shelf.store)) as desk, closing(open_broker(url)) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [("m1", "o1")])
    for crashing in (False, False, True):
        done = subprocess.run([sys.executable, "-c", DYING, shelf.store.url, url], timeout=HANG_S, check=False)
        assert (done.returncode, "crashing" in _kinds(shelf)) == (9, crashing)
