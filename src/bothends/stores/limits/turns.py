"""Decides whose turn it is among the consumers that share a limit's counter.

Among the waiting consumers, the one that was served longest ago is first, and each leaves one slot for every consumer ahead of
it. A consumer *waits* from a refusal until it is served. The wait expires unless it is refused again. So a consumer that is
dead, paused or busy, or that waits for another limit, blocks the others only for a moment.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import NamedTuple

WAIT_LAPSES_S = 1.5
_RENEW_S = 0.5
_CONSUMERS_MAX = 200
"""The most consumers that a counter remembers. The one that has not asked for longest is forgotten, and is first in turn when
it asks again."""


class _ConsumerLimitTurn(NamedTuple):
    """When one consumer was last given a slot of a limit, and when it was last refused one, in Unix seconds."""

    served_s: float = 0.0
    refused_s: float = 0.0
    waits: bool = False

    def was_refused_within(self, seconds: float, now_s: float) -> bool:
        return abs(now_s - self.refused_s) < seconds  # the clock may have been set back


class SharedLimitTurns(NamedTuple):
    """The record of when each consumer was served or refused by one limit counter, which decides whose turn is next. ``text``
    is the stored JSON form."""

    text: str
    by_consumer: Mapping[int, _ConsumerLimitTurn]

    @classmethod
    def parse(cls, text: str) -> SharedLimitTurns:
        return cls(text, {consumer: _ConsumerLimitTurn(*turn) for consumer, *turn in json.loads(text)})

    def find_served_s(self, consumer: int, now_s: float) -> float:
        """Returns when the consumer was last given a slot, or 0 if never. A time in the future was stored before the clock was
        set back, and is ignored."""
        served_s = self._get(consumer).served_s
        return served_s if served_s < now_s + WAIT_LAPSES_S else 0.0

    def count_others(self, consumer: int) -> int:
        return len(self.by_consumer) - (consumer in self.by_consumer)

    def count_before(self, consumer: int, now_s: float) -> int:
        """Returns how many waiting consumers are ahead of ``consumer``. It must leave one slot of the limit for each of
        them."""
        own_rank = self.find_served_s(consumer, now_s), consumer
        return sum(
            turn.waits
            and turn.was_refused_within(WAIT_LAPSES_S, now_s)
            and (self.find_served_s(other, now_s), other) < own_rank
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
        """Returns the JSON to store after the limit has refused ``consumer`` a slot. Returns None if nothing needs storing,
        because a recent refusal is already stored or no other consumer uses the counter."""
        turn = self._get(consumer)
        if not self.count_others(consumer) or (turn.waits and turn.was_refused_within(_RENEW_S, now_s)):
            return None
        return self._encode(consumer, turn._replace(refused_s=now_s, waits=True))

    def _get(self, consumer: int) -> _ConsumerLimitTurn:
        return self.by_consumer.get(consumer, _ConsumerLimitTurn())

    def _encode(self, consumer: int, turn: _ConsumerLimitTurn) -> str:
        others = [[number, *other_turn] for number, other_turn in self.by_consumer.items() if number != consumer]
        return json.dumps([*others, [consumer, *turn]][-_CONSUMERS_MAX:])
