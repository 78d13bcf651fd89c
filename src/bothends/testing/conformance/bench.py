"""Fixtures for the store conformance suites: database connections, and workers and relays that a test drives step by step."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any, ClassVar

import pytest

from bothends.base.codecs.outbox_rows import OutboxRow, outbox_row
from bothends.core.lanes import LANES
from bothends.core.relay_rules import (
    FetchedOutboxPage,
    OutboxLaneGroupCursor,
    OutboxRowToHold,
    RelayCheckpoint,
    lanes_of,
    mask_of,
    merge,
)
from bothends.errors import ConfigError
from bothends.stores import Store
from bothends.stores.common.leases import RelayLeaseRenewalResult
from bothends.stores.connection import Connection
from bothends.stores.dialect import Dialect
from bothends.stores.faults import DatabaseErrorKind, fault_of
from bothends.stores.inbox_types import ConsumerRow, NewInboxEntry
from bothends.stores.rows import BlockedKey, OrderingKey, ParkedOrDeadMessage, pack_headers
from bothends.stores.steps import Sql, SqlExecutor, Steps, run
from bothends.testing.clock import clock_forward, earlier, table
from bothends.testing.conformance.members import WITHIN_S, until

LEASE_S = 600.0
"""A lease duration longer than any test, so a lease only expires when the test advances the clock."""
RELAY_LEASE_S = 1_000.0
KEY = OrderingKey("orders", True, b"17")
OTHER = OrderingKey("orders", True, b"18")
_WAITS_S = 0.1
_PAGE = 500
_EMPTIED = (
    "outbox",
    "given_ids",
    "relay_progress",
    "held",
    "delayed",
    "consumers",
    "consumer_hours",
    "inbox",
    "blocked_keys",
    "parked",
    "dead_letters",
    "runs",
    "effects",
    "audit",
    "requests",
    "sequences",
    "dead_counts",
    "dead_holds",
    "redrive_jobs",
    "redrive_letters",
    "timers",
    "limit_counters",
    "outages",
    "sagas",
)


def concerns[Test: Callable[..., None]](**capabilities: bool) -> Callable[[Test], Test]:
    """Marks a conformance test as applying only to stores whose dialect has these capabilities. Suites for other stores omit
    the test."""

    def mark(test: Test) -> Test:
        test.capabilities = capabilities  # type: ignore[attr-defined]
        return test

    return mark


def added(derived_id: str | None = None, key: str | None = "17", body: object = b"x", **more: Any) -> OutboxRow:
    """Builds an outbox row as ``outbox.add`` passes it to the store. ``derived_id`` is an id like that of a handler's event;
    pass ``id=`` for an id that the application chose."""
    arguments: dict[str, Any] = {"source": "shop", "default_topic": "orders", "type": "t", "key": key}
    return outbox_row(body, derived_id=derived_id, **(arguments | more))


@contextmanager
def waiting[T](work: Work, action: Callable[[], T]) -> Iterator[Future[T]]:
    """Runs ``action`` in a thread, and asserts that it is blocked in the database when the block starts. Yields a future that
    has the result after the block. On an error, the statement running on ``work`` is cancelled."""
    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(action)
        try:
            with pytest.raises(TimeoutError):
                future.result(_WAITS_S)
            yield future
            future.exception(WITHIN_S)
        except BaseException:
            work.connection.cancel()
            raise


def hash_of(body: bytes) -> bytes:
    return hashlib.sha256(body).digest()


def message(id: str, *, queue: OrderingKey = KEY, body: bytes | None = b"{}", **more: Any) -> ParkedOrDeadMessage:
    """Builds a ``ParkedOrDeadMessage`` with test defaults, as a worker would receive it."""
    values: dict[str, Any] = {
        "queue": queue,
        "source": "shop",
        "id": id,
        "type": "order.created",
        "hash": hash_of(body or b""),
        "log": "",
        "partition": 0,
        "offset": int(hash_of(id.encode()).hex()[:6], 16),
        "timestamp_ms": 1_700_000_000_000,
        "record_key": queue.key if queue.keyed else None,
        "body": body,
        "headers": pack_headers([("ce_id", id.encode())]),
    }
    return ParkedOrDeadMessage(**(values | more))


class Work:
    """A store connection for conformance tests, with methods that run step functions and SQL on it."""

    def __init__(self, store: Store, factory: type[Any] | None = None) -> None:
        self.store = store
        self.connection: Connection = store.connect(name="conformance", factory=factory)
        self.executor: SqlExecutor = self.connection

    def do[T](self, steps: Steps[T]) -> T:
        return run(steps, self.executor)

    def transact[T](self, steps: Steps[T]) -> T:
        """Runs steps in a transaction."""
        with self.transaction():
            return self.do(steps)

    @contextmanager
    def transaction(self) -> Iterator[None]:
        self.connection.begin()
        try:
            yield
            self.connection.commit()
        finally:
            self.connection.rollback()

    def rows(self, text: str, **parameters: Any) -> list[tuple[Any, ...]]:
        def steps() -> Steps[list[tuple[Any, ...]]]:
            return (yield Sql(text, parameters)).rows

        return self.do(steps())

    def count(self, name: str) -> int:
        return int(self.rows(f"select count(*) from {table(self.store, name)}")[0][0])


class ManualRelay(Work):
    """A registered relay that fetches a page of outbox rows, or records it as published, only when the test tells it to."""

    def __init__(self, store: Store, *, lanes: int = LANES, former: int | None = None) -> None:
        super().__init__(store, store.relay.connection_factory)
        self.executor = store.relay.executor(self.connection)
        self.steps = store.relay
        registration = self.steps.leases.register(
            name="conformance", pid=1, host="here", process="here:1:1", lease_s=RELAY_LEASE_S, former=former
        )
        self.me: int = self.do(registration)
        self.lanes = 0
        self.streams: list[OutboxLaneGroupCursor] = []
        self.restart()
        if lanes:
            self.take(lanes)

    def take(self, lanes: int = LANES) -> list[int]:
        """Acquires up to ``lanes`` free lanes and resumes from their stored cursors. Returns the acquired lanes."""
        taken: list[int] = self.do(self.steps.leases.take(self.me, lanes))
        self.lanes |= mask_of(taken)
        self.restart()
        return taken

    def restart(self) -> None:
        """Simulates a relay restart: drops the current page and reloads the cursors from the database."""
        self.page = FetchedOutboxPage([], [], False)
        cursors = self.do(self.steps.leases.cursors(self.lanes))
        self.streams = merge(OutboxLaneGroupCursor(1 << lane, *cursors[lane]) for lane in lanes_of(self.lanes))

    def renew(self) -> bool:
        return bool(self.do(self.steps.leases.renew(self.me, lease_s=RELAY_LEASE_S, state="ok", detail="")))

    def survey(self) -> RelayLeaseRenewalResult | None:
        """Renews the lease as a running relay does."""
        renewal = {"state": "ok", "detail": "", "wants": "poll", "source": "poll", "reason": ""}
        steps = self.steps.leases.renew_and_survey(self.me, lease_s=RELAY_LEASE_S, **renewal)
        survey: RelayLeaseRenewalResult | None = self.do(steps)
        return survey

    def expects_work(self) -> bool:
        """Returns whether a running relay would look for held and delayed work."""
        return (survey := self.survey()) is not None and survey.has_aside

    def expire(self) -> tuple[int, int]:
        """Removes expired relay leases. Returns the number of live relays and the number of free lanes."""
        live, free = self.do(self.steps.leases.expire())
        return live, free

    def fetch(self, limit: int = _PAGE) -> list[str]:
        """Reads the next page into ``page``, and returns its ids."""
        self.page = self.do(self.steps.rows.fetch(self.streams, limit=limit))
        self.streams = merge(self.page.streams)
        return [bytes(row[3]).decode() for row in self.page.rows]

    def settle(self, holds: Sequence[OutboxRowToHold] = (), delays: Sequence[int] = ()) -> bool:
        """Stores that the last page is published. Returns False if this relay's registration has ended."""
        segments = [RelayCheckpoint(s.lanes, s.hwm, s.snapshot, 0) for s in self.page.streams if s.target is None]
        if segments:
            segments[-1] = segments[-1]._replace(published=len(self.page.rows), pages=(self.page.rows,))
        return bool(self.do(self.steps.rows.settle(self.me, segments, holds, delays)))

    def publish(self, limit: int = _PAGE) -> list[str]:
        """Fetches and settles pages until the outbox is drained. Returns the event ids in the order in which they were
        fetched."""
        event_ids: list[str] = []
        while True:
            several_pages = any(stream.target for stream in self.streams)
            page = self.fetch(limit)
            assert self.settle(), "the registration has ended"
            event_ids += page
            if not page and not self.page.full and not several_pages:
                return event_ids


Relays = Callable[..., ManualRelay]


def _execute(text: str) -> Steps[None]:
    yield Sql(text, rows=False)


class StoreConformanceBase:
    """Base class of the store conformance suites, with their shared fixtures and helpers.

    A subclass must provide the fixture ``store``, an open store with the bothends tables. Each test starts with empty tables.
    """

    dialect: ClassVar[Dialect | None] = None
    """The store's dialect. Its capabilities decide which tests apply to the store."""
    relay_lease: ClassVar[str] = "lease_until"
    """The column of ``relays`` that says when a lease ends."""

    _partial: ClassVar[dict[str, Any]] = {}
    """The tests, by name, that apply only to stores with certain capabilities."""

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        conditional_tests = {name: test for name, test in vars(cls).items() if hasattr(test, "capabilities")}
        for base in cls.__bases__:
            conditional_tests = getattr(base, "_partial", {}) | conditional_tests
        cls._partial = conditional_tests
        if cls.dialect is None:
            if conditional_tests and hasattr(cls, "store") and cls.__name__.startswith("Test"):
                raise ConfigError(
                    f"{cls.__name__} does not declare its store's dialect, which decides which tests apply; add "
                    "`dialect = MyStore.dialect` to the class"
                )
            return
        for name, test in conditional_tests.items():
            fits = all(getattr(cls.dialect, capability) is value for capability, value in test.capabilities.items())
            setattr(cls, name, test if fits else None)

    @pytest.fixture(autouse=True)
    def emptied(self, store: Store) -> None:
        """Deletes the rows left by the previous test."""
        work = Work(store)
        with work.transaction():
            for name in _EMPTIED:
                work.do(_execute(f"delete from {table(store, name)}"))
            work.do(_execute(f"update {table(store, 'relay_lanes')} set relay = null"))
            work.do(_execute(f"delete from {table(store, 'relays')}"))
            work.do(_execute(f"delete from {table(store, 'meta')} where name <> 'schema_version'"))
        work.connection.close()

    @pytest.fixture
    def relays(self, store: Store) -> Iterator[Relays]:
        """Returns a factory of ``ManualRelay`` objects. Their connections are closed after the test."""
        made: list[ManualRelay] = []

        def make(**options: Any) -> ManualRelay:
            made.append(ManualRelay(store, **options))
            return made[-1]

        yield make
        for relay in made:
            relay.connection.close()

    @pytest.fixture
    def workers(self, store: Store) -> Iterator[Callable[[], Work]]:
        """Returns a factory of store connections, which are closed after the test."""
        made: list[Work] = []

        def make() -> Work:
            made.append(Work(store))
            return made[-1]

        yield make
        for work in made:
            work.connection.close()

    @pytest.fixture
    def work(self, workers: Callable[[], Work]) -> Work:
        return workers()

    @pytest.fixture
    def consumer(self, work: Work) -> int:
        return int(self.register(work).id)

    def registering(self, work: Work) -> Steps[ConsumerRow]:
        """Returns the steps that register the test consumer, as a worker does at each start."""
        inbox = work.store.inbox
        return inbox.register(name="shop.stock", service="shop", owner="team", start_at="earliest", topics=["orders"])

    def register(self, work: Work) -> ConsumerRow:
        return work.transact(self.registering(work))

    def add(self, work: Work, *rows: OutboxRow) -> None:
        """Adds events and commits."""
        work.transact(work.store.outbox.add(rows))

    def patiently(self, work: Work, *rows: OutboxRow) -> None:
        """Adds events and commits, retrying while another transaction blocks the write."""

        def tried() -> bool:
            try:
                self.add(work, *rows)
            except Exception as error:
                if fault_of(error) is not DatabaseErrorKind.CONTENTION:
                    raise
                return False
            return True

        until(tried, "the other transaction lets this one write")

    @contextmanager
    def admitting(
        self, work: Work, consumer: int, *names: str, lock_timeout_ms: int | None = 1_000
    ) -> Iterator[set[tuple[str, str]]]:
        """Opens a handler transaction: admits messages first and runs the commit check last. Yields the new messages."""
        entries = [NewInboxEntry("shop", name, hash_of(b"{}")) for name in names]
        with work.transaction():
            admitted = work.do(work.store.inbox.admit(consumer, entries, lock_timeout_ms=lock_timeout_ms, lease_s=LEASE_S))
            yield set(admitted.fresh)
            work.do(work.store.inbox.check_commit(None, admitted.transaction, last=True))

    def process(self, work: Work, consumer: int, *names: str, lock_timeout_ms: int | None = 1_000) -> set[tuple[str, str]]:
        """Admits the named messages and commits, as a worker would with an empty handler. Returns the ids that were new."""
        with self.admitting(work, consumer, *names, lock_timeout_ms=lock_timeout_ms) as fresh:
            return fresh

    def park(
        self, work: Work, consumer: int, *messages: ParkedOrDeadMessage, delay_s: float = 0.0, state: str = "retrying"
    ) -> None:
        """Admits and parks messages, and blocks their ordering keys unless they are already blocked."""
        queues = dict.fromkeys(message.queue for message in messages)
        with self.admitting(work, consumer, *(message.id for message in messages)):
            work.do(work.store.inbox.park(consumer, messages, [BlockedKey(queue, state, delay_s) for queue in queues]))

    def state(self, work: Work, consumer: int, id: str) -> str | None:
        known = work.do(work.store.inbox.known(consumer, [("shop", id)]))
        return known[("shop", id)].state if known else None

    def lease(self, work: Work, consumer: int, worker: str = "d1", most: int = 10) -> list[Any]:
        with work.transaction():
            return list(work.do(work.store.inbox.lease_due(consumer, worker, lease_s=LEASE_S, most=most)))

    def relay_leases_pass(self, work: Work, seconds: float) -> None:
        """Makes the leases of relays end ``seconds`` earlier."""
        work.transact(earlier(work.store, "relays", [self.relay_lease], seconds))

    def forward(self, work: Work, seconds: float) -> None:
        work.transact(clock_forward(work.store, seconds))
