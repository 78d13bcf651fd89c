"""Lets a consumer that an operator has forgotten continue where it stopped, if a later release declares it again."""

from collections.abc import Callable

from bothends.brokers.contract import Broker
from bothends.errors import ConfigError
from bothends.message import RecordPosition
from bothends.service import Consumer
from bothends.stores.kept_positions import KeptPosition
from bothends.telemetry import logs

_log = logs.get("worker")


def restore_position(consumer: Consumer, broker: Broker, group: str, kept: KeptPosition, note_step: Callable[[], None]) -> None:
    """Gives the consumer's new group the position that was kept. Safe to repeat, also by several workers at once.

    Raises ConfigError if the position in one of its topics is unknown, since every retained event would take effect again.
    """
    if unknown := sorted(set(kept.unknown).intersection(consumer.topics)):
        raise ConfigError(
            f"consumer {group} has run before, and was forgotten when its position in {unknown[0]!r} was no longer known, so "
            "every retained event would take effect again; declare it with start=datetime(...), the time at which it stopped, "
            'or with start="earliest" to handle those events again'
        )
    topic_ids = broker.topic_ids([topic for topic in consumer.topics if topic in kept.topics])
    # A topic with another id was deleted and created again, so all of its records are new.
    topics = [topic for topic, id in topic_ids.items() if kept.topics[topic].topic_id == id]
    for lag in broker.lag(group, topics) if topics else ():
        if lag.position >= 0 or (offset := kept.topics[lag.topic].offsets.get(lag.partition)) is None:
            continue
        if offset < lag.low:
            _log.warning(
                "events_expired_while_forgotten",
                consumer=group,
                topic=lag.topic,
                partition=lag.partition,
                effect="the consumer continues with the oldest event that the broker retains",
            )
        try:
            broker.set_position(group, RecordPosition(lag.topic, lag.partition, max(offset, lag.low)))
        except ConfigError:  # another worker may have restored all positions, and joined the group
            if any(now.position < 0 for now in broker.lag(group, topics)):
                raise
            return
        note_step()
