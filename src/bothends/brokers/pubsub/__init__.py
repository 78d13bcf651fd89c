"""Publishes to Google Pub/Sub. A topic is a topic, the key is the ordering key, and each consumer has a subscription with
message ordering for each of its topics. ``client.py`` describes the URL, and ``messages.py`` the layout."""

from typing import Any

from bothends.brokers.pubsub.client import PubSubClient, PubSubSettings
from bothends.brokers.pubsub.messages import REQUEST_BYTES, PubSubSender, encode
from bothends.brokers.pubsub.server import KEEP_S, PubSubAdmin
from bothends.brokers.queue.broker import QueueBroker
from bothends.brokers.queue.contract import SendBatchSettings


class PubSubBroker(QueueBroker):
    """Implements ``contract.Broker`` for Google Pub/Sub."""

    keep_s = KEEP_S

    def __init__(self, url: str, **options: Any) -> None:
        super().__init__(url)
        self._target = PubSubSettings(url, options)

    def open_server(self) -> PubSubAdmin:
        return PubSubAdmin(self._target)

    def open_sender(self) -> PubSubSender:
        return PubSubSender(PubSubClient(self._target))

    def sending(self) -> SendBatchSettings:
        return SendBatchSettings(encode, records_max=1_000, bytes_max=REQUEST_BYTES, keys="one", threads=16)
