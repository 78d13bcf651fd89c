"""Determines whether a consumer's inbox can show which events have arrived, and where the consumer finds their manifests (ADR
56)."""

from bothends.base.codecs import manifests
from bothends.service import Consumer


def cannot_verify(consumer: Consumer) -> str | None:
    """Returns why the consumer's inbox cannot be used to detect lost events, or None if it can."""
    if not consumer.inbox or consumer.at_most_once:
        return f"it has {'at_most_once=True' if consumer.at_most_once else 'inbox=False'}"
    if consumer.format is not None:
        return "it has format=, so its ids may differ from the producer's"
    if not any(map(manifests.has_manifests, consumer.topics)):
        return "it reads the queues of other programs" if consumer.topics else "it reads no topic"
    return None


def manifest_topics(consumer: Consumer) -> list[str]:
    """Returns the topics in which the consumer looks for manifests."""
    topics = () if cannot_verify(consumer) else consumer.topics
    return [manifests.topic_for(topic) for topic in topics if manifests.has_manifests(topic)]
