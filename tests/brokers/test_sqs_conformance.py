"""Runs the conformance suite for queues on Amazon SQS, or on the emulator that ``BOTHENDS_TEST_SQS_URL`` names."""

import json
import time
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, closing
from typing import Any

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Broker
from bothends.brokers.queue.contract import ConsumerQueueId
from bothends.brokers.sqs.layout import queue_name
from bothends.testing.conformance.queue_brokers import QueueConformance
from tests.brokers.basics import slow_except_queue_basics
from tests.brokers.plain_sqs import plain_queue, sdk, topic_arn
from tests.waiting import until


@slow_except_queue_basics
class TestSqs(QueueConformance):
    too_large = 262_144

    @pytest.fixture(autouse=True)
    def no_metadata(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")

    @pytest.fixture
    def broker(self, sqs_url: str) -> Iterator[Broker]:
        with closing(open_broker(sqs_url, wait_s=1)) as broker:
            yield broker

    @pytest.fixture
    def hasty(self, sqs_url: str) -> Iterator[Broker]:
        with closing(open_broker(sqs_url, wait_s=1, lease_s=self.lease_s)) as broker:
            yield broker

    def write(self, broker: Broker, topic: str, bodies: Sequence[bytes]) -> None:
        with sdk(broker, "sns") as sns:
            for body in bodies:
                sns.publish(
                    TopicArn=topic_arn(broker, topic),
                    Message=body.decode(),
                    MessageGroupId="g",
                    MessageDeduplicationId=body.decode(),
                )

    def foreign_queue(self, broker: Broker, bodies: Sequence[bytes]) -> AbstractContextManager[str]:
        return plain_queue(broker, [{"MessageBody": body.decode()} for body in bodies])

    def limit_deliveries(self, broker: Broker, group: str, topic: str, most: int) -> None:
        """The dead letter queue is one of the group's, so that it is deleted with them."""
        queues: Any = broker.queues  # type: ignore[attr-defined]
        broker.create_topic(f"{topic}.dead", 1)
        queues.create(group, f"{topic}.dead")
        broker.delete_topic(f"{topic}.dead")
        with sdk(broker, "sqs") as sqs:
            url, dead = (
                sqs.get_queue_url(QueueName=queue_name(ConsumerQueueId(group, name)))["QueueUrl"]
                for name in (topic, f"{topic}.dead")
            )
            arn = sqs.get_queue_attributes(QueueUrl=dead, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
            sqs.set_queue_attributes(
                QueueUrl=url, Attributes={"RedrivePolicy": json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": most})}
            )

    def test_a_queue_that_is_made_anew_gets_another_id(self, broker: Broker, topic: str, group: str) -> None:
        """The id is the second of creation. SQS refuses the name of a deleted queue for a minute; the emulator does not."""
        made_s = int(time.time())
        until(lambda: int(time.time()) > made_s)
        super().test_a_queue_that_is_made_anew_gets_another_id(broker, topic, group)
