"""Does a worker's periodic work for keys in wait queues: wakes them, and stops fetching when too many are waiting."""

import math
import time

from bothends.core.capacity import ParkedMessageLimits
from bothends.engine.handling.transactions.wait_queue_waker import ParkedKeyScheduler
from bothends.engine.worker.shared_state import WorkerSharedState
from bothends.stores.common.wait_queues import band_of_turn
from bothends.stores.steps import Steps

PAUSING_KEYS = 1_000
"""Once this many keys are in a wait queue that every message would join, further messages are left with the broker."""
_WAKE_MIN_S, _WAKE_MAX_S = 0.01, 0.5
"""The minimum and maximum seconds between two checks of the wait queues. Another worker's changes are noticed within the
maximum."""
_COUNT_S = 0.25
_PROLONG_S = 60.0
"""Seconds between two searches for keys that would soon be due without being woken."""
_FASTEST = ParkedMessageLimits(20_000, 100 * 1024**2)
"""The assumed maximum that a consumer's workers can park per second. It gives a lower bound for how long the remaining capacity
lasts."""
_MEASURE_SHARE = 50
"""Measuring the waiting messages takes at most a fiftieth of the time."""


class ParkedKeyMaintenance:
    """Wakes the keys in a consumer's wait queues, and limits fetching while too many messages wait. Sends no statement while
    the consumer has no wait queue. ``room`` is the limit for waiting messages. Only the maintenance thread may use this."""

    def __init__(self, shared: WorkerSharedState, room: ParkedMessageLimits) -> None:
        self._shared = shared
        self._room = room
        self._waker = ParkedKeyScheduler(shared.config)
        self.due_at = math.inf
        """When keys are to be woken next."""
        self.is_full = False
        """Whether the waiting messages have reached their limit."""
        self._has_lines = self._is_crowded = False
        self._count_at = self._measure_at = self._prolong_at = 0.0

    def note_poll_result(self, *, has_lines: bool) -> None:
        self._has_lines = has_lines
        if has_lines:
            self.due_at = min(self.due_at, time.monotonic())

    def note_parked(self) -> None:
        """Schedules a check of the wait queues after this worker has parked messages or retried a key. That may have started a
        queue, or freed capacity for one."""
        if self._has_lines or any(gate.is_active() for gate in self._shared.config.gates):
            self._has_lines = True
            self.due_at = min(self.due_at, time.monotonic() + _WAKE_MIN_S)

    def has_duties(self) -> bool:
        return self._has_lines or self._is_crowded or self.is_full or self.due_at < math.inf

    def wake_keys(self) -> Steps[bool]:
        """Wakes the first keys of the wait queues, if that is due. Returns whether it woke any. Runs outside a transaction."""
        if time.monotonic() < self.due_at:
            return False
        if time.monotonic() >= self._prolong_at:
            has_more = yield from self._shared.config.store.inbox.prolong_sleep(self._shared.config.number)
            self._prolong_at = time.monotonic() + (_WAKE_MAX_S if has_more else _PROLONG_S)
        with self._shared.in_flight_lock as in_flight:
            may_lease = in_flight.count_keys_to_lease() > 0
        if not may_lease:
            self.due_at = time.monotonic() + _WAKE_MAX_S
            return False
        keys, again_s = yield from self._waker.wake_next_lines()
        self.due_at = math.inf if again_s is None else time.monotonic() + min(max(again_s, _WAKE_MIN_S), _WAKE_MAX_S)
        return keys > 0

    def limit_fetching(self) -> Steps[None]:
        """Pauses the topics whose messages would only join a long wait queue, and updates ``is_full``. Runs outside a
        transaction."""
        config = self._shared.config
        inbox = config.store.inbox
        if (self._has_lines or self._is_crowded) and time.monotonic() >= self._count_at:
            paused = yield from self._find_crowded_topics()
            self._is_crowded = bool(paused)
            self._count_at = time.monotonic() + _COUNT_S
            with self._shared.in_flight_lock as in_flight:
                in_flight.pause_topics(paused)
        began = time.monotonic()
        if (self._has_lines or self.is_full) and began >= self._measure_at:
            messages, size = yield from inbox.measure_waiting(config.number, self._room.messages)
            self.is_full = self._room.is_full(messages, size, was_full=self.is_full)
            lasts_s = min((self._room.messages - messages) / _FASTEST.messages, (self._room.bytes - size) / _FASTEST.bytes)
            ended = time.monotonic()
            self._measure_at = ended + max(_COUNT_S, lasts_s, _MEASURE_SHARE * (ended - began))

    def _find_crowded_topics(self) -> Steps[set[str]]:
        """Returns the topics whose next message would have ``PAUSING_KEYS`` keys ahead of it in a wait queue. Topics of a
        higher priority are left out."""
        config = self._shared.config
        bands = config.consumer.bands
        crowded: set[str] = set()
        for line in (line for gate in config.gates for line in gate.pausing_lines()):
            if (turn := (yield from config.store.inbox.find_turn(config.number, line, PAUSING_KEYS))) is not None:
                crowded |= set(config.consumer.topics).difference(bands[: band_of_turn(bands, turn)])
        return crowded
