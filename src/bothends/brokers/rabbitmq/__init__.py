"""Connects to RabbitMQ 3.9 or newer: ``amqp://user:password@host:port/vhost``, or ``amqps://`` for TLS.
A cluster has several hosts: ``amqp://user:password@one:5672,two:5672/vhost``.

A topic is a topic exchange of that name, to which any program can bind its own queues. Behind it are streams, which bothends
consumers read. Consumer groups are kept in the consumer's own database. ``queue:NAME`` is a queue that other programs fill.
"""

import math
from collections.abc import Sequence
from contextlib import closing
from typing import Any
from urllib.parse import parse_qsl, urlencode

import pika

from bothends.base.codecs.requests import TO_QUEUES
from bothends.base.config.urls import mask, mask_quoted, parts_of
from bothends.base.events import queue_of
from bothends.brokers.contract import Features, Lag, Partition, StartAt, Subscription, TopicState
from bothends.brokers.log.broker import RecordsBroker, keep_s_of
from bothends.brokers.rabbitmq.connection import RabbitClusterConnector
from bothends.brokers.rabbitmq.queues import ExternalRabbitQueues
from bothends.brokers.rabbitmq.records import RabbitRecordLog, has_had
from bothends.brokers.rabbitmq.topics import RabbitStreamRetention
from bothends.core.retention import TopicRetention
from bothends.core.risks import ConfigurationRisk
from bothends.errors import Blame, ConfigError, PublishError
from bothends.message import Record, RecordPosition

_HEARTBEAT_S = 15


def settings_of(url: str, options: dict[str, Any]) -> tuple[RabbitClusterConnector, RabbitStreamRetention]:
    """Parses an AMQP URL into a connector for its nodes and the retention of new topics. ``options`` override the URL's
    query."""
    address, _, query = url.partition("?")
    settings = {"heartbeat": _HEARTBEAT_S} | dict(parse_qsl(query)) | options
    keep_s = keep_s_of(settings, url)
    try:
        retention = RabbitStreamRetention(keep_s, float(settings.pop("segment_mb", 100)))
        if not 0 < retention.segment_mb < math.inf:
            raise ValueError("segment_mb must be greater than 0")
        _, hosts, path, _ = parts_of(address)
        login, nodes = address.removesuffix(hosts + path), hosts.split(",")
        if len(nodes) > 1 and not all(nodes):
            raise ValueError("a host is empty")
        parameters = [pika.URLParameters(f"{login}{node}{path}?{urlencode(settings)}") for node in nodes]
        return RabbitClusterConnector(parameters), retention
    except (ValueError, TypeError, SyntaxError, OSError) as error:  # pika evaluates ssl_options, and opens its files
        is_about_option = "parameter" in str(error) or "_" in str(error)
        why = mask_quoted(str(error), url) if is_about_option else "write it like amqp://user:password@host:5672/vhost"
        raise ConfigError(f"{mask(url)!r} cannot be used: {why}") from None


class RabbitBroker(RecordsBroker):
    """Implements ``contract.Broker`` for RabbitMQ."""

    features = Features(header_order=False, trim=False, queues=True)

    def __init__(self, url: str, **options: Any) -> None:
        super().__init__(url)
        self._nodes, self._retention = settings_of(url, options)
        self.queues = ExternalRabbitQueues(url, self._nodes)

    def ping(self, timeout_s: float) -> None:
        """Checks that the server answers, and for relays that it also accepts messages. Consumers can go on with a server that
        does not."""
        if self._store is None:
            RabbitRecordLog(self._nodes, self._retention).check_publishing(timeout_s)
        else:
            super().ping(timeout_s)

    def open_records(self) -> RabbitRecordLog:
        return RabbitRecordLog(self._nodes, self._retention)

    def had_cluster_id(self, earlier: str) -> bool:
        """Returns whether ``earlier`` is an id that an earlier release used for this broker. Those releases took the id from
        whichever node they reached."""
        with closing(self._nodes.connect()) as connection:
            return has_had(connection, self.cluster_id(), earlier)

    def window(self, topic: str) -> TopicRetention:
        """Returns how long the topic can still deliver a record. There is no upper limit, because a stream keeps its last
        segment for ever. If the topic's metadata has no retention, the URL's is assumed as the minimum."""
        with self._using:
            metadata = None if queue_of(topic) is not None else self._records.topic(topic)
        if metadata is None:
            return TopicRetention(topic, None)
        return TopicRetention(topic, None, (self._retention.keep_s or 0.0) if metadata.least_s is None else metadata.least_s)

    def risks(self, topic: str | None = None) -> list[ConfigurationRisk]:
        if topic:
            return []
        what = "AMQP shows neither replicas nor policies; with one node, a power failure can lose events"
        fix = "check that each stream has three replicas (rabbitmq-streams stream_status), and that no policy limits its size"
        return [ConfigurationRisk("unknown", "replicas", what, fix)]

    # Queues of other programs

    def subscribe(self, group: str, topics: Sequence[str], **options: Any) -> Subscription:
        if any(queue_of(topic) is not None for topic in topics):
            return self.queues.subscribe(
                group, topics, ordered=False, database=None, assigned=options["assigned"], revoked=options["revoked"]
            )
        return super().subscribe(group, topics, **options)

    def _waiting(self, topic: str) -> int | None:
        """Returns the number of messages that no worker has taken, or None if there is no such queue."""
        try:
            state = self.queues.state("", topic)
        except PublishError as error:
            if error.blame is Blame.BROKER:
                raise
            raise ConfigError(str(error)) from error
        return None if state is None else state.waiting

    def topic(self, name: str, timeout_s: float | None = None) -> TopicState:
        if queue_of(name) is None:
            try:
                return super().topic(name, timeout_s)
            except PublishError as error:
                if (error.blame, error.reason) != (Blame.TOPIC, "denied"):
                    raise
                return TopicState("denied", detail=str(error))
        if name != TO_QUEUES and self._waiting(name) is None:
            return TopicState("missing", detail="there is no such queue: the program that publishes to it must declare it")
        return TopicState("ok", 1)

    def create_topic(self, name: str, partitions: int) -> bool:
        if queue_of(name) is None:
            return super().create_topic(name, partitions)
        if name != TO_QUEUES and self._waiting(name) is None:
            raise ConfigError(f"{name!r}: there is no such queue; declare it in the program that publishes to it")
        return False

    def lag(self, group: str, topics: Sequence[str]) -> list[Lag]:
        """Returns how far the group is behind. For a queue that is the number of messages that wait in it."""
        queues = [topic for topic in topics if queue_of(topic) is not None]
        queue_lags = [Lag(topic, 0, 0, 0, count) for topic in queues if (count := self._waiting(topic)) is not None]
        return queue_lags + super().lag(group, [topic for topic in topics if topic not in queues])

    def starts(self, topics: Sequence[str], start: StartAt) -> dict[Partition, int]:
        _refuse_queues(topics)
        return super().starts(topics, start)

    def set_position(self, group: str, position: RecordPosition) -> None:
        _refuse_queues([position.topic])
        super().set_position(group, position)

    def read(self, topic: str, *, partition: int, offset: int, max_records: int) -> list[Record]:
        """Returns records of a topic, and none of a queue, since reading would remove its messages."""
        if queue_of(topic) is not None:
            return []
        return super().read(topic, partition=partition, offset=offset, max_records=max_records)


def _refuse_queues(topics: Sequence[str]) -> None:
    for topic in topics:
        if queue_of(topic) is not None:
            raise ConfigError(f"{topic!r} has no positions: a queue deletes acknowledged messages, and delivers all others")
