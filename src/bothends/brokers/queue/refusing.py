"""Refuses consumers that a queue cannot serve."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Protocol

from bothends.base.codecs.foreign import ForeignJson
from bothends.base.config.urls import mask
from bothends.base.events import queue_of
from bothends.brokers.contract import Broker, QueueState
from bothends.errors import ConfigError

DELIVERIES_MIN = 100
"""The lowest delivery limit for an ordered consumer: each kill of a worker counts for all messages that it had taken."""


class _ConsumerRequirements(Protocol):
    @property
    def name(self) -> str: ...
    @property
    def topics(self) -> Sequence[str]: ...
    @property
    def start(self) -> str | datetime: ...
    @property
    def format(self) -> ForeignJson | None: ...

    ordered: bool
    at_most_once: bool
    built_in: bool


def check_consumer(consumer: _ConsumerRequirements, broker: Broker) -> None:
    """Raises ConfigError if the consumer needs a feature that this broker lacks. Makes no request to the broker."""
    name, url, format = consumer.name, mask(broker.url), consumer.format
    foreign = [topic for topic in consumer.topics if queue_of(topic) is not None]
    if foreign and not broker.features.queues:
        raise ConfigError(
            f"consumer {name} reads {', '.join(foreign)}, and bothends reads no queues at {url}; give it a "
            f"topic, or use a broker with queues, such as RabbitMQ (amqp://)"
        )
    if broker.features.positions:
        if foreign and consumer.ordered:
            raise _no_order(name, foreign[0])
    elif consumer.topics and (consumer.start != "earliest" or consumer.at_most_once):
        raise ConfigError(
            f"consumer {name}: {url} has no positions, and a queue gets the events since it was made; remove "
            f"start= and at_most_once="
        )
    elif format is not None and not consumer.built_in and (format.key is not None or format.id is ForeignJson.POSITION):
        raise ConfigError(
            f"consumer {name}: {url} has no positions, and keeps order only by its own keys; give the format no "
            f"key=, and as its id= a field or ForeignJson.BODY_HASH"
        )


def check_order(group: str, state: QueueState) -> None:
    """Raises ConfigError if a later message of a key can overtake an earlier one in this queue."""
    if not state.ordered:
        raise _no_order(group, state.name)
    if has_low_limit(state):
        raise ConfigError(
            f"consumer {group}: {state.name!r} takes a message out after {state.deliveries_max} deliveries, and each kill of "
            f"a worker counts for all that it had taken; raise that limit to {DELIVERIES_MIN} or more, or remove it"
        )


def has_low_limit(state: QueueState) -> bool:
    return state.deliveries_max is not None and state.deliveries_max < DELIVERIES_MIN


def _no_order(consumer: str, queue: str) -> ConfigError:
    return ConfigError(
        f"consumer {consumer}: workers that share {queue!r} keep no order, not even of one key; if its handlers "
        f"need none, say ordered=False"
    )
