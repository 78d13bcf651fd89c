"""Manages the topics and subscriptions of one project, finds their settings by which events do not arrive or arrive changed,
and pulls from a subscription, with one request at a time."""

import base64
import re
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from google.protobuf.unknown_fields import UnknownFieldSet
from google.pubsub_v1 import PullResponse

from bothends.base.events import queue_of
from bothends.brokers.contract import DatabaseId, Partition, QueueState, Resource, TopicState
from bothends.brokers.pubsub.client import CALL_S, GLOBAL, PubSubClient, PubSubSettings
from bothends.brokers.pubsub.messages import record_of
from bothends.brokers.queue.contract import ConsumerQueueId, QueueDelivery, QueueReceiveSettings, Reader, Ticket
from bothends.brokers.queue.leased import LeasedQueueReader
from bothends.core.risks import ConfigurationRisk
from bothends.errors import Blame, ConfigError, PublishError
from bothends.telemetry import logs

KEEP_S = 31 * 86_400
_EMULATOR_KEEP_S = 7 * 86_400
_OWNER = tuple(f"bothends-owner-{number}" for number in range(8))
"""Labels with the database's id and address in base32, since a label has 63 lower-case letters and digits."""
_CHANGE_S = 30.0
"""The timeout in seconds for creating or deleting a resource, which takes Pub/Sub several seconds."""
_log = logs.get("brokers")
ID = "bothends-id"
"""The label that tells a subscription from an earlier one of its name."""
_SHORT_WAIT_S = 2.0
"""Seconds that a pull waits when the caller wants no wait, because ``return_immediately`` is deprecated."""
_BIGTABLE_CONFIG = 27
"""The protobuf field number of a subscription's ``bigtable_config``, which older SDKs do not know."""
_REGIONAL = re.compile(r"([a-z0-9-]+)-pubsub\.googleapis\.com:\d+|pubsub\.([a-z0-9-]+)\.rep\.googleapis\.com:\d+")
_TRANSFORM = ConfigurationRisk("warning", "transform", "a message transform can change or drop events", "remove it")


class PubSubAdmin:
    """Manages the topics and subscriptions of one Pub/Sub project. Implements ``Server``."""

    def __init__(self, target: PubSubSettings) -> None:
        self._target, self._client = target, PubSubClient(target)

    def _unless(self, reason: str, method: str, path: str, request: Mapping[str, Any], timeout_s: float = CALL_S) -> Any:
        """Makes one API request and returns its answer, or None if it fails with a PublishError that has this ``reason``."""
        try:
            return self._client.call(method, path, request, timeout_s)
        except PublishError as error:
            if error.reason != reason:
                raise
            return None

    def identity(self) -> str:
        return f"pubsub{'-emulator' if self._target.emulator else ''}:{self._target.project}"

    def ping(self, timeout_s: float) -> None:
        path = self._target.topic("bothends-ping")
        try:
            self._client.call("get_topic", path, {"topic": path}, timeout_s)
        except PublishError as error:
            if error.blame is Blame.BROKER:
                raise

    # Topics

    def topic(self, name: str) -> TopicState:
        path = self._target.topic(name)
        try:
            self._client.call("get_topic", path, {"topic": path})
        except PublishError as error:
            if error.blame is Blame.BROKER:
                raise
            return TopicState("missing") if error.reason == "unknown_topic" else TopicState("denied", detail=str(error))
        return TopicState("ok", 1)

    def create_topic(self, name: str) -> bool:
        path = self._target.topic(name)
        return (
            self.topic(name).state != "ok"
            and self._unless("exists", "create_topic", path, {"name": path}, _CHANGE_S) is not None
        )

    def delete_topic(self, name: str) -> None:
        path = self._target.topic(name)
        self._unless("unknown_topic", "delete_topic", path, {"topic": path}, _CHANGE_S)

    # Subscriptions

    def _subscription(self, place: ConsumerQueueId) -> Any:
        path = self._target.subscription(place)
        return self._client.call("get_subscription", path, {"subscription": path})

    def state(self, place: ConsumerQueueId) -> QueueState | None:
        path = self._target.subscription(place)
        if (subscription := self._unless("unknown_topic", "get_subscription", path, {"subscription": path})) is None:
            return None
        retentions = (subscription.message_retention_duration, subscription.topic_message_retention_duration)
        keep_s = max(retention.total_seconds() if retention else 0 for retention in retentions)
        policy = subscription.dead_letter_policy
        return QueueState(
            path.rpartition("/")[2],
            subscription.enable_message_ordering,
            keep_s=keep_s or None,
            deliveries_max=(policy.max_delivery_attempts or 5) if policy.dead_letter_topic else None,
            id=subscription.labels.get(ID, ""),
            owner=_owner_of(subscription.labels),
            broken=self._broken(place, subscription),
            risks=tuple(subscription_risks(subscription)),
            lease_s=max(subscription.ack_deadline_seconds, self._target.lease_s),
        )

    def _broken(self, place: ConsumerQueueId, subscription: Any) -> str:
        if subscription.detached:
            return "it is detached from its topic; delete it, and create it again"
        if exports(type(subscription).pb(subscription)):
            return "it pushes or exports its messages; make it a pull subscription"
        if queue_of(place.topic) is None and subscription.topic != self._target.topic(place.topic):
            return (
                f"its topic is {subscription.topic}, so it gets no events of {place.topic}; read what is left as queue:"
                f"{subscription.name.rpartition('/')[2]}, delete it, and run: bothends topics create"
            )
        return ""

    def _first_lease_s(self) -> int:
        return max(10, self._target.lease_s)

    def create(self, place: ConsumerQueueId) -> bool:
        path = self._target.subscription(place)
        if (state := self.state(place)) is not None:
            if state.broken:
                raise ConfigError(f"{state.name!r}: {state.broken}")
            return False
        request = {
            "name": path,
            "topic": self._target.topic(place.topic),
            "enable_message_ordering": True,
            "ack_deadline_seconds": self._first_lease_s(),
            "expiration_policy": {},
            "labels": {ID: uuid.uuid4().hex},
            "message_retention_duration": {"seconds": _EMULATOR_KEEP_S if self._target.emulator else KEEP_S},
        }
        return self._unless("exists", "create_subscription", path, request, _CHANGE_S) is not None

    def places(self, group: str) -> list[ConsumerQueueId]:
        prefix, project = self._target.subscriptions(group), f"projects/{self._target.project}"
        places, token = list[ConsumerQueueId](), ""
        for _ in range(10_000):  # the most subscriptions that a project can have
            request = {"project": project, "page_size": 1_000, "page_token": token}
            page = self._client.call("list_subscriptions", project, request)
            for path in (subscription.name for subscription in page.subscriptions if subscription.name.startswith(prefix)):
                place = ConsumerQueueId(group, path.removeprefix(prefix))
                places.append(place if self._target.subscription(place) == path else ConsumerQueueId(group, f"queue:{path}"))
            if not (token := page.next_page_token):
                return places
        raise PublishError(f"the list of subscriptions of {project} does not end", blame=Blame.BROKER, reason="unavailable")

    def delete(self, place: ConsumerQueueId) -> None:
        path = self._target.subscription(place)
        self._unless("unknown_topic", "delete_subscription", path, {"subscription": path}, _CHANGE_S)

    def set_owner(self, place: ConsumerQueueId, database: DatabaseId) -> None:
        subscription = self._subscription(place)
        labels = {name: value for name, value in subscription.labels.items() if name not in _OWNER} | _labels_of(database)
        labels.setdefault(ID, uuid.uuid4().hex)  # another tool has made it
        request = {"subscription": {"name": subscription.name, "labels": labels}, "update_mask": {"paths": ["labels"]}}
        if self._unless("invalid" if self._target.emulator else "", "update_subscription", subscription.name, request) is None:
            _log.debug(
                "owner_not_recorded", subscription=subscription.name, reason="Google's emulator does not support label updates"
            )

    def reader(self, place: ConsumerQueueId, partition: Partition, wake: Callable[[], None]) -> Reader:
        target, subscription = self._target, self._subscription(place)
        taking = QueueReceiveSettings(target.lease_s, target.wait_s, take_max=1_000, tickets_max=1_000)
        return LeasedQueueReader(lambda: PubSubQueue(PubSubClient(target), subscription, partition), taking, wake)

    # For operators

    def risks(self, topic: str | None) -> list[ConfigurationRisk]:
        if topic is None:
            if self._target.endpoint != f"{GLOBAL}:443":
                return []
            what = (
                "the global endpoint routes to the nearest region, and events with the same key are ordered only within one "
                "region"
            )
            return [ConfigurationRisk("warning", "region", what, f"write pubsub://REGION-{GLOBAL}/{self._target.project}")]
        path = self._target.topic(topic)
        settings = self._unless("unknown_topic", "get_topic", path, {"topic": path}) if queue_of(topic) is None else None
        return [] if settings is None else list(topic_risks(settings, self._target.endpoint))

    def resources(self, topic: str, groups: Sequence[str]) -> list[Resource]:
        paths = {group: self._target.subscription(ConsumerQueueId(group, topic)) for group in groups}
        actions = ("get", "consume") if queue_of(topic) is not None else ("get", "consume", "update")
        workers = [
            Resource(
                "rights", f"worker of {group}", {f"pubsub.subscriptions.{action}": subscription_path for action in actions}
            )
            for group, subscription_path in paths.items()
        ]
        if queue_of(topic) is not None:
            return workers
        path = self._target.topic(topic)
        settings = {
            "topic": path,
            "enable_message_ordering": "true",
            "ack_deadline_seconds": str(self._first_lease_s()),
            "message_retention_duration": f"{KEEP_S}s",
            "expiration_policy.ttl": '""',
        }
        return [
            Resource("topic", path, {}),
            *(Resource("subscription", subscription_path, settings) for subscription_path in paths.values()),
            Resource("rights", "relay", dict.fromkeys(("pubsub.topics.get", "pubsub.topics.publish"), path)),
            *(rights._replace(settings=rights.settings | {"pubsub.topics.get": path}) for rights in workers),
        ]

    def close(self) -> None:
        self._client.close()


def _labels_of(database: DatabaseId) -> dict[str, str]:
    owner = f"{database.id}\n{database.name}".encode()[: 63 * len(_OWNER) * 5 // 8]
    text = base64.b32encode(owner).decode().rstrip("=").lower()
    return {_OWNER[at // 63]: text[at : at + 63] for at in range(0, len(text), 63)}


def _owner_of(labels: Mapping[str, str]) -> DatabaseId | None:
    if not (text := "".join(labels.get(name, "") for name in _OWNER)):
        return None
    try:
        decoded = base64.b32decode(text + "=" * (-len(text) % 8), casefold=True).decode(errors="replace")
    except ValueError:
        return DatabaseId(text, "whose labels were edited")
    return DatabaseId(*decoded.partition("\n")[::2])


class PubSubQueue:
    """Pulls and acknowledges the messages of one Pub/Sub subscription. Implements ``Queue``. ``subscription`` has
    the settings that were found when the reader was opened."""

    def __init__(self, client: PubSubClient, subscription: Any, partition: Partition) -> None:
        self._client, self._partition, self._lease_s = client, partition, client.target.lease_s
        self._path, self._id = subscription.name, subscription.labels.get(ID, "")
        self._first_lease_s = subscription.ack_deadline_seconds

    def take(self, most: int, wait_s: float) -> list[QueueDelivery]:
        wait_s = wait_s or min(_SHORT_WAIT_S, self._client.target.wait_s)
        request = {"subscription": self._path, "max_messages": most}
        try:
            received = PullResponse.pb(self._client.call("pull", self._path, request, wait_s)).received_messages
        except PublishError as error:
            if error.reason != "timeout":
                raise
            self._check()
            return []
        if received and self._first_lease_s != self._lease_s:
            try:
                self.extend([delivery.ack_id for delivery in received])
            except PublishError as error:
                _log.debug("lease_not_set", error=error, effect="the subscription's deadline holds until the next renewal")
        return [
            QueueDelivery(
                record_of(delivery.message, self._partition, self._id), delivery.ack_id, delivery.delivery_attempt != 1
            )
            for delivery in received
        ]

    def _check(self) -> None:
        """Raises PublishError if the connection is dead or the subscription was recreated. A pull that times out looks the same
        in those cases as on an empty subscription."""
        if self._client.call("get_subscription", self._path, {"subscription": self._path}).labels.get(ID, "") != self._id:
            raise PublishError(f"{self._path} was deleted and created again", blame=Blame.TOPIC, reason="unknown_topic")

    def extend(self, tickets: Sequence[Ticket]) -> Sequence[Ticket]:
        failed = self._tell("modify_ack_deadline", tickets, ack_deadline_seconds=self._lease_s)
        if any(why.startswith("TRANSIENT") for why in failed.values()):
            raise PublishError(f"{self._path} has not renewed all leases", blame=Blame.BROKER, reason="unavailable")
        return list(failed)

    def settle(self, tickets: Sequence[Ticket]) -> Sequence[Ticket]:
        return [ticket for ticket, why in self._tell("acknowledge", tickets).items() if why.startswith("TRANSIENT")]

    def release(self, tickets: Sequence[Ticket]) -> None:
        """Gives messages back by shortening their leases to one second. With a deadline of 0, Google's emulator would deliver a
        key's later messages first."""
        self._tell("modify_ack_deadline", tickets, ack_deadline_seconds=1)

    def _tell(self, method: str, tickets: Sequence[Ticket], **more: int) -> Mapping[Ticket, str]:
        """Calls the API ``method`` for these ack ids, and returns the reason for each that failed. Only a subscription with
        exactly-once delivery reports such reasons."""
        try:
            self._client.call(method, self._path, {"subscription": self._path, "ack_ids": tickets, **more})
        except PublishError as error:
            reasons = getattr(error.__cause__, "metadata", None) or {}
            if not (failed := {ticket: reasons[ticket] for ticket in tickets if ticket in reasons}):
                raise
            return failed
        return {}

    def close(self) -> None:
        self._client.close()


def exports(subscription: Any) -> bool:
    """Returns whether a subscription, as a plain protocol buffer, sends its messages somewhere and cannot be pulled. Each kind
    has a field ``*_config``, whose first field is the destination."""
    return any(
        field.name.endswith("_config") and any(inner.number == 1 for inner, _ in config.ListFields())
        for field, config in subscription.ListFields()
    ) or any(field.field_number == _BIGTABLE_CONFIG and field.data for field in UnknownFieldSet(subscription))


def _transforms(resource: Any) -> bool:
    return any(not transform.disabled for transform in resource.message_transforms)


def topic_risks(topic: Any, endpoint: str) -> Iterator[ConfigurationRisk]:
    if _transforms(topic):
        yield _TRANSFORM
    if topic.schema_settings.schema:
        yield ConfigurationRisk(
            "warning",
            "topic-schema",
            f"it rejects events that do not match {topic.schema_settings.schema}, and those events block their keys in the "
            "outbox",
            "make sure that the schema matches every event type of this topic",
        )
    if topic.kms_key_name:
        yield ConfigurationRisk(
            "unknown",
            "kms-key",
            f"while Pub/Sub cannot use {topic.kms_key_name}, it neither accepts nor delivers events, and waiting events expire",
            "keep the key enabled, and give Pub/Sub's service agent the role cloudkms.cryptoKeyEncrypterDecrypter",
        )
    allowed = list(topic.message_storage_policy.allowed_persistence_regions)
    region = (match[1] or match[2]) if (match := _REGIONAL.fullmatch(endpoint)) else None
    if topic.message_storage_policy.enforce_in_transit and allowed and region not in allowed:
        yield ConfigurationRisk(
            "warning" if region is None else "error",
            "storage-region",
            f"it accepts and delivers events only in {', '.join(allowed)}, but the URL points to "
            f"{region or 'an unknown region'}",
            f"write {allowed[0]}-pubsub.googleapis.com as the URL's host",
        )


def subscription_risks(subscription: Any) -> Iterator[ConfigurationRisk]:
    if subscription.dead_letter_policy.dead_letter_topic:
        yield ConfigurationRisk(
            "warning",
            "dead-letter-policy",
            "Pub/Sub moves a message to its dead-letter topic, and later messages with the same key overtake it",
            "remove the policy: bothends keeps dead letters in your database",
        )
    if "expiration_policy" not in subscription or subscription.expiration_policy.ttl:
        yield ConfigurationRisk(
            "warning",
            "expiration",
            "Pub/Sub deletes the subscription with its messages when it is not used",
            "set its expiration period to never",
        )
    if subscription.filter:
        yield ConfigurationRisk(
            "warning",
            "filter",
            f"it drops events that do not match {subscription.filter}",
            "make sure that the filter matches all event types that the consumer handles",
        )
    if _transforms(subscription):
        yield _TRANSFORM
