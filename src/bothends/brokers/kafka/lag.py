"""Reads the lag of consumer groups. Connecting a client takes far longer than asking it, so dashboards keep their clients."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import NamedTuple

from confluent_kafka import OFFSET_BEGINNING, OFFSET_END, Consumer, KafkaException

from bothends.brokers.contract import Lag, Partition
from bothends.brokers.kafka.client import LOG, refusals_of
from bothends.brokers.kafka.positions import committed, offsets_at

READER = "bothends-reader"
"""A name for clients that need a group's name and belong to none. They need no right on that group."""
GROUPS_MAX = 32
"""Most clients that are kept. Each has a few threads and connections."""


class _CachedLagClient(NamedTuple):
    client: Consumer
    partitions: frozenset[Partition]
    """The partitions whose metadata this client is known to have."""
    used: bool = False


class ConsumerLagReader:
    """Reads the lag of Kafka consumer groups. Any thread may use it. A group's client is cached only from the second read on,
    because commands and workers read just once."""

    def __init__(self, connect: Callable[[str], Consumer]) -> None:
        self._connect, self._lock = connect, threading.Lock()
        self._asked: set[str] = set()
        self._idle: dict[str, _CachedLagClient] = {}

    def read(self, group: str, partitions: Sequence[Partition], timeout_s: float) -> list[Lag]:
        """Raises KafkaException if the broker does not answer."""
        with self._lock:
            cached = self._idle.pop(group, None)
        if cached is not None and cached.partitions.issuperset(partitions):
            try:
                return self._ask(group, cached._replace(used=True), partitions, timeout_s)
            except KafkaException as error:  # its metadata may be out of date
                LOG.debug("kafka_error", group=group, error=error)
        elif cached is not None:
            cached.client.close()
        return self._ask(group, _CachedLagClient(self._connect(group), frozenset(partitions)), partitions, timeout_s)

    def _ask(self, group: str, cached: _CachedLagClient, partitions: Sequence[Partition], timeout_s: float) -> list[Lag]:
        client, keep_open = cached.client, False
        try:
            if cached.used:
                client.poll(0)  # empties its queue of connection errors
            lows, highs = offsets_at(client, partitions, OFFSET_BEGINNING), offsets_at(client, partitions, OFFSET_END)
            with refusals_of(client):
                stored = [] if group == READER else committed(client, partitions, timeout_s)
            with self._lock:
                keep_open = group in self._asked and self._idle.setdefault(group, cached) is cached
                if len(self._asked) < GROUPS_MAX:
                    self._asked.add(group)
        finally:
            if not keep_open:
                client.close()
        positions = {Partition(position.topic, position.partition): max(-1, position.offset) for position in stored}
        return [Lag(*partition, positions.get(partition, -1), lows[partition], highs[partition]) for partition in partitions]

    def close(self) -> None:
        with self._lock:
            idle, self._idle, self._asked = self._idle, {}, set()
        for cached in idle.values():
            cached.client.close()
