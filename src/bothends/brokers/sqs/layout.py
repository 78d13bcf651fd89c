"""Says what must exist at AWS: names, attributes, the policy of a queue, and the least rights."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Callable, Sequence
from typing import Any

from bothends.base.events import queue_of
from bothends.brokers.contract import Resource
from bothends.brokers.queue.contract import ConsumerQueueId

KEEP_S = 14 * 86_400
TOPIC = {"FifoTopic": "true", "FifoThroughputScope": "MessageGroup"}
RAW = {"RawMessageDelivery": "true"}
_PLAIN = re.compile(r"[A-Za-z0-9.]+(-[A-Za-z0-9.]+)*")
_HASHED = re.compile(r"-[0-9a-f]{12}$")
_TOPIC_MAX, _GROUP_PART_MAX, _TOPIC_PART_MAX = 251, 36, 37
"""With ``--`` and ``.fifo`` a topic has at most 256 characters, and a queue 80."""
_READING = (
    "sqs:GetQueueUrl",
    "sqs:GetQueueAttributes",
    "sqs:ReceiveMessage",
    "sqs:ChangeMessageVisibility",
    "sqs:DeleteMessage",
)


def _part(name: str, most: int) -> str:
    """Converts a name into a part of an SNS or SQS name, of at most ``most`` characters. AWS allows no dots, so they become
    ``_``. A name that is too long, or could then collide with another, gets a hash."""
    if len(name) <= most and _PLAIN.fullmatch(name) and not _HASHED.search(name):
        return name.replace(".", "_")
    return f"{re.sub('[^A-Za-z0-9]', '_', name)[: most - 13]}-{hashlib.sha256(name.encode()).hexdigest()[:12]}"


def topic_name(topic: str) -> str:
    return f"{_part(topic, _TOPIC_MAX)}.fifo"


def group_prefix(group: str) -> str:
    return f"{_part(group, _GROUP_PART_MAX)}--"


def queue_name(place: ConsumerQueueId) -> str:
    foreign = queue_of(place.topic)
    return f"{group_prefix(place.group)}{_part(place.topic, _TOPIC_PART_MAX)}.fifo" if foreign is None else foreign


def statement(topic_arn: str, queue_arn: str) -> dict[str, Any]:
    """Returns the statement for a queue's policy that lets the SNS topic send to it. Without it, SNS confirms events and
    delivers none."""
    return {
        "Effect": "Allow",
        "Principal": {"Service": "sns.amazonaws.com"},
        "Action": "sqs:SendMessage",
        "Resource": queue_arn,
        "Condition": {"ArnEquals": {"aws:SourceArn": topic_arn}},
    }


def queue_attributes(topic_arn: str, queue_arn: str) -> dict[str, str]:
    return {
        "FifoQueue": "true",
        "DeduplicationScope": "messageGroup",
        "FifoThroughputLimit": "perMessageGroupId",
        "MessageRetentionPeriod": str(KEEP_S),
        "Policy": json.dumps({"Version": "2012-10-17", "Statement": [statement(topic_arn, queue_arn)]}),
    }


def resources(topic: str, groups: Sequence[str], arn: Callable[[str, str], str]) -> list[Resource]:
    age = {"cloudwatch:GetMetricStatistics": "*"}
    if (foreign := queue_of(topic)) is not None:
        rights = dict.fromkeys(_READING, arn("sqs", foreign)) | age
        return [Resource("rights", f"worker of {group}", rights) for group in groups]
    topic_arn = arn("sns", topic_name(topic))
    required = [
        Resource("SNS topic", topic_name(topic), dict(TOPIC)),
        Resource("rights", "relay", dict.fromkeys(("sns:Publish", "sns:GetTopicAttributes"), topic_arn)),
    ]
    for group in groups:
        name = queue_name(ConsumerQueueId(group, topic))
        queue_arn = arn("sqs", name)
        inspect_actions = ("sns:GetTopicAttributes", "sns:ListSubscriptionsByTopic", "sns:GetSubscriptionAttributes")
        required += [
            Resource("SQS queue", name, queue_attributes(topic_arn, queue_arn)),
            Resource("SNS subscription", name, {"TopicArn": topic_arn, "Protocol": "sqs", "Endpoint": queue_arn} | RAW),
            Resource(
                "rights",
                f"worker of {group}",
                dict.fromkeys((*_READING, "sqs:ListQueueTags", "sqs:TagQueue"), queue_arn)
                | dict.fromkeys(inspect_actions, topic_arn)
                | age,
            ),
        ]
    return required
