"""Reads the lag of consumer groups. Connecting a client takes far longer than asking it, so dashboards keep their clients."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import NamedTuple

from confluent_kafka import OFFSET_BEGINNING, OFFSET_END, Consumer, KafkaException

from bothends.brokers.contract import Lag, Partition
from bothends.brokers.kafka.client import LOG, refusals_of
from bothends.brokers.kafka.positions import committed, offsets_at

__all__ = ["READER", "LagReader"]

READER = "bothends-reader"
"""A name for clients that need a group's name and belong to none. They need no right on that group."""
GROUPS_MAX = 32
"""Most clients that are kept. Each has a few threads and connections."""


class _Kept(NamedTuple):
    client: Consumer
    partitions: frozenset[Partition]
    """The partitions whose metadata this client is known to have."""
    used: bool = False


class LagReader:
    """Keeps a group's client from the second question on: commands and workers ask only once. For any thread."""

    def __init__(self, connect: Callable[[str], Consumer]) -> None:
        self._connect, self._lock = connect, threading.Lock()
        self._asked: set[str] = set()
        self._idle: dict[str, _Kept] = {}

    def read(self, group: str, partitions: Sequence[Partition], timeout_s: float) -> list[Lag]:
        """Raises KafkaException if the broker does not answer."""
        with self._lock:
            kept = self._idle.pop(group, None)
        if kept is not None and kept.partitions.issuperset(partitions):
            try:
                return self._ask(group, kept._replace(used=True), partitions, timeout_s)
            except KafkaException as error:  # its metadata may be out of date
                LOG.debug("kafka_error", group=group, error=error)
        elif kept is not None:
            kept.client.close()
        return self._ask(group, _Kept(self._connect(group), frozenset(partitions)), partitions, timeout_s)

    def _ask(self, group: str, kept: _Kept, partitions: Sequence[Partition], timeout_s: float) -> list[Lag]:
        client, stays = kept.client, False
        try:
            if kept.used:
                client.poll(0)  # empties its queue of connection errors
            lows, highs = offsets_at(client, partitions, OFFSET_BEGINNING), offsets_at(client, partitions, OFFSET_END)
            with refusals_of(client):
                stored = [] if group == READER else committed(client, partitions, timeout_s)
            with self._lock:
                stays = group in self._asked and self._idle.setdefault(group, kept) is kept
                if len(self._asked) < GROUPS_MAX:
                    self._asked.add(group)
        finally:
            if not stays:
                client.close()
        positions = {Partition(one.topic, one.partition): max(-1, one.offset) for one in stored}
        return [Lag(*one, positions.get(one, -1), lows[one], highs[one]) for one in partitions]

    def close(self) -> None:
        with self._lock:
            idle, self._idle, self._asked = self._idle, {}, set()
        for kept in idle.values():
            kept.client.close()
