"""Assigns keys to lanes. Each of the 64 lanes of an outbox is published by one relay at a time, in order."""

import hashlib

LANES = 64


def lane(key: bytes) -> int:
    """Returns the lane (0 to 63) of a key. Must equal PostgreSQL's function `lane`."""
    return hashlib.sha256(key).digest()[0] % LANES
