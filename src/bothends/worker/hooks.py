"""Defines where a feature joins a worker's start."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Protocol

from bothends.brokers.contract import Broker
from bothends.message import Record
from bothends.service import Consumer
from bothends.stores import Store
from bothends.stores.connection import Connection
from bothends.stores.consumers import Recorded

__all__ = ["Inherited", "MakeUpgrade", "Upgrade"]


@dataclass(frozen=True)
class Inherited:
    """How an earlier release has read and named a consumer's messages. Their stored ids must stay the same."""

    consumer: Consumer
    """The declared consumer, with the format by which it reads."""
    id_name: Callable[[str], str]
    """Returns, for a group, the name from which ids of emitted events and keys of ``ctx.once`` are derived."""
    adapt_record: Callable[[Record], Record]


class Upgrade(Protocol):
    """Takes over what an earlier release has left of one consumer, before its worker reads anything."""

    def steps(self) -> Iterator[None]:
        """Does what is left to do, and yields wherever the worker may stop."""

    def inherited(self) -> Inherited | None:
        """Is called after the last step. Returns None for a consumer that is like any other."""


MakeUpgrade = Callable[[Consumer, str, Recorded, Store, Connection, Broker], Upgrade]
"""Gets a consumer that has run before, its full name, and its row."""
