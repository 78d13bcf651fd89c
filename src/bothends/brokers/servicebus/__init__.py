"""Implements the broker contract for Azure Service Bus. It is a preview: it has run only against a stand-in."""

from functools import partial

from bothends.brokers.contract import Features
from bothends.brokers.queue.broker import QueueBroker
from bothends.brokers.queue.contract import SendBatchSettings, Sender, Server
from bothends.brokers.servicebus.entities import ServiceBusAdmin
from bothends.brokers.servicebus.messages import ServiceBusBatchSender, encode
from bothends.brokers.servicebus.namespace import Namespace

__all__ = ["ServiceBusBroker"]


class ServiceBusBroker(QueueBroker):
    """The Azure Service Bus broker. Each topic is a Service Bus topic, a consumer's queue is a subscription with sessions, and
    each key is a session."""

    features = Features(header_order=False, trim=False, queues=True, positions=False)

    def __init__(self, url: str, **options: object) -> None:
        super().__init__(url)
        self._namespace = Namespace(url, **options)

    def open_server(self) -> Server:
        return ServiceBusAdmin(self._namespace)

    def open_sender(self) -> Sender:
        return ServiceBusBatchSender(self._namespace)

    def sending(self) -> SendBatchSettings:
        return SendBatchSettings(
            partial(encode, self._namespace.message_bytes), records_max=1_000, bytes_max=250_000, keys="any"
        )

    def close(self) -> None:
        super().close()
        self._namespace.close()
