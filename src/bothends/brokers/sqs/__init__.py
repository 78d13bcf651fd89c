"""Amazon SNS and SQS: a FIFO topic for each topic, and a FIFO queue for each consumer and topic.

The URL is ``sqs://?region=eu-west-1``, with boto3's own chain of credentials. ``sqs://KEY:SECRET@HOST:PORT`` names credentials
and an endpoint. ``docs/reference/sqs.md`` lists the options.
"""

from typing import Any

from bothends.brokers.queue.broker import QueueBroker
from bothends.brokers.queue.contract import SendBatchSettings
from bothends.brokers.sqs.client import AwsClientCache, AwsClientFactory, options_of
from bothends.brokers.sqs.layout import KEEP_S
from bothends.brokers.sqs.messages import BYTES_MAX, encode
from bothends.brokers.sqs.server import SqsAdmin
from bothends.brokers.sqs.traffic import BATCH_MAX, SnsSender


class SqsBroker(QueueBroker):
    """Implements ``contract.Broker`` for Amazon SNS and SQS. The module's text describes the URL."""

    keep_s = KEEP_S

    def __init__(self, url: str, **options: Any) -> None:
        super().__init__(url)
        self.account = AwsClientFactory(options_of(url, options))

    def open_server(self) -> SqsAdmin:
        return SqsAdmin(AwsClientCache(self.account))

    def open_sender(self) -> SnsSender:
        return SnsSender(AwsClientCache(self.account))

    def sending(self) -> SendBatchSettings:
        return SendBatchSettings(encode, BATCH_MAX, BYTES_MAX, "once")
