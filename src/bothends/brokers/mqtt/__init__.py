"""Connects to an MQTT 5 server: ``mqtt://user:password@host:port``, or ``mqtts://`` for TLS.

Partition 3 of the topic ``shop.events`` is the MQTT topic ``shop.events/3``. A consumer has one session for each partition, and
its workers share them by memberships in its database. ``queue:FILTER`` is one session for the topics of other programs.
"""

from __future__ import annotations

import copy
import ssl
from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import Any, cast
from urllib.parse import parse_qsl, unquote

from bothends.base.config.urls import addresses, mask, parts_of
from bothends.base.events import queue_of
from bothends.brokers.contract import DatabaseId, Subscription
from bothends.brokers.log.memberships import GroupMembershipManager
from bothends.brokers.mqtt.connection import WINDOW, MqttConnectionSettings
from bothends.brokers.mqtt.messages import encode
from bothends.brokers.mqtt.notes import PARTITIONS_MAX
from bothends.brokers.mqtt.sender import MqttSender
from bothends.brokers.mqtt.server import MqttAdmin
from bothends.brokers.mqtt.subscription import MqttSubscription
from bothends.brokers.queue.broker import ConsumerQueueManager, QueueBroker
from bothends.brokers.queue.contract import ConsumerQueueId, SendBatchSettings
from bothends.errors import ConfigError
from bothends.stores import Store

_PROBE, _PROBE_MAX = 1_100, 1_000_000
"""The default and the largest number of messages that test a session's queue limit. The usual limit is 1,000."""
_LEASE_S = 15
"""The default seconds for which a worker that no longer polls keeps its partitions."""
_FILES = ("cafile", "certfile", "keyfile")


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
        raise ConfigError(f"{mask(url)!r}: {name} is a whole number from {least} to {most}")
    return int(text)


def _settings_of(url: str, options: dict[str, Any]) -> tuple[MqttConnectionSettings, int, int]:
    """Parses an MQTT URL into the connection settings, the number of messages that test the queue limit, and the lease in
    seconds. ``options`` override the URL's query."""
    login, hosts, path, query = parts_of(url)
    settings, secure = dict(parse_qsl(query, keep_blank_values=True)) | options, url.startswith("mqtts:")
    known = ("lease_s", "probe", *(_FILES if secure else ()))
    if unknown := sorted(settings.keys() - known):
        raise ConfigError(f"{mask(url)!r}: unknown option {unknown[0]!r}; there are: {', '.join(known)}")
    probe = _number(url, "probe", settings.pop("probe", _PROBE), 0, _PROBE_MAX)
    lease_s = _number(url, "lease_s", settings.pop("lease_s", _LEASE_S), 1, 3_600)
    (host, port), *others = addresses(hosts)
    if others or not host or path.strip("/"):
        raise ConfigError(f"{mask(url)!r} cannot be used: write it like mqtt://user:password@host:1883")
    user, colon, password = login.partition(":")
    number = _number(url, "the port", port or (8883 if secure else 1883), 1, 65_535)
    return (
        MqttConnectionSettings(
            host,
            number,
            unquote(user) if login else None,
            unquote(password) if colon else None,
            cache(partial(_tls, **settings)) if secure else None,
        ),
        probe,
        lease_s,
    )


class _MqttSessionQueues(ConsumerQueueManager):
    def __init__(self, url: str, open_server: Callable[[], MqttAdmin], store: Store | None, lease_s: int) -> None:
        super().__init__(url, open_server)
        self._open_mqtt, self._lease_s = open_server, lease_s
        self._members = None if store is None else GroupMembershipManager(store)

    def create(self, group: str, topic: str) -> bool:
        """Creates the consumer's MQTT sessions for a topic, and returns False if they exist. Unlike other brokers, it also does
        so for ``queue:FILTER``, because the other programs only publish."""
        with self.server() as server:
            return server.create(ConsumerQueueId(group, topic)) if group else super().create(group, topic)

    def subscribe(self, group: str, topics: Sequence[str], **options: Any) -> Subscription:
        if self._members is None:
            raise ConfigError(
                f"{mask(self._url)} keeps no consumer groups: use broker.grouped(store), which keeps them in the "
                f"consumer's database"
            )
        return MqttSubscription(
            self._open_mqtt(), self._members, group, topics, url=self._url, lease_s=self._lease_s, **options
        )


class MqttBroker(QueueBroker):
    """The MQTT broker. Implements ``contract.Broker``. Relays use the object as it is, and consumers use the copy that
    ``grouped`` returns."""

    def __init__(self, url: str, **options: Any) -> None:
        super().__init__(url)
        self._address, self._probe, self._lease_s = _settings_of(url, options)
        self.queues = _MqttSessionQueues(url, self.open_server, None, self._lease_s)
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
        broker.queues, broker._grouped = _MqttSessionQueues(self.url, self.open_server, store, self._lease_s), {}
        return self._grouped.setdefault(id(store), broker)

    def create_topic(self, name: str, partitions: int) -> bool:
        if queue_of(name) is not None:
            return super().create_topic(name, partitions)
        if not 1 <= partitions <= PARTITIONS_MAX:
            raise ConfigError(f"topic {name!r}: 1 to {PARTITIONS_MAX} partitions, not {partitions}: each is a connection")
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
