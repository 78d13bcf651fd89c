"""Tells the subscriptions of a process which partitions of a database that serves as a broker have news.

A partition that was read to its end is quiet, and is not read again until a notification names it. One statement compares
the ends of all quiet partitions, in case a notification was lost or a topic has changed. Where none can come, as behind a
pooler, a cheap statement polls for what they would have said. If the role may not run that, the ends are compared as often.
"""

from __future__ import annotations

import copy
import math
import threading
import time
from collections.abc import Callable, Collection

from bothends.brokers.contract import Partition
from bothends.brokers.database_readers import ASK_AGAIN_S, Readers
from bothends.brokers.log.quiet import Quiet
from bothends.core.thread_context import empty_context
from bothends.errors import PublishError
from bothends.stores.log_tables import LogTables, TopicEnds, TopicUnusable
from bothends.telemetry import logs

__all__ = ["Listener"]

_log = logs.get("brokers")

_LOOK_ALL_S = 1.5
"""Seconds between two looks at the ends while notifications come. The members' own look at their topics comes sooner, and
counts."""
_POLL_MIN_S, _POLL_S = 0.01, 0.1
"""Seconds between two polls without notifications: after one that found news, and at most."""
_TURN_S = 0.1
"""Seconds within which the thread notices that its last subscription is gone."""


class Listener:
    """Has a thread, and a connection that listens, while it has subscriptions."""

    def __init__(self, open_tables: Callable[[], LogTables], readers: Readers) -> None:
        self._open_tables, self._readers = open_tables, readers
        self._lock = threading.Lock()
        self._all: list[Quiet] = []
        self._runs = False
        self.error: Exception | None = None
        """That of the thread's latest look."""
        self._unusable: dict[str, str | None] = {}
        """Topics whose ends cannot be read, with their ids. Their partitions count as changed at each look."""
        self._looked_at = self._listen_at = -math.inf
        self._mark: str | None = None
        """Is set while ``news_since`` takes the place of notifications."""
        self._mark_at = -math.inf
        """When a first mark is asked for again."""
        self._pause_s = _POLL_S
        self._refused = False

    def add(self) -> Quiet:
        with self._lock:
            self._all.append(quiet := Quiet(self._lock))
            if not self._runs:
                threading.Thread(target=self._run, name="bothends-listener", daemon=True, **empty_context()).start()
                self._runs = True
        return quiet

    def remove(self, quiet: Quiet) -> None:
        with self._lock:
            self._all.remove(quiet)

    def check(self) -> None:
        """Raises the error of the thread's latest look. In an outage the thread alone tries again, for all subscriptions."""
        if isinstance(error := self.error, PublishError):
            raise PublishError(str(error), blame=error.blame, reason=error.reason) from error
        if error is not None:
            raise copy.copy(error) from error

    def look(self, user: object, names: Collection[str] = ()) -> dict[str, TopicEnds]:
        """Compares the ends of all quiet partitions, with a connection that is lent to ``user``. Returns their topics and
        those in ``names``, if they exist."""
        began = time.monotonic()
        with self._lock:
            before = [(quiet, partition, end) for quiet in self._all for partition, end in quiet.ends.items() if end]
        found = self._ends(user, names, {partition.topic for _, partition, _ in before})
        changed = [(quiet, partition) for quiet, partition, end in before if _end_of(found, partition) != end]
        self._wake(changed)
        self._looked_at = began
        self._adapt_pause(has_news=any(partition.topic not in self._unusable for _, partition in changed))
        return found

    def _adapt_pause(self, *, has_news: bool) -> None:
        self._pause_s = _POLL_MIN_S if has_news else min(2 * self._pause_s, _POLL_S)

    def _ends(self, user: object, names: Collection[str], watched: set[str]) -> dict[str, TopicEnds]:
        """A topic whose table is gone fails the statement, so it is left out until it is made anew."""
        unusable = dict(self._unusable)
        with self._readers.lent(user) as tables:
            while True:
                try:
                    found = tables.topics(sorted(watched.union(names)), with_ends=watched - unusable.keys())
                    break
                except TopicUnusable as error:
                    if error.topic in unusable:
                        raise
                    unusable[error.topic] = None
        self._unusable = {
            name: found[name].log for name, log in unusable.items() if name in found and log in (None, found[name].log)
        }
        return found

    def _wake(self, changed: Collection[tuple[Quiet, Partition]]) -> None:
        with self._lock:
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
                    tables.close()  # its place at the server may be the one that a reader lacks
                    self.error, self._looked_at, self._listen_at = error, -math.inf, -math.inf
                    self._wake_all()
                    time.sleep(_POLL_S)
            tables.close()
            self._readers.release(self)
            with self._lock:
                if not self._all:  # else one has come meanwhile
                    self._runs, self.error = False, None
                    return

    def _turn(self, tables: LogTables) -> None:
        if self.error is not None or time.monotonic() >= self._look_at(tables):
            self.look(self)
            self.error = None
        if not tables.listens and time.monotonic() >= self._listen_at:
            self._listen(tables)
        self._readers.close_surplus()
        if not tables.listens:
            self._poll()
            wait_s = self._pause_s if self._mark else min(_TURN_S, self._look_at(tables) - time.monotonic())
            time.sleep(max(wait_s, _POLL_MIN_S))
            return
        self._mark = None
        try:
            self._pass_on(tables.news(max(0.0, min(_TURN_S, self._look_at(tables) - time.monotonic()))))
        except PublishError as error:
            _log.debug("broker_listener_lost", error=error)
            self._looked_at, self._listen_at = -math.inf, time.monotonic() + _POLL_S

    def _poll(self) -> None:
        """Asks for the news that notifications would have brought. After an error the next look reports what is wrong."""
        mark, self._mark = self._mark, None
        if mark is None and time.monotonic() < self._mark_at:
            return
        try:
            with self._readers.lent(self) as tables:
                found = tables.news_since(mark)
        except PublishError as error:
            _log.debug("broker_listener_lost", error=error)
            found = None
        if found is None:
            self._mark_at = time.monotonic() + ASK_AGAIN_S
        elif mark is None:
            self._mark = found[0]
            self._wake_all()  # nobody has heard what was appended before
        else:
            self._mark = found[0]
            self._adapt_pause(has_news=self._pass_on(found[1]))

    def _pass_on(self, news: Collection[tuple[str, int]]) -> bool:
        """Returns whether the news concern a subscription."""
        if not (heard := {Partition(*one) for one in news}):
            return False
        with self._lock:
            changed = [(quiet, partition) for quiet in self._all for partition in heard.intersection(quiet.ends)]
        self._wake(changed)
        return bool(changed)

    def _look_at(self, tables: LogTables) -> float:
        return self._looked_at + (_LOOK_ALL_S if tables.listens or self._mark else self._pause_s)

    def _listen(self, tables: LogTables) -> None:
        try:
            if tables.listen():
                self._wake_all()  # nobody has heard what was appended before
            else:
                tables.close()
                self._listen_at = math.inf
            self._refused = False
        except PublishError as error:
            self._listen_at = time.monotonic() + ASK_AGAIN_S
            if not self._refused:
                _log.info("broker_listener_refused", error=error, effect="this process polls the broker meanwhile")
            self._refused = True


def _end_of(topics: dict[str, TopicEnds], partition: Partition) -> tuple[str, int] | None:
    found = topics.get(partition.topic)
    return (found.log, found.highs[partition.number]) if found and partition.number < len(found.highs) else None
