"""Reads one session on the poll thread."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from bothends.brokers.contract import Partition
from bothends.brokers.mqtt.connection import WINDOW, MqttConnection
from bothends.brokers.mqtt.messages import record_of
from bothends.brokers.queue.contract import QueueDelivery, QueueLost
from bothends.errors import PublishError
from bothends.telemetry import logs

_ARRIVED_MAX = 10 * WINDOW
"""No more messages are read while this many wait here. Only messages with QoS 0 can exceed the receive window."""
_log = logs.get("brokers")


class MqttSessionReader:
    """Reads one MQTT session. Implements ``Reader``. MQTT requires acknowledgements in the order of arrival. So a settled
    message is acknowledged only after all earlier ones, and until then would be redelivered with them."""

    def __init__(self, connection: MqttConnection, partition: Partition) -> None:
        self.connection, self._partition = connection, partition
        self.problem: PublishError | None = None
        self._out: deque[tuple[int, int]] = deque()
        """Offset and packet number of each message that was handed out and is not acknowledged."""
        self._unsettled: set[int] = set()

    def has_room(self) -> bool:
        return len(self.connection.arrived) < _ARRIVED_MAX

    def take(self, most: int) -> list[QueueDelivery]:
        try:
            self.connection.step(WINDOW if self.has_room() else 0)
        except PublishError as error:
            self.problem = error
            raise QueueLost(str(error)) from error
        arrived, taken = self.connection.arrived, []
        for _ in range(min(most, len(arrived))):
            message = arrived.popleft()
            record = record_of(self._partition, message)
            taken.append(QueueDelivery(record, message.mid, message.again))
            if message.mid:
                self._out.append((record.origin.offset, message.mid))
                self._unsettled.add(record.origin.offset)
        return taken

    def settle(self, offsets: Sequence[int]) -> None:
        self._unsettled.difference_update(offsets)
        while self._out and self._out[0][0] not in self._unsettled:
            self.connection.client.ack(self._out.popleft()[1], 1)

    def close(self, timeout_s: float) -> None:
        try:
            if self.problem is None:
                self.connection.ping(timeout_s)  # a socket that closes with unread data can lose what it has sent
        except PublishError as error:
            _log.debug("connection_not_closed", error=error)
        finally:
            self.connection.close()
