"""Finds the calls that have been lost with a Celery worker or by the broker. Each relay checks every 15 seconds."""

import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from bothends.celery import failures, intervals
from bothends.celery.calls import decode_call
from bothends.celery.database import CeleryDatabase
from bothends.celery.routes import UNKNOWN_QUEUE
from bothends.stores.celery_calls import checking, rows
from bothends.stores.celery_calls.checking import QueueWithCalls
from bothends.stores.celery_calls.receiving import STARTS_MAX
from bothends.stores.steps import Steps

_CALLS_MAX = 100
"""The most calls that one transaction reads with their messages."""
_ROWS_MAX = 1_000
_ROUNDS_MAX = 200
"""The most transactions of one kind in one check. The next check does the rest."""


class LossCheck:
    """Runs the check in small parts, between which the relay sends calls.

    After an outage of the database, all leases look lapsed, and workers have not recorded their arrivals. So nothing counts as
    lost until this relay has reached the database without a break for the length of one lease.
    """

    def __init__(self, app: Any, database: CeleryDatabase, queue_length: Callable[[str], int | None]) -> None:
        self._app = app
        self._database = database
        self._queue_length = queue_length
        self._parts: Iterator[object] | None = None
        self._due_at = 0.0
        self.restart()

    def restart(self) -> None:
        """Forgets all readings, after a break in the access to the database."""
        self._parts = None
        self._since_s: float | None = None
        self._last_s = 0.0
        self._empty_since_s: dict[str, float] = {}
        """These times are read from the database's clock."""

    def run_due_part(self) -> bool:
        """Runs the next part of the check if one is due, and returns whether it did. Raises the database's errors."""
        if self._parts is None and time.monotonic() >= self._due_at:
            self._due_at = time.monotonic() + intervals.CHECK_EVERY_S
            self._parts = self._check()
        if self._parts is not None and next(self._parts, None) is None:
            self._parts = None
        return self._parts is not None

    def _read_clock(self) -> float:
        """Returns the database's time. A gap since the last reading, as after a stall or a jump of the clock, is a break."""
        now_s = self._database.transact(partial(checking.now_s, self._database.store), is_read_only=True)
        if self._since_s is None or not 0 <= now_s - self._last_s <= intervals.CHECK_EVERY_S + intervals.LEASE_S / 3:
            self._since_s, self._empty_since_s = now_s, {}
        self._last_s = now_s
        return now_s

    def _may_judge(self) -> bool:
        return self._since_s is not None and self._last_s - self._since_s >= intervals.LEASE_S

    def _check(self) -> Iterator[object]:
        store, inbox = self._database.store, self._database.inbox
        self._read_clock()
        for state in ("arrived", "started"):
            yield from self._repeat(partial(self._judge_lapsed, state), _CALLS_MAX)
        yield from self._check_queues()
        yield from self._repeat(partial(checking.end_closed, store, inbox, _ROWS_MAX), _ROWS_MAX)
        yield from self._repeat(partial(checking.delete_ended, store, _ROWS_MAX), _ROWS_MAX)
        self._database.transact(partial(checking.delete_old_workers, store), is_one_statement=True)

    def _repeat(self, make: Callable[[], Steps[int]], full: int) -> Iterator[object]:
        """Repeats a transaction until it handles fewer than ``full`` rows, or there has been a break."""
        for _ in range(_ROUNDS_MAX):
            if not self._may_judge() or self._database.transact(make) < full:
                return
            yield True
            self._read_clock()

    def _judge_lapsed(self, state: str) -> Steps[int]:
        store, inbox = self._database.store, self._database.inbox
        calls = yield from checking.lock_lapsed(store, state, _CALLS_MAX)
        again = []
        for call in calls:
            if call.revoked:
                yield from rows.end(store, inbox, [call.id], "revoked")
            elif call.uses_inbox and call.starts < STARTS_MAX:
                again.append(call.id)
            else:
                yield from failures.store_unfinished(self._app, self._database, call, failures.worker_gone(call))
        yield from checking.send_again(store, inbox, again)
        return len(calls)

    def _check_queues(self) -> Iterator[object]:
        after, seen = None, set()
        for _ in range(_ROUNDS_MAX):
            page = partial(checking.queues_with_calls, self._database.store, after, _ROWS_MAX)
            queues = self._database.transact(page, is_read_only=True)
            for queue in queues:
                seen.add(after := queue.name)
                yield from self._check_queue(queue)
                yield True
            if len(queues) < _ROWS_MAX:
                break
        self._empty_since_s = {name: since_s for name, since_s in self._empty_since_s.items() if name in seen}

    def _check_queue(self, queue: QueueWithCalls) -> Iterator[object]:
        now_s = self._read_clock()
        length = None if queue.is_busy else self._length_of(queue)
        if length == 0:
            empty_s = self._empty_since_s.setdefault(queue.name, now_s)
            if now_s - empty_s >= intervals.EMPTY_FOR_S - intervals.CHECK_EVERY_S / 10 and self._may_judge():
                yield from self._repeat(partial(self._judge_missing, queue, empty_s, 0), _CALLS_MAX)
                self._empty_since_s[queue.name] = now_s
        elif queue.is_busy:
            self._empty_since_s.pop(queue.name, None)
        elif length is not None and not queue.is_read:  # it cannot have more of our calls than it has messages
            yield from self._repeat(partial(self._judge_missing, queue, now_s - intervals.LEASE_S, length), _CALLS_MAX)

    def _length_of(self, queue: QueueWithCalls) -> int | None:
        """Returns the number of messages in a queue. An unknown queue is empty only if all that our workers read are."""
        if queue.name and not queue.name.startswith(UNKNOWN_QUEUE):
            return self._queue_length(queue.name)
        if not queue.is_read:
            return 0
        names = self._database.transact(partial(checking.read_queues, self._database.store, _ROWS_MAX), is_read_only=True)
        are_empty = (self._queue_length(name) == 0 for name in names if not name.startswith(UNKNOWN_QUEUE))
        return 0 if len(names) < _ROWS_MAX and all(are_empty) else None

    def _judge_missing(self, queue: QueueWithCalls, before_s: float, but_last: int) -> Steps[int]:
        """A missing call is never sent again by itself: its queue may have been purged, or another worker may have run it."""
        store, inbox = self._database.store, self._database.inbox
        calls = yield from checking.lock_missing(store, queue.name, before_s, _CALLS_MAX, but_last=but_last)
        if not queue.is_read:
            yield from rows.end(store, inbox, [call.id for call in calls], "sent to a queue that no worker with bothends reads")
            return len(calls)
        taken = yield from checking.find_taken(store, inbox, [call.id for call in calls])
        for call in calls:
            expires_at = decode_call(call.message or b"").messages[0].expires_at
            if call.id in taken:
                yield from rows.end(store, inbox, [call.id], rows.TAKEN)
            elif call.revoked or (expires_at is not None and expires_at < self._last_s):
                yield from rows.end(store, inbox, [call.id], "revoked" if call.revoked else "expired")
            else:
                yield from failures.store_unfinished(self._app, self._database, call, failures.call_lost(call))
        return len(calls)
