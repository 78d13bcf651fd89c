"""Serves all consumers of one process with one statement, where a statement for each would grow with their number."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import ClassVar, NamedTuple, Protocol

from bothends.codecs.manifests import Manifest
from bothends.stores import received_manifests
from bothends.stores.common.effects import EffectSteps
from bothends.stores.common.inbox import InboxSteps
from bothends.stores.common.sequences import JOB
from bothends.stores.connection import Connection
from bothends.stores.dialect import AdminSteps
from bothends.stores.inbox_types import Lease
from bothends.stores.meta import Seen
from bothends.stores.rows import EffectKey
from bothends.stores.steps import Steps

__all__ = ["Connect", "HostSteps", "HourlyCounts", "Look", "News", "Report"]


class Connect(Protocol):
    """``Store.connect``, or a function that lends a connection in its stead."""

    def __call__(self, *, name: str = ...) -> Connection: ...


class _Store(Protocol):
    admin: AdminSteps
    inbox: InboxSteps
    effects: EffectSteps


class News(NamedTuple):
    """What the database says about one consumer."""

    paused: bool
    full: bool
    """Whether workers have paused it, because too much is parked."""
    has_parked: bool
    due_s: float | None
    """Seconds until its next retry, below zero if that is due or running. None if no key waits for one."""
    planned_s: int
    """The time up to which a job is planned, in Unix seconds; 0: never."""
    unseen_s: float
    """Seconds since a worker has last said that it is alive. Below zero if the clock was set back."""
    has_lines: bool = False
    """Whether keys wait in a line."""
    has_outages: bool = False
    """Whether a handler has a circuit, because it has lately found another system unavailable."""


class Look(NamedTuple):
    news: dict[int, News]
    """By consumer. One whose row is gone is left out."""
    redrive_due: bool
    now_s: float | None
    """The database's clock in Unix seconds; None without ``news``."""


class Report(NamedTuple):
    """The arguments of ``InboxSteps.consumed``."""

    consumer: int
    processed: int
    joined: bool


class HourlyCounts(NamedTuple):
    """What a worker has counted since it last stored its counts."""

    consumer: int
    numbers: Mapping[str, int]
    """The keyword arguments of ``InboxSteps.add_hourly_counts``."""
    types: Mapping[Seen, Collection[str]]
    """The types of the events, as for ``InboxSteps.saw``."""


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
    """Alone, unless a function says otherwise; a step that runs alone must not wait for a locked row. The defaults are correct
    for every database: they call the steps for one consumer, or leave that to the caller. A store overrides them to save
    statements."""

    seen_every_s: ClassVar[float] = 10.0
    """Seconds after which a worker says again that it is alive."""

    def __init__(self, store: _Store) -> None:
        self._store = store
        self._texts = store.admin

    def look(self, consumers: Collection[int]) -> Steps[Look]:
        """Only reads. Called every second."""
        found = yield self._texts.sql(_LOOK, consumers=self._texts.values(consumers), **JOB._asdict())
        news = {
            id: News(
                bool(paused),
                bool(full),
                bool(parked),
                None if late_s is None else -late_s,
                planned_s or 0,
                unseen_s,
                bool(lines),
                bool(outages),
            )
            for id, paused, full, parked, late_s, planned_s, lines, outages, unseen_s, _, _ in found.rows
        }
        return Look(news, bool(found.rows[0][-2]), found.rows[0][-1]) if found.rows else Look(news, False, None)

    def report(self, reports: Sequence[Report]) -> Steps[set[int]]:
        """Does what ``InboxSteps.consumed`` does, and returns the consumers for which it did. The caller reports the others
        one by one."""
        yield from ()
        return set()

    def add_counts(self, counts: Sequence[HourlyCounts], hour: int) -> Steps[set[int]]:
        """Does what ``InboxSteps.saw`` and ``InboxSteps.add_hourly_counts`` do, and returns the consumers for which it did. For
        the others it has added no number, and the caller stores their counts one by one."""
        yield from ()
        return set()

    def works_for(self, applications: Mapping[int, str], worker: str) -> Steps[dict[int, list[str]]]:
        """Renews what ``InboxSteps.works_for`` has written for these consumers, and returns its answer for those for which it
        did. The caller asks for the others one by one."""
        yield from ()
        return {}

    def renew_keys(self, leases: Mapping[int, Sequence[Lease]], *, lease_s: float) -> Steps[None]:
        """Does what ``ParkingSteps.renew`` does, for the leases of these consumers."""
        for consumer, some in leases.items():
            yield from self._store.inbox.renew(consumer, some, lease_s=lease_s)

    def renew_calls(self, effects: Sequence[EffectKey], *, worker: str, lease_s: float) -> Steps[None]:
        """Does what ``EffectSteps.renew`` does, for each of these calls."""
        for effect in effects:
            yield from self._store.effects.renew(effect, worker=worker, lease_s=lease_s)

    # Manifests

    def checked(self, topics: Mapping[int, Sequence[str]], *, listens: bool) -> Steps[None]:
        """Does what ``verifying.checked`` does, for the topics of these consumers."""
        for consumer, some in topics.items():
            yield from received_manifests.checked(self._texts, consumer, some, listens=listens)

    def with_open_manifests(self, consumers: Sequence[int]) -> Steps[set[int]]:
        """Returns those consumers for which ``verifying.has_open`` is true."""
        found = yield self._texts.sql(
            "select c.id from {s}.consumers c where c.id {any:consumers} and "
            "(select 1 from {s}.manifests m where m.consumer = c.id order by m.missing limit 1) is not null",
            consumers=self._texts.values(consumers),
        )
        return {id for (id,) in found.rows}

    def receive_heartbeats(self, received: Mapping[int, Sequence[Manifest]]) -> Steps[set[int]]:
        """Inside. Does what ``verifying.receive`` does with manifests that leave no event to compare, and returns the consumers
        for which it did. The caller stores those of the others one by one."""
        yield from ()
        return set()
