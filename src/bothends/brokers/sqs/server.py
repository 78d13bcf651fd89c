"""Creates, inspects and deletes topics, queues and subscriptions. Tags of a queue name its topic and its database."""

import json
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import quote, unquote

from bothends.base.events import queue_of
from bothends.brokers.contract import DatabaseId, Partition, QueueState, Resource, TopicState
from bothends.brokers.log.log import size_risk
from bothends.brokers.queue.contract import ConsumerQueueId, QueueReceiveSettings, Reader
from bothends.brokers.queue.leased import LeasedQueueReader
from bothends.brokers.sqs import layout
from bothends.brokers.sqs.client import PATIENT_S, AwsClientCache, unavailable
from bothends.brokers.sqs.layout import judge_policy, queue_name, topic_name, with_statement
from bothends.brokers.sqs.messages import BYTES_MAX
from bothends.brokers.sqs.traffic import BATCH_MAX, SqsQueue
from bothends.brokers.time_limit import is_polling
from bothends.core.risks import ConfigurationRisk
from bothends.errors import Blame, ConfigError, PublishError
from bothends.telemetry import logs

_TOPIC, _OWNER, _OWNER_NAME = "bothends-topic", "bothends-database-id", "bothends-database"
_UNFINISHED = "bothends-unfinished"
"""Marks a new queue until it is subscribed. A worker that finds it waits, as for a missing queue."""
_TAG_MAX = 256
_PAGES_MAX = 1000
_REPAIR = "run: bothends topics create"
_APPLIES = "a changed policy takes up to 60 s to apply"
_RECEIVES_DEFAULT = 10
_log = logs.get("brokers")


class SqsAdmin:
    """Manages SNS topics, SQS queues and the subscriptions between them. Implements ``Server``."""

    def __init__(self, clients: AwsClientCache) -> None:
        self._clients, self._call = clients, clients.call
        self._urls: dict[str, str] = {}

    def identity(self) -> str:
        _, partition, _, region, account, _ = self._clients.arn("sqs", "").split(":")
        return f"{partition}:{region}:{account}"

    def ping(self, timeout_s: float) -> None:
        try:
            self._call("sqs.get_queue_url", "SQS", min(PATIENT_S, max(1, math.ceil(2 * timeout_s)) / 2), QueueName="bothends")
        except PublishError as error:
            if error.blame is Blame.BROKER:
                raise

    def _if_there(self, action: str, about: str, **parameters: Any) -> dict[str, Any] | None:
        try:
            return self._call(action, about, **parameters)
        except PublishError as error:
            if error.reason != "unknown_topic":
                raise
            return None

    def _pages(self, action: str, about: str, member: str, **parameters: Any) -> Iterator[Any]:
        for _ in range(_PAGES_MAX):
            answer = self._if_there(action, about, **parameters) or {}
            yield from answer.get(member, ())
            if not answer.get("NextToken"):
                return
            parameters["NextToken"] = answer["NextToken"]
        raise unavailable(f"{about}: the list has more than {_PAGES_MAX} pages")

    # Topics

    def _topic_arn(self, topic: str) -> str:
        return self._clients.arn("sns", topic_name(topic))

    def topic(self, name: str) -> TopicState:
        try:
            attributes = self._if_there("sns.get_topic_attributes", f"topic {name!r}", TopicArn=self._topic_arn(name))
        except PublishError as error:
            if error.blame is Blame.BROKER:
                raise
            return TopicState("denied", detail=str(error))
        return (
            TopicState("missing", detail=f"SNS has no {self._topic_arn(name)}") if attributes is None else TopicState("ok", 1)
        )

    def create_topic(self, name: str) -> bool:
        if self.topic(name).state == "ok":
            return False
        created = self._call("sns.create_topic", f"topic {name!r}", PATIENT_S, Name=topic_name(name), Attributes=layout.TOPIC)
        if created["TopicArn"] != self._topic_arn(name):
            raise ConfigError(
                f"these credentials have created {created['TopicArn']}, but the URL names the account "
                f"{self._clients.account_id()}; delete that topic, and use credentials for the account in the URL"
            )
        return True

    def delete_topic(self, name: str) -> None:
        self._if_there("sns.delete_topic", f"topic {name!r}", TopicArn=self._topic_arn(name))

    # Queues

    def _url(self, name: str) -> str:
        if name not in self._urls:
            self._urls[name] = self._call(
                "sqs.get_queue_url", f"queue {name!r}", QueueName=name, QueueOwnerAWSAccountId=self._clients.account_id()
            )["QueueUrl"]
        return self._urls[name]

    def _ask(self, action: str, name: str, **parameters: Any) -> dict[str, Any]:
        return self._call(f"sqs.{action}", f"queue {name!r}", QueueUrl=self._url(name), **parameters)

    def _describe(self, name: str, *, tagged: bool = True) -> tuple[dict[str, str], dict[str, str]] | None:
        """Returns the attributes and the tags of a queue, or None if it does not exist."""
        try:
            attributes = self._ask("get_queue_attributes", name, AttributeNames=["All"])["Attributes"]
            return attributes, self._ask("list_queue_tags", name).get("Tags", {}) if tagged else {}
        except PublishError as error:
            if error.blame is Blame.MESSAGE:
                raise ConfigError(
                    f"{name!r} is not a valid queue name; write queue:NAME, not its URL or ARN: {error}"
                ) from error
            if error.reason != "unknown_topic":
                raise
            return None

    def _subscription(self, place: ConsumerQueueId) -> str | None:
        queue_arn = self._clients.arn("sqs", queue_name(place))
        about = f"topic {place.topic!r}"
        topic_arn = self._topic_arn(place.topic)
        for subscription in self._pages("sns.list_subscriptions_by_topic", about, "Subscriptions", TopicArn=topic_arn):
            if subscription["Endpoint"] == queue_arn and subscription["SubscriptionArn"].startswith("arn:"):
                return str(subscription["SubscriptionArn"])
        return None

    def _settings_of(self, subscription: str) -> dict[str, str]:
        return dict(self._call("sns.get_subscription_attributes", subscription, SubscriptionArn=subscription)["Attributes"])

    def state(self, place: ConsumerQueueId) -> QueueState | None:
        name, is_own_queue = queue_name(place), queue_of(place.topic) is None
        if (description := self._describe(name, tagged=is_own_queue)) is None or _UNFINISHED in description[1]:
            return None
        attributes, tags = description
        risks = list[ConfigurationRisk]()
        waiting = sum(
            int(attributes.get(f"ApproximateNumberOfMessages{suffix}", 0)) for suffix in ("", "NotVisible", "Delayed")
        )
        redrive = json.loads(attributes.get("RedrivePolicy") or "{}")
        limit = redrive.get("maxReceiveCount", _RECEIVES_DEFAULT) if redrive else None
        if limit is not None:
            what = (
                f"SQS moves a message out of {name!r} after {limit} deliveries, and later messages with the same key overtake "
                "it"
            )
            fix = "remove the queue's redrive policy"
            risks.append(ConfigurationRisk("warning", "sqs-redrive-policy", what, fix))
        broken = self._broken(place, attributes, risks) if is_own_queue else ""
        oldest_s = self._oldest_s(name, risks) if waiting else None
        owner = DatabaseId(_untagged(tags[_OWNER]), _untagged(tags.get(_OWNER_NAME, ""))) if _OWNER in tags else None
        return QueueState(
            name,
            attributes.get("FifoQueue") == "true",
            waiting,
            oldest_s,
            float(attributes["MessageRetentionPeriod"]),
            None if limit is None else int(limit),
            attributes.get("CreatedTimestamp", ""),
            owner,
            broken,
            tuple(risks),
            lease_s=self._clients.account.options.lease_s,
        )

    def _broken(self, place: ConsumerQueueId, attributes: Mapping[str, str], risks: list[ConfigurationRisk]) -> str:
        """Returns why SNS would confirm events that never reach the queue. Adds what is only suspect to ``risks``."""
        name, topic_arn = queue_name(place), self._topic_arn(place.topic)
        if why := _why_topic_cannot_send(attributes, topic_arn, self._clients.arn("sqs", name), risks):
            return why
        if (size := int(attributes.get("MaximumMessageSize", BYTES_MAX))) < BYTES_MAX:
            what = f"SNS confirms events of more than {size} bytes, and {name!r} drops them"
            fix = f"set the queue's MaximumMessageSize to {BYTES_MAX} or more"
            risks.append(ConfigurationRisk("error", "sqs-message-size", what, fix))
        try:
            if (subscription := self._subscription(place)) is None:
                return f"it is not subscribed to {topic_arn}; {_REPAIR}"
            settings = self._settings_of(subscription)
            if settings.get("FilterPolicy", "{}") not in ("", "{}"):
                what = f"SNS drops events that the filter of {name!r} does not match"
                fix = "check that it lets every event pass that the consumer handles"
                risks.append(ConfigurationRisk("warning", "sqs-filter", what, fix))
            return "" if _is_raw(settings) else f"its subscription has no raw delivery; {_REPAIR}"
        except PublishError as error:
            if error.blame is Blame.BROKER:
                raise
            what = f"cannot check whether {name!r} is subscribed: {error}"
            fix = "allow sns:ListSubscriptionsByTopic and sns:GetSubscriptionAttributes"
            risks.append(ConfigurationRisk("unknown", "sqs-subscription", what, fix))
            return ""

    def _oldest_s(self, name: str, risks: list[ConfigurationRisk]) -> float | None:
        """Returns the age in seconds of the queue's oldest message, from CloudWatch, which is some minutes late. If the request
        fails, adds a risk and returns None. A poll skips the request, since it has a time limit and does not need the age."""
        if is_polling():
            return None
        now = datetime.now(UTC)
        try:
            points = self._call(
                "cloudwatch.get_metric_statistics",
                f"queue {name!r}",
                Namespace="AWS/SQS",
                MetricName="ApproximateAgeOfOldestMessage",
                Dimensions=[{"Name": "QueueName", "Value": name}],
                StartTime=now - timedelta(minutes=15),
                EndTime=now,
                Period=60,
                Statistics=["Maximum"],
            ).get("Datapoints")
        except PublishError as error:
            what = f"the health check cannot warn before messages of {name!r} expire: {error}"
            fix = "allow cloudwatch:GetMetricStatistics, or set an alarm on ApproximateAgeOfOldestMessage"
            risks.append(ConfigurationRisk("unknown", "sqs-oldest-age", what, fix))
            return None
        return float(max(points, key=lambda point: point["Timestamp"])["Maximum"]) if points else None

    def create(self, place: ConsumerQueueId) -> bool:
        name, topic_arn = queue_name(place), self._topic_arn(place.topic)
        queue_arn, about = self._clients.arn("sqs", name), f"queue {name!r}"
        self._call("sns.get_topic_attributes", f"topic {place.topic!r}", TopicArn=topic_arn)
        if (description := self._describe(name)) is None:
            description = layout.queue_attributes(topic_arn, queue_arn), {_TOPIC: place.topic, _UNFINISHED: "true"}
            self._urls[name] = self._call(
                "sqs.create_queue", about, PATIENT_S, QueueName=name, Attributes=description[0], tags=description[1]
            )["QueueUrl"]
        attributes, tags = description
        policy = attributes.get("Policy", "")
        verdict = judge_policy(policy, topic_arn, queue_arn)
        if verdict.denied:
            raise ConfigError(f"{name!r}: {_denial(topic_arn)}")
        # A statement that only AWS can evaluate may be meant for others, unless it names the topic.
        if no_policy := verdict.allowed is False or (verdict.allowed is None and topic_arn not in policy):
            policy = with_statement(policy, layout.statement(topic_arn, queue_arn))
            self._ask("set_queue_attributes", name, Attributes={"Policy": policy})
            _log.warning(
                "topic_unavailable",
                consumer=place.group,
                topic=place.topic,
                reason=f"the policy of {name!r} is repaired, but {_APPLIES}; SNS may drop the events until then",
                do="wait a minute, then publish again what the consumer has missed",
            )
        subscription = self._subscription(place)
        delivers = subscription is not None and _is_raw(self._settings_of(subscription))
        if subscription is None:
            self._call(
                "sns.subscribe", about, PATIENT_S, TopicArn=topic_arn, Protocol="sqs", Endpoint=queue_arn, Attributes=layout.RAW
            )
        elif not delivers:
            self._call(
                "sns.set_subscription_attributes",
                about,
                PATIENT_S,
                SubscriptionArn=subscription,
                AttributeName="RawMessageDelivery",
                AttributeValue="true",
            )
        if _UNFINISHED in tags:
            self._ask("untag_queue", name, TagKeys=[_UNFINISHED])
        return no_policy or not delivers or _UNFINISHED in tags

    def places(self, group: str) -> list[ConsumerQueueId]:
        urls = self._pages(
            "sqs.list_queues", f"group {group!r}", "QueueUrls", QueueNamePrefix=layout.group_prefix(group), MaxResults=1000
        )
        descriptions = {name: self._describe(name) for name in sorted(url.rpartition("/")[2] for url in urls)}
        tagged = {
            name: ConsumerQueueId(group, description[1][_TOPIC])
            for name, description in descriptions.items()
            if description is not None and _TOPIC in description[1]
        }
        return [place for name, place in tagged.items() if queue_name(place) == name]

    def delete(self, place: ConsumerQueueId) -> None:
        name = queue_name(place)
        if (subscription := self._subscription(place)) is not None:
            self._if_there("sns.unsubscribe", f"queue {name!r}", SubscriptionArn=subscription)
        if self._describe(name, tagged=False) is not None:
            self._ask("delete_queue", name)

    def set_owner(self, place: ConsumerQueueId, database: DatabaseId) -> None:
        tags = {_TOPIC: place.topic, _OWNER: _tagged(database.id), _OWNER_NAME: _tagged(database.name)}
        self._ask("tag_queue", queue_name(place), Tags=tags)

    def reader(self, place: ConsumerQueueId, partition: Partition, wake: Callable[[], None]) -> Reader:
        account, url = self._clients.account, self._url(queue_name(place))
        taking = QueueReceiveSettings(account.options.lease_s, account.options.wait_s, BATCH_MAX, BATCH_MAX)
        return LeasedQueueReader(lambda: SqsQueue(AwsClientCache(account), url, partition), taking, wake)

    def risks(self, topic: str | None) -> list[ConfigurationRisk]:
        """Returns a risk if the SNS topic's message size limit is too low. The settings that can lose events belong to queues
        and subscriptions, and ``state`` reports them."""
        if topic is None or queue_of(topic) is not None:
            return []
        answer = self._if_there("sns.get_topic_attributes", f"topic {topic!r}", TopicArn=self._topic_arn(topic)) or {}
        if (size := int(answer.get("Attributes", {}).get("MaximumMessageSize", BYTES_MAX))) >= BYTES_MAX:
            return []
        return [size_risk(size, f"set the topic's MaximumMessageSize to {BYTES_MAX} or more")]

    def resources(self, topic: str, groups: Sequence[str]) -> list[Resource]:
        return layout.resources(topic, groups, self._clients.arn)

    def close(self) -> None:
        self._clients.close()


def _why_topic_cannot_send(
    attributes: Mapping[str, str], topic_arn: str, queue_arn: str, risks: list[ConfigurationRisk]
) -> str:
    """Returns why the queue's policy or key keeps the topic from sending. Adds what only AWS can tell to ``risks``."""
    name, key = queue_arn.rpartition(":")[2], attributes.get("KmsMasterKeyId", "")
    if not attributes.get("Policy"):
        return f"it has no policy, so SNS cannot deliver to it; {_REPAIR} ({_APPLIES})"
    verdict = judge_policy(attributes["Policy"], topic_arn, queue_arn)
    if verdict.denied:
        return _denial(topic_arn)
    if verdict.allowed is False:
        return f"no statement of its policy lets {topic_arn} send to it, so SNS drops each event; {_REPAIR} ({_APPLIES})"
    if key.endswith("alias/aws/sqs"):
        return "SNS cannot deliver to a queue with the key alias/aws/sqs; use SSE-SQS, or a key that SNS may use"
    if None in verdict:
        what = f"only AWS can tell whether the policy of {name!r} lets {topic_arn} send, and events are lost if it does not"
        fix = "check that an event arrives; `bothends topics resources` shows a sufficient policy statement"
        risks.append(ConfigurationRisk("warning", "sqs-queue-policy", what, fix))
    if key:
        what = f"{name!r} is encrypted with {key}, and events are lost unless SNS may use that key"
        fix = "make sure that the key's policy allows sns.amazonaws.com kms:GenerateDataKey and kms:Decrypt"
        risks.append(ConfigurationRisk("warning", "sqs-kms-key", what, fix))
    return ""


def _denial(topic_arn: str) -> str:
    return f"its policy denies {topic_arn} sqs:SendMessage, so SNS drops each event; change that statement ({_APPLIES})"


def _tagged(text: str) -> str:
    """Escapes and truncates text for use as an SQS tag. Tags allow few special characters and no ``%``, so ``+`` is the escape
    character."""
    return quote(text, safe=" :/=@").replace("~", "%7E").replace("%", "+")[:_TAG_MAX]


def _untagged(value: str) -> str:
    return unquote(value.replace("+", "%"))


def _is_raw(settings: Mapping[str, str]) -> bool:
    return settings.get("RawMessageDelivery") == "true"
