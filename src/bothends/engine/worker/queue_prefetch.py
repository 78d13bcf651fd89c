"""Decides how many messages a worker takes from queues in advance.

A queue counts each fetch as a delivery, and may move a message out after a few deliveries, even if it never ran. A fetched
message is also hidden from all other workers. So a worker takes one message for each free thread, plus as many as it has just
handled quickly.
"""

from __future__ import annotations

import math
from collections import deque

SOON_S = 1.0
"""Seconds of work that a worker takes ahead."""
ANSWER_S = 5.0
"""The seconds that a queue may need to deliver a waiting message, including the time to connect."""
_FRESH_S = 30.0
"""A message that is older than this many seconds comes from a backlog. The value is well below the time that the verifier waits
on queues."""


class QueuePrefetch:
    """Decides how many messages to prefetch from a queue, by counting those that were recently handled quickly. It does not
    extrapolate, because after one quick message the next hundred may be slow. Under a backlog the count doubles with each
    request. Times are seconds of one monotonic clock."""

    def __init__(self, soon_s: float) -> None:
        self.soon_s = soon_s
        self.is_quick = True
        """Whether the latest batch has taken at most ``soon_s``."""
        self._batches: deque[tuple[float, int]] = deque()
        """End and size of the quick batches within the last ``soon_s``."""
        self._messages = 0
        self._had_backlog = False
        self._slow_ended_s = -math.inf

    def note_message_age(self, age_s: float) -> None:
        """Notes for how long the latest message has waited in its queue."""
        self._had_backlog = age_s > _FRESH_S

    def expects_more(self, now_s: float) -> bool:
        """Returns whether an empty poll may only mean that the next message of a backlog is still on its way. That happens only
        with slow handlers, because quick ones prefetch."""
        return self._had_backlog and now_s < self._slow_ended_s + ANSWER_S

    def time_to_finish_taken_s(self) -> float:
        """Returns the seconds within which the prefetched messages should have begun to run. Returns 0 if handlers are slow."""
        return 2 * self.soon_s if self.is_quick else 0.0

    def note_batch(self, messages: int, began_s: float, now_s: float) -> None:
        self.is_quick = now_s - began_s <= self.soon_s
        if self.is_quick:
            self._batches.append((now_s, messages))
            self._messages += messages
        else:
            self._slow_ended_s = now_s

    def count_messages_to_prefetch(self, now_s: float) -> int:
        """Returns how many messages may wait for a thread."""
        while self._batches and self._batches[0][0] < now_s - self.soon_s:
            self._messages -= self._batches.popleft()[1]
        return self._messages
