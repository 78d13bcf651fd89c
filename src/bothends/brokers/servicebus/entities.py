"""Manages topics and subscriptions through the management API."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Any, TypeVar

from azure.core.exceptions import HttpResponseError
from azure.servicebus.management import TrueRuleFilter

from bothends.brokers.contract import DatabaseId, Partition, QueueState, Resource, TopicState
from bothends.brokers.queue.contract import Place, Reader
from bothends.brokers.servicebus.namespace import Address, Namespace, address_of, topic_name, translated
from bothends.brokers.servicebus.reader import SessionReader, Source
from bothends.core.risks import Risk
from bothends.errors import Blame, PublishError
from bothends.events import queue_of

__all__ = ["Entities"]

T = TypeVar("T")

_DELIVERIES_MAX = 2**31 - 1
_FOREVER = timedelta(days=10_000_000)
"""The service writes "never" as 10,675,199 days."""
_TOPIC_MEGABYTES = 5_120
"""The most that the Standard tier allows."""


def _unless(reason: str, what: object, call: Callable[[], T]) -> T | None:
    try:
        with translated(what):
            return call()
    except PublishError as error:
        if error.reason != reason:
            raise
        return None


def _made(what: object, create: Callable[[], object]) -> bool:
    with translated(what):
        try:
            create()
        except HttpResponseError as error:
            if error.status_code != 409:
                raise
            return False
    return True


def _notes(metadata: str | None) -> dict[str, str]:
    """Returns what bothends has written into an entity's user metadata. Any other text there is kept under ``note``."""
    try:
        found = json.loads(metadata or "{}")
    except ValueError:
        found = None
    if isinstance(found, dict) and all(isinstance(one, str) for one in found.values()):
        return found
    return {"note": metadata or ""}


class Entities:
    """Implements ``contract.Server``."""

    def __init__(self, namespace: Namespace) -> None:
        self._namespace, self._admin = namespace, namespace.management()
        self._sources: dict[Place, Source] = {}
        """What ``state`` has last seen."""

    def identity(self) -> str:
        return f"servicebus:{self._namespace.host}"

    def ping(self, timeout_s: float) -> None:
        try:
            with translated(self._namespace.host):
                self._admin.get_namespace_properties(connection_timeout=timeout_s, read_timeout=timeout_s)
        except PublishError as error:
            if error.blame is Blame.BROKER:
                raise

    def _topic(self, name: str) -> Any:
        return _unless("unknown_topic", name, lambda: self._admin.get_topic(name))

    def topic(self, name: str) -> TopicState:
        try:
            found = self._topic(topic_name(name))
        except PublishError as error:
            if error.blame is Blame.BROKER:
                raise
            return TopicState("denied", detail=str(error))
        if found is None:
            return TopicState("missing")
        if found.status in ("Disabled", "SendDisabled"):
            return TopicState("denied", detail="the topic is disabled; set its status to Active")
        if found.enable_partitioning:
            return TopicState("denied", detail="the topic is partitioned, and takes no batches; create it without partitioning")
        return TopicState("ok", 1)

    def create_topic(self, name: str) -> bool:
        return self._topic(topic_name(name)) is None and _made(
            name,
            lambda: self._admin.create_topic(
                topic_name(name),
                requires_duplicate_detection=True,
                support_ordering=True,
                max_size_in_megabytes=_TOPIC_MEGABYTES,
                duplicate_detection_history_time_window=timedelta(minutes=10),
                user_metadata=json.dumps({"topic": name}),
            ),
        )

    def delete_topic(self, name: str) -> None:
        _unless("unknown_topic", name, lambda: self._admin.delete_topic(topic_name(name)))

    def _read(self, address: Address) -> tuple[Any, Any, list[Any]]:
        """Returns settings and counts of a queue or subscription, and the settings of its topic if it has one."""
        admin = self._admin
        if not address.subscription:
            return admin.get_queue(address.name), admin.get_queue_runtime_properties(address.name), []
        settings, counts = admin.get_subscription(*address), admin.get_subscription_runtime_properties(*address)
        return settings, counts, [admin.get_topic(address.name)]

    def state(self, place: Place) -> QueueState | None:
        address = address_of(place)
        if (found := _unless("unknown_topic", address, lambda: self._read(address))) is None:
            return None
        settings, counts, topics = found
        keep = min(one.default_message_time_to_live or _FOREVER for one in (settings, *topics))
        notes, created = _notes(settings.user_metadata), counts.created_at_utc
        own = queue_of(place.topic) is None
        source = self._sources[place] = Source(
            address, bool(settings.requires_session), settings.lock_duration.total_seconds(), str(created or "")
        )
        broken, risks = self._faults(address, settings, counts, own=own)
        return QueueState(
            str(address),
            ordered=source.has_sessions,
            waiting=counts.active_message_count,
            keep_s=keep.total_seconds() if keep < _FOREVER else None,
            id=source.id,
            broken=broken,
            risks=tuple(risks),
            deliveries_max=None if settings.max_delivery_count == _DELIVERIES_MAX else settings.max_delivery_count,
            owner=DatabaseId(notes["database"], notes.get("database_name", "")) if own and "database" in notes else None,
        )

    def _faults(self, address: Address, settings: Any, counts: Any, *, own: bool) -> tuple[str, list[Risk]]:
        broken, risks = "", list(_idle_deletion(str(address), settings))
        if counts.dead_letter_message_count:
            risks.append(
                Risk(
                    "warning",
                    "servicebus-dead-letters",
                    f"the service has moved {counts.dead_letter_message_count} messages of "
                    f"{address} to its own dead-letter queue, which bothends does not read",
                    "send them again, with a session id",
                )
            )
        if own:
            with translated(address):
                filters = [rule.filter for rule in self._admin.list_rules(*address)]
            if not filters:
                broken = "it has no rule, and so gets no events; add a rule with the filter 1=1"
            elif not any(isinstance(one, TrueRuleFilter) or getattr(one, "sql_expression", "") == "1=1" for one in filters):
                risks.append(
                    Risk(
                        "warning",
                        "servicebus-filter",
                        f"{address} gets only the events that its rules select",
                        "add a rule with the filter 1=1, unless the consumer needs no others",
                    )
                )
        if settings.forward_to:
            broken = f"it forwards its messages to {settings.forward_to}; remove ForwardTo, or read that queue"
        if settings.status in ("Disabled", "ReceiveDisabled"):
            broken = "it is disabled; set its status to Active"
        return broken, risks

    def create(self, place: Place) -> bool:
        address = address_of(place)
        if self._subscription(address) is not None:
            return False
        return _made(
            address,
            lambda: self._admin.create_subscription(
                *address,
                requires_session=True,
                max_delivery_count=_DELIVERIES_MAX,
                dead_lettering_on_message_expiration=True,
                lock_duration=timedelta(seconds=self._namespace.lease_s),
                user_metadata=json.dumps({"consumer": place.group}),
            ),
        )

    def places(self, group: str) -> list[Place]:
        with translated(self._namespace.host):
            topics = [(one.name, _notes(one.user_metadata).get("topic", one.name)) for one in self._admin.list_topics()]
        found = [Place(group, topic) for name, topic in topics if topic_name(topic) == name.lower()]
        return [place for place in found if self._subscription(address_of(place)) is not None]

    def _subscription(self, address: Address) -> Any:
        return _unless("unknown_topic", address, lambda: self._admin.get_subscription(*address))

    def delete(self, place: Place) -> None:
        address = address_of(place)
        _unless("unknown_topic", address, lambda: self._admin.delete_subscription(*address))

    def set_owner(self, place: Place, database: DatabaseId) -> None:
        address = address_of(place)
        with translated(address):
            settings = self._admin.get_subscription(*address)
            notes = _notes(settings.user_metadata) | {"database": database.id, "database_name": database.name[:200]}
            settings.user_metadata = json.dumps(notes, ensure_ascii=False)
            self._admin.update_subscription(address.name, settings)

    def reader(self, place: Place, partition: Partition, wake: Callable[[], None]) -> Reader:
        if place not in self._sources and self.state(place) is None:
            raise PublishError(f"there is no {address_of(place)}", blame=Blame.TOPIC, reason="unknown_topic")
        return SessionReader(self._namespace, self._sources[place], partition, wake)

    def risks(self, topic: str | None) -> list[Risk]:
        if topic is None or queue_of(topic) is not None or (found := self._topic(topic_name(topic))) is None:
            return []
        risks = _idle_deletion(topic, found)
        if found.enable_partitioning:
            risks.append(
                Risk(
                    "error",
                    "servicebus-partitioned",
                    f"{topic} is partitioned, and refuses batches of several keys",
                    "create it without partitioning",
                )
            )
        if found.enable_express:
            risks.append(
                Risk(
                    "error",
                    "servicebus-express",
                    f"{topic} confirms messages before it has stored them",
                    "set EnableExpress to false",
                )
            )
        return risks

    def resources(self, topic: str, groups: Sequence[str]) -> list[Resource]:
        addresses = dict.fromkeys(str(address_of(Place(group, topic))) for group in groups)
        if (queue := queue_of(topic)) is not None:
            return [Resource("rights", "worker", {"Azure Service Bus Data Owner": queue.partition("/subscriptions/")[0]})]
        name = topic_name(topic)
        return [
            Resource(
                "topic",
                name,
                {
                    "RequiresDuplicateDetection": "true",
                    "SupportOrdering": "true",
                    "EnablePartitioning": "false",
                    "MaxSizeInMegabytes": str(_TOPIC_MEGABYTES),
                },
            ),
            *(
                Resource(
                    "subscription",
                    address,
                    {
                        "RequiresSession": "true",
                        "MaxDeliveryCount": str(_DELIVERIES_MAX),
                        "DeadLetteringOnMessageExpiration": "true",
                        "LockDuration": f"PT{self._namespace.lease_s:g}S",
                    },
                )
                for address in addresses
            ),
            Resource("rights", "relay and worker", {"Azure Service Bus Data Owner": name}),
        ]

    def close(self) -> None:
        self._admin.close()


def _idle_deletion(name: str, settings: Any) -> list[Risk]:
    if (settings.auto_delete_on_idle or _FOREVER) >= _FOREVER:
        return []
    return [
        Risk(
            "error",
            "servicebus-auto-delete",
            f"the service deletes {name} with its messages after {settings.auto_delete_on_idle} without use",
            "remove AutoDeleteOnIdle",
        )
    ]
