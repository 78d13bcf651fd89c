"""Connects to an MQTT 5 server: ``mqtt://user:password@host:port``, or ``mqtts://`` for TLS.

Partition 3 of the topic ``shop.events`` is the MQTT topic ``shop.events/3``. A consumer has one session for each partition, and
its workers share them by memberships in its database. ``queue:FILTER`` is one session for the topics of other programs.
"""

from __future__ import annotations

import copy
import ssl
import time
from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from typing import Any, cast
from urllib.parse import parse_qsl, unquote

from paho.mqtt.reasoncodes import ReasonCode

from bothends.base.config.urls import addresses, mask, parts_of
from bothends.base.events import queue_of
from bothends.brokers.contract import DatabaseId, Subscription
from bothends.brokers.log.group_membership import IdlePollWaker
from bothends.brokers.log.memberships import GroupMembershipManager
from bothends.brokers.mqtt.connection import NOT_AUTHORIZED, WINDOW, MqttConnection, MqttConnectionSettings, OutgoingMqttMessage
from bothends.brokers.mqtt.messages import EncodedMqttMessage, encode
from bothends.brokers.mqtt.notes import PARTITIONS_MAX, MqttMetadataStore, topic_note
from bothends.brokers.mqtt.server import MqttAdmin
from bothends.brokers.mqtt.subscription import MqttSubscription
from bothends.brokers.queue.broker import ConsumerQueueManager, QueueBroker
from bothends.brokers.queue.contract import ConsumerQueueId, SendBatchSettings
from bothends.errors import Blame, ConfigError, PublishError
from bothends.stores import Store
from bothends.telemetry import logs

_PROBE, _PROBE_MAX = 1_100, 1_000_000
"""The default and the largest number of messages that test a session's queue limit. The usual limit is 1,000."""
_LEASE_S = 15
"""The default seconds for which a worker that no longer polls keeps its partitions."""
_FILES = ("cafile", "certfile", "keyfile")
_NOTE_S = 2.0
"""Seconds for which a topic's metadata is cached, on the connection that has read it."""
_NO_SUBSCRIBER = 0x10
_BLAMES = {
    NOT_AUTHORIZED: (Blame.TOPIC, "denied"),
    0x90: (Blame.TOPIC, "denied"),
    0x97: (Blame.TOPIC, "queue_full"),
    0x99: (Blame.MESSAGE, "invalid"),
}
_log = logs.get("brokers")


def _tls(cafile: str | None = None, certfile: str | None = None, keyfile: str | None = None) -> ssl.SSLContext:
    try:
        context = ssl.create_default_context(cafile=cafile)
        if certfile:
            context.load_cert_chain(certfile, keyfile)
    except OSError as error:
        raise ConfigError(f"cafile, certfile or keyfile of the broker URL cannot be read: {error}") from error
    return context


def _number(url: str, name: str, given: object, least: int, most: int) -> int:
    if not (text := str(given)).isdecimal() or len(text) > 9 or not least <= int(text) <= most:
        raise ConfigError(f"{mask(url)!r}: {name} must be a whole number from {least} to {most}")
    return int(text)


def _settings_of(url: str, options: dict[str, Any]) -> tuple[MqttConnectionSettings, int, int]:
    """Parses an MQTT URL into the connection settings, the number of messages that test the queue limit, and the lease in
    seconds. ``options`` override the URL's query."""
    login, hosts, path, query = parts_of(url)
    settings, secure = dict(parse_qsl(query, keep_blank_values=True)) | options, url.startswith("mqtts:")
    known = ("lease_s", "probe", *(_FILES if secure else ()))
    if unknown := sorted(settings.keys() - known):
        raise ConfigError(f"{mask(url)!r}: unknown option {unknown[0]!r}; the options are: {', '.join(known)}")
    probe = _number(url, "probe", settings.pop("probe", _PROBE), 0, _PROBE_MAX)
    lease_s = _number(url, "lease_s", settings.pop("lease_s", _LEASE_S), 1, 3_600)
    (host, port), *others = addresses(hosts)
    if others or not host or path.strip("/"):
        raise ConfigError(f"{mask(url)!r} cannot be used: write it like mqtt://user:password@host:1883")
    user, colon, password = login.partition(":")
    number = _number(url, "the port", port or (8883 if secure else 1883), 1, 65_535)
    tls = cache(partial(_tls, **settings)) if secure else None
    address = MqttConnectionSettings(host, number, unquote(user) if login else None, unquote(password) if colon else None, tls)
    return address, probe, lease_s


class _MqttQueueManager(ConsumerQueueManager):
    def __init__(self, url: str, open_server: Callable[[], MqttAdmin], store: Store | None, lease_s: int) -> None:
        super().__init__(url, open_server)
        self._open_mqtt, self._lease_s = open_server, lease_s
        self._members = None if store is None else GroupMembershipManager(store)
        self._waker = IdlePollWaker()

    def create(self, group: str, topic: str) -> bool:
        """Creates the consumer's MQTT sessions for a topic, and returns False if they exist. Unlike other brokers, it also does
        so for ``queue:FILTER``, because the other programs only publish."""
        with self.server() as server:
            return server.create(ConsumerQueueId(group, topic)) if group else super().create(group, topic)

    def subscribe(self, group: str, topics: Sequence[str], **options: Any) -> Subscription:
        if self._members is None:
            raise ConfigError(
                f"{mask(self._url)} does not store consumer groups: use broker.grouped(store), which stores them in the "
                "consumer's database"
            )
        return MqttSubscription(
            self._open_mqtt(), self._members, self._waker, group, topics, url=self._url, lease_s=self._lease_s, **options
        )


class MqttBroker(QueueBroker):
    """The MQTT broker. Implements ``contract.Broker``. Relays use the object as it is, and consumers use the copy that
    ``grouped`` returns."""

    def __init__(self, url: str, **options: Any) -> None:
        super().__init__(url)
        self._address, self._probe, self._lease_s = _settings_of(url, options)
        self.queues = _MqttQueueManager(url, self.open_server, None, self._lease_s)
        self._grouped: dict[int, MqttBroker] = {}

    def open_server(self) -> MqttAdmin:
        return MqttAdmin(self._address, self._probe, self._lease_s)

    def open_sender(self) -> MqttSender:
        return MqttSender(self._address)

    def sending(self) -> SendBatchSettings:
        return SendBatchSettings(encode, records_max=2 * WINDOW, bytes_max=4 * 1024 * 1024, keys="once", threads=1)

    def grouped(self, store: Store) -> MqttBroker:
        """Returns this broker with its memberships in ``store``. The same store gives the same object."""
        broker = copy.copy(self)
        broker.queues, broker._grouped = _MqttQueueManager(self.url, self.open_server, store, self._lease_s), {}
        return self._grouped.setdefault(id(store), broker)

    def create_topic(self, name: str, partitions: int) -> bool:
        if queue_of(name) is not None:
            return super().create_topic(name, partitions)
        if not 1 <= partitions <= PARTITIONS_MAX:
            raise ConfigError(
                f"topic {name!r} must have 1 to {PARTITIONS_MAX} partitions, not {partitions}: each partition needs a "
                "connection"
            )
        with self.queues.server() as server:
            return cast(MqttAdmin, server).create_topic(name, partitions)

    def claim(self, group: str, database: DatabaseId, *, adopt: bool = False) -> None:
        with self.queues.server() as server:
            if adopt:
                for place in cast(MqttAdmin, server).places(group, surely=True):
                    server.set_owner(place, database)

    def forget(self, group: str) -> None:
        with self.queues.server() as server:
            for place in cast(MqttAdmin, server).places(group, surely=True):
                server.delete(place)

    def close(self) -> None:
        super().close()
        for broker in list(self._grouped.values()):
            broker.close()


class MqttSender:
    """Publishes messages to an MQTT server. Implements ``Sender``.

    It publishes with QoS 1, and reads the reason in each acknowledgement.
    """

    def __init__(self, address: MqttConnectionSettings) -> None:
        self._notes = MqttMetadataStore(address)
        self._topics: dict[str, tuple[MqttConnection, float, int]] = {}
        self._unheard: set[str] = set()

    def send(self, topic: str, messages: Sequence[EncodedMqttMessage]) -> Mapping[int, PublishError]:
        connection, partitions = self._route(topic)
        most = getattr(connection.granted, "MaximumPacketSize", None)
        errors = {
            index: PublishError(
                f"topic {topic!r}: a packet has {message.packet_bytes} bytes, but the server accepts at most {most}",
                blame=Blame.MESSAGE,
                reason="too_large",
            )
            for index, message in enumerate(messages)
            if most is not None and message.packet_bytes > most
        }
        fitting = {
            index: OutgoingMqttMessage(f"{topic}/{message.spread % partitions}", message.payload, message.properties)
            for index, message in enumerate(messages)
            if index not in errors
        }
        for (index, sent), reason in zip(fitting.items(), connection.publish(list(fitting.values())), strict=True):
            if reason.is_failure:
                errors[index] = _refusal(sent.topic, reason)
            elif reason.value == _NO_SUBSCRIBER and topic not in self._unheard:
                self._unheard.add(topic)
                _log.warning(
                    "no_subscriber",
                    topic=topic,
                    effect="the server has accepted an event, and dropped it",
                    do="run bothends topics create for each consumer of this topic",
                )
        return errors

    def _route(self, topic: str) -> tuple[MqttConnection, int]:
        """Returns the connection and the topic's partition count. The topic's metadata is read again on each new connection,
        because a server that has lost it has lost the consumers' sessions too."""
        connection = self._notes.connection()
        read_on, at_s, partitions = self._topics.get(topic, (None, 0.0, 0))
        if read_on is not connection or time.monotonic() > at_s + _NOTE_S:
            if (note := self._notes.read(topic_note(topic))) is None:
                raise PublishError(
                    f"topic {topic!r} does not exist; create it with: bothends topics create",
                    blame=Blame.TOPIC,
                    reason="unknown_topic",
                )
            partitions = note.partitions
            self._topics[topic] = connection, time.monotonic(), partitions
        return connection, partitions

    def close(self) -> None:
        self._notes.close()


def _refusal(topic: str, reason: ReasonCode) -> PublishError:
    blame, name = _BLAMES.get(reason.value, (Blame.BROKER, "unavailable"))
    return PublishError(f"the MQTT server refuses a message to {topic!r}: {reason}", blame=blame, reason=name)
