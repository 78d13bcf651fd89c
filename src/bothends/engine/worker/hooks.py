"""Defines the hooks through which a feature extends a worker's start."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Protocol

from bothends.brokers.contract import Broker
from bothends.message import Record
from bothends.service import Consumer
from bothends.stores import Store
from bothends.stores.connection import Connection
from bothends.stores.consumers import StoredConsumer


@dataclass(frozen=True)
class InheritedConsumerSettings:
    """Describes how an earlier release read and named a consumer's messages, so that their stored ids stay the same."""

    consumer: Consumer
    """The declared consumer, with the message format that it reads with."""
    id_name: Callable[[str], str]
    """Returns, for a group, the name from which ids of emitted events and keys of ``ctx.once`` are derived."""
    adapt_record: Callable[[Record], Record]


class ConsumerUpgradeHook(Protocol):
    """Migrates what an earlier release has left behind for one consumer, before its worker reads anything."""

    def steps(self) -> Iterator[None]:
        """Does the remaining migration work, and yields at each point where the worker may stop."""

    def inherited(self) -> InheritedConsumerSettings | None:
        """Returns the settings that the consumer inherits from the earlier release, or None if there are none. Called after the
        last step."""


MakeUpgrade = Callable[[Consumer, str, StoredConsumer, Store, Connection, Broker], ConsumerUpgradeHook]
"""Creates the upgrade for a consumer that has run before, from the consumer, its full name and its row."""
