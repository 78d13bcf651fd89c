"""Defines manifests: the lists of published events that an outbox sends to a topic beside theirs (ADR 56)."""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256
from typing import Annotated

import msgspec

from bothends.codecs.requests import is_reply_topic
from bothends.events import TOPIC_MAX, is_topic

__all__ = [
    "BYTES_MAX",
    "HEARTBEAT_S",
    "IDS_MAX",
    "SUFFIX",
    "TYPE",
    "Manifest",
    "Page",
    "count_of",
    "decode",
    "decode_pages",
    "group_for",
    "has_manifests",
    "topic_for",
]

TYPE = "bothends.manifest"
IDS_MAX, BYTES_MAX = 2_000, 120_000
"""Most ids in one manifest, and their bytes."""
HEARTBEAT_S = 30.0
"""Seconds after which a quiet topic gets an empty manifest, so that the loss of the one before shows."""
SUFFIX = ".bothends-manifests"

_Time = Annotated[float, msgspec.Meta(ge=0, le=10**11)]
_Name = Annotated[str, msgspec.Meta(min_length=1, max_length=1_024, pattern=r"\A[^\x00]*\Z")]
Page = tuple[_Time, dict[str, list[str]]]
"""When events were published, and their ids by type."""


class Manifest(msgspec.Struct, frozen=True, omit_defaults=True):
    """Times are Unix seconds, by the clock of the producer's database."""

    source: _Name
    topic: _Name
    outbox: _Name
    """Tells outboxes with the same source apart."""
    epoch: _Name
    """Changes if the producer's database is restored or copied."""
    number: Annotated[int, msgspec.Meta(ge=1, le=2**62)]
    """Counts the outbox's manifests for this topic, from 1 and without gaps."""
    began: _Time
    """When the outbox published the first event that any of them lists."""
    until: _Time
    """This manifest and those before list all events up to this time."""
    sent: _Time
    pages: Sequence[msgspec.Raw]
    """Each is a ``Page``."""
    last: bool = False
    """Whether no other need follow: the service keeps no events any more, or has none of this topic."""
    again: bool = False
    """Whether an operator has sent it again."""
    whole: _Time = 0.0
    """When keeping was last turned on again. No manifest lists what was published while it was off."""


_manifest, _pages = msgspec.json.Decoder(Manifest), msgspec.json.Decoder(list[Page])


def decode(body: bytes | None) -> tuple[Manifest, list[Page]]:
    """Raises ValueError if ``body`` is no manifest."""
    if body is None or len(body) > 10 * BYTES_MAX:
        raise ValueError("it is empty or too large")
    try:
        manifest = _manifest.decode(body)
        return manifest, decode_pages(msgspec.json.encode(manifest.pages))
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(str(error)) from error


def decode_pages(text: bytes) -> list[Page]:
    return _pages.decode(text)


def count_of(pages: Sequence[Page]) -> int:
    return sum(len(ids) for _, by_type in pages for ids in by_type.values())


def has_manifests(topic: str) -> bool:
    """Returns False for other programs' queues and for replies, whose consumers could not verify them."""
    return is_topic(topic) and not is_reply_topic(topic) and not topic.endswith(SUFFIX)


def topic_for(topic: str) -> str:
    """Returns the topic of the manifests of ``topic``. A name that would be too long gets a checksum for its end."""
    if len(topic) + len(SUFFIX) > TOPIC_MAX:
        topic = topic[: TOPIC_MAX - len(SUFFIX) - 16] + sha256(topic.encode()).hexdigest()[:16]
    return topic + SUFFIX


def group_for(group: str) -> str:
    """Returns the consumer group in which the workers of ``group`` read manifests."""
    return group + SUFFIX
