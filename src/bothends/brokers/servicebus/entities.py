"""Manages topics and subscriptions through the management API, and verifies the outcome of each change. Also finds the settings
of a topic, subscription or queue that can break a promise, since another tool may have made the entity.

The service makes one change of a topic at a time, and answers others with 409 or 429. So a 409 does not mean that the entity
exists, and a request without an answer may have succeeded. Only reading the entity shows its state.
"""

import json
import random
import time
from collections.abc import Callable, Iterator, Sequence
from datetime import timedelta
from functools import partial
from itertools import count
from typing import Any

from azure.core.exceptions import HttpResponseError, ResourceNotFoundError, ServiceResponseError
from azure.servicebus.management import TrueRuleFilter

from bothends.base.events import queue_of
from bothends.brokers.contract import DatabaseId, Partition, QueueState, Resource, TopicState
from bothends.brokers.queue.contract import ConsumerQueueId, Reader
from bothends.brokers.servicebus.namespace import Namespace, ServiceBusEntityPath, address_of, topic_name, translated
from bothends.brokers.servicebus.reader import ServiceBusQueueInfo, ServiceBusSessionReader
from bothends.core.backoff import Backoff
from bothends.core.risks import ConfigurationRisk
from bothends.errors import Blame, ConfigError, PublishError

_DELIVERIES_MAX = 2**31 - 1
_TOPIC_MEGABYTES = 5_120
"""The most that the Standard tier allows."""
CHANGE_S = 60.0
"""Seconds for the answer to a change, as in Microsoft's own clients. No further try begins after this time."""
_TRIES_MAX = 10
_AGAIN = Backoff(0.5, 8.0)
_BUSY = (409, 429)
_OUTCOME_UNKNOWN = (408, 500, 502, 503, 504)
FOREVER = timedelta(days=10_000_000)
"""The service writes "never" as 10,675,199 days."""
DUPLICATE_WINDOW = timedelta(minutes=10)


def _unless[T](reason: str, what: object, call: Callable[[], T]) -> T | None:
    try:
        with translated(what):
            return call()
    except PublishError as error:
        if error.reason != reason:
            raise
        return None


def _of_its_kind[T](get: Callable[[str], T], name: str, otherwise: str) -> T:
    """Returns ``get(name)``, or raises PublishError with the text ``otherwise`` if the entity is of the wrong kind. Topics and
    queues share their names, and the SDK raises AttributeError for the other kind."""
    try:
        return get(name)
    except AttributeError as error:
        raise PublishError(f"Service Bus, {name}: {otherwise}", blame=Blame.TOPIC, reason="denied") from error


def _broken(settings: Any, *, lacks_rule: bool) -> str:
    if settings.status in ("Disabled", "ReceiveDisabled"):
        return "it is disabled; set its status to Active"
    if settings.forward_to:
        return f"it forwards its messages to {settings.forward_to}; remove ForwardTo, or read that queue"
    return "it has no rule, and so gets no events; add a rule with the filter 1=1" if lacks_rule else ""


def _notes(metadata: str | None) -> dict[str, str]:
    """Returns what bothends has written into an entity's user metadata. Any other text there is kept under ``note``."""
    try:
        parsed = json.loads(metadata or "{}")
    except ValueError, RecursionError:
        parsed = None
    if isinstance(parsed, dict) and all(isinstance(value, str) for value in parsed.values()):
        return parsed
    return {"note": metadata or ""}


class ServiceBusAdmin:
    """Manages Service Bus topics and subscriptions through the management API. Implements ``Server``."""

    def __init__(self, namespace: Namespace) -> None:
        self._namespace, self._admin = namespace, namespace.management()
        self._changer = namespace.management(CHANGE_S)
        self._sources: dict[ConsumerQueueId, ServiceBusQueueInfo] = {}
        """Each queue's details from the latest call of ``state``."""

    def identity(self) -> str:
        return f"servicebus:{self._namespace.host}"

    def ping(self, timeout_s: float) -> None:
        try:
            with translated(self._namespace.host):
                self._admin.get_namespace_properties(connection_timeout=timeout_s, read_timeout=timeout_s)
        except PublishError as error:
            if error.blame is Blame.BROKER:
                raise

    def _get_topic(self, name: str) -> Any:
        return _of_its_kind(self._admin.get_topic, name, "a queue has that name; give the topic another name")

    def _topic(self, name: str) -> Any:
        return _unless("unknown_topic", name, lambda: self._get_topic(name))

    def topic(self, name: str) -> TopicState:
        try:
            settings = self._topic(topic_name(name))
        except PublishError as error:
            if error.blame is Blame.BROKER:
                raise
            return TopicState("denied", detail=str(error))
        if settings is None:
            return TopicState("missing")
        if settings.status in ("Disabled", "SendDisabled"):
            return TopicState("denied", detail="the topic is disabled; set its status to Active")
        if settings.enable_partitioning:
            return TopicState(
                "denied", detail="the topic is partitioned, and does not accept batches; create it without partitioning"
            )
        return TopicState("ok", 1)

    def create_topic(self, name: str) -> bool:
        make = partial(
            self._changer.create_topic,
            topic_name(name),
            requires_duplicate_detection=True,
            support_ordering=True,
            max_size_in_megabytes=_TOPIC_MEGABYTES,
            duplicate_detection_history_time_window=DUPLICATE_WINDOW,
            user_metadata=json.dumps({"topic": name}),
        )
        return create_entity(name, partial(self._get_topic, topic_name(name)), make)

    def delete_topic(self, name: str) -> None:
        delete_entity(name, partial(self._get_topic, topic_name(name)), partial(self._changer.delete_topic, topic_name(name)))

    def _read(self, address: ServiceBusEntityPath) -> tuple[Any, Any, list[Any]]:
        """Returns settings and counts of a queue or subscription, and the settings of its topic if it has one."""
        admin = self._admin
        if not address.subscription:
            otherwise = f"a topic has that name; read queue:{address.name}/subscriptions/NAME"
            return _of_its_kind(admin.get_queue, address.name, otherwise), admin.get_queue_runtime_properties(address.name), []
        settings, counts = admin.get_subscription(*address), admin.get_subscription_runtime_properties(*address)
        return settings, counts, [admin.get_topic(address.name)]

    def state(self, place: ConsumerQueueId) -> QueueState | None:
        address = address_of(place)
        if (description := _unless("unknown_topic", address, lambda: self._read(address))) is None:
            return None
        settings, counts, topics = description
        keep = min(entity.default_message_time_to_live or FOREVER for entity in (settings, *topics))
        notes, created = _notes(settings.user_metadata), counts.created_at_utc
        is_own_queue = queue_of(place.topic) is None
        has_owner = is_own_queue and "database" in notes
        source = self._sources[place] = ServiceBusQueueInfo(
            address, bool(settings.requires_session), settings.lock_duration.total_seconds(), str(created or "")
        )
        with translated(address):
            rules = list(self._admin.list_rules(*address)) if is_own_queue else []
        return QueueState(
            str(address),
            ordered=source.has_sessions,
            disorder=disorder_of(address.name, topics[0]) if topics else "",
            waiting=counts.active_message_count,
            keep_s=keep.total_seconds() if keep < FOREVER else None,
            id=source.id,
            lease_s=settings.lock_duration.total_seconds(),
            broken=_broken(settings, lacks_rule=is_own_queue and not rules),
            risks=tuple(queue_risks(str(address), settings, counts, rules)),
            deliveries_max=None if settings.max_delivery_count == _DELIVERIES_MAX else settings.max_delivery_count,
            owner=DatabaseId(notes["database"], notes.get("database_name", "")) if has_owner else None,
        )

    def create(self, place: ConsumerQueueId) -> bool:
        address = address_of(place)
        make = partial(
            self._changer.create_subscription,
            *address,
            requires_session=True,
            max_delivery_count=_DELIVERIES_MAX,
            dead_lettering_on_message_expiration=True,
            lock_duration=timedelta(seconds=self._namespace.lease_s),
            user_metadata=json.dumps({"consumer": place.group}),
        )
        return create_entity(address, partial(self._admin.get_subscription, *address), make)

    def places(self, group: str) -> list[ConsumerQueueId]:
        with translated(self._namespace.host):
            topics = [
                (entity.name, _notes(entity.user_metadata).get("topic", entity.name)) for entity in self._admin.list_topics()
            ]
        candidates = [ConsumerQueueId(group, topic) for name, topic in topics if topic_name(topic) == name.lower()]
        return [place for place in candidates if self._subscription(address_of(place)) is not None]

    def _subscription(self, address: ServiceBusEntityPath) -> Any:
        return _unless("unknown_topic", address, lambda: self._admin.get_subscription(*address))

    def delete(self, place: ConsumerQueueId) -> None:
        address = address_of(place)
        look = partial(self._admin.get_subscription, *address)
        delete_entity(address, look, partial(self._changer.delete_subscription, *address))

    def set_owner(self, place: ConsumerQueueId, database: DatabaseId) -> None:
        address = address_of(place)
        with translated(address):
            settings = self._admin.get_subscription(*address)
            notes = _notes(settings.user_metadata) | {"database": database.id, "database_name": database.name[:200]}
            settings.user_metadata = json.dumps(notes, ensure_ascii=False)
            self._admin.update_subscription(address.name, settings)

    def reader(self, place: ConsumerQueueId, partition: Partition, wake: Callable[[], None]) -> Reader:
        if place not in self._sources and self.state(place) is None:
            raise PublishError(f"there is no {address_of(place)}", blame=Blame.TOPIC, reason="unknown_topic")
        return ServiceBusSessionReader(self._namespace, self._sources[place], partition, wake)

    def risks(self, topic: str | None) -> list[ConfigurationRisk]:
        if topic is None or queue_of(topic) is not None or (settings := self._topic(topic_name(topic))) is None:
            return []
        return list(topic_risks(topic, settings, self._namespace.message_bytes))

    def resources(self, topic: str, groups: Sequence[str]) -> list[Resource]:
        addresses = dict.fromkeys(str(address_of(ConsumerQueueId(group, topic))) for group in groups)
        if (queue := queue_of(topic)) is not None:
            return [Resource("rights", "worker", {"Azure Service Bus Data Owner": queue.partition("/subscriptions/")[0]})]
        name = topic_name(topic)
        topic_settings = {
            "RequiresDuplicateDetection": "true",
            "SupportOrdering": "true",
            "EnablePartitioning": "false",
            "MaxSizeInMegabytes": str(_TOPIC_MEGABYTES),
        }
        subscription_settings = {
            "RequiresSession": "true",
            "MaxDeliveryCount": str(_DELIVERIES_MAX),
            "DeadLetteringOnMessageExpiration": "true",
            "LockDuration": f"PT{self._namespace.lease_s:g}S",
        }
        return [
            Resource("topic", name, topic_settings),
            *(Resource("subscription", address, dict(subscription_settings)) for address in addresses),
            Resource("rights", "relay and worker", {"Azure Service Bus Data Owner": name}),
        ]

    def close(self) -> None:
        self._admin.close()
        self._changer.close()


def create_entity(what: object, look: Callable[[], Any], make: Callable[[], object]) -> bool:
    """Creates a Service Bus entity with ``make``, and retries while the service is busy. Returns False if ``look`` finds the
    entity and this call has not created it. ``what`` names it in errors."""
    return _bring_about(what, look, make, exists=True)


def delete_entity(what: object, look: Callable[[], Any], remove: Callable[[], object]) -> None:
    """Deletes a Service Bus entity with ``remove``, and retries while the service is busy. ``look`` reads the entity, and
    ``what`` names it in errors. A missing entity is not an error."""
    try:
        _bring_about(what, look, remove, exists=False)
    except PublishError as error:
        if error.reason != "unknown_topic":
            raise


def _status(look: Callable[[], Any]) -> str | None:
    try:
        status: str = look().status or "Active"
    except HttpResponseError as error:
        if not isinstance(error, ResourceNotFoundError) and error.status_code != 404:
            raise
        return None
    return status


def _bring_about(what: object, look: Callable[[], Any], change: Callable[[], object], *, exists: bool) -> bool:
    deadline, sent, maybe_done = time.monotonic() + CHANGE_S, False, False
    with translated(what):
        for tries in count(1):
            try:
                if (status := _status(look)) in ("Creating", "Deleting"):
                    why = f"its status is {status}"
                elif (status is not None) == exists:
                    return maybe_done
                else:
                    sent = True
                    change()
                    return True
            except ServiceResponseError as error:
                if not sent:  # the service is away, not busy
                    raise
                why, maybe_done = str(error), True
            except HttpResponseError as error:
                if error.status_code == 400:
                    raise ConfigError(
                        f"Service Bus refuses {what}: {str(error)[:400]}; check the namespace's tier, and lease_s in the URL"
                    ) from error
                if error.status_code not in _BUSY + _OUTCOME_UNKNOWN:
                    raise
                why, maybe_done = str(error), maybe_done or (sent and error.status_code in _OUTCOME_UNKNOWN)
            if tries >= _TRIES_MAX or time.monotonic() >= deadline:
                break
            time.sleep(_AGAIN.after(tries, random.random()))
    raise PublishError(
        f"Service Bus has not {'created' if exists else 'deleted'} {what}: {' '.join(why.split())[:400]}; run it again later",
        blame=Blame.BROKER,
        reason="unavailable",
    )


def disorder_of(name: str, topic: Any) -> str:
    """Returns why a topic may pass its messages on in any order, even to sessions, and what to do. Empty: it keeps the order,
    or the server does not tell. SupportOrdering has no effect on a partitioned topic."""
    if topic.support_ordering is not False:
        return ""
    fix = (
        "create it without partitioning, and with SupportOrdering"
        if topic.enable_partitioning
        else "set SupportOrdering to true on it"
    )
    return f"the topic {name} can change the order of a key's events; {fix}"


def topic_risks(name: str, settings: Any, message_bytes: int) -> Iterator[ConfigurationRisk]:
    yield from _idle_deletion(name, settings)
    if settings.enable_partitioning:
        yield ConfigurationRisk(
            "error",
            "servicebus-partitioned",
            f"{name} is partitioned, and refuses batches of several keys",
            "create it without partitioning",
        )
    if settings.enable_express:
        yield ConfigurationRisk(
            "error", "servicebus-express", f"{name} confirms messages before it has stored them", "set EnableExpress to false"
        )
    if disorder := disorder_of(name, settings):
        yield ConfigurationRisk("warning", "servicebus-ordering", *disorder.split("; "))
    window = settings.duplicate_detection_history_time_window
    if settings.requires_duplicate_detection and window and window > DUPLICATE_WINDOW:
        yield ConfigurationRisk(
            "warning",
            "servicebus-duplicate-window",
            f"for {window}, {name} confirms and drops an exact duplicate of an event, even if you resend the event on purpose",
            "set DuplicateDetectionHistoryTimeWindow to ten minutes",
        )
    if (kilobytes := settings.max_message_size_in_kilobytes) and kilobytes * 1024 < message_bytes:
        yield ConfigurationRisk(
            "warning",
            "servicebus-message-size",
            f"{name} accepts {kilobytes} KB, but the URL allows {message_bytes} bytes, so `add` accepts events that Service "
            "Bus rejects",
            "lower message_bytes in the URL, or raise MaxMessageSizeInKilobytes",
        )


def queue_risks(name: str, settings: Any, counts: Any, rules: Sequence[Any]) -> Iterator[ConfigurationRisk]:
    """Yields the risks in the settings of a Service Bus queue or subscription. ``rules`` are the filter rules, if it is a
    consumer's own subscription."""
    yield from _idle_deletion(name, settings)
    if counts.dead_letter_message_count:
        yield ConfigurationRisk(
            "warning",
            "servicebus-dead-letters",
            f"Service Bus has moved {counts.dead_letter_message_count} messages of {name} to its own dead-letter queue, which "
            "bothends does not read",
            "send them again, with a session id",
        )
    if settings.forward_dead_lettered_messages_to:
        yield ConfigurationRisk(
            "warning",
            "servicebus-forwarded-dead-letters",
            f"Service Bus forwards the dead-lettered messages of {name} to {settings.forward_dead_lettered_messages_to}, "
            "where bothends does not count them",
            "watch that queue, or remove ForwardDeadLetteredMessagesTo",
        )
    filters = [rule.filter for rule in rules]
    if filters and not any(
        isinstance(rule_filter, TrueRuleFilter) or getattr(rule_filter, "sql_expression", "") == "1=1"
        for rule_filter in filters
    ):
        yield ConfigurationRisk(
            "warning",
            "servicebus-filter",
            f"{name} gets only the events that its rules select",
            "add a rule with the filter 1=1, unless the consumer needs no others",
        )
    if any(rule.action for rule in rules):
        yield ConfigurationRisk(
            "warning",
            "servicebus-action",
            f"a rule of {name} has an action, which can change an event's key and headers",
            "remove the action, unless it only adds properties",
        )


def _idle_deletion(name: str, settings: Any) -> Iterator[ConfigurationRisk]:
    if (settings.auto_delete_on_idle or FOREVER) < FOREVER:
        yield ConfigurationRisk(
            "error",
            "servicebus-auto-delete",
            f"Service Bus deletes {name} with its messages after {settings.auto_delete_on_idle} without use",
            "remove AutoDeleteOnIdle",
        )
