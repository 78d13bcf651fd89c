"""Reads streams. Reading changes nothing at the server: an acknowledgement only asks for more messages."""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from pika.channel import Channel
from pika.exceptions import ChannelClosedByBroker

from bothends.brokers.contract import Partition
from bothends.brokers.rabbitmq.connection import ANSWER_S, RabbitConnection, unavailable
from bothends.brokers.rabbitmq.messages import record_of, stream
from bothends.brokers.rabbitmq.topics import refusal_of
from bothends.brokers.rabbitmq.wire import usual_fields
from bothends.brokers.time_limit import time_left
from bothends.errors import PositionLost
from bothends.message import Record, RecordPosition

AHEAD = 400
"""Messages of one stream that the server may send before they are read. At most this many wait here."""
_OWED_S = 5.0
"""The longest that a few acknowledgements wait for more, in seconds. Without this limit, the server's ``consumer_timeout``
would close their channel."""
_CREDIT_MAX = 65_535
_SHIFT = 1
"""The difference between a stream's offsets and a partition's. The first message of a stream only describes the stream."""


class RabbitMessageWaiter:
    """Counts messages as they arrive, and wakes up the one thread that waits for more. Counting takes no lock until enough
    have arrived."""

    def __init__(self) -> None:
        self.count = 0
        self._enough = math.inf
        self._woken = False
        self._changed = threading.Condition()

    def add(self) -> None:
        self.count += 1
        if self.count >= self._enough:
            with self._changed:
                if self.count >= self._enough:  # the thread may wait for more by now
                    self._enough = math.inf
                    self._changed.notify_all()

    def wake(self, *_: object) -> None:
        """Wakes up the waiting thread for another reason than a message, such as the end of a stream."""
        with self._changed:
            self._woken = True
            self._changed.notify_all()

    def wait(self, seen: int, timeout_s: float, more: int = 1) -> None:
        """Returns when ``count`` has reached ``seen + more``, after ``wake``, or when the time is up."""
        with self._changed:
            self._enough = seen + more
            if self.count < self._enough and not self._woken:
                self._changed.wait(timeout_s)
            self._enough, self._woken = math.inf, False

    def until(self, missing: Callable[[], int], timeout_s: float) -> bool:
        """Waits until ``missing`` returns 0 or less: the number of messages that must still arrive. Returns False if the time
        is up before."""
        deadline = time.monotonic() + time_left(timeout_s)
        while True:
            seen = self.count
            if (more := missing()) <= 0:
                return True
            if (left_s := deadline - time.monotonic()) <= 0:
                return False
            self.wait(seen, left_s, more)


def ends_of(connection: RabbitConnection, topic: str, numbers: Sequence[int]) -> list[tuple[int, int]]:
    """Returns the first offset and the next offset of each of these partitions. AMQP has no request for that, so this reads the
    first message of each stream and all messages of its last chunk. The server sends a chunk as a whole, so it arrives before
    the answer to the next request."""
    firsts, lasts, arrivals = dict[int, int](), dict[int, int](), RabbitMessageWaiter()
    channels: list[Channel] = []

    def begin(at: str, credit: int, note: Callable[[int, int], object]) -> Channel:
        channels.append(channel := connection.channel(closed=arrivals.wake))
        connection.ask(channel, "basic_qos", prefetch_count=credit)
        for number in numbers:

            def take(_: Any, __: Any, properties: Any, ___: bytes, number: int = number) -> None:
                note(number, properties.headers["x-stream-offset"])
                arrivals.add()

            connection.ask(channel, "basic_consume", stream(topic, number), take, arguments={"x-stream-offset": at})
        return channel

    try:
        begin("first", 1, firsts.setdefault)
        last = begin("last", _CREDIT_MAX, lasts.__setitem__)
        all_arrived = arrivals.until(lambda: 2 * len(numbers) - len(firsts) - len(lasts) if last.is_open else 0, ANSWER_S)
        if not all_arrived:
            raise unavailable(f"the streams of {topic!r} sent nothing within {ANSWER_S:g} s")
        connection.ask(last, "basic_qos", prefetch_count=_CREDIT_MAX)
    except ChannelClosedByBroker as error:
        raise refusal_of(topic, error) from error
    finally:
        for channel in channels:
            connection.close_channel(channel)
    return [(max(0, firsts[number] - _SHIFT), lasts[number] + 1 - _SHIFT) for number in numbers]


class RabbitChannelReceiver:
    """Receives the messages of one stream or queue on a channel of its own."""

    def __init__(self, connection: RabbitConnection, wake: Callable[[], None], ahead: int) -> None:
        self.is_open, self.is_cancelled = True, False
        self.timed_out = False
        """Whether the server has closed the channel because of its ``consumer_timeout``."""
        self._connection, self._wake = connection, wake
        self._channel = connection.channel(closed=self._ended)
        connection.run(lambda: self._channel.add_on_cancel_callback(self._cancelled))
        connection.ask(self._channel, "basic_qos", prefetch_count=ahead)

    def _cancelled(self, _: Any) -> None:
        self.is_cancelled = True
        self._ended()

    def _ended(self, _: Any = None, why: Exception | None = None) -> None:
        """Notes that the queue was deleted or moved to another node, that a message stayed unacknowledged for too long, or that
        the connection was lost."""
        self.timed_out = self.timed_out or (isinstance(why, ChannelClosedByBroker) and "timed out" in why.reply_text)
        self.is_open = False
        self._wake()

    def _acknowledge(self, tags: Sequence[int], *, multiple: bool = False) -> None:
        def send() -> None:
            if self._channel.is_open:
                for tag in tags:
                    self._channel.basic_ack(tag, multiple=multiple)

        self._connection.soon(send)

    def close(self) -> None:
        self.is_open = False
        self._connection.close_channel(self._channel)


class RabbitStreamReader(RabbitChannelReceiver):
    """Reads the RabbitMQ stream of one partition from ``offset`` on. Raises PositionLost if the stream does not have that
    offset.

    Offsets have gaps: the server begins each segment with internal entries, which take an offset and are never delivered.
    """

    def __init__(
        self, connection: RabbitConnection, partition: Partition, offset: int, log: str, arrivals: RabbitMessageWaiter
    ) -> None:
        self.next, self.log, self._partition, self._unpaid = offset, log, partition, 0
        self.read_at_s = self._paid_at_s = time.monotonic()
        self._last_tag = 0
        low, self._end = ends_of(connection, partition.topic, [partition.number])[0]
        if not low <= offset <= self._end:
            raise PositionLost(*partition, position=offset, low=low, high=self._end)
        self._has_end = False
        """Whether the last message has arrived that was in the log when the reading began."""
        self._arrived: deque[tuple[int, Record]] = deque()
        """Each record with its delivery tag."""
        self._arrivals = arrivals
        super().__init__(connection, arrivals.wake, AHEAD)
        connection.add_shortcut(self._channel, self._take_usual)
        try:
            arguments = {"x-stream-offset": offset + _SHIFT}
            connection.ask(self._channel, "basic_consume", stream(*partition), self._take, arguments=arguments)
        except ChannelClosedByBroker as error:
            raise refusal_of(partition.topic, error) from error

    def _take(self, _: Any, method: Any, properties: Any, body: bytes) -> None:
        offset = properties.headers["x-stream-offset"] - _SHIFT
        self._add(method.delivery_tag, record_of(self._partition, offset, properties, method.routing_key, body, self.log))

    def _take_usual(self, tag: int, properties: bytes, body: bytes) -> bool:
        if (fields := usual_fields(properties)) is None:
            return False
        offset, key, headers, at_ms = fields
        self._add(tag, Record(RecordPosition(*self._partition, offset - _SHIFT), key, body, headers, at_ms, self.log))
        return True

    def _add(self, tag: int, record: Record) -> None:
        self._arrived.append((tag, record))
        self._arrivals.add()
        if not self._has_end and record.origin.offset + 1 >= self._end:
            self._has_end = True
            self._arrivals.wake()  # with gaps, fewer messages come than ``_wait_for`` has counted

    def read(self, max_records: int) -> list[Record]:
        """Returns messages that have arrived. Waits for those that were in the log when the reading began."""
        self._wait_for(min(max_records, self._end - self.next, AHEAD // 2))
        records: list[Record] = []
        while self._arrived and len(records) < max_records:
            offset = self._arrived[0][1].origin.offset
            if offset != self.next:
                if records:
                    break  # deliver them first: the check may raise
                self._check_gap(offset)
            self._last_tag, record = self._arrived.popleft()
            records.append(record)
            self.next = offset + 1
        self.read_at_s = time.monotonic()
        self._unpaid += len(records)
        if self._unpaid >= AHEAD // 4 or (self._unpaid and self.read_at_s >= self._paid_at_s + _OWED_S):
            self._unpaid, self._paid_at_s = 0, self.read_at_s
            self._acknowledge([self._last_tag], multiple=True)
        return records

    def _check_gap(self, offset: int) -> None:
        """Raises PositionLost if messages before ``offset`` may have been removed. Retention removes the oldest first, so none
        was if the log still has one from before the gap."""
        low, high = ends_of(self._connection, self._partition.topic, [self._partition.number])[0]
        if not low <= self.next < offset:
            self.close()
            raise PositionLost(*self._partition, position=self.next, low=max(low, offset), high=high)

    def _wait_for(self, count: int) -> None:
        def missing() -> int:
            return count - len(self._arrived) if self.is_open and not self._has_end else 0

        if missing() <= 0:
            return
        if not self._arrivals.until(missing, ANSWER_S) and not self._arrived:
            self.close()
            raise unavailable(f"stream {stream(*self._partition)} sent nothing within {ANSWER_S:g} s")
        # This wait may have consumed the wake-up for another stream that has ended, so pass it on.
        self._arrivals.wake()
