"""Decides whose turn it is among the consumers that share a limit's counter.

Of the consumers that wait, the one that was served longest ago is first, and each leaves one slot for every one before it.
A consumer *waits* from a refusal until it is served. That lapses unless it is refused again, so one that is dead, paused or
busy, or that waits for another limit, stops the others only for a moment.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import NamedTuple

__all__ = ["WAIT_LAPSES_S", "Turns"]

WAIT_LAPSES_S = 1.5
_RENEW_S = 0.5
_CONSUMERS_MAX = 200
"""Beyond these, the one that has not asked for longest is forgotten. It is first when it comes again."""


class _Turn(NamedTuple):
    """When one consumer was last given a slot, and last refused one, in Unix seconds."""

    served_s: float = 0.0
    refused_s: float = 0.0
    waits: bool = False

    def was_refused_within(self, seconds: float, now_s: float) -> bool:
        return abs(now_s - self.refused_s) < seconds  # the clock may have been set back


class Turns(NamedTuple):
    """What a counter knows of the consumers that have asked for it. ``text`` is how that is stored."""

    text: str
    by_consumer: Mapping[int, _Turn]

    @classmethod
    def parse(cls, text: str) -> Turns:
        return cls(text, {consumer: _Turn(*turn) for consumer, *turn in json.loads(text)})

    def find_served_s(self, consumer: int, now_s: float) -> float:
        """A time in the future is from before the clock was set back, and is forgotten."""
        served_s = self._get(consumer).served_s
        return served_s if served_s < now_s + WAIT_LAPSES_S else 0.0

    def count_others(self, consumer: int) -> int:
        return len(self.by_consumer) - (consumer in self.by_consumer)

    def count_before(self, consumer: int, now_s: float) -> int:
        """Returns for how many others the consumer must leave a slot."""
        own = self.find_served_s(consumer, now_s), consumer
        return sum(
            turn.waits and turn.was_refused_within(WAIT_LAPSES_S, now_s) and (self.find_served_s(other, now_s), other) < own
            for other, turn in self.by_consumer.items()
        )

    def is_contested(self, consumer: int, now_s: float) -> bool:
        """Returns whether another consumer was refused a moment ago, and so may soon ask again."""
        return any(
            other != consumer and turn.was_refused_within(WAIT_LAPSES_S, now_s) for other, turn in self.by_consumer.items()
        )

    def encode_served(self, consumer: int, now_s: float) -> str:
        return self._encode(consumer, self._get(consumer)._replace(served_s=now_s, waits=False))

    def encode_refused(self, consumer: int, now_s: float) -> str | None:
        """Returns None if nothing need be stored: it is known, or no other consumer uses the counter."""
        turn = self._get(consumer)
        if not self.count_others(consumer) or (turn.waits and turn.was_refused_within(_RENEW_S, now_s)):
            return None
        return self._encode(consumer, turn._replace(refused_s=now_s, waits=True))

    def _get(self, consumer: int) -> _Turn:
        return self.by_consumer.get(consumer, _Turn())

    def _encode(self, consumer: int, turn: _Turn) -> str:
        others = [[number, *one] for number, one in self.by_consumer.items() if number != consumer]
        return json.dumps([*others, [consumer, *turn]][-_CONSUMERS_MAX:])
