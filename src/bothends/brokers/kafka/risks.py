"""Derives a Kafka topic's retention and risks from its settings. Kafka-compatible servers may lack any of these settings."""

from collections.abc import Iterator, Mapping

from bothends.brokers.log.log import size_risk
from bothends.core.retention import TopicRetention
from bothends.core.risks import ConfigurationRisk

_WINDOW = ("retention.ms", "segment.ms", "cleanup.policy")
_EVENT_BYTES = 910_000
"""The largest event that ``add`` allows, with its envelope."""


def window_of(topic: str, settings: Mapping[str, str]) -> TopicRetention:
    """Returns how long a topic with these settings can still deliver a record. There is no limit if a setting is missing. A
    limit by size can only shorten the time."""
    keep_ms, segment_ms, policy = map(settings.get, _WINDOW)
    if not (keep_ms and segment_ms and policy) or int(keep_ms) < 0 or int(segment_ms) < 0 or "compact" in policy:
        return TopicRetention(topic, None)
    return TopicRetention(topic, int(keep_ms) / 1000, int(segment_ms) / 1000)


def topic_risks(settings: Mapping[str, str], replicas: int) -> Iterator[ConfigurationRisk]:
    """Yields the risks of a topic whose partitions have at least ``replicas`` replicas each."""
    if replicas == 1:
        yield ConfigurationRisk(
            "warning",
            "replicas",
            "it has one replica, so a power failure or a lost disk loses confirmed events",
            "give it three replicas and min.insync.replicas=2",
        )
    elif settings.get("min.insync.replicas") == "1":  # Redpanda has none: it always waits for a majority
        yield ConfigurationRisk(
            "warning",
            "min-insync-replicas",
            "min.insync.replicas is 1, so a confirmed event may be on one broker only",
            "set min.insync.replicas=2, with three replicas",
        )
    if settings.get("unclean.leader.election.enable") == "true":
        yield ConfigurationRisk(
            "error",
            "unclean-election",
            "a replica that lacks confirmed events can become the leader",
            "set unclean.leader.election.enable=false",
        )
    if "compact" in settings.get("cleanup.policy", ""):
        yield ConfigurationRisk(
            "warning",
            "compaction",
            "it is compacted, so a consumer that lags gets only the last event of each key",
            "set cleanup.policy=delete, unless each event carries the whole state",
        )
    if settings.get("message.timestamp.type") == "CreateTime" and window_of("", settings).keep_s is not None:
        yield ConfigurationRisk(
            "warning",
            "producer-clock",
            "records expire by their producer's timestamps, so they can be deleted before they are read if the producer's "
            "clock is behind",
            "set message.timestamp.type=LogAppendTime",
        )
    if (size := int(settings.get("max.message.bytes", _EVENT_BYTES))) < _EVENT_BYTES:
        yield size_risk(size, "set max.message.bytes to 1000000 or more, unless all events of this topic are smaller")
    if int(settings.get("retention.bytes", -1)) >= 0:
        yield ConfigurationRisk(
            "warning",
            "retention-bytes",
            f"retention.bytes is {settings['retention.bytes']}, so a large backlog is deleted before the retention time ends",
            "set retention.bytes=-1, or work out the size that an outage needs with `bothends plan`",
        )
