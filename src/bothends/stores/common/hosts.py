"""Step functions that serve all consumers of one worker process with one statement, instead of one for each consumer."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import ClassVar, NamedTuple, Protocol

from bothends.base.codecs.manifests import PublishedEventsManifest
from bothends.stores.common.effects import ExternalCallSteps
from bothends.stores.common.inbox import InboxSteps
from bothends.stores.common.sequences import JOB
from bothends.stores.connection import Connection
from bothends.stores.dialect import AdminSteps
from bothends.stores.inbox_types import BlockedKeyLease
from bothends.stores.lost_events import received_manifests
from bothends.stores.meta import Seen
from bothends.stores.rows import ExternalCallPrimaryKey
from bothends.stores.steps import Steps


class ConnectionFactory(Protocol):
    """A function that returns a database connection: ``Store.connect``, or one that lends an existing connection instead."""

    def __call__(self, *, name: str = ...) -> Connection: ...


class _StoreWithConsumerSteps(Protocol):
    admin: AdminSteps
    inbox: InboxSteps
    effects: ExternalCallSteps


class PolledConsumerState(NamedTuple):
    """The state of one consumer in the database, which its worker process polls every second."""

    paused: bool
    full: bool
    """Whether workers have paused the consumer because too many messages are parked."""
    has_parked: bool
    due_s: float | None
    """Seconds until the consumer's next retry, below zero if that is due or running. None if no key waits for a retry."""
    planned_s: int
    """For a periodic job, the Unix time up to which its runs are planned; 0 if none ever was."""
    unseen_s: float
    """Seconds since a worker's last heartbeat for this consumer. Below zero if the clock was set back."""
    has_lines: bool = False
    """Whether any of the consumer's keys is in a wait queue."""
    has_outages: bool = False
    """Whether a handler has a circuit breaker, because it has recently found another system unavailable."""


class ConsumerStatePollResult(NamedTuple):
    """The result of one poll of the database for all consumers of a worker process."""

    news: dict[int, PolledConsumerState]
    """The state of each consumer, by its number. A consumer whose row was deleted is left out."""
    redrive_due: bool
    now_s: float | None
    """The database's clock in Unix seconds; None without ``news``."""


class ProcessedCountReport(NamedTuple):
    """A consumer's periodic progress report: how many messages it has processed since the last one, and whether to record a
    worker's heartbeat. These are the arguments of ``InboxSteps.consumed``."""

    consumer: int
    processed: int
    joined: bool


class PendingHourlyCounts(NamedTuple):
    """The message counts and event types that a worker has collected for one consumer since it last stored them."""

    consumer: int
    numbers: Mapping[str, int]
    """The keyword arguments of ``InboxSteps.add_hourly_counts``."""
    types: Mapping[Seen, Collection[str]]
    """The types of the events, as for ``InboxSteps.saw``."""
    ignored_at: Mapping[str, float] = {}
    """By type, the monotonic time at which an event was last ignored. ``HostSteps.add_counts`` does not store these."""


# Each subquery reads one entry of an index. EXISTS may read the rows of all consumers.
_LOOK = """
    select c.id, c.paused, c.parked_full,
        (select 1 from {s}.parked p where p.consumer = c.id order by p.topic limit 1),
        (select {age:b.next_at} from {s}.blocked_keys b where b.consumer = c.id and b.state <> 'held'
         order by b.next_at limit 1),
        (select q.reached from {s}.sequences q where q.consumer = c.id and q.topic = :topic and q.key = :key),
        (select 1 from {s}.blocked_keys b where b.consumer = c.id and b.state = 'waiting' and b.line is not null
         order by b.line limit 1),
        (select 1 from {s}.outages o where o.consumer = c.id order by o.handler limit 1),
        {age:c.seen_at}, (select 1 from {s}.redrive_jobs where next_at <= {now} order by next_at limit 1), {unix}
    from {s}.consumers c where c.id {any:consumers}"""


class HostSteps:
    """Step functions that read or update the rows of all consumers of a worker process at once.

    They run outside a transaction unless a function says otherwise, and then must not wait for a locked row. The defaults are
    correct for every database: they call the step function for a single consumer, or leave that to the caller. A store
    overrides them to save statements.
    """

    seen_every_s: ClassVar[float] = 10.0
    """Seconds between a worker's heartbeats."""

    def __init__(self, store: _StoreWithConsumerSteps) -> None:
        self._store = store
        self._texts = store.admin

    def look(self, consumers: Collection[int]) -> Steps[ConsumerStatePollResult]:
        """Reads the state of these consumers (paused, parked messages, next retry and so on) with one query. Called every
        second, and writes nothing."""
        result = yield self._texts.sql(_LOOK, consumers=self._texts.values(consumers), **JOB._asdict())
        news = {
            id: PolledConsumerState(
                bool(paused),
                bool(full),
                bool(parked),
                None if late_s is None else -late_s,
                planned_s or 0,
                unseen_s,
                bool(lines),
                bool(outages),
            )
            for id, paused, full, parked, late_s, planned_s, lines, outages, unseen_s, _, _ in result.rows
        }
        if not result.rows:
            return ConsumerStatePollResult(news, False, None)
        return ConsumerStatePollResult(news, bool(result.rows[0][-2]), result.rows[0][-1])

    def is_paused(self, consumer: int) -> Steps[bool]:
        """Returns whether an operator has paused the consumer, as ``look`` does."""
        result = yield self._texts.sql("select paused from {s}.consumers where id = :consumer", consumer=consumer)
        return any(paused for (paused,) in result.rows)

    def report(self, reports: Sequence[ProcessedCountReport]) -> Steps[set[int]]:
        """Stores the progress reports of several consumers at once, like ``InboxSteps.consumed``. Returns the consumers whose
        report was stored; the caller stores the others one by one."""
        yield from ()
        return set()

    def add_counts(self, counts: Sequence[PendingHourlyCounts], hour: int) -> Steps[set[int]]:
        """Stores the hourly counts and event types of several consumers at once, like ``InboxSteps.add_hourly_counts`` and
        ``InboxSteps.saw``. Returns the consumers for which it succeeded. Nothing was added for the others, and the caller
        stores their counts one by one."""
        yield from ()
        return set()

    def works_for(self, applications: Mapping[int, str], worker: str) -> Steps[dict[int, list[str]]]:
        """Renews this worker's heartbeat for several consumers at once, like ``InboxSteps.works_for``. Returns, for each
        consumer whose heartbeat was renewed, the applications that have live workers. The caller handles the others one by
        one."""
        yield from ()
        return {}

    def renew_keys(self, leases: Mapping[int, Sequence[BlockedKeyLease]], *, lease_s: float) -> Steps[None]:
        """Extends the leases on blocked keys for several consumers, like ``ParkedMessageSteps.renew``."""
        for consumer, consumer_leases in leases.items():
            yield from self._store.inbox.renew(consumer, consumer_leases, lease_s=lease_s)

    def renew_calls(self, effects: Sequence[ExternalCallPrimaryKey], *, worker: str, lease_s: float) -> Steps[None]:
        """Extends this worker's leases on several external calls in progress, like ``ExternalCallSteps.renew``."""
        for effect in effects:
            yield from self._store.effects.renew(effect, worker=worker, lease_s=lease_s)

    # Manifests

    def checked(self, topics: Mapping[int, Sequence[str]], *, listens: bool) -> Steps[None]:
        """Calls ``received_manifests.checked`` for each of these consumers, to record that its topics were checked for lost
        events."""
        for consumer, consumer_topics in topics.items():
            yield from received_manifests.checked(self._texts, consumer, consumer_topics, listens=listens)

    def with_open_manifests(self, consumers: Sequence[int]) -> Steps[set[int]]:
        """Returns those consumers that have stored manifests which are not yet fully checked against the inbox."""
        result = yield self._texts.sql(
            "select c.id from {s}.consumers c where c.id {any:consumers} and "
            "(select 1 from {s}.manifests m where m.consumer = c.id order by m.missing limit 1) is not null",
            consumers=self._texts.values(consumers),
        )
        return {id for (id,) in result.rows}

    def receive_heartbeats(self, received: Mapping[int, Sequence[PublishedEventsManifest]]) -> Steps[set[int]]:
        """Stores, for several consumers at once, manifests that leave no event to compare with the inbox. Returns the consumers
        for which it did; the caller stores the others' manifests one by one. Runs in the caller's transaction."""
        yield from ()
        return set()
