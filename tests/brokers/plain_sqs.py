"""Acts as another program at Amazon SNS and SQS, with plain boto3."""

import uuid
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any

from bothends.brokers.sqs.client import AwsClientCache
from bothends.brokers.sqs.layout import topic_name


def sdk(broker: Any, service: str) -> Any:
    """Returns a plain client of boto3 for the broker's endpoint, to be used in ``with``."""
    return closing(broker.account.client(service, 30))


def topic_arn(broker: Any, topic: str) -> str:
    with closing(AwsClientCache(broker.account)) as clients:
        return clients.arn("sns", topic_name(topic))


def text(**attributes: str) -> dict[str, Any]:
    return {name: {"DataType": "String", "StringValue": value} for name, value in attributes.items()}


@contextmanager
def plain_queue(broker: Any, messages: Sequence[dict[str, Any]], *, fifo: bool = False) -> Iterator[str]:
    name = f"other-{uuid.uuid4().hex}{'.fifo' if fifo else ''}"
    with sdk(broker, "sqs") as sqs:
        url = sqs.create_queue(QueueName=name, Attributes={"FifoQueue": "true"} if fifo else {})["QueueUrl"]
        try:
            for message in messages:
                sqs.send_message(QueueUrl=url, **message)
            yield f"queue:{name}"
        finally:
            sqs.delete_queue(QueueUrl=url)
