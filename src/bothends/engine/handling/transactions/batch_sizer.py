"""Learns how long handlers take, so that a transaction gets no more messages than fit into its time.

A transaction holds its locks (on SQLite the whole file) until its last message has run. If it is interrupted, all of its
messages must run again.

Two costs do not depend on the number of messages, and must not keep batches small: the round trips that begin and commit a
transaction, and whatever a batch handler does once per call.
"""

import math
import sys
import time
from collections.abc import Callable, Container, Iterable, Sequence
from dataclasses import dataclass

from bothends.engine.handling.transactions.crash_suspects import Name
from bothends.engine.handling.transactions.delivery import DecodeStatus, Delivery
from bothends.service.handlers import Handler

OVERTIME_FACTOR = 2
"""A transaction ends early if it takes this many times ``transaction_s``. Smaller delays are accepted, since one more COMMIT
would cost more."""
SUBTRANSACTIONS_MAX = 60
"""A transaction has at most this many savepoints. PostgreSQL keeps 64 for each session in shared memory, and beyond that all
its readers get slower."""
SINGLY_S = 600.0
"""Seconds for which each message gets its own transaction, after a message has made one fail at its end."""
_ROUND_TRIPS, _STRETCH_MAX = 20, 0.9 * OVERTIME_FACTOR
"""A transaction gets the time of this many round trips, so that its own two cost about a tenth. But it gets at most this many
times ``transaction_s``, so that it does not have to end early."""
_CALL_FACTOR = 1.5
"""A batch handler's call may take this many times as long as its shortest one, which holds its locks for that long anyway."""
_SLOW_CALL_FACTOR, _TIMEOUT_SHARE = 10, 0.25
"""A call that takes more than this many times ``transaction_s``, or this share of its timeout, is not extended."""
_CALLS_BETWEEN_TRIES = 50
_WEIGHT = 0.2
"""The weight of the newest message in the average time per message."""
_WEIGHT_MIN = 0.01
_WARN_EVERY_S = 60.0


def count_fitting(subtransactions: int, calls: int) -> int:
    """Returns how many calls fit into ``SUBTRANSACTIONS_MAX``, if a transaction's first ``calls`` have made these."""
    return max(1, SUBTRANSACTIONS_MAX * calls // (subtransactions + 1))  # the worker makes none for the first call


@dataclass(slots=True)
class _BatchCallCost:
    """What is known about the part of a batch handler's call that does not depend on its number of messages."""

    shortest_s: float
    """The time of a call with one message, or of a later, shorter call."""
    too_many: float = math.inf
    """A number of messages for which a call has lately taken too long."""
    calls_since: int = 0
    calls_until_single: int = _CALLS_BETWEEN_TRIES
    """The calls after which one gets a single message again. Otherwise a backlog would keep ``shortest_s`` at the time of one
    slow call, such as the first."""


class BatchSizer:
    """Sizes the batches of one consumer by how long its messages take. The consumer's threads share this object.

    ``transaction_s`` is the time that the messages of one transaction may take together. ``clock`` returns the seconds of a
    monotonic clock; the default is ``time.monotonic`` as it is when this object is created. ``timed`` is called for each
    handler call, for metrics, with the event type, the seconds, whether it failed, and the message's subtype.
    ``timeout_s`` applies to the handlers that have none of their own.
    """

    def __init__(
        self,
        transaction_s: float = math.inf,
        clock: Callable[[], float] | None = None,
        timed: Callable[[str, float, bool, str | None], None] | None = None,
        timeout_s: float = math.inf,
    ) -> None:
        self._report_call = timed
        self._timeout_s = timeout_s
        self._round_trip_s = 0.0
        self._call_costs: dict[str, _BatchCallCost] = {}  # by event type
        self.transaction_s = transaction_s
        self.clock = clock or time.monotonic
        self._message_s: dict[str, float] = {}  # of one message, by event type
        self._pipeline_s: dict[str, float] = {}  # likewise, for the writes that it leaves in a pipeline
        self._messages_max = sys.maxsize  # that fit into SUBTRANSACTIONS_MAX
        self._singly_until_s = -math.inf
        self._warned_at_s: dict[str, float] = {}  # by handler

    def record_call(
        self, type: str, seconds: float, messages: int = 1, failed: bool = False, subtype: str | None = None
    ) -> None:
        """Notes how long a call with messages of this type took."""
        if self._report_call is not None:
            self._report_call(type, seconds, failed, subtype)
        each_s = seconds / messages
        known_s = self._message_s.get(type, each_s)
        if messages == 1 and seconds < self.transaction_s:
            # Average over about a whole transaction, so that one short delay near its end does not halve the next batch.
            share = known_s / self.transaction_s
            weight = _WEIGHT_MIN if share < _WEIGHT_MIN else min(_WEIGHT, share)
        elif messages > 1 and not failed:
            # A batch handler's call takes hardly longer with more messages, so it should soon get as many as fit.
            weight = 1.0
        else:
            weight = min(1.0, messages * _WEIGHT)
        self._message_s[type] = known_s + weight * (each_s - known_s)

    def record_batch_call(self, type: str, seconds: float, messages: int) -> None:
        """Notes how long a batch handler's successful call took, in addition to ``record_call``."""
        cost = self._call_costs.setdefault(type, _BatchCallCost(seconds))
        cost.calls_since += 1
        cost.calls_until_single -= 1
        if messages > 1 and seconds > max(self.target_s, _CALL_FACTOR * cost.shortest_s):
            if cost.too_many == math.inf:
                cost.calls_until_single = 0
            cost.too_many, cost.calls_since = messages, 0
        elif cost.calls_since >= _CALLS_BETWEEN_TRIES:
            cost.too_many = math.inf
        if seconds < cost.shortest_s:
            cost.shortest_s = seconds
        elif messages == 1:
            cost.shortest_s += _WEIGHT * (seconds - cost.shortest_s)

    def record_round_trip(self, seconds: float) -> None:
        """Notes how long the database server took to begin a transaction. That may include a wait for a lock, so the estimate
        falls at once, but only rises step by step."""
        self._round_trip_s = min(seconds, max(2 * self._round_trip_s, 0.001))

    @property
    def target_s(self) -> float:
        """The seconds that the messages of one transaction should take. This exceeds ``transaction_s`` if the database is far
        away."""
        return min(max(self.transaction_s, _ROUND_TRIPS * self._round_trip_s), _STRETCH_MAX * self.transaction_s)

    def record_pipeline(self, deliveries: Sequence[Delivery], seconds: float) -> None:
        """Notes how long the pipelined writes of these messages took, after their handlers had returned. Each message's
        time is capped, so that two can still share a pipeline, and the worker notices when writes get faster."""
        types = {delivery.handler.event.type for delivery in deliveries if delivery.handler is not None}
        self._pipeline_s |= dict.fromkeys(types, min(seconds / len(deliveries), self.transaction_s / 3))

    def record_subtransactions(self, count: int, messages: int) -> None:
        """Notes how many savepoints a transaction has needed for its messages."""
        fitting = count_fitting(count, messages)
        self._messages_max = fitting if count else max(self._messages_max, fitting)

    @property
    def messages_max(self) -> int:
        """The most messages that may share a transaction, unless all of them have batch or pipelined handlers."""
        return 1 if self.clock() < self._singly_until_s else self._messages_max

    def run_singly(self) -> bool:
        """Gives each message its own transaction for the next ``SINGLY_S``. Returns False if that was so already."""
        now_s = self.clock()
        is_new = now_s >= self._singly_until_s
        self._singly_until_s = now_s + SINGLY_S
        return is_new

    def should_warn(self, handler: str) -> bool:
        """Returns whether the caller should log now that this handler is slow: once a minute per handler."""
        now_s = time.monotonic()
        if now_s < self._warned_at_s.get(handler, -math.inf) + _WARN_EVERY_S:
            return False
        self._warned_at_s[handler] = now_s
        return True

    def select_fitting(
        self,
        deliveries: Iterable[Delivery],
        duplicates: Container[Name] = (),
        *,
        expects_wait: Callable[[Delivery], bool] | None = None,
        within_s: float = math.inf,
    ) -> list[Delivery]:
        """Returns the leading ``deliveries`` that fit into one transaction's time, and at least one. An event type that takes
        longer than that, or has not run yet, gets a transaction of its own. ``duplicates`` and messages that will wait do not
        run, and take no time. ``within_s`` shortens the available time."""
        limit_s = min(within_s, self.target_s)
        taken: list[Delivery] = []
        sum_s = 0.0
        growing, too_many = None, 0.0
        for delivery in deliveries:
            handler = delivery.handler
            # Only a larger call shows whether the time is that of the call or that of its messages. So a batch handler gets one
            # more message than fits by the estimate, unless that has been too many.
            is_trial = growing is not None and handler is growing and sum_s <= limit_s and len(taken) + 1 < too_many
            if (
                handler is not None
                and delivery.decoded is DecodeStatus.RUN
                and delivery.name not in duplicates
                and delivery.waiting is None
                and not (expects_wait and expects_wait(delivery))
            ):
                sum_s += self._message_s.get(handler.event.type, self.target_s)
                if handler.pipeline:
                    sum_s += self._pipeline_s.get(handler.event.type, 0.0)
                if not taken and handler.batch and (cost := self._find_call_cost(handler, within_s)) is not None:
                    if cost.calls_until_single <= 0 and _CALL_FACTOR * cost.shortest_s > limit_s:
                        cost.calls_until_single = _CALLS_BETWEEN_TRIES
                        return [delivery]
                    limit_s = max(limit_s, _CALL_FACTOR * cost.shortest_s)
                    growing, too_many = handler, cost.too_many
            if taken and sum_s > limit_s and not is_trial:
                break
            taken.append(delivery)
        return taken

    def _find_call_cost(self, handler: Handler, within_s: float) -> _BatchCallCost | None:
        """Returns what a batch handler's call costs, or None if that is unknown or a longer call would be too long."""
        cost = self._call_costs.get(handler.event.type)
        timeout_s = self._timeout_s if handler.timeout_s is None else handler.timeout_s
        longest_s = min(_SLOW_CALL_FACTOR * self.transaction_s, _TIMEOUT_SHARE * timeout_s, within_s / 2)
        return cost if cost is not None and max(cost.shortest_s, self._message_s[handler.event.type]) <= longest_s else None
