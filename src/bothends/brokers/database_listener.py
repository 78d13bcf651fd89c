"""Holds the connections on which a process reads the PostgreSQL broker, and notifies its subscriptions of new records in the
partitions.

A partition that was read to its end is caught up, and is not read again until a notification names it. In case a notification
was lost or a topic has changed, one statement periodically checks the end offsets of all caught-up partitions. Where
notifications cannot arrive, as behind a connection pooler, a cheap statement polls for the same information. If the database
role may not run that statement, the end offsets are checked at the polling rate instead.
"""

import copy
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from bothends.base.config.urls import mask
from bothends.brokers.contract import Partition
from bothends.brokers.log.shared_poller import CaughtUpPartitions
from bothends.brokers.time_limit import is_polling, may_begin, time_left
from bothends.core.thread_context import empty_context
from bothends.errors import Blame, PublishError
from bothends.stores.log_tables import BrokerTableClient, TopicEndOffsets, TopicUnusable
from bothends.telemetry import logs

_MOST = 2
_WAIT_S = 5.0
_SECOND_AFTER_S = 0.02
"""Seconds that a poll waits for the first connection before it opens a second. Opening takes longer than most statements."""
_PATIENCE = 50
"""Borrowers that are not polling wait this many times longer. Their wait delays no record, and they also collide in an idle
process."""
_SURPLUS_S = 5.0
"""Seconds after which the second connection is closed if nobody has needed it."""
ASK_AGAIN_S = 10.0
"""Seconds before an optional connection is tried again, after the server has refused it."""
_log = logs.get("brokers")

_LOOK_ALL_S = 1.5
"""Seconds between two checks of the end offsets while notifications arrive. The group members' own lookup of their topics is
more frequent, and counts as such a check."""
_POLL_MIN_S, _POLL_S = 0.01, 0.1
"""Seconds between two polls when there are no notifications: after a poll that found new records, and the maximum."""
_TURN_S = 0.1
"""Seconds within which the thread notices that its last subscription is gone."""


@dataclass(eq=False, slots=True)
class _ConnectionWaiter:
    served: threading.Event = field(default_factory=threading.Event)
    tables: BrokerTableClient | None = None


class DatabaseBrokerReadPool:
    """A pool of at most two connections for reading the broker's database. Borrowers are served in order of arrival, and must
    not wait for anything but the server while they hold a connection. The connections are closed when their last user is gone.

    The second connection is used only while the first is busy.
    """

    def __init__(self, open_tables: Callable[[], BrokerTableClient], url: str) -> None:
        self._open_tables, self._url = open_tables, url
        self._lock = threading.Lock()
        self._users: set[object] = set()
        self._all: set[BrokerTableClient] = set()
        """Connections that are idle, lent or being opened."""
        self._to_close: set[BrokerTableClient] = set()
        self._idle: list[tuple[BrokerTableClient, float]] = []
        """Idle connections, each with the time when it was returned. The latest is lent first, so that the other can time
        out."""
        self._waiting: deque[_ConnectionWaiter] = deque()
        self._grow_at = -math.inf
        self._refused = False

    @contextmanager
    def lent(self, user: object, timeout_s: float | None = None) -> Iterator[BrokerTableClient]:
        """Lends a connection for the duration of the block. Raises PublishError if none is free within ``timeout_s``, or sooner
        if the caller is polling."""
        tables = self._borrow(user, _WAIT_S if timeout_s is None else timeout_s)
        try:
            yield tables
        finally:
            self._take_back(tables)

    def _borrow(self, user: object, timeout_s: float) -> BrokerTableClient:
        with self._lock:
            self._users.add(user)
            if self._idle:
                return self._idle.pop()[0]
            if not self._all:
                self._all.add(tables := self._open_tables())
                return tables
            self._waiting.append(waiter := _ConnectionWaiter())
        try:
            self._wait(waiter, time.monotonic() + time_left(timeout_s))
        except BaseException:
            # Another thread may have handed this waiter a connection just before the interruption. Return it, or the pool would
            # lose it for good.
            if (granted := self._stop_waiting(waiter)) is not None:
                self._take_back(granted)
            raise
        if (granted := self._stop_waiting(waiter)) is not None:
            # A closed connection must connect first. If the poll is already out of time, give the connection back.
            if granted.is_open or may_begin():
                return granted
            self._take_back(granted)
        raise PublishError(
            f"the broker {mask(self._url)}: earlier requests of this process got no answer in time",
            blame=Blame.BROKER,
            reason="unavailable",
        )

    def _wait(self, waiter: _ConnectionWaiter, deadline: float) -> None:
        patience_s = _SECOND_AFTER_S * (1 if is_polling() else _PATIENCE)
        while (left_s := deadline - time.monotonic()) > 0 and not waiter.served.wait(min(left_s, patience_s)):
            if left_s >= patience_s and may_begin():
                self._grow()

    def _stop_waiting(self, waiter: _ConnectionWaiter) -> BrokerTableClient | None:
        with self._lock:
            if waiter.tables is None:
                self._waiting.remove(waiter)
            return waiter.tables

    def _grow(self) -> None:
        """Opens a second connection for the borrower that has waited longest. If the server refuses it, all borrowers go on
        sharing the first."""
        with self._lock:
            if len(self._all) >= _MOST or time.monotonic() < self._grow_at:
                return
            # Count the connection before it is opened outside the lock, so that other waiters do not open one too.
            self._all.add(tables := self._open_tables())
        try:
            tables.open()
            self._refused = False
        except PublishError as error:
            self._grow_at = time.monotonic() + ASK_AGAIN_S
            if not self._refused:
                _log.info("broker_reader_refused", error=error, effect="this process reads the broker on one connection")
            self._refused = True
        finally:
            self._take_back(tables)

    def _take_back(self, tables: BrokerTableClient) -> None:
        with self._lock:
            if tables in self._to_close:
                self._to_close.remove(tables)
                tables.close()
            if not self._users or (len(self._all) > 1 and not tables.is_open):
                self._drop(tables)
            elif self._waiting:
                # Hand the connection directly to the oldest waiter. In the idle list, a newer borrower could take it first.
                waiter = self._waiting.popleft()
                waiter.tables = tables
                waiter.served.set()
            else:
                self._idle.append((tables, time.monotonic()))
        self.close_surplus()

    def close_surplus(self) -> None:
        with self._lock:
            if len(self._all) > 1 and self._idle and time.monotonic() >= self._idle[0][1] + _SURPLUS_S:
                self._drop(self._idle.pop(0)[0])

    def _drop(self, tables: BrokerTableClient) -> None:
        self._all.remove(tables)
        tables.close()

    def release(self, user: object) -> None:
        """Records that ``user`` will borrow no more connections. Closes the idle ones if no user is left."""
        with self._lock:
            self._users.discard(user)
            while self._idle and not self._users:
                self._drop(self._idle.pop()[0])

    def close(self) -> None:
        """Closes each connection as soon as it is free. The next borrower opens another."""
        with self._lock:
            while self._idle:
                self._drop(self._idle.pop()[0])
            self._to_close |= self._all


class NewRecordListener:
    """Wakes subscriptions when records are appended to their partitions. While it has subscriptions, it runs one thread with a
    connection that listens for PostgreSQL notifications."""

    def __init__(self, open_tables: Callable[[], BrokerTableClient], readers: DatabaseBrokerReadPool) -> None:
        self._open_tables, self._readers = open_tables, readers
        self._lock = threading.Lock()
        self._all: list[CaughtUpPartitions] = []
        self._runs = False
        self.error: Exception | None = None
        """The error of the thread's latest iteration, or None once a check has succeeded again."""
        self._unusable: dict[str, str | None] = {}
        """Topics whose end offsets cannot be read, with their ids. Their partitions count as changed at each check."""
        self._looked_at = self._listen_at = -math.inf
        self._mark: str | None = None
        """The cursor for ``news_since``. It is set while polling replaces notifications."""
        self._mark_at = -math.inf
        """The earliest time at which the thread asks for a first cursor again."""
        self._pause_s = _POLL_S
        self._refused = False

    def add(self) -> CaughtUpPartitions:
        with self._lock:
            self._all.append(quiet := CaughtUpPartitions(self._lock))
            if not self._runs:
                threading.Thread(target=self._run, name="bothends-listener", daemon=True, **empty_context()).start()
                self._runs = True
        return quiet

    def remove(self, quiet: CaughtUpPartitions) -> None:
        with self._lock:
            self._all.remove(quiet)

    def check(self) -> None:
        """Raises the listener thread's current error, if there is one. During an outage only that thread retries, on behalf of
        all subscriptions."""
        if isinstance(error := self.error, PublishError):
            raise PublishError(str(error), blame=error.blame, reason=error.reason) from error
        if error is not None:
            raise copy.copy(error) from error

    def look(self, user: object, names: Collection[str] = ()) -> dict[str, TopicEndOffsets]:
        """Checks the end offsets of all caught-up partitions, and wakes the subscriptions whose partitions have changed.
        Returns the topics of those partitions and the topics in ``names``, if they exist. The connection is borrowed for
        ``user``."""
        began = time.monotonic()
        with self._lock:
            # Copy the known ends before the query. An end that a subscription reached during the query could be newer than the
            # answer, and would look like a change. Partitions that are being read have no end yet, and are skipped.
            before = [(quiet, partition, end) for quiet in self._all for partition, end in quiet.ends.items() if end]
        topics = self._ends(user, names, {partition.topic for _, partition, _ in before})
        changed = [(quiet, partition) for quiet, partition, end in before if _end_of(topics, partition) != end]
        self._wake(changed)
        self._looked_at = began
        # Unusable topics count as changed every time. If they counted as new records, polling would never slow down.
        self._adapt_pause(has_news=any(partition.topic not in self._unusable for _, partition in changed))
        return topics

    def _adapt_pause(self, *, has_news: bool) -> None:
        self._pause_s = _POLL_MIN_S if has_news else min(2 * self._pause_s, _POLL_S)

    def _ends(self, user: object, names: Collection[str], watched: set[str]) -> dict[str, TopicEndOffsets]:
        """Reads the topics in ``names`` and ``watched``, with the end offsets of the watched ones. A topic whose table is gone
        would fail the whole statement, so its ends are left out until the topic is created again."""
        unusable = dict(self._unusable)
        with self._readers.lent(user) as tables:
            while True:
                try:
                    topics = tables.topics(sorted(watched.union(names)), with_ends=watched - unusable.keys())
                    break
                except TopicUnusable as error:
                    if error.topic in unusable:
                        raise
                    unusable[error.topic] = None
        self._unusable = {
            name: topics[name].log for name, log in unusable.items() if name in topics and log in (None, topics[name].log)
        }
        return topics

    def _wake(self, changed: Collection[tuple[CaughtUpPartitions, Partition]]) -> None:
        with self._lock:
            # The value is None while a read is running. That entry is removed too: the read may have missed the new record, and
            # must not mark the partition as caught up when it ends.
            woken = {quiet for quiet, partition in changed if quiet.ends.pop(partition, False) is not False}
        for quiet in woken:
            quiet.wake()

    def _wake_all(self) -> None:
        with self._lock:
            woken = list(self._all)
            for quiet in woken:
                quiet.ends.clear()
        for quiet in woken:
            quiet.wake()

    # In the thread

    def _run(self) -> None:
        tables = self._open_tables()
        while True:
            self._mark = None
            self._looked_at = self._listen_at = self._mark_at = -math.inf
            while self._all:
                try:
                    self._turn(tables)
                except Exception as error:
                    # Close the listening connection. If the server is at its connection limit, a reader may need this slot.
                    tables.close()
                    self.error, self._looked_at, self._listen_at = error, -math.inf, -math.inf
                    # Wake all subscriptions after setting the error, so that their next poll meets it in ``check``. Otherwise
                    # they would go on waiting for notifications that cannot arrive.
                    self._wake_all()
                    time.sleep(_POLL_S)
            tables.close()
            self._readers.release(self)
            with self._lock:
                # A subscription that was added during the clean-up above saw ``_runs`` set and started no thread. In that case
                # this thread must go on.
                if not self._all:
                    self._runs, self.error = False, None
                    return

    def _turn(self, tables: BrokerTableClient) -> None:
        if self.error is not None or time.monotonic() >= self._next_check_at(tables):
            self.look(self)
            self.error = None
        if not tables.listens and time.monotonic() >= self._listen_at:
            self._listen(tables)
        self._readers.close_surplus()
        if not tables.listens:
            self._poll()
            wait_s = self._pause_s if self._mark else min(_TURN_S, self._next_check_at(tables) - time.monotonic())
            time.sleep(max(wait_s, _POLL_MIN_S))
            return
        self._mark = None
        try:
            self._wake_for_appends(tables.news(max(0.0, min(_TURN_S, self._next_check_at(tables) - time.monotonic()))))
        except PublishError as error:
            _log.debug("broker_listener_lost", error=error)
            # Notifications may have been lost with the connection. Check the end offsets at once, and listen again shortly.
            self._looked_at, self._listen_at = -math.inf, time.monotonic() + _POLL_S

    def _poll(self) -> None:
        """Polls for the appends that notifications would have reported. An error is only logged here, and the next check of the
        end offsets reports the problem."""
        mark, self._mark = self._mark, None
        if mark is None and time.monotonic() < self._mark_at:
            return
        try:
            with self._readers.lent(self) as tables:
                appends = tables.news_since(mark)
        except PublishError as error:
            _log.debug("broker_listener_lost", error=error)
            appends = None
        if appends is None:
            self._mark_at = time.monotonic() + ASK_AGAIN_S
        elif mark is None:
            self._mark = appends[0]
            # The first cursor covers only later appends. All subscriptions read once more, to find the earlier ones.
            self._wake_all()
        else:
            self._mark = appends[0]
            self._adapt_pause(has_news=self._wake_for_appends(appends[1]))

    def _wake_for_appends(self, news: Collection[tuple[str, int]]) -> bool:
        """Wakes the subscriptions that wait for one of the partitions in ``news``. Returns whether there were any."""
        if not (appended := {Partition(*pair) for pair in news}):
            return False
        with self._lock:
            changed = [(quiet, partition) for quiet in self._all for partition in appended.intersection(quiet.ends)]
        self._wake(changed)
        return bool(changed)

    def _next_check_at(self, tables: BrokerTableClient) -> float:
        return self._looked_at + (_LOOK_ALL_S if tables.listens or self._mark else self._pause_s)

    def _listen(self, tables: BrokerTableClient) -> None:
        try:
            if tables.listen():
                # Records that were appended before LISTEN took effect sent no notification to this connection. All
                # subscriptions read once more, to find them.
                self._wake_all()
            else:
                # Notifications cannot arrive on this connection, as behind a pooler. Close it, and poll instead.
                tables.close()
                self._listen_at = math.inf
            self._refused = False
        except PublishError as error:
            self._listen_at = time.monotonic() + ASK_AGAIN_S
            if not self._refused:
                _log.info("broker_listener_refused", error=error, effect="this process polls the broker meanwhile")
            self._refused = True


def _end_of(topics: dict[str, TopicEndOffsets], partition: Partition) -> tuple[str, int] | None:
    topic = topics.get(partition.topic)
    return (topic.log, topic.highs[partition.number]) if topic and partition.number < len(topic.highs) else None
