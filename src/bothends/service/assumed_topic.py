"""Tells that a consumer reads its service's default topic only because an event names no topic. That is wrong if another
service sends the event, and nothing else would show it."""

from typing import NamedTuple

from bothends.base.events import default_topic_of
from bothends.service import Consumer
from bothends.telemetry import logs

_log = logs.get("worker")


class AssumedTopic(NamedTuple):
    """The topic that a consumer assumes, the event types for which it does, and how to name a topic instead."""

    topic: str
    types: str
    advice: str


def find_assumed_topic(consumer: Consumer) -> AssumedTopic | None:
    if consumer.declared_topics is not None:
        return None
    events = [handler.event for handler in consumer.handlers.values()] if consumer.saga is None else consumer.saga.events
    if not (types := [event.type for event in events if event.topic is None]):
        return None
    topic = default_topic_of(consumer.service.name)
    advice = f"name the sender's topic with @event(topic=...), which is {topic!r} if this service sends the event"
    if consumer.saga is not None:
        advice += "; name a reply to a step in saga.step(TheCommand, done=..., refused=...)"
    return AssumedTopic(topic, ", ".join(types), advice)


def warn_of_assumed_topic(consumer: Consumer) -> None:
    if (assumed := find_assumed_topic(consumer)) is not None:
        _log.warning(
            "topic_assumed",
            consumer=consumer.name,
            topic=assumed.topic,
            types=assumed.types,
            effect="these events name no topic, so they do not arrive if another service sends them",
            do=assumed.advice,
        )
