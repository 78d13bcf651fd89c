"""Runs the real relay in a test's own thread until the outbox has no due events."""

import threading
import time
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime

from bothends.base.codecs.cloudevents import unpack_attributes, unpack_headers
from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.brokers.contract import Broker
from bothends.core.retry import Retry
from bothends.engine.relay import Relay
from bothends.engine.relay.settings import RelaySettings
from bothends.features import wiring
from bothends.message import Record
from bothends.stores import Store
from bothends.stores.steps import Sql, Steps
from bothends.testing.clock import table
from bothends.testing.databases import HarnessDatabase

PASS_MAX_S = 30.0
"""The wall-clock timeout in seconds for draining an outbox. With the memory broker it takes much less."""
_COUNT_MAX = 1_000
_NEWEST_MAX = 100_000
_PAGE = 1_000


class HarnessRelayDriver:
    """Runs a relay on demand to publish the waiting outbox events of one test database."""

    def __init__(self, database: HarnessDatabase, broker: Broker, policies: Mapping[str, Retry]) -> None:
        self._database = database
        # adopt: each harness has a new broker, and the database may have recorded another one before.
        settings = RelaySettings(policies=policies, adopt=True)
        self._relay = Relay(database.store, broker, name="harness", settings=settings, hooks=wiring.relay_hooks)

    def run(self) -> bool:
        """Publishes until no event is due. Returns whether any was. Raises AssertionError after ``PASS_MAX_S``."""
        stop = _StopWhenIdleEvent(lambda: self._database.run(_due(self._database.store)) == 0)
        self._relay.run(stop, stop_timeout_s=PASS_MAX_S)
        return stop.worked

    def topics(self) -> list[str]:
        """Returns the topics of the waiting events, in order of their first event, and of timers. Used to create topics
        that no service declares."""
        return self._database.run(_topics(self._database.store))


def records_of(broker: Broker, topic: str, offset: int = 0) -> Iterator[Record]:
    """Yields the records of a topic with one partition, from ``offset`` on."""
    while page := broker.read(topic, partition=0, offset=offset, max_records=_PAGE):
        yield from page
        offset = page[-1].origin.offset + 1


class _StopWhenIdleEvent(threading.Event):
    """A stop event for the relay that counts as set as soon as the outbox has no due events."""

    def __init__(self, idle: Callable[[], bool]) -> None:
        super().__init__()
        self._idle = idle
        self._deadline = time.monotonic() + PASS_MAX_S
        self.worked = False

    def is_set(self) -> bool:
        if self._idle():
            return True
        self.worked = True
        if time.monotonic() > self._deadline:
            raise AssertionError(f"the outbox did not become empty within {PASS_MAX_S:.0f} s")
        return False


def _now(store: Store) -> str:
    return "clock_timestamp()" if store.dialect.name == "postgresql" else "(julianday('now') - 2440587.5) * 86400.0"


def _due(store: Store) -> Steps[int]:
    """Returns how many events could be published now."""
    now = _now(store)
    if store.dialect.name == "postgresql":
        waiting = yield store.admin.waiting(_COUNT_MAX, _COUNT_MAX)
    else:
        outbox = table(store, "outbox")
        waiting = yield Sql(f"select '', count(*) from {outbox} where deliver_at is null or deliver_at <= {now}")
    count = sum(int(row[1]) for row in waiting.rows)
    for name, column in (("delayed", "deliver_at"), ("held", "next_at"), ("timers", "due_at")):
        result = yield Sql(f"select count(*) from {table(store, name)} where {column} <= {now}")
        count += int(result.rows[0][0])
    return count


def _topics(store: Store) -> Steps[list[str]]:
    result = yield Sql(f"select topic from {table(store, 'outbox')} group by topic order by min(seq) limit {_COUNT_MAX}")
    later = yield Sql(f"select distinct topic from {table(store, 'timers')} order by topic limit {_COUNT_MAX}")
    return [str(topic) for (topic,) in result.rows + later.rows]


def added_ids(store: Store) -> Steps[list[str]]:
    """Returns the ids of the newest events in the outbox, in the order of ``add``."""
    newest = f"select id, seq from {table(store, 'outbox')} order by seq desc limit {_NEWEST_MAX}"
    result = yield Sql(f"select id from ({newest}) newest order by seq")
    return [str(id) for (id,) in result.rows]


def take_events(store: Store) -> Steps[list[OutboxRow]]:
    """Deletes the oldest events from the outbox, and returns them in the order of ``add``."""
    result = yield store.admin.sql(
        "delete from {s}.outbox where seq in (select seq from {s}.outbox order by seq limit :most) returning seq, id, source, "
        "type, topic, key, body, content_type, time, version, attributes, headers, deliver_at",
        most=_PAGE,
    )
    taken = []
    for row in sorted(result.rows):
        _, id, source, type, topic, key, body, content_type, when, version, attributes, headers, due = row
        due = datetime.fromtimestamp(due, UTC) if isinstance(due, int | float) else due
        taken.append(
            OutboxRow(
                id,
                source,
                type,
                topic,
                key,
                body,
                content_type,
                when,
                version,
                unpack_attributes(attributes),
                unpack_headers(headers),
                due,
                delay_s=None,
                strict=False,
                given_id=False,
            )
        )
    return taken
