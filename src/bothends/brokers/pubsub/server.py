"""Manages the topics and subscriptions of one project."""

from __future__ import annotations

import base64
import uuid
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from bothends.base.events import queue_of
from bothends.brokers.contract import DatabaseId, Partition, QueueState, Resource, TopicState
from bothends.brokers.pubsub.client import CALL_S, GLOBAL, PubSubClient, PubSubSettings
from bothends.brokers.pubsub.pulling import ID, PubSubQueue
from bothends.brokers.pubsub.risks import exports, subscription_risks, topic_risks
from bothends.brokers.queue.contract import ConsumerQueueId, QueueReceiveSettings, Reader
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
        keep_s = max(
            subscription.message_retention_duration.total_seconds() if subscription.message_retention_duration else 0,
            subscription.topic_message_retention_duration.total_seconds()
            if subscription.topic_message_retention_duration
            else 0,
        )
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
        return (
            self._unless(
                "exists",
                "create_subscription",
                path,
                {
                    "name": path,
                    "topic": self._target.topic(place.topic),
                    "enable_message_ordering": True,
                    "ack_deadline_seconds": self._first_lease_s(),
                    "expiration_policy": {},
                    "labels": {ID: uuid.uuid4().hex},
                    "message_retention_duration": {"seconds": _EMULATOR_KEEP_S if self._target.emulator else KEEP_S},
                },
                _CHANGE_S,
            )
            is not None
        )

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
            _log.debug("owner_not_recorded", subscription=subscription.name, reason="Google's emulator changes no labels")

    def reader(self, place: ConsumerQueueId, partition: Partition, wake: Callable[[], None]) -> Reader:
        target, subscription = self._target, self._subscription(place)
        taking = QueueReceiveSettings(target.lease_s, target.wait_s, take_max=1_000, tickets_max=1_000)
        return LeasedQueueReader(lambda: PubSubQueue(PubSubClient(target), subscription, partition), taking, wake)

    # For operators

    def risks(self, topic: str | None) -> list[ConfigurationRisk]:
        if topic is None:
            return (
                [
                    ConfigurationRisk(
                        "warning",
                        "region",
                        "the global endpoint leads to the nearest region, and a key has order only within one",
                        f"write pubsub://REGION-{GLOBAL}/{self._target.project}",
                    )
                ]
                if self._target.endpoint == f"{GLOBAL}:443"
                else []
            )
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
    text = (
        base64.b32encode(f"{database.id}\n{database.name}".encode()[: 63 * len(_OWNER) * 5 // 8]).decode().rstrip("=").lower()
    )
    return {_OWNER[at // 63]: text[at : at + 63] for at in range(0, len(text), 63)}


def _owner_of(labels: Mapping[str, str]) -> DatabaseId | None:
    if not (text := "".join(labels.get(name, "") for name in _OWNER)):
        return None
    try:
        decoded = base64.b32decode(text + "=" * (-len(text) % 8), casefold=True).decode(errors="replace")
    except ValueError:
        return DatabaseId(text, "whose labels were edited")
    return DatabaseId(*decoded.partition("\n")[::2])
