"""Stores where a forgotten consumer stopped, so that it continues there if a later release declares it again.

The position is one row in ``meta``. The consumer's group is deleted at the broker, so nothing waits for the consumer.
"""

from collections.abc import Collection
from typing import NamedTuple

from bothends.stores import coverage, dated_rows, meta
from bothends.stores.consumers import CONSUMERS_MAX
from bothends.stores.dialect import AdminSteps, SqlBuilder
from bothends.stores.erasure.erased_rows import add_discarded
from bothends.stores.steps import Steps


class KeptOffsets(NamedTuple):
    """A forgotten consumer's position in one topic."""

    topic_id: str
    offsets: dict[int, int]
    """The next offset to read, by partition."""


class KeptPosition(NamedTuple):
    """What remains of a consumer that an operator has forgotten."""

    names: list[str]
    """The consumer's last full name, followed by its former ones."""
    topics: dict[str, KeptOffsets]
    unknown: list[str]
    """The topics that the consumer has read, but in which its position could not be determined."""
    settled: list[tuple[str, str]]
    """The messages (source, id) beyond the position that were in the inbox, and so must not run again."""
    age_s: float = 0.0


def save(texts: SqlBuilder, kept: KeptPosition) -> Steps[None]:
    """Stores the position, replacing an earlier one of the same consumer. Runs in the caller's transaction."""
    yield from dated_rows.write(texts, meta.POSITION + kept.names[0], kept[:4])


def find(texts: SqlBuilder, names: Collection[str]) -> Steps[KeptPosition | None]:
    """Returns the latest position that is kept under any of these names, or None."""
    for row in (yield from dated_rows.read(texts, meta.POSITION, CONSUMERS_MAX)):
        own_names, topics, unknown, settled = row.fields[:4]
        if any(name in names for name in own_names):
            positions = {
                topic: KeptOffsets(topic_id, {int(partition): offset for partition, offset in offsets.items()})
                for topic, (topic_id, offsets) in topics.items()
            }
            return KeptPosition(own_names, positions, unknown, [(source, id) for source, id in settled], row.age_s)
    return None


def hand_over(texts: AdminSteps, kept: KeptPosition, consumer: int) -> Steps[None]:
    """Gives the new ``consumer`` the inbox rows of the settled messages, and records that its inbox says nothing about other
    events from before the old one was forgotten. Runs in the caller's transaction. Safe to repeat."""
    # PostgreSQL lets only a handler's transaction insert a row as processed, so these get that state afterwards.
    if kept.settled and (ids := (yield from add_discarded(texts, consumer, kept.settled))):
        query = "update {s}.inbox set state = 'p' where consumer = :consumer and id {text:ids} and state = 'x'"
        yield texts.change(query, consumer=consumer, ids=texts.values(ids))
    for topic in sorted(kept.topics):
        yield from coverage.note_start(texts, consumer, topic, skipped=True, ahead_s=-kept.age_s)


def delete(texts: SqlBuilder, kept: KeptPosition) -> Steps[None]:
    """Removes a position whose consumer has returned. Runs in the caller's transaction."""
    yield texts.change("delete from {s}.meta where name = :name", name=meta.POSITION + kept.names[0])
