"""A database, a broker that obeys the test, and relays.

In a test that needs no server the relays are simulated processes (``simulated.py``). In any other they are threads, whose
pauses are short and whose leases and timeouts never run out by themselves.
"""

from __future__ import annotations

import itertools
import tempfile
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, TypeVar

import pytest

from bothends.base.config.settings import Source
from bothends.base.system.wakeup import database_of, notify
from bothends.brokers import open_broker
from bothends.core.backoff import Backoff
from bothends.core.lanes import lane
from bothends.core.retry import Retry
from bothends.engine.relay import Relay
from bothends.engine.relay.settings import RelaySettings
from bothends.explorer.world.clock import install_sqlite_clock
from bothends.message import Record
from bothends.stores import Store, open_store
from bothends.stores.postgresql import relay_rows
from bothends.stores.postgresql.tcp import TCP_DEFAULTS
from bothends.stores.postgresql.wal.slots import ReplicationSlotSteps
from bothends.stores.schema import apply
from bothends.stores.steps import Sql, run
from tests.conftest import fresh_database
from tests.engine.models.simulation import SimulatedStore
from tests.engine.relay.simulated import Stage, staged
from tests.engine.relay.unruly import Unruly
from tests.suite.services import needed_by
from tests.waiting import HANG_S, until
from tests.wired import relay_hooks

QUICK = Retry(attempts=3, first_s=0.02, factor=1.0, then="hold")
NEVER_S = 3600.0
"""A lease or a timeout that does not run out within a test."""
HASTE = {
    "bothends.core.backoff._PAUSES": Backoff(0.02, 0.1),
    "bothends.engine.relay.lease.BROKER_TIMEOUT_S": 0.1,
    "bothends.engine.relay.retries._RELEASE_INTERVAL_S": 0.01,
    "bothends.engine.relay.retries._SURVEY_INTERVAL_S": 0.03,
    "bothends.engine.relay.wal.source.AGAIN": Backoff(0.1, 0.4),
    "bothends.engine.relay.wal.reader.STORE_BUSY_S": 0.03,
    "bothends.engine.relay.wal.reader.STORE_IDLE_S": 0.1,
}
"""Shorter pauses for relays in threads."""
PATIENCE = {
    "bothends.stores.postgresql.connection.CONNECT_TIMEOUT_S": int(HANG_S),
    "bothends.stores.postgresql.relay_rows.UNREAD_MS": int(NEVER_S * 1000),
    "bothends.stores.postgresql.wal.replication.CONNECT_TIMEOUT_S": int(HANG_S),
    "bothends.stores.postgresql.wal.replication.SENDER_TIMEOUT": f"{NEVER_S:.0f}s",
    "bothends.stores.sqlite.connection.BUSY_TIMEOUT_MS": int(HANG_S * 1000),
}
"""Timeouts that would take a thread that stalls for a dead one."""
_BROKERS = itertools.count()
"""Names for brokers, which live as long as the process. A simulation draws the same UUIDs in each test."""
T = TypeVar("T")


class Stopping(threading.Event):
    """Notes the pauses that a relay makes between two registrations."""

    def __init__(self) -> None:
        super().__init__()
        self.pauses: list[float | None] = []

    def wait(self, timeout: float | None = None) -> bool:
        self.pauses.append(timeout)
        return super().wait(timeout)


class Running:
    """One relay in a thread of its own, simulated or real."""

    def __init__(self, rig: Rig, settings: RelaySettings, name: str, broker: Unruly) -> None:
        self.broker = broker
        self.events: list[object] = []
        self._rig = rig
        self._address = database_of(rig.store.url, rig.store.schema), settings.runtime_dir
        store: Any = SimulatedStore(rig.store, rig.stage.simulation) if rig.stage else rig.store
        self.relay = Relay(store, broker, name=name, settings=settings, observe=self.events.append, hooks=relay_hooks)
        self.stopping, self.ready = Stopping(), threading.Event()
        self.error: BaseException | None = None
        if rig.stage:
            self.thread: Any = rig.stage.start(self._run)
        else:
            self.thread = threading.Thread(target=self._run, name=name, daemon=True)
            self.thread.start()

    def _run(self) -> None:
        try:
            self.relay.run(self.stopping, self.ready, stop_timeout_s=NEVER_S)
        except BaseException as error:
            self.error = error

    def saw(self, kind: type[T]) -> list[T]:
        return [event for event in self.events if isinstance(event, kind)]

    def ring(self) -> None:
        notify(*self._address)

    def ask_to_stop(self) -> None:
        if not self.stopping.is_set():
            self.stopping.set()
            self.ring()

    def stop(self) -> None:
        self.ask_to_stop()
        self._rig.until(lambda: not self.thread.is_alive())
        if self.error is not None:
            raise self.error

    def failure(self) -> BaseException | None:
        """Waits until it ends by itself, and returns its error, which then does not fail the test."""
        self._rig.running.remove(self)
        try:
            self._rig.until(lambda: not self.thread.is_alive())
        finally:
            self.ask_to_stop()
        return self.error


class Rig:
    def __init__(self, store: Store, broker: Unruly, source: Source = "poll", stage: Stage | None = None) -> None:
        self.store, self.broker, self.source, self.stage = store, broker, source, stage
        self.running: list[Running] = []
        self.haste = pytest.MonkeyPatch()
        """Its ``undo`` gives relays in threads the product's own pauses."""
        self.connection = store.connect(name="test")
        self.sqlite = store.dialect.name == "sqlite"
        self._count = 0
        if stage:
            self.connection.driver.execute("pragma synchronous = off")
            install_sqlite_clock(self.connection.driver, stage.simulation.clock)

    def table(self, name: str) -> str:
        return f"bothends_{name}" if self.sqlite else f"bothends.{name}"

    def sql(self, text: str, **params: Any) -> list[tuple[Any, ...]]:
        return self.connection.execute(Sql(text, params)).rows

    def insert(self, topic: str, key: bytes | None, body: bytes, **columns: Any) -> Sql:
        """The statement that adds one event."""
        self._count += 1
        row: dict[str, Any] = {
            "id": f"e{self._count}-{uuid.uuid4().hex[:8]}",
            "source": "test",
            "type": "thing.happened",
            "topic": topic,
            "key": key,
            "body": body,
            "content_type": "application/json",
            "time": "2026-01-01T00:00:00Z",
        } | columns
        if self.sqlite:
            row["key_lane"] = None if key is None else lane(key)
        values = {name: f":{name}" for name in row}
        if "due_in_s" in row:
            del values["due_in_s"]
            values["deliver_at"] = (
                "(julianday('now') - 2440587.5) * 86400.0 + :due_in_s"
                if self.sqlite
                else "clock_timestamp() + make_interval(secs => :due_in_s)"
            )
        return Sql(f"insert into {self.table('outbox')} ({', '.join(values)}) values ({', '.join(values.values())})", row)

    def add(self, topic: str, key: bytes | None, *bodies: bytes, **columns: Any) -> None:
        """Adds events in one transaction."""
        self.connection.begin()
        for body in bodies:
            self.connection.execute(self.insert(topic, key, body, **columns))
        self.connection.commit()

    def make_due(self) -> None:
        """Brings the time of every delayed event forward by ``NEVER_S``."""
        earlier = ":seconds" if self.sqlite else "make_interval(secs => :seconds)"
        self.sql(f"update {self.table('delayed')} set deliver_at = deliver_at - {earlier} returning seq", seconds=NEVER_S)

    def start(self, *, publish: Retry = QUICK, name: str = "relay", broker: Unruly | None = None, **settings: Any) -> Running:
        values: dict[str, Any] = {"publish": publish, "batch_max": 100, "poll_idle_s": 0.01, "source": self.source}
        if not self.stage:
            values |= {"lease_s": NEVER_S, "silence_s": NEVER_S, "renew_s": 0.1}
        started = Running(self, RelaySettings(**values | settings), name, broker or self.broker)
        self.running.append(started)
        return started

    def until(self, what: Callable[[], T]) -> T:
        """The first true answer of ``what``. Raises the error of a relay that ends meanwhile."""
        return until(what, said=self.diagnosis, meanwhile=self._go_on)

    def _go_on(self) -> None:
        for each in self.running:
            if each.error is not None:
                raise each.error
        if self.stage:
            self.stage.step()
        else:
            time.sleep(0.01)

    def diagnosis(self) -> str:
        held = self.sql(f"select seq, topic, state, next_at, reason from {self.table('held')} order by seq limit 20")
        seen = [Counter(type(event).__name__ for event in each.events) for each in self.running]
        return f"held {held}; relays saw {seen}"

    def records(self, topic: str) -> list[Record]:
        """What the topic has, by partition and offset."""
        found: list[Record] = []
        for number in range(self.broker.real.topic(topic).partitions):
            offset = 0
            while page := self.broker.read(topic, partition=number, offset=offset, max_records=10_000):
                found += page
                offset = page[-1].origin.offset + 1
        return found

    def bodies(self, topic: str, key: bytes | None = None) -> list[bytes | None]:
        """Bodies in order per key; only those of ``key`` where it is given. First copies and later ones."""
        return [record.value for record in self.records(topic) if key is None or record.key == key]

    def held(self) -> list[tuple[Any, ...]]:
        """(body, state, attempts, reason) of held rows, in order."""
        found = self.sql(f"select body, state, attempts, reason from {self.table('held')} order by seq")
        return [(bytes(row[0]), *row[1:]) for row in found]

    def drained(self) -> bool:
        """Whether nothing waits: neither in the outbox nor beside it."""
        if self.sqlite:
            waiting = self.sql("select count(*) from bothends_outbox")[0][0]
        else:
            waiting = self.sql(
                "with c as (select l.lane, p.hwm, p.snapshot from bothends.relay_lanes l left join lateral (select hwm, "
                "snapshot from bothends.relay_progress p where (p.lanes >> l.lane) & 1 <> 0 order by id desc limit 1) p "
                "on true) select count(*) from bothends.outbox o join c on c.lane = bothends.lane(o.key, o.seq) where "
                "c.hwm is null or o.seq > c.hwm or not pg_visible_in_snapshot(o.xid, c.snapshot)"
            )[0][0]
        beside = sum(self.sql(f"select count(*) from {self.table(name)}")[0][0] for name in ("held", "delayed"))
        return not waiting and not beside

    def close(self) -> None:
        """Stops the relays, with the broker back, and raises the first error that one has ended with."""
        ending, self.running = self.running, []
        for each in ending:
            each.broker.down.clear()
            each.broker.silent.clear()
            each.ask_to_stop()
        try:
            until(lambda: not any(each.thread.is_alive() for each in ending), meanwhile=self._go_on)
        finally:
            self.connection.close()
        for each in ending:
            if each.error is not None:
                raise each.error


@pytest.fixture
def short_path() -> Iterator[Path]:
    """A directory for sockets, whose paths must be shorter than those of pytest's are under xdist."""
    with tempfile.TemporaryDirectory(prefix="be-") as name:
        yield Path(name)


@pytest.fixture(scope="module")
def pg_store(postgresql_url: str) -> Iterator[Store]:
    with fresh_database(postgresql_url) as url:
        store = open_store(url)
        apply(store)
        yield store


def _emptied(store: Store) -> None:
    connection = store.connect()
    connection.execute(Sql("truncate bothends.outbox, bothends.held, bothends.delayed, bothends.relay_progress", rows=False))
    connection.execute(Sql("delete from bothends.relays", rows=False))
    connection.execute(Sql("delete from bothends.audit", rows=False))
    connection.execute(
        Sql("update bothends.relay_log set ready = false, slot = '', position = null, published = ''", rows=False)
    )
    in_use = Sql(
        "select pg_terminate_backend(active_pid) from pg_replication_slots "
        "where database = current_database() and (active or temporary)"
    )
    until(lambda: not connection.execute(in_use).rows)  # the server gives a slot up a moment after its relay has stopped
    for messages in (False, True):
        slots = ReplicationSlotSteps(store.schema, messages=messages)
        name = run(slots.name(), connection)
        run(slots.drop(name), connection)
        run(slots.drop_publication(), connection)
    connection.execute(Sql("delete from bothends.meta where name in ('broker', 'cluster')", rows=False))
    connection.close()


@pytest.fixture
def rig_of(request: pytest.FixtureRequest) -> Iterator[Callable[..., Rig]]:
    with ExitStack() as stack:
        patch, haste = (stack.enter_context(pytest.MonkeyPatch.context()) for _ in range(2))
        stage = None if needed_by(request.node) else stack.enter_context(staged())
        if stage is None:
            for name, value in HASTE.items():
                haste.setattr(name, value)
            for name, value in PATIENCE.items():
                patch.setattr(name, value)
            patch.setitem(TCP_DEFAULTS, "tcp_user_timeout", int(HANG_S * 1000))
            relay_rows._fetch_text.cache_clear()
            stack.callback(relay_rows._fetch_text.cache_clear)

        def make(store: Store, source: Source = "poll") -> Rig:
            made = Rig(store, Unruly(open_broker(f"memory://rig-{next(_BROKERS)}")), source, stage)
            made.haste = haste
            stack.callback(made.close)
            return made

        yield make


@pytest.fixture
def pg(pg_store: Store, rig_of: Callable[..., Rig]) -> Rig:
    _emptied(pg_store)
    return rig_of(pg_store)


@pytest.fixture
def pg_log(pg_store: Store, rig_of: Callable[..., Rig]) -> Iterator[Rig]:
    """PostgreSQL, its relays reading the log."""
    _emptied(pg_store)
    rig = rig_of(pg_store, "wal")
    yield rig
    try:
        rig.close()
    finally:
        _emptied(pg_store)


@pytest.fixture
def sqlite(tmp_path: Path, rig_of: Callable[..., Rig]) -> Rig:
    store = open_store(f"sqlite:///{tmp_path}/outbox.db")
    apply(store)
    return rig_of(store)


@pytest.fixture(params=[pytest.param("pg", marks=pytest.mark.needs("postgresql")), "sqlite"])
def polling_rig(request: pytest.FixtureRequest) -> Rig:
    """Each world in which relays share lanes."""
    found: Rig = request.getfixturevalue(request.param)
    return found


@pytest.fixture(
    params=[
        pytest.param("pg", marks=pytest.mark.needs("postgresql")),
        pytest.param("pg_log", marks=pytest.mark.needs("postgresql")),
        "sqlite",
    ]
)
def rig(request: pytest.FixtureRequest) -> Rig:
    """Each world in turn."""
    found: Rig = request.getfixturevalue(request.param)
    return found
