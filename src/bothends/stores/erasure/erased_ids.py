"""Remembers the ids of erased events whose records are still at the broker, so that no consumer handles them again (ADR 83).

The ids are stored in pages, as rows of ``meta``. Workers never consult them while they handle messages: a consumer gets them as
discarded inbox rows whenever it is about to read old records.
"""

import json
from collections.abc import Collection, Mapping, Sequence
from hashlib import sha256
from typing import NamedTuple

from bothends.stores import meta
from bothends.stores.common.parked_messages import Name
from bothends.stores.dialect import AdminSteps
from bothends.stores.erasure.erased_rows import add_discarded
from bothends.stores.steps import Steps


class ErasedIdPage(NamedTuple):
    """The sources and ids of some erased events of one topic."""

    topic_id: str
    last_offsets: Sequence[tuple[int, int]]
    """Each partition that has records of these events, with the offset of the last one."""
    names: Sequence[Name]


def remember(admin: AdminSteps, topic: str, page: ErasedIdPage, consumers: Collection[int]) -> Steps[None]:
    """Stores a page, and makes these ``consumers`` skip its events. Runs in the caller's transaction. Safe to repeat."""
    value = json.dumps(page)
    name = f"{meta.ERASED}{topic}:{sha256(value.encode()).hexdigest()[:32]}"
    yield from admin.insert_new("insert into {s}.meta (name, value) values (:name, :value)", name=name, value=value)
    for consumer in consumers:
        yield from add_discarded(admin, consumer, page.names)


def names_in(admin: AdminSteps, topics: Collection[str]) -> Steps[set[Name]]:
    """Returns the source and id of each remembered event of these topics."""
    return {name for page in (yield from _pages(admin, topics)).values() for name in page.names}


def discard_for(admin: AdminSteps, consumer: int, topics: Collection[str]) -> Steps[None]:
    """Gives the consumer a discarded inbox row for each remembered event of these topics. A processed row is changed too, since
    a purge or a replay would delete it. Runs in the caller's transaction. Safe to repeat."""
    for page in (yield from _pages(admin, topics)).values():
        yield from add_discarded(admin, consumer, page.names)
        yield admin.change(
            "update {s}.inbox set state = 'x' where consumer = :consumer and (id, source) in {names} and state = 'p'",
            consumer=consumer,
            **admin.names(page.names),
        )


def forget_expired(admin: AdminSteps, topic: str, topic_id: str, first_offsets: Mapping[int, int]) -> Steps[None]:
    """Deletes the pages whose records all lie before the first offsets of their partitions. Offsets decide, and not the time,
    since a retention can be raised and a quiet topic outlasts it. Runs in the caller's transaction."""
    for name, page in (yield from _pages(admin, [topic])).items():
        if page.topic_id == topic_id and all(last < first_offsets.get(number, 0) for number, last in page.last_offsets):
            yield admin.change("delete from {s}.meta where name = :name", name=name)


def _pages(admin: AdminSteps, topics: Collection[str]) -> Steps[dict[str, ErasedIdPage]]:
    """Returns the pages of these topics by the names of their rows. Raises ConfigError for one that cannot be read."""
    listed = yield admin.sql(f"select name from {{s}}.meta where {meta.BEGINS}", **meta.beginning(meta.ERASED))
    pages = {}
    for name in sorted(name for (name,) in listed.rows if name.removeprefix(meta.ERASED).rpartition(":")[0] in topics):
        for (value,) in (yield admin.sql("select value from {s}.meta where name = :name", name=name)).rows:
            if (page := meta.parsed(value, ErasedIdPage)) is None:
                raise meta.unreadable(name)
            pages[name] = page
    return pages
