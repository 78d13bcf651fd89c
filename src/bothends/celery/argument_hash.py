"""Hashes the arguments of a Celery call. The hash is part of stored inbox ids, so its form never changes."""

import json
from datetime import date, time, timedelta
from decimal import Decimal
from hashlib import sha256
from typing import Any
from uuid import UUID


def hash_arguments(args: Any, kwargs: Any) -> str:
    """Returns a hash that is the same in every process, whatever the order of dictionaries and sets."""
    return sha256(_canonical([args or (), kwargs or {}]).encode()).hexdigest()[:32]


def _canonical(value: Any) -> str:
    if isinstance(value, dict | frozendict):
        return "{" + ",".join(sorted(f"{_canonical(key)}:{_canonical(item)}" for key, item in value.items())) + "}"
    if isinstance(value, set | frozenset):
        return "{" + ",".join(sorted(map(_canonical, value))) + "}"
    if isinstance(value, list | tuple):
        return "[" + ",".join(map(_canonical, value)) + "]"
    if value is None or isinstance(value, str | int | float):
        return json.dumps(value)
    if isinstance(value, bytes):
        return json.dumps(value.hex())
    if isinstance(value, date | time | timedelta | Decimal | UUID):
        return json.dumps(str(value))
    # The text or pickle of any other object can differ between two deliveries of one message, which would then both run.
    return "?"
