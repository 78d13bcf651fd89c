"""Lets a carried-over consumer read its records as the release ``deacb9c`` did."""

from __future__ import annotations

from dataclasses import replace

from bothends.foreign import for_every_record
from bothends.service import Consumer
from bothends.stores.carried_over import Carried

__all__ = ["as_carried"]


def as_carried(consumer: Consumer, note: Carried | None) -> Consumer:
    """Returns the consumer with the format by which it reads its records. ``note`` says whether it was carried over."""
    if note is None or not note.foreign or consumer.format is None:
        return consumer
    return replace(consumer, format=for_every_record(consumer.format))
