"""Reads each topic with a separate Kafka group member, all in one group.

Kafka balances the number of partitions per member regardless of their topics. So one worker could get all partitions of one
topic, and the others none. Members that each read a single topic share that topic evenly.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import ExitStack

from bothends.brokers.contract import Partition
from bothends.brokers.kafka.subscription import KafkaSubscription
from bothends.message import Record, RecordPosition


class PerTopicKafkaSubscription:
    """A ``contract.Subscription`` with one Kafka group member for each topic. An empty poll waits only on the topic ``usual``,
    so new records of the other topics are noticed by the next poll."""

    def __init__(self, subscribe: Callable[[Sequence[str]], KafkaSubscription], topics: Sequence[str], usual: str) -> None:
        self._members: dict[str, KafkaSubscription] = {}
        with ExitStack() as opened:
            for topic in topics:
                self._members[topic] = subscribe([topic])
                opened.callback(self._members[topic].close)
            opened.pop_all()
        self._usual, self._turns = usual, deque(topics)

    def poll(self, max_records: int, timeout_s: float) -> list[Record]:
        for _ in self._members:
            topic = self._turns[0]
            self._turns.rotate(-1)
            if records := self._members[topic].poll(max_records, 0.0):
                return records
        return self._members[self._usual].poll(max_records, timeout_s) if timeout_s else []

    def ack(self, positions: Sequence[RecordPosition]) -> None:
        for topic, member in self._members.items():
            member.ack([position for position in positions if position.topic == topic])

    def pause(self, partitions: Sequence[Partition]) -> None:
        for partition in partitions:
            self._members[partition.topic].pause([partition])

    def resume(self, partitions: Sequence[Partition]) -> None:
        for partition in partitions:
            self._members[partition.topic].resume([partition])

    def rewind(self, position: RecordPosition) -> None:
        self._members[position.topic].rewind(position)

    def topic_ids(self) -> dict[str, str]:
        return {topic: id for member in self._members.values() for topic, id in member.topic_ids().items()}

    def close(self) -> None:
        first, *others = self._members.values()
        first.close(*others)
