"""Refuses a handler that has moved to another consumer, whose inbox does not know what the handler has done already."""

import math
from collections.abc import Callable, Collection, Sequence

from bothends.base.events import queue_of, topic_of
from bothends.core import consequences
from bothends.errors import ConfigError
from bothends.service import Consumer, Handler, Service, name_of
from bothends.stores.consumers import StoredConsumer, applications, functions_of, reading_history, reset_ages_s, seen
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import Steps

_RECENT_S = 7 * 86_400.0
"""A handler whose function name was not recorded is assumed to be the same handler if it had a message within this many
seconds."""


def handler_names(consumer: Consumer) -> list[str]:
    """Returns what a worker records at its start: each type with the name of its function."""
    return [f"{type_} {name_of(handler.function)}" for type_, handler in consumer.handlers.items()]


def check_moves(
    admin: AdminSteps,
    consumer: Consumer,
    prefix: str,
    own: StoredConsumer | None,
    recorded: Sequence[StoredConsumer],
    services: Collection[str] | None,
    has_backlog: Callable[[str], bool] | None,
) -> Steps[None]:
    """Raises ConfigError if the consumer would start reading a topic whose messages one of its handlers has already handled in
    another consumer.

    ``own`` is the consumer's row. ``has_backlog`` returns whether the consumer would read any existing record of a topic, and
    is None for a broker with queues.
    """
    topics = yield from _find_new_topics_with_history(admin, consumer, own)
    service_names = {consumer.service.name, *(services or ())}
    for other in recorded if topics else ():
        if (own is not None and other.id == own.id) or not other.handled or other.service not in service_names:
            continue
        shared = topics.intersection((*other.topics, *(yield from reading_history(admin, other.id)).topics))
        for handler in consumer.handlers.values() if shared else ():
            event_topic = topic_of(handler.event, consumer.service.name)
            for topic in sorted(name for name in shared if consumer.declared_topics is not None or name == event_topic):
                age_s = yield from _seconds_since_handled_by_other(admin, consumer, prefix, handler, other, topic)
                if age_s is None or (
                    own is not None and (yield from _seconds_since_start_or_reset(admin, own, handler, topic)) < age_s
                ):
                    continue
                if has_backlog is None:
                    raise _moved_handler_error_on_queues(prefix + consumer.name, handler.event.type, other.name)
                reads_on = handler.event.command and topic in other.topics and (yield from applications(admin, other.id))
                if reads_on or has_backlog(topic):
                    raise _moved_handler_error(
                        prefix + consumer.name, handler.event.type, other.name, topic, has_run=own is not None
                    )


def _seconds_since_handled_by_other(
    admin: AdminSteps, consumer: Consumer, prefix: str, handler: Handler, other: StoredConsumer, topic: str
) -> Steps[float | None]:
    """Returns the seconds since ``other`` had a message for this handler (inf: unknown), or None if it never had one.

    A command has one handler in an application. An event may have many: it is the same handler if its function has the same
    name, and has left another consumer of the same service."""
    type_ = handler.event.type
    age_s = (yield from seen(admin, "received", other.id)).get(type_)
    if handler.event.command:  # by default its topic has its name; a worker that is killed may not have reported the type
        return math.inf if age_s is None and type_ == topic else age_s
    today = declared_as(consumer.service, prefix, other)
    if age_s is None or other.service != consumer.service.name or any(type_ in declared.handlers for declared in today):
        return None
    names = (yield from functions_of(admin, other.id)).get(type_)
    is_same = name_of(handler.function) in names if names else bool(today) and age_s < _RECENT_S
    return age_s if is_same else None


def _seconds_since_start_or_reset(admin: AdminSteps, own: StoredConsumer, handler: Handler, topic: str) -> Steps[float]:
    """Returns the seconds since the consumer last started with a handler for this type, or since an operator set its position
    in the topic (inf: never). Messages that another consumer handled before then are no reason to refuse."""
    ages_s = yield from reset_ages_s(admin, own.name, topic)
    return min([math.inf, *ages_s, *(yield from functions_of(admin, own.id)).get(handler.event.type, {}).values()])


def declared_as(service: Service, prefix: str, row: StoredConsumer) -> list[Consumer]:
    """Returns the consumers in the current code that continue this row of the table ``consumers``, by name or by alias. The
    list is empty if there is none."""
    return [
        consumer
        for consumer in service.consumers.values()
        if not row.names.isdisjoint((prefix + consumer.name, *consumer.former_names(prefix)))
    ]


def _find_new_topics_with_history(admin: AdminSteps, consumer: Consumer, own: StoredConsumer | None) -> Steps[set[str]]:
    """Returns the topics that are new to the consumer, and whose old messages it would read. Leaves out queues, which keep no
    history, and topics for which the consumer was given a starting point."""
    topics = {topic for topic in consumer.topics if queue_of(topic) is None}
    if own is None:
        return topics if consumer.start == "earliest" else set()
    topics = topics.difference(own.topics) if own.topics else set()
    if not topics:
        return topics
    start, before = yield from reading_history(admin, own.id)
    # A position from an earlier subscription takes precedence over ``start``.
    return topics.intersection(before) if start == "latest" else topics


def _moved_handler_error(name: str, type_: str, other: str, topic: str, *, has_run: bool) -> ConfigError:
    remedy = (
        f"stop the workers of {name} too, and run `bothends consumers reset {name} --topic {topic} --to TIME`"
        if has_run
        else f"declare {name} with start=datetime(...)"
    )
    return ConfigError(
        f"consumer {name} would handle every old {type_!r} again, since only the inbox of {other} has a record of them; leave "
        f"the handler in {other}. To move it, let {other} finish its backlog, parked messages and dead letters, stop its "
        f"workers, then {remedy} with the time of that stop. If old messages are meant to be handled again, give an earlier "
        "time"
    )


def _moved_handler_error_on_queues(name: str, type_: str, other: str) -> ConfigError:
    return ConfigError(
        f"consumer {name} would miss each {type_!r} that is only in the queue of {other}, and repeat those that were in both; "
        f"leave the handler in {other}. To move it, stop the relays, let {other} finish its backlog, parked messages and dead "
        f"letters, stop its workers, and empty the queue of {name} at the broker. Then run `bothends consumers forget "
        f"{other}`, or if that consumer stays, give the function a new name. {consequences.FORGET}"
    )
