"""Inspects the queues from which consumers read, at brokers that have queues instead of a log with positions."""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from bothends.admin import troubles
from bothends.admin.console import AdminSession
from bothends.admin.status_types import ConsumerStatus
from bothends.admin.topics import declared, has_manifests, in_use
from bothends.base.codecs.manifests import group_for, topic_for
from bothends.base.events import queue_of
from bothends.brokers.contract import Broker, Queues, QueueState, Resource, queues_for
from bothends.brokers.log.broker import RecordsBroker
from bothends.brokers.queue.broker import QueueBroker
from bothends.brokers.queue.subscription import check_consumer, check_order
from bothends.core.risks import ConfigurationRisk
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.engine.worker.wait_queue_maintenance import PAUSING_KEYS
from bothends.errors import Blame, ConfigError, PublishError, StoreUnavailable
from bothends.service import Consumer, Service
from bothends.service.verifiable import manifest_topics
from bothends.stores.consumers import StoredConsumer
from bothends.stores.operations import outbox_counts
from bothends.stores.troubles import HealthProblem, backlog_old

UNREAD_FIX = (
    "delete the queue at the broker once no running release reads it (its messages are then lost, also for a rollback), or let "
    "the consumer read that topic again"
)


class ConsumerQueue(NamedTuple):
    """The broker queue of one consumer for one topic. On MQTT, the queue for a ``queue:NAME`` topic must be created too."""

    queues: Queues
    consumer: Consumer
    group: str
    topic: str


def consumer_queues(console: AdminSession, service: str | None) -> Iterator[ConsumerQueue]:
    """Yields the queue of each declared consumer for each of its topics. Yields none for a broker with positions."""
    for consumer in console.app.declared(service):
        for topic in consumer.topics:
            if not console.has_positions(consumer.service):
                queues = queues_for(console.answering_broker(consumer.service), topic)
                assert queues is not None
                yield ConsumerQueue(queues, consumer, console.group(consumer), topic)


def manifest_queues(console: AdminSession, service: str | None) -> Iterator[ConsumerQueue]:
    """Yields each consumer's queues for manifests, for the topics for which this application sends manifests or the broker
    already has some."""
    planned = list(consumer_queues(console, service))
    sent = {
        topic
        for producer in console.app.chosen(service)
        if planned and producer.outbox_keep is not None
        for topic in declared(producer)
    }
    for queue in planned:
        if (topic := topic_for(queue.topic)) in manifest_topics(queue.consumer) and (
            topic in sent or has_manifests(console.answering_broker(queue.consumer.service), queue.topic)
        ):
            yield queue._replace(group=group_for(queue.group), topic=topic)


def unread(consumer: Consumer, group: str, broker: Broker, note: Callable[[str], object]) -> dict[str, QueueState]:
    """Returns, by topic, the consumer's queues for topics that it no longer reads. Calls ``note`` if listing them is denied."""
    if not consumer.topics or not isinstance(broker, QueueBroker):
        return {}
    try:
        states = broker.queues.unread(group, consumer.topics)
        return states | broker.queues.unread(group_for(group), manifest_topics(consumer)) if states else states
    except PublishError as error:
        if error.blame is Blame.BROKER and error.reason != "denied":
            raise
        note(f"could not check for queues that {group} no longer reads: {error}")
        return {}


def check_no_relay(console: AdminSession, planned: Sequence[ConsumerQueue]) -> None:
    """Raises OperatorCommandRefused if a relay could publish to a new topic before its queues exist: those events would reach
    no consumer."""
    missing = [
        queue.topic
        for queue in planned
        if queue_of(queue.topic) is None
        and console.answering_broker(queue.consumer.service).topic(queue.topic).state == "missing"
    ]
    for service in console.app.services if missing else ():
        try:
            database = console.database(service)
        except ConfigError, StoreUnavailable:  # The broker may be set up before any database exists.
            continue
        if database.ask(outbox_counts.has_live_relay(database.store.admin)):
            raise OperatorCommandRefused(
                f"a relay of {service.name} is alive, and would publish to {missing[0]} before its queues exist, "
                f"which loses those events; stop the relays, run this command, and start them again"
            )


def has_foreign_positions(console: AdminSession, service: Service, row: StoredConsumer) -> bool:
    """Returns whether the consumer's positions at the broker belong to another database, of which this one is a copy. Positions
    that are stored in the database itself were copied with it, and do not count."""
    database = console.database(service)
    return row.is_copy(database.ask(database.store.inbox.database())) and not isinstance(console.broker(service), RecordsBroker)


def left_behind(
    console: AdminSession, service: Service, row: StoredConsumer, *, adopt: bool = False
) -> dict[str, int | None] | None:
    """Returns ``{"queued": count}``: the messages that ``forget`` would delete at the broker. The count is None if the broker
    does not report it, and the dict is empty if the consumer has no queues.

    Returns None if the group or the queues belong to another database, of which this one may be a copy, unless ``adopt`` says
    that this database has replaced the other.
    """
    if not row.topics:
        return {}
    if console.has_positions(service):
        return None if not adopt and has_foreign_positions(console, service, row) else {}
    broker = console.answering_broker(service)
    database = console.database(service)
    database_id = database.ask(database.store.inbox.database())
    states = [
        state
        for topic in row.topics
        if queue_of(topic) is None
        and (queues := queues_for(broker, topic)) is not None
        and (state := queues.state(row.group, topic)) is not None
    ]
    if not adopt and any(state.owner is not None and state.owner.id != database_id for state in states):
        return None
    return {"queued": None if any(state.waiting is None for state in states) else sum(state.waiting or 0 for state in states)}


def resources(console: AdminSession, service: str | None, note: Callable[[str], object]) -> list[Resource]:
    """Returns the broker resources that must exist for the application's topics. Raises ConfigError for a broker with
    positions, which needs only the topics."""
    required: list[Resource] = []
    for owner, topic, use in in_use(console, service, note):
        broker = console.broker(owner)
        if broker.features.positions or (queues := queues_for(broker, topic)) is None:
            raise ConfigError(f"the broker of {owner.name} needs only its topics, which `bothends topics check` lists")
        groups = [console.group(consumer) for consumer in owner.consumers.values() if topic in consumer.topics]
        verifying = (consumer for consumer in console.app.declared(service) if topic in manifest_topics(consumer))
        groups += [group_for(console.group(consumer)) for consumer in verifying]
        required += [new for new in queues.resources(topic, groups) if new not in required] if use.needed else []
    planned = {topic for _, topic, _ in in_use(console, service, lambda _: None)}
    try:
        elsewhere = [queue for queue in manifest_queues(console, service) if queue.topic not in planned]
    except PublishError as error:
        note(f"the queues for other applications' manifests are not listed: {error}")
        elsewhere = []
    for queue in elsewhere:
        required += [new for new in queue.queues.resources(queue.topic, [queue.group]) if new not in required]
    return required


def _backlog_age_s(consumer: ConsumerStatus, queue: QueueState) -> float | None:
    """Returns the age of a queue's oldest message, or None if the broker does not report it; workers then report the age of
    what they fetch. If so many messages are parked that workers may have stopped fetching, returns the age of the longest wait
    instead."""
    may_have_paused = consumer["parked_full"] or consumer["waiting"] >= PAUSING_KEYS
    if queue.oldest_s is None and queue.waiting != 0 and may_have_paused:
        return max((wait["age_s"] for wait in consumer["waits"] if wait["place"] in ("limit", "outage")), default=None)
    return queue.oldest_s


def backlog(consumer: ConsumerStatus, broker: Broker) -> dict[str, float | None]:
    """Adds ``lag`` and ``troubles`` to a consumer's numbers, or ``uncounted`` if the broker does not count. Returns the age of
    the oldest message of each topic that may have any, or None if the broker does not report it. Raises PublishError if the
    broker does not answer."""
    ages_s: dict[str, float | None] = {}
    states: list[QueueState] = []
    gaps: list[str] = []
    for topic in consumer["topics"]:
        queues = queues_for(broker, topic)
        assert queues is not None
        state = queues.state(consumer["group"], topic)
        if state is not None:
            states.append(state)
            ages_s |= {} if state.waiting == 0 else {topic: state.oldest_s}
            gaps += [f"{state.name}: {state.broken}"] if state.broken else []
        elif queue_of(topic) is not None:
            gaps += [f"queue {queue_of(topic)} is missing"] if consumer["worker_seen_age_s"] is not None else []
        elif consumer["worker_seen_age_s"] is not None or broker.topic(topic).state != "missing":
            gaps.append(
                f"the consumer has no queue for {topic}, and will never receive the events that are published until the queue "
                "exists"
            )
    problems = [old for state in states if (old := backlog_old(state.name, _backlog_age_s(consumer, state), state.keep_s))]
    if gaps:
        problems.append(
            HealthProblem(
                "topic_unavailable",
                f"the lag is unknown: {', '.join(gaps)}",
                "`bothends topics check` shows the reason; `bothends topics create` creates the consumer's own queues, but a "
                "queue that another program fills must be declared by that program. The unread messages of a deleted queue "
                "are lost",
            )
        )
    elif any(state.waiting is None for state in states):
        consumer["uncounted"] = True
    else:
        consumer["lag"] = consumer["lag_shares"] = sum(state.waiting or 0 for state in states)
    consumer["troubles"] += map(troubles.as_json, problems)
    return ages_s


def risks(consumer: Consumer, group: Callable[[], str], broker: Broker, outage_s: float) -> Iterator[ConfigurationRisk]:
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
            yield from _queue_risks(consumer, topic, state, outage_s)
        elif queue_of(topic) is None:
            yield ConfigurationRisk("error", "queue", f"the consumer has no queue for {topic}", "run `bothends topics create`")
    if consumer.topics and not broker.features.positions:
        yield from _unread_queue_risks(consumer, group(), broker)


def _unread_queue_risks(consumer: Consumer, group: str, broker: Broker) -> Iterator[ConfigurationRisk]:
    notes: list[str] = []
    for topic, state in unread(consumer, group, broker, notes.append).items():
        what = f"the consumer no longer reads {topic}, and its queue {state.name} keeps growing"
        yield ConfigurationRisk("warning", "unread-queue", what, UNREAD_FIX)
    for note in notes:
        yield ConfigurationRisk("unknown", "unread-queue", note, "run this command with permission to list queues")


def _queue_risks(consumer: Consumer, topic: str, state: QueueState, outage_s: float) -> Sequence[ConfigurationRisk]:
    queue_risks = list(state.risks)
    if state.broken:
        queue_risks.append(_refused(ConfigError(f"{state.name}: {state.broken}")))
    try:
        if consumer.ordered:
            check_order(consumer.name, topic, state)
    except ConfigError as error:
        queue_risks.append(_refused(error))
    if state.keep_s is not None and state.keep_s < outage_s:
        queue_risks.append(
            ConfigurationRisk(
                "warning",
                "retention",
                f"{state.name} retains events for {state.keep_s / 3600:.3g} h, so a longer outage loses them",
                f"raise its retention to {outage_s / 3600:g} h, or specify the longest outage you expect with --outage",
            )
        )
    return queue_risks


def _refused(error: ConfigError) -> ConfigurationRisk:
    what, _, fix = str(error).partition("; ")
    return ConfigurationRisk(
        "error", "queue", what, fix or "`bothends topics resources` shows the settings that the queue needs"
    )
