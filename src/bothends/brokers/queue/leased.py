"""Reads a queue whose broker answers requests: polls it, renews the leases of what was taken, and settles in batches.

Requests run on client threads. All state belongs to the poll thread, which renews leases only while it calls ``take``: the
messages of a worker that hangs go to another one.
"""

import math
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import Future, wait
from dataclasses import dataclass
from functools import partial
from typing import Any

from bothends.brokers.client_thread import ClientThreadPool
from bothends.brokers.queue.contract import Queue, QueueDelivery, QueueLost, QueueReceiveSettings, Ticket
from bothends.core.backoff import Backoff
from bothends.errors import PublishError
from bothends.telemetry import logs

AHEAD_MIN, AHEAD_MAX = 100, 2_000
"""The bounds of the limit on one reader's unsettled messages, however many its caller wants. Between them, the limit is twice
the number that was settled in the last second."""
_ARRIVED_BYTES = 16 * 1024 * 1024
"""No more messages are requested while more than this many bytes wait here."""
_LINGER_S = 0.02
"""Seconds that settlements wait for others to fill their request. The next messages of their keys wait too."""
_SETTLE_TRIES = 5
_AGAIN = Backoff(0.1, 2.0)
_EMPTY = Backoff(0.02, 2.0)
"""The least time between requests that find nothing. A broker may end a long poll early, and each one is billed."""
_log = logs.get("brokers")


@dataclass(slots=True)
class _MessageLease:
    ticket: Ticket
    since_s: float
    """When the lease began, or was last renewed."""
    key: bytes | None
    renewing: bool = False


class LeasedQueueReader:
    """Reads a queue whose messages are leased, as in SQS and Pub/Sub. Implements ``Reader``. ``now`` is a monotonic clock.
    Correctness does not depend on it: if a lease ends unnoticed, two workers get the message, and the inbox drops the
    duplicate."""

    def __init__(
        self,
        connect: Callable[[], Queue],
        taking: QueueReceiveSettings,
        wake: Callable[[], None],
        *,
        now: Callable[[], float] = time.monotonic,
        threads: Callable[..., ClientThreadPool[Queue]] = ClientThreadPool,
    ) -> None:
        self._taking, self._now = taking, now
        self._takers = threads(connect, taking.threads, "take", wake)
        self._keepers = threads(connect, taking.threads, "settle", wake)
        self._requests: list[tuple[Future[Any], str, Callable[[Any], None], Callable[[], None]]] = []
        """The running requests, each with its kind and its callbacks for success and failure."""
        self._takes: dict[Future[list[QueueDelivery]], int] = {}
        """Requests for messages in the order in which they were made, with how many each has asked for."""
        self._leases: dict[int, _MessageLease] = {}
        self._arrived: deque[QueueDelivery] = deque()
        self._arrived_bytes = 0
        self._done: list[tuple[Ticket, int]] = []
        """The tickets that wait to be settled, each with its number of tries so far."""
        self._done_since_s = self._look_at_s = self._not_before_s = self._ask_at_s = 0.0
        self._settled: deque[tuple[float, int]] = deque()
        self._backlog = self._answered = self._stopping = False
        self._problems: dict[str, PublishError] = {}
        self._failures = self._empties = 0
        self._lost: QueueLost | None = None
        self._closed = threading.Event()
        """Set by the poll thread, and read by the client threads that receive messages."""

    @property
    def problem(self) -> PublishError | None:
        return next(iter(self._problems.values()), None)

    def take(self, most: int) -> list[QueueDelivery]:
        self._collect()
        self._renew()
        if self._lost is not None:
            raise self._lost
        self._flush()
        if "settle" in self._problems and not self._done and all(kind != "settle" for _, kind, *_ in self._requests):
            # Every acknowledgement was given up. Any message that is still in the queue is delivered again.
            del self._problems["settle"]
        taken = [self._arrived.popleft() for _ in range(min(most, len(self._arrived)))]
        self._arrived_bytes -= _size(taken)
        if len(taken) < most and not self._stopping:
            self._ask(most - len(taken))
        return taken

    def stop_taking(self) -> None:
        self._stopping = True

    def keep_only(self, offsets: Collection[int]) -> None:
        if any(lease.renewing for lease in self._leases.values()):  # a renewal would undo a release
            return
        kept = {offset: self._leases[offset] for offset in offsets if offset in self._leases}
        keys = {lease.key for lease in kept.values()} - {None}
        others = [offset for offset, lease in self._leases.items() if offset not in kept and lease.key not in keys]
        for tickets in _chunks([self._leases.pop(offset).ticket for offset in others], self._taking.tickets_max):
            self._keepers.submit(partial(_release, tickets))
        self._arrived = deque(delivery for delivery in self._arrived if delivery.record.origin.offset in self._leases)
        self._arrived_bytes = _size(list(self._arrived))

    def settle(self, offsets: Sequence[int]) -> None:
        now_s = self._now()
        self._empties, self._ask_at_s = 0, 0.0  # the next messages of these keys become free
        if not self._done:
            self._done_since_s = now_s
        self._done += [(lease.ticket, 0) for offset in offsets if (lease := self._leases.pop(offset, None)) is not None]
        self._settled.append((now_s, len(offsets)))
        while self._settled[0][0] < now_s - 1.0:
            self._settled.popleft()

    def close(self, timeout_s: float) -> None:
        deadline = time.monotonic() + timeout_s
        self._closed.set()
        self._collect()
        self._flush(everything=True)
        wait([future for future, kind, *_ in self._requests if kind != "take"], timeout_s / 2)  # a renewal would undo a release
        self._collect()
        self._flush(everything=True)
        for tickets in _chunks([lease.ticket for lease in self._leases.values()], self._taking.tickets_max):
            self._keepers.submit(partial(_release, tickets))
        self._keepers.close(max(0.0, deadline - time.monotonic()))
        self._takers.close(max(0.0, min(1.0, deadline - time.monotonic())))

    # Answers

    def _collect(self) -> None:
        """Processes the requests that have finished. Their order does not matter, because a key's messages are in only one
        answer at a time."""
        requests, self._requests = self._requests, []
        for request in requests:
            future, kind, answered, failed = request
            if not future.done():
                self._requests.append(request)
                continue
            self._takes.pop(future, None)
            try:
                answered(future.result())
            except PublishError as error:
                failed()
                self._fail(kind, error)
            else:
                self._problems.pop(kind, None)
                self._failures = self._failures if self._problems else 0

    def _fail(self, kind: str, error: PublishError) -> None:
        self._problems[kind], self._failures = error, self._failures + 1
        self._not_before_s = self._now() + _AGAIN.after(self._failures)
        self._backlog = self._answered = False
        if error.reason == "unknown_topic":
            self._lost = QueueLost(str(error), deleted=True)

    # Taking

    def _ask(self, wanted: int) -> None:
        taking, now_s = self._taking, self._now()
        if now_s < max(self._not_before_s, self._ask_at_s) or self._arrived_bytes > _ARRIVED_BYTES:
            return
        recent = sum(count for at_s, count in self._settled if at_s >= now_s - 1.0)
        ahead = min(AHEAD_MAX, max(AHEAD_MIN, 2 * recent))
        while len(self._takes) < (taking.threads if self._backlog else 1):
            asked = sum(self._takes.values())
            room = ahead - len(self._leases) - asked
            most = min(taking.take_max, room, wanted - asked)
            if room < min(taking.take_max, ahead // 2) or most < (min(taking.take_max, asked) or 1):
                return
            # After a failure the first answer must come at once, since it ends the outage.
            future = self._takers.submit(partial(self._take, most, taking.wait_s if self._answered else 0.0))
            self._takes[future] = most
            self._requests.append((future, "take", partial(self._took, most, now_s), _nothing))

    def _take(self, most: int, wait_s: float, queue: Queue) -> list[QueueDelivery]:
        """Receives messages on a client thread, which may outlive this reader. If the reader was closed meanwhile, gives them
        back."""
        taken = queue.take(most, wait_s)
        if not self._closed.is_set():
            return taken
        for tickets in _chunks([delivery.ticket for delivery in taken], self._taking.tickets_max):
            _release(tickets, queue)
        return []

    def _took(self, most: int, asked_s: float, taken: list[QueueDelivery]) -> None:
        self._empties = 0 if taken else self._empties + 1
        self._ask_at_s = 0.0 if taken else asked_s + _EMPTY.after(self._empties)
        self._backlog, self._answered = 2 * len(taken) >= most, True
        now_s = self._now()
        for delivery in taken:
            offset = delivery.record.origin.offset
            # Otherwise this reader has the message already, and only replaces its ticket.
            if offset not in self._leases:
                self._arrived.append(delivery)
                self._arrived_bytes += _size([delivery])
            self._leases[offset] = _MessageLease(delivery.ticket, now_s, delivery.record.key)

    # Leases

    def _renew(self) -> None:
        now_s, lease_s = self._now(), self._taking.lease_s
        if now_s < self._look_at_s:
            return
        self._look_at_s = now_s + lease_s / 30
        if not self._leases:
            self._problems.pop("extend", None)
        if min((lease.since_s for lease in self._leases.values()), default=math.inf) + lease_s <= now_s:
            self._lost = self._lost or QueueLost(f"a lease was not renewed for {lease_s:g} s")
            self._leases = {offset: lease for offset, lease in self._leases.items() if lease.since_s + lease_s > now_s}
            return
        due = [
            (offset, lease)
            for offset, lease in self._leases.items()
            if not lease.renewing and lease.since_s + lease_s / 3 <= now_s
        ]
        for chunk in _chunks(due, self._taking.tickets_max):
            for _, lease in chunk:
                lease.renewing = True
            future = self._keepers.submit(partial(_extend, [lease.ticket for _, lease in chunk]))
            self._requests.append((future, "extend", partial(self._renewed, chunk, now_s), partial(_not_renewed, chunk)))

    def _renewed(self, leases: Sequence[tuple[int, _MessageLease]], asked_s: float, lost: Sequence[Ticket]) -> None:
        gone = set(lost)
        for offset, lease in leases:
            lease.since_s, lease.renewing = asked_s, False
            if lease.ticket in gone and self._leases.get(offset) is lease:  # else it was settled meanwhile
                del self._leases[offset]
                self._lost = self._lost or QueueLost("the broker has ended a lease")

    # Settling

    def _flush(self, *, everything: bool = False) -> None:
        now_s, most = self._now(), self._taking.tickets_max
        while self._done and (everything or (now_s >= self._not_before_s and self._keepers.free())):
            if len(self._done) < most and self._leases and now_s < self._done_since_s + _LINGER_S and not everything:
                return
            chunk, self._done = self._done[:most], self._done[most:]
            future = self._keepers.submit(partial(_settle, [ticket for ticket, _ in chunk]))
            again = partial(self._settle_again, chunk)
            self._requests.append((future, "settle", again, partial(again, None)))

    def _settle_again(self, tried: Sequence[tuple[Ticket, int]], failed: Sequence[Ticket] | None) -> None:
        """Queues the ``failed`` acknowledgements for another try, or all of ``tried`` if ``failed`` is None. After
        ``_SETTLE_TRIES`` a ticket is dropped, which only makes its message arrive again as a duplicate."""
        self._done += [
            (ticket, tries + 1) for ticket, tries in tried if (failed is None or ticket in failed) and tries + 1 < _SETTLE_TRIES
        ]


def _extend(tickets: Sequence[Ticket], queue: Queue) -> Sequence[Ticket]:
    return queue.extend(tickets)


def _settle(tickets: Sequence[Ticket], queue: Queue) -> Sequence[Ticket]:
    return queue.settle(tickets)


def _release(tickets: Sequence[Ticket], queue: Queue) -> None:
    try:
        queue.release(tickets)
    except PublishError as error:
        _log.debug("messages_not_released", error=error, effect="the messages are redelivered when their leases expire")


def _not_renewed(leases: Sequence[tuple[int, _MessageLease]]) -> None:
    for _, lease in leases:
        lease.renewing = False


def _nothing() -> None:
    pass


def _size(taken: Sequence[QueueDelivery]) -> int:
    return sum(len(delivery.record.value or b"") for delivery in taken)


def _chunks[T](items: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    return (items[start : start + size] for start in range(0, len(items), size))
