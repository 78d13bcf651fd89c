"""Tells operators about the queues from which consumers read, at brokers that have no positions."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from bothends.admin import troubles
from bothends.admin.console import Console
from bothends.admin.status_types import ConsumerStatus
from bothends.admin.topics import declared, has_manifests, in_use
from bothends.brokers.contract import Broker, Queues, QueueState, Resource, queues_for
from bothends.brokers.log.broker import RecordsBroker
from bothends.brokers.queue.broker import QueueBroker
from bothends.brokers.queue.refusing import check_consumer, check_order
from bothends.codecs.manifests import group_for, topic_for
from bothends.core.risks import Risk
from bothends.errors import Blame, ConfigError, PublishError, StoreUnavailable
from bothends.events import queue_of
from bothends.repairs.errors import Refused
from bothends.service import Consumer, Service
from bothends.service.verifiable import manifest_topics
from bothends.stores.consumers import Recorded
from bothends.stores.operations import outbox_counts
from bothends.stores.troubles import Trouble, backlog_old
from bothends.worker.line_duties import PAUSING_KEYS

__all__ = [
    "UNREAD_FIX",
    "ConsumerQueue",
    "backlog",
    "backlog_age_s",
    "check_no_relay",
    "consumer_queues",
    "has_foreign_positions",
    "left_behind",
    "manifest_queues",
    "resources",
    "risks",
    "unread",
]

UNREAD_FIX = "delete it at the broker once no running release reads it, or let the consumer read that topic again"


class ConsumerQueue(NamedTuple):
    """The queue of one consumer for one topic. On MQTT, that of ``queue:NAME`` too must be created."""

    queues: Queues
    consumer: Consumer
    group: str
    topic: str


def consumer_queues(console: Console, service: str | None) -> Iterator[ConsumerQueue]:
    """Yields the queue of each declared consumer for each of its topics. Yields none for a broker with positions."""
    for consumer in console.app.declared(service):
        for topic in consumer.topics:
            if not console.has_positions(consumer.service):
                queues = queues_for(console.answering_broker(consumer.service), topic)
                assert queues is not None
                yield ConsumerQueue(queues, consumer, console.group(consumer), topic)


def manifest_queues(console: Console, service: str | None) -> Iterator[ConsumerQueue]:
    """Yields each consumer's queues for manifests: of the topics for which this application sends some, or the broker has
    some."""
    planned = list(consumer_queues(console, service))
    sent = {topic for one in console.app.chosen(service) if planned and one.outbox_keep is not None for topic in declared(one)}
    for own in planned:
        if (topic := topic_for(own.topic)) in manifest_topics(own.consumer) and (
            topic in sent or has_manifests(console.answering_broker(own.consumer.service), own.topic)
        ):
            yield own._replace(group=group_for(own.group), topic=topic)


def unread(consumer: Consumer, group: str, broker: Broker, note: Callable[[str], object]) -> dict[str, QueueState]:
    """Returns, by topic, the consumer's queues for topics that it no longer reads. Calls ``note`` if listing them is denied."""
    if not consumer.topics or not isinstance(broker, QueueBroker):
        return {}
    try:
        found = broker.queues.unread(group, consumer.topics)
        return found | broker.queues.unread(group_for(group), manifest_topics(consumer)) if found else found
    except PublishError as error:
        if error.blame is Blame.BROKER and error.reason != "denied":
            raise
        note(f"queues that {group} no longer reads are not looked for: {error}")
        return {}


def check_no_relay(console: Console, planned: Sequence[ConsumerQueue]) -> None:
    """Raises Refused if a relay could publish to a new topic before its queues exist: those events would reach no consumer."""
    missing = [
        one.topic
        for one in planned
        if queue_of(one.topic) is None and console.answering_broker(one.consumer.service).topic(one.topic).state == "missing"
    ]
    for service in console.app.services if missing else ():
        try:
            database = console.database(service)
        except (ConfigError, StoreUnavailable):  # as where the broker is set up before any database
            continue
        if database.ask(outbox_counts.has_live_relay(database.store.admin)):
            raise Refused(
                f"a relay of {service.name} is alive, and would publish to {missing[0]} before its queues exist, "
                f"which loses those events; stop the relays, run this command, and start them again"
            )


def has_foreign_positions(console: Console, service: Service, row: Recorded) -> bool:
    """Returns whether a log keeps the consumer's positions for another database. Positions in this one were copied with it."""
    database = console.database(service)
    return row.is_copy(database.ask(database.store.inbox.database())) and not isinstance(console.broker(service), RecordsBroker)


def left_behind(console: Console, service: Service, row: Recorded, *, adopt: bool = False) -> dict[str, int | None] | None:
    """Counts as ``queued`` the messages that ``forget`` would delete at the broker; the count is None if the broker does not
    tell. Returns None if the group or the queues belong to another database, of which this one may be a copy, unless
    ``adopt`` says that it has replaced that one."""
    if not row.topics:
        return {}
    if console.has_positions(service):
        return None if not adopt and has_foreign_positions(console, service, row) else {}
    broker = console.answering_broker(service)
    database = console.database(service)
    own = database.ask(database.store.inbox.database())
    states = [
        state
        for topic in row.topics
        if queue_of(topic) is None
        and (queues := queues_for(broker, topic)) is not None
        and (state := queues.state(row.group, topic)) is not None
    ]
    if not adopt and any(state.owner is not None and state.owner.id != own for state in states):
        return None
    return {"queued": None if any(one.waiting is None for one in states) else sum(one.waiting or 0 for one in states)}


def resources(console: Console, service: str | None, note: Callable[[str], object]) -> list[Resource]:
    """Returns what must exist for each topic of the application. Raises ConfigError for a broker with positions."""
    found: list[Resource] = []
    for one, topic, use in in_use(console, service, note):
        broker = console.broker(one)
        if broker.features.positions or (queues := queues_for(broker, topic)) is None:
            raise ConfigError(f"the broker of {one.name} needs only its topics, which `bothends topics check` lists")
        groups = [console.group(consumer) for consumer in one.consumers.values() if topic in consumer.topics]
        groups += [
            group_for(console.group(consumer))
            for consumer in console.app.declared(service)
            if topic in manifest_topics(consumer)
        ]
        found += [new for new in queues.resources(topic, groups) if new not in found] if use.needed else []
    planned = {topic for _, topic, _ in in_use(console, service, lambda _: None)}
    try:
        elsewhere = [own for own in manifest_queues(console, service) if own.topic not in planned]
    except PublishError as error:
        note(f"queues for the manifests of other applications are left out: {error}")
        elsewhere = []
    for own in elsewhere:
        found += [new for new in own.queues.resources(own.topic, [own.group]) if new not in found]
    return found


def backlog_age_s(consumer: ConsumerStatus, queue: QueueState) -> float | None:
    """Returns the age of a queue's oldest message. If the broker does not tell, workers report the age of what they fetch.
    If so much waits that they may have stopped fetching, the age of the longest wait stands in for it."""
    may_have_paused = consumer["parked_full"] or consumer["waiting"] >= PAUSING_KEYS
    if queue.oldest_s is None and queue.waiting != 0 and may_have_paused:
        return consumer["key_ages_s"].get("waiting")
    return queue.oldest_s


def backlog(consumer: ConsumerStatus, broker: Broker) -> float:
    """Adds ``lag`` and ``troubles`` to a consumer's numbers, or ``uncounted`` if the broker does not count. Returns the age of
    the oldest message, or 0 if that is unknown. Raises PublishError if the broker does not answer."""
    states: list[QueueState] = []
    gaps: list[str] = []
    for topic in consumer["topics"]:
        queues = queues_for(broker, topic)
        assert queues is not None
        state = queues.state(consumer["group"], topic)
        if state is not None:
            states.append(state)
            gaps += [f"{state.name}: {state.broken}"] if state.broken else []
        elif queue_of(topic) is not None:
            gaps += [f"queue {queue_of(topic)} is missing"] if consumer["worker_seen_age_s"] is not None else []
        elif consumer["worker_seen_age_s"] is not None or broker.topic(topic).state != "missing":
            gaps.append(f"it has no queue for {topic}, and never gets the events that are published meanwhile")
    found = [old for one in states if (old := backlog_old(one.name, backlog_age_s(consumer, one), one.keep_s))]
    if gaps:
        found.append(
            Trouble(
                "topic_unavailable",
                f"the lag is unknown: {', '.join(gaps)}",
                "`bothends topics check` says why; `bothends topics create` makes the consumer's own queues, and the program "
                "that fills a queue declares it. Unread messages of a deleted one are lost",
            )
        )
    elif any(one.waiting is None for one in states):
        consumer["uncounted"] = True
    else:
        consumer["lag"] = consumer["lag_shares"] = sum(one.waiting or 0 for one in states)
    consumer["troubles"] += map(troubles.as_json, found)
    return max((one.oldest_s or 0.0 for one in states), default=0.0)


def risks(consumer: Consumer, group: Callable[[], str], broker: Broker, outage_s: float) -> Iterator[Risk]:
    """Yields the risks of a consumer's queues, which must keep their messages for ``outage_s`` seconds."""
    try:
        check_consumer(consumer, broker)
    except ConfigError as error:
        yield _refused(error)
        return
    for topic in consumer.topics if not broker.features.positions else ():
        queues = queues_for(broker, topic)
        assert queues is not None
        if (state := queues.state(group(), topic)) is not None:
            yield from _of_queue(consumer, state, outage_s)
        elif queue_of(topic) is None:
            yield Risk("error", "queue", f"it has no queue for {topic}", "run `bothends topics create`")
    if consumer.topics and not broker.features.positions:
        yield from _of_unread(consumer, group(), broker)


def _of_unread(consumer: Consumer, group: str, broker: Broker) -> Iterator[Risk]:
    notes: list[str] = []
    for topic, state in unread(consumer, group, broker, notes.append).items():
        yield Risk(
            "warning", "unread-queue", f"it no longer reads {topic}, and its queue {state.name} goes on filling", UNREAD_FIX
        )
    yield from (Risk("unknown", "unread-queue", one, "run this command with the right to list queues") for one in notes)


def _of_queue(consumer: Consumer, state: QueueState, outage_s: float) -> Sequence[Risk]:
    found = list(state.risks)
    if state.broken:
        found.append(_refused(ConfigError(f"{state.name}: {state.broken}")))
    try:
        if consumer.ordered:
            check_order(consumer.name, state)
    except ConfigError as error:
        found.append(_refused(error))
    if consumer.ordered and state.disorder is not None:
        found.append(state.disorder._replace(level="error"))
    if state.keep_s is not None and state.keep_s < outage_s:
        found.append(
            Risk(
                "warning",
                "retention",
                f"{state.name} keeps events for {state.keep_s / 3600:.3g} h, so a longer outage loses them",
                f"raise its retention to {outage_s / 3600:g} h, or name the longest outage you expect with --outage",
            )
        )
    return found


def _refused(error: ConfigError) -> Risk:
    what, _, fix = str(error).partition("; ")
    return Risk("error", "queue", what, fix or "`bothends topics resources` shows the settings that it needs")
