"""Publishes to SNS, and takes messages from SQS. A batch is answered with HTTP 200 even if its entries have failed."""

import math
from collections.abc import Mapping, Sequence
from typing import Any

from bothends.brokers.contract import Partition
from bothends.brokers.queue.contract import QueueDelivery, Ticket
from bothends.brokers.sqs.client import PATIENT_S, AwsClientCache, error_of, unavailable
from bothends.brokers.sqs.layout import topic_name
from bothends.brokers.sqs.messages import record_of
from bothends.errors import Blame, PublishError

BATCH_MAX = 10
_ANSWER_S = 4.0
"""Seconds to wait for SQS, beyond a long poll. A renewal that hangs can be repeated within the default lease."""
_EXPIRED = ("ReceiptHandleIsInvalid", "MessageNotInflight", "InvalidParameterValue")


def _unconfirmed(answer: Mapping[str, Any], count: int) -> dict[int, tuple[str, str]]:
    """Returns the error code and text, by index, of each entry that a batch answer does not list as successful, even if it is
    not listed as failed either."""
    confirmed = {entry["Id"] for entry in answer.get("Successful", ())}
    failed = {entry["Id"]: (entry.get("Code", ""), entry.get("Message", "")) for entry in answer.get("Failed", ())}
    return {
        index: failed.get(str(index), ("NoAnswer", "the response does not include this entry"))
        for index in range(count)
        if str(index) not in confirmed
    }


class SnsSender:
    """Publishes batches of messages to SNS topics. Implements ``Sender``."""

    def __init__(self, clients: AwsClientCache) -> None:
        self._clients = clients

    def send(self, topic: str, messages: Sequence[Any]) -> Mapping[int, PublishError]:
        about = f"topic {topic!r}"
        try:
            answer = self._clients.call(
                "sns.publish_batch",
                about,
                PATIENT_S,
                TopicArn=self._clients.arn("sns", topic_name(topic)),
                PublishBatchRequestEntries=[{"Id": str(index), **message} for index, message in enumerate(messages)],
            )
        except PublishError as error:
            if error.blame is not Blame.MESSAGE or len(messages) == 1:
                raise
            return self._one_by_one(topic, messages)
        return {index: error_of(about, *why) for index, why in _unconfirmed(answer, len(messages)).items()}

    def _one_by_one(self, topic: str, messages: Sequence[Any]) -> dict[int, PublishError]:
        """Sends the messages separately after SNS has refused a whole batch, so that only the faulty one is blamed. Returns the
        errors by index."""
        errors = {}
        for index, message in enumerate(messages):
            try:
                if refused := self.send(topic, [message]):
                    errors[index] = refused[0]
            except PublishError as error:
                if error.blame is not Blame.MESSAGE:
                    return errors | dict.fromkeys(range(index, len(messages)), error)
                errors[index] = error
        return errors

    def close(self) -> None:
        self._clients.close()


class SqsQueue:
    """Receives and deletes the messages of one SQS queue. Implements ``Queue``. Each request sets the lease, so the
    queue's own visibility timeout does not apply."""

    def __init__(self, clients: AwsClientCache, url: str, partition: Partition) -> None:
        self._clients, self._url, self._partition = clients, url, partition
        self._about, self._options = f"queue {url.rpartition('/')[2]!r}", clients.account.options

    def take(self, most: int, wait_s: float) -> list[QueueDelivery]:
        answer = self._clients.call(
            "sqs.receive_message",
            self._about,
            self._options.wait_s + _ANSWER_S,
            QueueUrl=self._url,
            MaxNumberOfMessages=most,
            WaitTimeSeconds=math.ceil(wait_s),
            VisibilityTimeout=self._options.lease_s,
            MessageAttributeNames=["All"],
            MessageSystemAttributeNames=["All"],
        )
        return [
            QueueDelivery(
                record_of(self._partition, message),
                message["ReceiptHandle"],
                message.get("Attributes", {}).get("ApproximateReceiveCount") != "1",
            )
            for message in answer.get("Messages", ())
        ]

    def extend(self, tickets: Sequence[Ticket]) -> Sequence[Ticket]:
        expired, failed = self._batch("sqs.change_message_visibility_batch", tickets, VisibilityTimeout=self._options.lease_s)
        if failed and not expired:
            raise unavailable(f"{self._about}: {len(failed)} leases were not renewed")
        return expired

    def settle(self, tickets: Sequence[Ticket]) -> Sequence[Ticket]:
        return self._batch("sqs.delete_message_batch", tickets)[1]

    def release(self, tickets: Sequence[Ticket]) -> None:
        if failed := self._batch("sqs.change_message_visibility_batch", tickets, VisibilityTimeout=0)[1]:
            raise unavailable(f"{self._about}: {len(failed)} messages were not returned to the queue")

    def _batch(self, action: str, tickets: Sequence[Ticket], **more: int) -> tuple[list[Ticket], list[Ticket]]:
        """Runs an SQS batch action on these receipt handles. Returns those that have expired, and those that have failed
        temporarily."""
        answer = self._clients.call(
            action,
            self._about,
            _ANSWER_S,
            QueueUrl=self._url,
            Entries=[{"Id": str(index), "ReceiptHandle": ticket, **more} for index, ticket in enumerate(tickets)],
        )
        expired, failed = list[Ticket](), list[Ticket]()
        for index, (code, _) in _unconfirmed(answer, len(tickets)).items():
            if code.endswith(_EXPIRED):
                expired.append(tickets[index])
            else:
                failed.append(tickets[index])
        return expired, failed

    def close(self) -> None:
        self._clients.close()
