"""Refuses a handler that has moved to another consumer, whose inbox does not know what the handler has done already."""

from __future__ import annotations

import json
from collections.abc import Collection, Sequence

from bothends.errors import ConfigError
from bothends.events import queue_of
from bothends.service import Consumer
from bothends.stores.consumers import Recorded, seen
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import Steps

__all__ = ["check_moves"]


def check_moves(
    admin: AdminSteps, consumer: Consumer, prefix: str, own: Recorded | None, recorded: Sequence[Recorded],
    services: Collection[str] | None,
) -> Steps[None]:
    """Raises ConfigError if the consumer would begin to read a topic with messages that its handlers have had in another
    consumer. ``own`` is its row.

    A command has moved if any other consumer of the application has carried it out. An event has moved if a consumer of the
    same service has handled it, and has no handler for it any more.
    """
    topics = yield from _read_from_the_past(admin, consumer, own)
    ours = {consumer.service.name, *(services or ())}
    for other in recorded if topics else ():
        if (own is not None and other.id == own.id) or not other.handled or other.service not in ours:
            continue
        shared = topics.intersection((*other.topics, *(yield from _history(admin, other))[1]))
        received = yield from seen(admin, "received", other.id)
        today = [one for one in consumer.service.consumers.values()
                 if not other.names.isdisjoint((prefix + one.name, *one.former_names(prefix)))]
        for type_, handler in consumer.handlers.items() if shared else ():
            if consumer.declared_topics is None and handler.event.topic not in shared:
                continue
            if handler.event.command:
                has_moved = type_ in received or type_ in shared  # by default a command's topic has its name
            else:
                has_moved = type_ in received and any(type_ not in one.handlers for one in today)
            if has_moved:
                raise _moved(prefix + consumer.name, type_, other.name)


def _read_from_the_past(admin: AdminSteps, consumer: Consumer, own: Recorded | None) -> Steps[set[str]]:
    """Returns the topics that are new to the consumer, unless it was told where to begin. A queue keeps no past."""
    topics = {topic for topic in consumer.topics if queue_of(topic) is None}
    if own is None:
        return topics if consumer.start == "earliest" else set()
    topics = topics.difference(own.topics) if own.topics else set()
    if not topics:
        return topics
    start, before = yield from _history(admin, own)
    return topics.intersection(before) if start == "latest" else topics  # an old position counts more than the start


def _history(admin: AdminSteps, row: Recorded) -> Steps[tuple[str, list[str]]]:
    """Returns the ``start`` of a consumer's first run, which stays, and every topic that it has read."""
    found = yield admin.sql("select start_at, topic_ids from {s}.consumers where id = :id", id=row.id)
    return next(((start, list(json.loads(ids))) for start, ids in found.rows), ("", []))


def _moved(name: str, type_: str, other: str) -> ConfigError:
    return ConfigError(
        f"consumer {name} would handle every old {type_!r} again, since only the inbox of {other} knows them; leave the "
        f"handler in {other}. To move it, let {other} finish its backlog, parked messages and dead letters, stop its workers, "
        f"and give the handler to a consumer with a new name and start=datetime(...), the time of that stop. If old messages "
        f"are meant to be handled again, give it an earlier time")
