"""Gives the suites for stores their connections, and workers and relays that do one step at a time."""

from __future__ import annotations

import functools
import hashlib
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar

import pytest

from bothends.codecs.outbox_rows import OutboxRow, outbox_row
from bothends.core.lanes import LANES
from bothends.core.relay_rules import Hold, Page, Segment, Stream, lanes_of, mask_of, merge
from bothends.deprecated import moved, warn
from bothends.stores import Store
from bothends.stores.common.leases import Survey
from bothends.stores.connection import Connection
from bothends.stores.dialect import Dialect
from bothends.stores.faults import StoreFault, fault_of
from bothends.stores.inbox_types import Entry, RegisteredConsumer
from bothends.stores.rows import BlockedKey, OrderingKey, StoredMessage, pack_headers
from bothends.stores.steps import Executor, Sql, Steps, run
from bothends.testing.clock import clock_forward, earlier, table
from bothends.testing.conformance.members import WITHIN_S, until

__all__ = [
    "KEY",
    "LEASE_S",
    "OTHER",
    "RELAY_LEASE_S",
    "Bench",
    "ManualRelay",
    "Work",
    "added",
    "concerns",
    "hash_of",
    "message",
    "waiting",
]

T = TypeVar("T")
Test = TypeVar("Test", bound=Callable[..., None])

LEASE_S = 600.0
"""No test takes so long. A lease ends when the test moves the clock."""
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


def concerns(**capabilities: bool) -> Callable[[Test], Test]:
    """Marks a test that concerns only stores with these capabilities. The suites of other stores leave it out, and so do
    suites that name no dialect."""

    def mark(test: Test) -> Test:
        test.capabilities = capabilities  # type: ignore[attr-defined]
        return test

    return mark


def added(derived_id: str | None = None, key: str | None = "17", body: object = b"x", **more: Any) -> OutboxRow:
    """Makes an event in the form that ``outbox.add`` passes to the store. Its id is derived, as for a handler's event;
    ``id=`` sets one, as an application does."""
    arguments: dict[str, Any] = {"source": "shop", "default_topic": "orders", "type": "t", "key": key}
    return outbox_row(body, derived_id=derived_id, **(arguments | more))


@contextmanager
def waiting(work: Work, action: Callable[[], T]) -> Iterator[Future[T]]:
    """Runs ``action``, which uses ``work``, in a thread, and asserts that it waits until the block has ended. Then its result
    is available."""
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


def message(id: str, *, queue: OrderingKey = KEY, body: bytes | None = b"{}", **more: Any) -> StoredMessage:
    """Makes one message as a worker receives it."""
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
    return StoredMessage(**(values | more))


class Work:
    """One connection, with methods that run step functions on it."""

    def __init__(self, store: Store, factory: type[Any] | None = None) -> None:
        self.store = store
        self.connection: Connection = store.connect(name="conformance", factory=factory)
        self.executor: Executor = self.connection

    def do(self, steps: Steps[T]) -> T:
        return run(steps, self.executor)

    def transact(self, steps: Steps[T]) -> T:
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
    """A registered relay that reads and settles a page only when the test calls it."""

    def __init__(self, store: Store, *, lanes: int = LANES, former: int | None = None) -> None:
        super().__init__(store, store.relay.connection_factory)
        self.executor = store.relay.executor(self.connection)
        self.steps = store.relay
        self.me: int = self.do(
            self.steps.leases.register(
                name="conformance", pid=1, host="here", process="here:1:1", lease_s=RELAY_LEASE_S, former=former
            )
        )
        self.lanes = 0
        self.streams: list[Stream] = []
        self.restart()
        if lanes:
            self.take(lanes)

    def take(self, lanes: int = LANES) -> list[int]:
        """Takes free lanes, and continues where their last relay stopped."""
        taken: list[int] = self.do(self.steps.leases.take(self.me, lanes))
        self.lanes |= mask_of(taken)
        self.restart()
        return taken

    def restart(self) -> None:
        """Forgets all state that is not stored."""
        self.page = Page([], [], False)
        cursors = self.do(self.steps.leases.cursors(self.lanes))
        self.streams = merge(Stream(1 << lane, *cursors[lane]) for lane in lanes_of(self.lanes))

    def renew(self) -> bool:
        return bool(self.do(self.steps.leases.renew(self.me, lease_s=RELAY_LEASE_S, state="ok", detail="")))

    def survey(self) -> Survey | None:
        """Renews the lease as a running relay does."""
        renewal = {"state": "ok", "detail": "", "wants": "poll", "source": "poll", "reason": ""}
        found: Survey | None = self.do(self.steps.leases.renew_and_survey(self.me, lease_s=RELAY_LEASE_S, **renewal))
        return found

    def expects_work(self) -> bool:
        """Returns whether a running relay would look for held and delayed work."""
        return (found := self.survey()) is not None and found.has_aside

    def expire(self) -> tuple[int, int]:
        """Ends expired leases. Returns the live relays and the free lanes."""
        live, free = self.do(self.steps.leases.expire())
        return live, free

    def fetch(self, limit: int = _PAGE) -> list[str]:
        """Reads the next page into ``page``, and returns its ids."""
        self.page = self.do(self.steps.rows.fetch(self.streams, limit=limit))
        self.streams = merge(self.page.streams)
        return [bytes(row[3]).decode() for row in self.page.rows]

    def settle(self, holds: Sequence[Hold] = (), delays: Sequence[int] = ()) -> bool:
        """Stores that the last page is published. Returns False if this relay's registration has ended."""
        segments = [Segment(s.lanes, s.hwm, s.snapshot, 0) for s in self.page.streams if s.target is None]
        if segments:
            segments[-1] = segments[-1]._replace(published=len(self.page.rows), pages=(self.page.rows,))
        return bool(self.do(self.steps.rows.settle(self.me, segments, holds, delays)))

    def publish(self, limit: int = _PAGE) -> list[str]:
        """Reads and settles pages until none is left. Returns the ids in the order in which they came."""
        found: list[str] = []
        while True:
            several_pages = any(stream.target for stream in self.streams)
            page = self.fetch(limit)
            assert self.settle(), "the registration has ended"
            found += page
            if not page and not self.page.full and not several_pages:
                return found


def _quietly(text: str) -> Steps[None]:
    yield Sql(text, rows=False)


class Bench:
    """Fixtures and helpers. A subclass must provide the fixture ``store``, which is open and has the tables of bothends.
    Each test begins without rows."""

    dialect: ClassVar[Dialect | None] = None
    """The store's dialect. Its capabilities decide which tests concern the store."""
    relay_lease: ClassVar[str] = "lease_until"
    """The column of ``relays`` that says when a lease ends."""

    _partial: ClassVar[dict[str, Any]] = {}
    """Tests that concern only some stores."""

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        own = {name: test for name, test in vars(cls).items() if hasattr(test, "capabilities")}
        for base in cls.__bases__:
            own = getattr(base, "_partial", {}) | own
        cls._partial = own
        undeclared = cls.dialect is None and hasattr(cls, "store")
        if undeclared and own and cls.__name__.startswith("Test"):
            warn("StoreConformance without dialect")
        for name, test in own.items():
            fits = (
                not undeclared
                if cls.dialect is None
                else all(getattr(cls.dialect, capability) is value for capability, value in test.capabilities.items())
            )
            setattr(cls, name, test if fits else None)

    @pytest.fixture(autouse=True)
    def emptied(self, store: Store) -> None:
        """Removes the rows of the test before."""
        work = Work(store)
        with work.transaction():
            for name in _EMPTIED:
                work.do(_quietly(f"delete from {table(store, name)}"))
            work.do(_quietly(f"update {table(store, 'relay_lanes')} set relay = null"))
            work.do(_quietly(f"delete from {table(store, 'relays')}"))
            work.do(_quietly(f"delete from {table(store, 'meta')} where name <> 'schema_version'"))
        work.connection.close()

    @pytest.fixture
    def relays(self, store: Store) -> Iterator[Callable[..., ManualRelay]]:
        """Returns a function that makes relays. Their connections are closed at the end."""
        made: list[ManualRelay] = []

        def make(**options: Any) -> ManualRelay:
            made.append(ManualRelay(store, **options))
            return made[-1]

        yield make
        for relay in made:
            relay.connection.close()

    @pytest.fixture
    def workers(self, store: Store) -> Iterator[Callable[[], Work]]:
        """Returns a function that makes connections. All are closed at the end."""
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

    def registering(self, work: Work) -> Steps[RegisteredConsumer]:
        """Registers the consumer, as each start of a worker does."""
        return work.store.inbox.register(
            name="shop.stock", service="shop", owner="team", start_at="earliest", topics=["orders"]
        )

    def register(self, work: Work) -> RegisteredConsumer:
        return work.transact(self.registering(work))

    def add(self, work: Work, *rows: OutboxRow) -> None:
        """Adds events and commits."""
        work.transact(work.store.outbox.add(rows))

    def patiently(self, work: Work, *rows: OutboxRow) -> None:
        """Adds events as ``add`` does, and tries again while another transaction blocks it."""

        def tried() -> bool:
            try:
                self.add(work, *rows)
            except Exception as error:
                if fault_of(error) is not StoreFault.CONTENTION:
                    raise
                return False
            return True

        until(tried, "the other transaction lets this one write")

    @contextmanager
    def admitting(
        self, work: Work, consumer: int, *names: str, lock_timeout_ms: int | None = 1_000
    ) -> Iterator[set[tuple[str, str]]]:
        """Opens a handler transaction: admits messages first and runs the commit check last. Yields the new messages."""
        entries = [Entry("shop", name, hash_of(b"{}")) for name in names]
        with work.transaction():
            admitted = work.do(work.store.inbox.admit(consumer, entries, lock_timeout_ms=lock_timeout_ms, lease_s=LEASE_S))
            yield set(admitted.fresh)
            work.do(work.store.inbox.check_commit(None, admitted.transaction, last=True))

    def process(self, work: Work, consumer: int, *names: str, lock_timeout_ms: int | None = 1_000) -> set[tuple[str, str]]:
        """Runs a whole handler transaction without a handler."""
        with self.admitting(work, consumer, *names, lock_timeout_ms=lock_timeout_ms) as fresh:
            return fresh

    def park(self, work: Work, consumer: int, *messages: StoredMessage, delay_s: float = 0.0, state: str = "retrying") -> None:
        """Admits and parks messages. Keys that do not wait yet begin to wait."""
        queues = dict.fromkeys(one.queue for one in messages)
        with self.admitting(work, consumer, *(one.id for one in messages)):
            work.do(work.store.inbox.park(consumer, messages, [BlockedKey(queue, state, delay_s) for queue in queues]))

    def state(self, work: Work, consumer: int, id: str) -> str | None:
        known = work.do(work.store.inbox.known(consumer, [("shop", id)]))
        return known[("shop", id)].state if known else None

    def lease(self, work: Work, consumer: int, worker: str = "d1", most: int = 10, *, drainer: str | None = None) -> list[Any]:
        if drainer is not None:
            warn("StoreConformance.lease(drainer=)")
            worker = drainer
        with work.transaction():
            return list(work.do(work.store.inbox.lease_due(consumer, worker, lease_s=LEASE_S, most=most)))

    def relay_leases_pass(self, work: Work, seconds: float) -> None:
        """Makes the leases of relays end ``seconds`` earlier."""
        work.transact(earlier(work.store, "relays", [self.relay_lease], seconds))

    def forward(self, work: Work, seconds: float) -> None:
        work.transact(clock_forward(work.store, seconds))

    @staticmethod
    def made(body: object = b"x", **more: Any) -> OutboxRow:
        """Deprecated: use ``added``."""
        warn("StoreConformance.made()")
        return added(body=body, **more)


if TYPE_CHECKING:
    letter = message
else:
    __getattr__ = functools.partial(moved, __name__)
