"""Makes ids of events: time-ordered ones for new events, and derived ones that stay the same when a handler runs again."""

import os
import random
import threading
import time
import uuid

import msgspec

_DERIVED = uuid.UUID("6f2d35bb-5a0f-5f0b-9d5c-0d5a0c2f7e11")
_COUNTER_BITS = 74  # rand_a and rand_b of RFC 9562, used as one counter
_SEED_BITS = 72  # each millisecond starts in the lowest quarter of the counter, so that it cannot overflow
_STEP_BITS = 32
_VERSION_AND_VARIANT = 7 << 76 | 0b10 << 62


class _Uuid7State:
    """Holds the millisecond and the counter of the last UUIDv7. Each process has one, and a forked child starts its own."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.ms = 0
        self.counter = 0
        # Ids are not secret: a generator seeded by the system is enough to make them differ between processes.
        self.bits = random.Random(os.urandom(64)).getrandbits


_clock = _Uuid7State()


def _start_afresh() -> None:
    # With its parent's counter and generator, a forked child would make the same ids as the parent. Its copy of the
    # lock may be held by a thread that exists only in the parent.
    global _clock
    _clock = _Uuid7State()


if hasattr(os, "register_at_fork"):  # not on Windows, which has no fork
    os.register_at_fork(after_in_child=_start_afresh)


def uuid7() -> str:
    """Makes a UUIDv7 (RFC 9562). Within a process each one is greater than the one before, even if the clock goes back."""
    clock = _clock
    now_ms = time.time_ns() // 1_000_000
    with clock.lock:
        if now_ms > clock.ms:
            clock.ms = now_ms
            clock.counter = clock.bits(_SEED_BITS)
        else:
            clock.counter += 1 + clock.bits(_STEP_BITS)
            if clock.counter >> _COUNTER_BITS:
                clock.ms += 1
                clock.counter = clock.bits(_SEED_BITS)
        ms = clock.ms
        counter = clock.counter
    high = counter >> 62
    low = counter & 0x3FFF_FFFF_FFFF_FFFF
    digits = (ms << 80 | high << 64 | low | _VERSION_AND_VARIANT).to_bytes(16).hex()
    return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"


def derived_id(source: str, id: str, consumer: str, ordinal: int) -> str:
    """Derives the id of the ``ordinal``-th event (from 0) that ``consumer`` emits for the event (``source``, ``id``).

    It is a UUIDv5, the same on every run. The four values are joined as a JSON array, so different values never give the
    same text.
    """
    return str(uuid.uuid5(_DERIVED, msgspec.json.encode([source, id, consumer, ordinal]).decode()))


def instance_id(source: str, id: str, consumer: str) -> str:
    """Derives the id of the saga's instance that the event (``source``, ``id``) starts."""
    return derived_id(source, id, consumer, -1)


def saga_event_id(instance: str, cause: str, type: str, ordinal: int) -> str:
    """Derives the id of the ``ordinal``-th event of this type that a saga instance emits for ``cause``: a step's name,
    ``finished`` or ``aborted``. The type is included because an inbox compares no types, so another outcome with an equal body
    needs another id."""
    return derived_id(instance, cause, type, ordinal)
