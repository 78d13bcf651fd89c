"""Learns how long handlers take, so that a transaction gets no more messages than fit into its time.

A transaction holds its locks (on SQLite the whole file) until its last message has run. If it is interrupted, all of its
messages must run again.
"""

import math
import time
from collections.abc import Callable, Container, Iterable, Sequence

from bothends.engine.handling.transactions.crash_suspects import Name
from bothends.engine.handling.transactions.delivery import DecodeStatus, Delivery

_WEIGHT = 0.2
"""The weight of the newest message in the average time per message. A call with five or more messages therefore replaces the
average: a batch handler's call takes hardly longer with more messages, and its transactions should soon get as many as fit."""
_WEIGHT_MIN = 0.01
_WARN_EVERY_S = 60.0


class BatchSizer:
    """Sizes the batches of one consumer by how long its messages take. The consumer's threads share this object.

    ``transaction_s`` is the time that the messages of one transaction may take together. ``clock`` returns the seconds of a
    monotonic clock; the default is ``time.monotonic`` as it is when this object is created. ``timed`` is called for each
    handler call, for metrics, with the event type, the seconds, whether it failed, and the message's subtype.
    """

    def __init__(
        self,
        transaction_s: float = math.inf,
        clock: Callable[[], float] | None = None,
        timed: Callable[[str, float, bool, str | None], None] | None = None,
    ) -> None:
        self._report_call = timed
        self.transaction_s = transaction_s
        self.clock = clock or time.monotonic
        self._message_s: dict[str, float] = {}  # of one message, by event type
        self._pipeline_s: dict[str, float] = {}  # likewise, for the writes that it leaves in a pipeline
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
        else:
            weight = min(1.0, messages * _WEIGHT)
        self._message_s[type] = known_s + weight * (each_s - known_s)

    def record_pipeline(self, deliveries: Sequence[Delivery], seconds: float) -> None:
        """Notes how long the pipelined writes of these messages took, after their handlers had returned. Each message's
        time is capped, so that two can still share a pipeline, and the worker notices when writes get faster."""
        types = {delivery.handler.event.type for delivery in deliveries if delivery.handler is not None}
        self._pipeline_s |= dict.fromkeys(types, min(seconds / len(deliveries), self.transaction_s / 3))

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
        within_s = min(within_s, self.transaction_s)
        taken: list[Delivery] = []
        sum_s = 0.0
        for delivery in deliveries:
            handler = delivery.handler
            if (
                handler is not None
                and delivery.decoded is DecodeStatus.RUN
                and delivery.name not in duplicates
                and delivery.waiting is None
                and not (expects_wait and expects_wait(delivery))
            ):
                sum_s += self._message_s.get(handler.event.type, self.transaction_s)
                if handler.pipeline:
                    sum_s += self._pipeline_s.get(handler.event.type, 0.0)
            if taken and sum_s > within_s:
                break
            taken.append(delivery)
        return taken
