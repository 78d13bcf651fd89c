"""The virtual clock of the test kit.

Relays and workers only use the database's clock. So a test moves time forward by moving every stored time back by as much.
That works alike on every store, and the code under test is the same as in production.
"""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime

from bothends.stores import Store
from bothends.stores.steps import Steps

_TIMES: tuple[tuple[str, tuple[str, ...]], ...] = (
    ("outbox", ("deliver_at",)),
    ("delayed", ("deliver_at",)),
    ("timers", ("due_at", "latest_at")),
    ("held", ("next_at", "held_at")),
    ("blocked_keys", ("next_at", "lease_until", "since")),
    ("parked", ("parked_at",)),
    ("given_ids", ("given_at",)),
    ("requests", ("asked_at", "deadline", "replied_at")),
    ("dead_letters", ("at", "changed_at")),
    ("effects", ("started_at", "changed_at")),
)
"""The timestamp columns, by table, from which delays and deadlines are computed. Relay leases are left out, since the relay of
a test must keep its lease."""

_NO_OUTAGE = (
    "and (consumer, topic, key, keyed) not in (select consumer, topic, key, keyed from {s}.parked where reason = 'unavailable')"
)
_MARGIN_S = 0.01
"""Added to each wait, since SQLite's clock only has milliseconds: without it, a row that is just due might be missed."""


class VirtualClock:
    """Tracks how far a test has advanced time. It supplies the timestamps in message histories, which do not come from the
    database."""

    def __init__(self) -> None:
        self.forwarded_s = 0.0
        self.jobs_s = time.time()
        """The current time as scheduled jobs see it. Only ``Harness.advance`` moves it, so no job becomes due because a test
        was slow."""
        self._awaited_s = 0.0

    @contextmanager
    def waiting(self, seconds: float) -> Iterator[None]:
        """Notes that the test waits for up to ``seconds`` within the block, as the caller of ``ask`` does."""
        self._awaited_s = self.forwarded_s + seconds + _MARGIN_S
        try:
            yield
        finally:
            self._awaited_s = 0.0

    @property
    def wait_left_s(self) -> float:
        """The seconds for which the test is still waiting, or 0."""
        return max(0.0, self._awaited_s - self.forwarded_s)

    def now_s(self) -> float:
        """Returns the virtual time in Unix seconds."""
        return time.time() + self.forwarded_s

    def now(self) -> str:
        """Returns the virtual time as RFC 3339 text."""
        return datetime.fromtimestamp(self.now_s(), UTC).isoformat(timespec="milliseconds")


def table(store: Store, name: str) -> str:
    """Returns the quoted name of a bothends table in ``store``."""
    return store.admin.table(name)


def clock_forward(store: Store, seconds: float) -> Steps[None]:
    """Moves the clock of ``store`` forward by ``seconds`` (0 or more). Run it in a transaction."""
    for name, columns in _TIMES:
        yield from earlier(store, name, columns, seconds)
    yield store.admin.change("update {s}.inbox set expires = expires - :by where expires is not null", by=float(seconds))
    yield store.admin.change(
        "update {s}.outages set since = since - :by, next_at = next_at - :by, serial = serial - :micros",
        by=float(seconds),
        micros=round(seconds * 1e6),
    )
    yield store.admin.change(
        "update {s}.sagas set started = started - :by, fire_at = fire_at - :by, alarm_at = alarm_at - :by, "
        "closed = closed - :by",
        by=float(seconds),
    )
    yield store.admin.change(
        "update {s}.limit_counters set slot_at = slot_at - :by, expires = expires - :by", by=float(seconds)
    )


def forget_expired(store: Store) -> Steps[None]:
    """Removes the rows of ``inbox.add`` whose ``keep`` has passed, as a purge does in production."""
    yield store.admin.change("delete from {s}.inbox where expires <= {unix}")


def earlier(store: Store, name: str, columns: Sequence[str], seconds: float) -> Steps[None]:
    """Moves the times in these columns of a table back by ``seconds``. Empty values stay empty."""
    assignments = ", ".join(f"{column} = {{earlier:{column}}}" for column in columns)
    yield store.admin.sql(f"update {{s}}.{name} set {assignments}", by=float(seconds))._replace(rows=False)


def seconds_to_next_retry(store: Store, consumers: Sequence[int], *, outages: bool = True) -> Steps[float | None]:
    """Returns the seconds until the next retry is due (0: now), or None if no retry is pending.

    Considers messages parked by ``consumers`` (their ids) and held outbox events. It ignores delayed events, timers, keys that
    an operator must release, and messages that wait for a newer schema. If ``outages`` is false, it also ignores messages that
    wait for an unavailable system.
    """
    consumer_ids = ", ".join(str(int(number)) for number in consumers) or "null"
    waits: list[float] = []
    outage_filter = "" if outages else _NO_OUTAGE
    for name, consumer_filter in (("blocked_keys", f"and consumer in ({consumer_ids}) {outage_filter}"), ("held", "")):
        query = f"select {{age:min(next_at)}} from {{s}}.{name} where state = 'retrying' {consumer_filter}"
        result = yield store.admin.sql(query)
        if (overdue_s := result.rows[0][0]) is not None:
            waits.append(max(0.0, -float(overdue_s)) + _MARGIN_S)
    return min(waits, default=None)


def hasten_retries(store: Store, seconds: float) -> Steps[None]:
    """Makes the retries of failed messages and of refused outbox events due ``seconds`` earlier, and leaves the clock alone.
    Messages that wait for an unavailable system keep their time."""
    for name, outage_filter in (("blocked_keys", _NO_OUTAGE), ("held", "")):
        query = f"update {{s}}.{name} set next_at = {{earlier:next_at}} where state = 'retrying' {outage_filter}"
        yield store.admin.sql(query, by=float(seconds))._replace(rows=False)


def retry_now(store: Store, consumer: int) -> Steps[None]:
    """Makes all parked retries of ``consumer`` due now, without moving the clock for other consumers."""
    yield store.admin.sql(
        "update {s}.blocked_keys set next_at = {ago:since_s} where consumer = :consumer and state = 'retrying'",
        consumer=consumer,
        since_s=1.0,
    )._replace(rows=False)
