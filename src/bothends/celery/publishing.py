"""Publishes calls to the Celery application's broker, with its own kombu settings, and reads the lengths of its queues."""

import struct
import uuid
from collections import deque
from collections.abc import Sequence
from typing import Any, NamedTuple

from amqp.exceptions import ChannelError, FrameSyntaxError, NotFound, PreconditionFailed
from kombu import Producer

from bothends.celery.calls import PUBLISH_HEADER
from bothends.celery.routes import bound_queues
from bothends.core.error_texts import describe_error
from bothends.core.risks import ConfigurationRisk

_ANSWER_S = 3.0
_TIMEOUTS = dict.fromkeys(("socket_timeout", "socket_connect_timeout", "read_timeout", "write_timeout"), _ANSWER_S)
"""Transport options of Redis and RabbitMQ. By default, both wait for ever for a server that has gone silent."""
ENCODING_ERRORS = (FrameSyntaxError, struct.error, ValueError, TypeError)


class Rejection(NamedTuple):
    """Why the broker has not accepted one call."""

    text: str
    is_refusal: bool
    """True if the call itself is invalid or unroutable. False if it only has to wait, as for a full queue."""
    detail: str = ""
    """Continues ``text`` with an error that may quote the call. Only a dead letter gets it, since alerts show ``text``."""


Outcomes = dict[str, Rejection | None]
"""By call id. None means that the broker has the call."""
Publishes = Sequence[dict[str, Any]]
"""The arguments of ``Producer.publish`` for the message of a call, and for its events."""
_UNROUTABLE = Rejection("no queue is bound to its exchange and routing key", True)
_FULL = Rejection("its queue is full or unavailable", False)


class KombuChannel:
    """One connection to Celery's broker. On RabbitMQ, it sends a whole batch before it waits for the confirms."""

    def __init__(self, app: Any) -> None:
        self._app = app
        options = _TIMEOUTS | dict(app.conf.broker_transport_options or {}) | {"confirm_publish": False}
        self._connection = app.connection_for_write(transport_options=options)
        self._outcomes: Outcomes = {}
        self.has_met_error = False
        """True once Redis has answered with an error. It may have become a replica, so the connection should be replaced."""
        try:
            # A list of URLs gets one try for each. After that the relay decides when to try again.
            self._connection.ensure_connection(max_retries=len(self._connection.alt), interval_start=0, interval_step=0)
            self._use(self._connection.default_channel)
        except BaseException:
            self._connection.collect()
            raise

    def _use(self, channel: Any) -> None:
        self._has_confirms = hasattr(channel, "confirm_select")
        # Redis answers each command by itself, so an error such as "out of memory" belongs to one call.
        self._command_errors: tuple[type[Exception], ...] = () if self._has_confirms else self._connection.channel_errors
        if self._has_confirms:
            channel.confirm_select()
            channel.events["basic_ack"].add(self._settle)
            channel.events["basic_nack"].add(lambda tag, many: self._settle(tag, many, _FULL))
            channel.events["basic_return"].add(self._note_returned)
        self._producer = Producer(channel, auto_declare=False)
        self._last_tag = 0
        self._unconfirmed: dict[int, tuple[str, str]] = {}
        """By delivery tag, the id of a call and its ``PUBLISH_HEADER``."""
        self._returned: set[str] = set()

    def _replace_channel(self) -> None:
        """RabbitMQ closes a channel at each error. py-amqp opens it again, but without confirms."""
        self._producer.channel.close()
        self._use(self._connection.channel())

    def publish(self, calls: dict[str, Publishes], outcomes: Outcomes) -> None:
        """Publishes the calls that have no outcome yet, and stores each outcome as it becomes known. Raises kombu's errors
        if the broker as a whole fails."""
        self._outcomes = outcomes
        self._declare({id: publishes[0] for id, publishes in calls.items() if id not in outcomes})
        batches = deque([list(calls)])
        while batches:
            ids = [id for id in batches.popleft() if id not in outcomes]
            try:
                for id in ids:
                    try:
                        self._send(id, calls[id])
                    except self._command_errors as error:
                        self.has_met_error = True
                        outcomes.setdefault(id, Rejection(describe_error(error), False))
                while self._unconfirmed:
                    self._connection.drain_events(timeout=_ANSWER_S)
            except ChannelError as error:
                self._replace_channel()
                if len(ids) > 1:  # the error does not say which call has caused it
                    batches.extend([id] for id in ids)
                else:
                    outcomes.setdefault(
                        ids[0], Rejection(describe_error(error), isinstance(error, PreconditionFailed | NotFound))
                    )

    def _declare(self, messages: dict[str, dict[str, Any]]) -> None:
        """Declares queues before any message is sent. If that fails, the fault is the queue's, and its calls wait."""
        failed: dict[str, Rejection] = {}
        for id, message in messages.items():
            # Without RabbitMQ, kombu routes messages itself, and needs a declaration to know the type of an exchange.
            routed = bound_queues(self._app, message) if message.get("exchange") and not self._has_confirms else []
            for entity in (*message["declare"], *routed):
                try:
                    if entity.name not in failed:
                        self._producer.maybe_declare(entity)
                except (ChannelError, *self._command_errors, *ENCODING_ERRORS) as error:
                    text = f"{entity.name} cannot be declared: {describe_error(error)}"
                    failed[entity.name] = Rejection(text, isinstance(error, ENCODING_ERRORS))
                    if self._has_confirms:
                        self._replace_channel()
                    else:
                        self.has_met_error = True
                if entity.name in failed:
                    self._outcomes[id] = failed[entity.name]

    def _send(self, id: str, publishes: Publishes) -> None:
        message, *events = publishes
        # The broker may have an unconfirmed copy. With the same header, a worker would run this one as its redelivery.
        message["headers"] = message["headers"] | {PUBLISH_HEADER: uuid.uuid4().hex}
        if not self._has_confirms and not self._is_routed(message):
            self._outcomes[id] = _UNROUTABLE
            return
        try:
            # Without ``mandatory``, RabbitMQ confirms and drops a message that no queue takes.
            self._producer.publish(**message | {"declare": None, "mandatory": self._has_confirms})
        except ENCODING_ERRORS as error:  # nothing was sent
            self._outcomes[id] = Rejection("it cannot be encoded", True, f": {describe_error(error)}")
            return
        self._last_tag += 1
        self._unconfirmed[self._last_tag] = (id, message["headers"][PUBLISH_HEADER])
        if not self._has_confirms:
            self._settle(self._last_tag, False)
        for event in events:
            self._producer.publish(**event)
            self._last_tag += 1

    def _is_routed(self, message: dict[str, Any]) -> bool:
        """Returns False if kombu would drop the message in silence. Redis has the bindings, and can lose them."""
        lookup = getattr(self._producer.channel, "_lookup", None)
        return (
            not message.get("exchange") or lookup is None or bool(lookup(message["exchange"], message.get("routing_key") or ""))
        )

    def queue_length(self, queue: str) -> int | None:
        """Returns how many messages wait in a queue, without those that workers have fetched. None if that is unknown."""
        if self._connection.transport.driver_type == "redis":
            return int(self._producer.channel._size(queue))  # a passive declaration ignores ``global_keyprefix``
        if not self._has_confirms:
            return None
        try:
            return int(self._producer.channel.queue_declare(queue, passive=True).message_count)
        except ChannelError as error:
            self._replace_channel()
            # RabbitMQ also answers NOT_FOUND for a durable queue whose node is down.
            return 0 if isinstance(error, NotFound) and "no queue" in str(error) else None

    def durability_risks(self) -> list[ConfigurationRisk]:
        """Returns the settings with which a Redis server can lose calls. The connection must be closed afterwards."""
        if self._connection.transport.driver_type != "redis":
            return []
        from bothends.brokers.redis.client import durability_risks  # redis-py is optional

        return durability_risks(self._producer.channel.client, "use `bothends doctor --ignore persistence`")

    def _note_returned(self, error: Exception, exchange: str, routing_key: str, message: Any) -> None:
        self._returned.add(message.headers[PUBLISH_HEADER])  # the confirm of this message follows

    def _settle(self, tag: int, many: bool, rejection: Rejection | None = None) -> None:
        for settled in [earlier for earlier in self._unconfirmed if earlier <= tag] if many else [tag]:
            if settled in self._unconfirmed:
                id, publish_id = self._unconfirmed.pop(settled)
                self._outcomes[id] = _UNROUTABLE if publish_id in self._returned else rejection

    def close(self) -> None:
        # ``collect`` frees the sockets without the closing handshake, which a silent server would never finish.
        channel = self._producer.channel
        self._connection.collect()
        if (pool := getattr(channel, "pool", None)) is not None:  # Redis has its sockets there
            pool.disconnect()
