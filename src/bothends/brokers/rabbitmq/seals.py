"""Detects that another program has deleted a topic's exchange, even if it has declared it again at once.

The new exchange has no binding to the streams, and if any other queue is bound to it, the server confirms all messages. AMQP
cannot query a binding. But the server deletes an auto-delete exchange together with its last outgoing binding. So each
publisher binds such a sentinel exchange, called a seal, to the topic's exchange. As long as the seal exists, the topic's
exchange was not deleted.

The removal of an outgoing binding of the topic's exchange cannot be detected. So a second route leads to the streams, through
the spare exchange. That is a seal too: it is deleted with the exchange for the partitions. A stream that both routes reach gets
the message once.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from pika.exceptions import ChannelClosedByBroker

from bothends.brokers.rabbitmq.connection import RabbitConnection, unavailable

_LOCKED = 405
_PUBLISHERS_MAX = 1_000


def seal_of(queue: str) -> str:
    """Returns the name of the sentinel exchange that disappears when this stream is deleted. All publishers share it, because
    it is declared only when the topic is created."""
    return f"{queue}.seal"


class ExchangeDeletionDetector:
    """Creates one connection's sentinel exchanges (seals), which the server deletes together with a topic's exchange.

    No other publisher may declare the same seal again, so an exclusive queue of that name reserves it until the connection
    ends. The next publisher then reuses it, so that seals do not pile up. ``bind`` binds a topic's exchange to its streams, and
    returns further seals to check.
    """

    def __init__(self, connection: RabbitConnection, bind: Callable[[Callable[..., Any], str], list[str]]) -> None:
        self._connection, self._bind = connection, bind
        self._names: dict[str, str] = {}

    def make(self, topic: str) -> tuple[str, ...]:
        """Binds a sentinel exchange to the topic's exchange, and then binds that to the streams. Returns the sentinels, which
        exist as long as messages reach the streams. Raises ChannelClosedByBroker if the server refuses."""
        if topic not in self._names:
            self._names[topic] = self._reserve(topic)
        seal, spare, channel = self._names[topic], f"{topic}.seal.spare", self._connection.channel()
        ask = partial(self._connection.ask, channel)
        try:
            # Check first that the topic's exchange exists. A seal that was never bound would never be deleted.
            ask("exchange_declare", topic, passive=True)
            ask("exchange_declare", seal, "fanout", durable=True, auto_delete=True, internal=True)
            ask("exchange_bind", topic, seal, "")
            of_streams = self._bind(ask, topic)  # before the spare exists, since other publishers rely on it too
            ask("exchange_declare", spare, "fanout", durable=True, auto_delete=True, internal=True)
            ask("exchange_bind", f"{topic}.partitions", spare, "")
            ask("exchange_bind", spare, topic, "#")
        finally:
            self._connection.close_channel(channel)
        return seal, spare, *of_streams

    def _reserve(self, topic: str) -> str:
        for number in range(_PUBLISHERS_MAX):
            name, channel = f"{topic}.seal.{number}", self._connection.channel()
            try:
                self._connection.ask(channel, "queue_declare", name, exclusive=True, arguments={"x-max-length": 0})
                return name
            except ChannelClosedByBroker as error:
                if error.reply_code != _LOCKED:
                    raise
            finally:
                self._connection.close_channel(channel)
        raise unavailable(f"{_PUBLISHERS_MAX} relays publish to {topic!r} already: stop some")
