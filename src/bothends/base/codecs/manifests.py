"""Defines manifests: lists of published events, which an outbox sends to a companion topic so that consumers can detect lost
events (ADR 56)."""

from collections.abc import Sequence
from hashlib import sha256
from typing import Annotated

import msgspec

from bothends.base.codecs.cloudevents import ATTRIBUTE_MAX, is_name
from bothends.base.codecs.requests import is_reply_topic
from bothends.base.events import TOPIC_MAX, is_topic
from bothends.core.gaps import NUMBER_MAX
from bothends.core.times import TIME_MAX

TYPE = "bothends.manifest"
IDS_MAX, BYTES_MAX = 2_000, 120_000
"""The most event ids in one manifest, and the most bytes of those ids."""
HEARTBEAT_S = 30.0
"""Seconds after which a quiet topic gets an empty manifest, so that consumers notice if the previous manifest was lost."""
SUFFIX = ".bothends-manifests"

_Time = Annotated[float, msgspec.Meta(ge=0, le=TIME_MAX)]
_NAMES = {"source": ATTRIBUTE_MAX, "topic": TOPIC_MAX, "outbox": 512, "epoch": 512}
"""The most bytes in each of these fields. Together they form one index entry, which PostgreSQL limits to 2,700 bytes."""
Page = tuple[_Time, dict[str, list[str]]]
"""When events were published, and their ids by type."""


class PublishedEventsManifest(msgspec.Struct, frozen=True, omit_defaults=True):
    """A numbered list of the events that an outbox has published to one topic, by which consumers detect lost events. Times are
    Unix seconds, by the clock of the producer's database."""

    source: str
    topic: str
    outbox: str
    """Distinguishes outboxes that have the same source."""
    epoch: str
    """Changes if the producer's database is restored or copied."""
    number: Annotated[int, msgspec.Meta(ge=1, le=NUMBER_MAX)]
    """Counts the outbox's manifests for this topic, from 1 and without gaps."""
    began: _Time
    """When the outbox published the first event that any of its manifests for this topic lists."""
    until: _Time
    """This manifest and those before list all events up to this time."""
    sent: _Time
    pages: Sequence[msgspec.Raw]
    """Each is a ``Page``."""
    last: bool = False
    """Whether this may be the last manifest: the service no longer keeps published events, or has none for this topic."""
    again: bool = False
    """Whether an operator has resent this manifest."""
    whole: _Time = 0.0
    """When keeping published events was last turned on again. No manifest lists what was published while it was off."""


_manifest, _pages = msgspec.json.Decoder(PublishedEventsManifest), msgspec.json.Decoder(list[Page])
_stored_pages = msgspec.json.Decoder(list[tuple[float, dict[str, list[str]]]])


def decode(body: bytes | None) -> tuple[PublishedEventsManifest, list[Page]]:
    """Decodes a manifest and its pages. Raises ValueError if ``body`` is not a manifest. An invalid event id does not
    invalidate the manifest; that event just stays missing."""
    if body is None or len(body) > 10 * BYTES_MAX:
        raise ValueError("it is empty or too large")
    try:
        manifest = _manifest.decode(body)
        pages = _pages.decode(msgspec.json.encode(manifest.pages))
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(str(error)) from error
    for field, most in _NAMES.items():
        if not is_name(getattr(manifest, field), most):
            raise ValueError(f"its {field} is not 1 to {most} bytes without control characters")
    return manifest, pages


def decode_pages(text: bytes) -> list[Page]:
    """Decodes the manifest pages that a consumer has stored. Negative times, which workers of 0.2.0 may have stored, become
    0."""
    return [(max(0.0, at), ids) for at, ids in _stored_pages.decode(text)]


def count_of(pages: Sequence[Page]) -> int:
    return sum(len(ids) for _, by_type in pages for ids in by_type.values())


def has_manifests(topic: str) -> bool:
    """Returns whether manifests are sent for ``topic``. Other programs' queues and reply topics get none, since their consumers
    could not verify them."""
    return is_topic(topic) and not is_reply_topic(topic) and not topic.endswith(SUFFIX)


def topic_for(topic: str) -> str:
    """Returns the name of the topic that carries the manifests of ``topic``. If it would be too long, the end of ``topic`` is
    replaced by a checksum."""
    if len(topic) + len(SUFFIX) > TOPIC_MAX:
        topic = topic[: TOPIC_MAX - len(SUFFIX) - 16] + sha256(topic.encode()).hexdigest()[:16]
    return topic + SUFFIX


def group_for(group: str) -> str:
    """Returns the consumer group in which the workers of ``group`` read manifests."""
    return group + SUFFIX
