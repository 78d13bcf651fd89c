"""Stores how long the messages that a consumer's workers fetch have waited in a queue. Most queue brokers report that age only
to their own monitoring service."""

from typing import NamedTuple

from bothends.stores import dated_rows, meta
from bothends.stores.consumers import WORKER_GONE_S
from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Steps

OLD_S = 10.0
"""A message that has waited longer than this many seconds shows a backlog. Workers store only such ages, so that a consumer
that keeps up writes nothing."""


class MessageAge(NamedTuple):
    """How long a message has waited in a topic."""

    topic: str
    age_s: float
    deadline_s: float | None
    """The age at which the message's deadline passes, if it has one."""


def write(texts: SqlBuilder, consumer: int, age: MessageAge) -> Steps[None]:
    yield from dated_rows.write(texts, meta.fetched_row(consumer), age)


def read(texts: SqlBuilder, consumer: int) -> Steps[MessageAge | None]:
    """Returns the age that a worker has stored last, or None if no worker renews it."""
    rows = yield from dated_rows.read(texts, meta.fetched_row(consumer), 1)
    return next((MessageAge(*row.fields[:3]) for row in rows if row.age_s <= WORKER_GONE_S), None)


def clear(texts: SqlBuilder, consumer: int) -> Steps[None]:
    yield texts.change("delete from {s}.meta where name = :name", name=meta.fetched_row(consumer))
