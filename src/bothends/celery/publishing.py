"""Publishes stored calls to the Celery application's broker, with its own kombu settings. The relay uses this."""

import queue
import struct
import threading
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Any

import msgspec
from amqp.exceptions import FrameSyntaxError
from kombu import Producer, Queue

from bothends.base.config.urls import mask
from bothends.brokers.contract import BatchReport, Outgoing, Publisher
from bothends.celery.calls import PUBLISH_HEADER, decode_call, publish_arguments
from bothends.celery.database import NAME
from bothends.celery.risks import broker_risks, task_risks
from bothends.core.error_texts import describe_error
from bothends.core.message_names import CELERY_TASK_TYPE, CELERY_TOPICS
from bothends.core.risks import ConfigurationRisk
from bothends.core.thread_context import empty_context
from bothends.errors import Blame, PublishError
from bothends.telemetry import logs

_ANSWER_S = 3.0
_TIMEOUTS = dict.fromkeys(("socket_timeout", "socket_connect_timeout", "read_timeout", "write_timeout"), _ANSWER_S)
"""Transport options of Redis and RabbitMQ. By default, both wait for ever for a server that has gone silent."""
_TYPE_HEADER = ("ce_type", CELERY_TASK_TYPE.encode())
_log = logs.get("celery")


class CeleryBroker:
    """The broker of a Celery application, as the ``SecondBroker`` of a service."""

    name = NAME
    batch_max = 200  # on Redis, kombu needs a round trip for each message

    def __init__(self, app: Any) -> None:
        self._app = app

    def masked_url(self) -> str:
        try:
            return mask(self._app.connection_for_write().as_uri())
        except Exception:  # kombu cannot read the URL or load its transport, which ``risks`` reports
            return f"of {self._app.main or 'the application'}"

    def has_topic(self, topic: str) -> bool:
        return topic.startswith(CELERY_TOPICS)

    def takes(self, record: Outgoing) -> bool:
        return self.has_topic(record.topic) and _TYPE_HEADER in record.headers

    def publisher(self) -> Publisher:
        return KombuPublisher(self._app)

    def risks(self) -> list[ConfigurationRisk]:
        try:
            broker = self._app.connection_for_write()
            risks = list(broker_risks(broker))
        except Exception as error:  # a transport whose client is missing can raise anything
            what = f"kombu cannot use Celery's broker_url: {describe_error(error)}"
            fix = "correct the URL, or install the broker's client library, such as the package redis"
            return [ConfigurationRisk("error", "celery-broker", what, fix)]
        if broker.transport_cls == "memory" or self._app.conf.task_always_eager:
            what = "tasks run eagerly or on a broker in memory, so their calls bypass the outbox"
            return [ConfigurationRisk("warning", "celery-bypassed", what, "use those Celery settings only in tests")]
        risks += task_risks(self._app)
        try:
            with closing(KombuChannel(self._app)) as channel:
                risks += channel.durability_risks()
        except Exception as error:  # each kombu transport has errors of its own
            what = f"{self.masked_url()} cannot be reached, so calls wait in the outbox: {describe_error(error)}"
            risks.append(ConfigurationRisk("error", "celery-broker", what, "start it, or correct Celery's broker_url"))
        return risks


class KombuChannel:
    """One connection to Celery's broker. On RabbitMQ, it sends a whole batch before it waits for the confirms."""

    def __init__(self, app: Any) -> None:
        options = _TIMEOUTS | dict(app.conf.broker_transport_options or {}) | {"confirm_publish": False}
        self._connection = app.connection_for_write(transport_options=options)
        try:
            # A list of URLs gets one try for each. After that the relay decides when to try again.
            self._connection.ensure_connection(max_retries=len(self._connection.alt), interval_start=0, interval_step=0)
            channel = self._connection.default_channel
            self._has_confirms = hasattr(channel, "confirm_select")
            if self._has_confirms:
                channel.confirm_select()
                channel.events["basic_ack"].add(self._settle)
                channel.events["basic_nack"].add(lambda tag, many: self._settle(tag, many, "its queue is full or unavailable"))
                channel.events["basic_return"].add(self._note_returned)
        except BaseException:
            self._connection.collect()
            raise
        self._producer = Producer(channel, auto_declare=False)
        self._last_tag = 0
        self._unconfirmed: dict[int, tuple[int, str]] = {}
        """By delivery tag, the index of a call in its batch, and its ``PUBLISH_HEADER``."""
        self._returned: set[str] = set()
        self._outcomes: dict[int, PublishError | None] = {}

    def publish(self, records: Sequence[Outgoing], outcomes: dict[int, PublishError | None]) -> None:
        """Publishes the calls that have no outcome yet, and stores each outcome as it becomes known. Raises kombu's errors."""
        self._outcomes = outcomes
        for index in [index for index in range(len(records)) if index not in outcomes]:
            try:
                message, *events = publish_arguments(decode_call(records[index].value or b""))
                # Without ``mandatory``, RabbitMQ confirms and drops a message whose queue was deleted after its declaration.
                queues = {entity.name for entity in message["declare"] if isinstance(entity, Queue)}
                needs_queue = self._has_confirms and bool(queues - {message.get("reply_to")})
                self._producer.publish(**message | {"mandatory": needs_queue})
            except (msgspec.DecodeError, FrameSyntaxError, struct.error, ValueError, TypeError) as error:  # nothing was sent
                outcomes[index] = PublishError(f"the call cannot be encoded: {error}", blame=Blame.MESSAGE, reason="invalid")
                continue
            self._last_tag += 1
            self._unconfirmed[self._last_tag] = (index, message["headers"][PUBLISH_HEADER])
            if not self._has_confirms:
                self._settle(self._last_tag, False)
            for event in events:
                self._producer.publish(**event)
                self._last_tag += 1
        while self._unconfirmed:
            self._connection.drain_events(timeout=_ANSWER_S)

    def durability_risks(self) -> list[ConfigurationRisk]:
        """Returns the settings with which a Redis server can lose calls. The connection must be closed afterwards."""
        if self._connection.transport.driver_type != "redis":
            return []
        from bothends.brokers.redis.client import durability_risks  # redis-py is optional

        return durability_risks(self._producer.channel.client, "use `bothends doctor --ignore persistence`")

    def _note_returned(self, error: Exception, exchange: str, routing_key: str, message: Any) -> None:
        self._returned.add(message.headers[PUBLISH_HEADER])  # the confirm of this message follows

    def _settle(self, tag: int, many: bool, refusal: str | None = None) -> None:
        for settled in [earlier for earlier in self._unconfirmed if earlier <= tag] if many else [tag]:
            if settled in self._unconfirmed:
                index, publish_id = self._unconfirmed.pop(settled)
                why = "its queue does not exist, or is not bound" if publish_id in self._returned else refusal
                self._outcomes[index] = None if why is None else _unavailable(f"Celery's broker refused the call: {why}")

    def close(self) -> None:
        # ``collect`` frees the sockets without the closing handshake, which a silent server would never finish.
        channel = self._producer.channel
        self._connection.collect()
        if (pool := getattr(channel, "pool", None)) is not None:  # Redis has its sockets there
            pool.disconnect()


class KombuPublisher:
    """A ``Publisher`` whose thread sends calls through kombu. After a failure the relay makes a new one, whose new connection
    declares its queues again."""

    def __init__(self, app: Any) -> None:
        self._app = app
        self._channel: KombuChannel | None = None
        self._failure: PublishError | None = None
        self._sizes: dict[int, int] = {}
        self._batches: queue.SimpleQueue[tuple[int, Sequence[Outgoing]] | None] = queue.SimpleQueue()
        self._reports: queue.SimpleQueue[BatchReport] = queue.SimpleQueue()
        self._is_abandoned = False
        self._thread = threading.Thread(target=self._run, name="bothends-celery", daemon=True, **empty_context())
        self._thread.start()

    def send(self, batch: int, records: Sequence[Outgoing]) -> None:
        self._sizes[batch] = len(records)
        self._batches.put((batch, records))

    def poll(self, timeout_s: float) -> list[BatchReport]:
        reports: list[BatchReport] = []
        with suppress(queue.Empty):
            while self._sizes:
                reports.append(self._reports.get(timeout=0 if reports else max(0, timeout_s)))
                del self._sizes[reports[-1].batch]
        return reports

    def pending(self) -> int:
        return sum(self._sizes.values())

    def broken(self) -> None:
        return None

    def abandon(self) -> None:
        self._is_abandoned = True
        self._batches.put(None)
        self._thread.join(0.1)  # if it waits for the broker, its timeouts end it later

    def close(self, timeout_s: float) -> list[BatchReport]:
        deadline = time.monotonic() + timeout_s
        reports: list[BatchReport] = []
        while self._sizes and (left_s := deadline - time.monotonic()) > 0:
            reports += self.poll(left_s)
        self.abandon()
        return reports

    def _run(self) -> None:
        while (work := self._batches.get()) is not None and not self._is_abandoned:
            self._reports.put(BatchReport(work[0], self._publish(work[1])))
        self._disconnect()

    def _publish(self, records: Sequence[Outgoing]) -> dict[int, PublishError]:
        outcomes: dict[int, PublishError | None] = {}
        while self._failure is None and len(outcomes) < len(records):
            is_new = self._channel is None
            try:
                self._channel = self._channel or KombuChannel(self._app)
                self._channel.publish(records, outcomes)
            except Exception as error:  # each kombu transport has errors of its own
                self._disconnect()
                # An old connection may only have been closed while it was idle. Otherwise blame every topic that has an
                # unconfirmed call. The relay then tries each topic alone, and only those with a fault stay held.
                if is_new:
                    self._failure = _unavailable(f"Celery's broker did not take the call: {describe_error(error)}")
        failures = {index: outcomes.get(index, self._failure) for index in range(len(records))}
        return {index: error for index, error in failures.items() if error is not None}

    def _disconnect(self) -> None:
        channel, self._channel = self._channel, None
        try:
            if channel is not None:
                channel.close()
        except Exception as error:
            _log.debug("connection_not_closed", error=error)


def _unavailable(text: str) -> PublishError:
    return PublishError(text, blame=Blame.TOPIC, reason="unavailable")
