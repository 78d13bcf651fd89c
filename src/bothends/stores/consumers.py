"""Reads which consumers have run on a database, under which names, and what a starting worker must know of their past. Also
clears the record of a consumer's starts."""

import json
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import NamedTuple

from bothends.core.times import unix_of
from bothends.stores.dialect import SqlBuilder
from bothends.stores.meta import BEGINS, Seen, beginning, seen_row
from bothends.stores.steps import Sql, Steps
from bothends.telemetry import logs

CONSUMERS_MAX = 10_000
LOST_TOPIC = "lost a topic"
"""Verb of the audit rows about topics that were deleted and created again."""
WORKER_GONE_S = 30.0
"""Seconds without a report after which a worker counts as gone. Workers report every ten seconds."""
STALLED_S = 60.0
"""Seconds, beyond the time limit of a handler, for which live workers may finish nothing while a message waits, and for
which one run may last."""
OVERDUE_RUN = "a run has not ended a minute after its timeout_s"
"""The beginning of the text with which a worker reports such a run."""
SEEN_MAX = 200
"""How many of the most recently reported names of each kind (workers, handlers, event types) are kept for one consumer."""
_log = logs.get("store")
_RESETS_MAX = 100


class StoredConsumer(NamedTuple):
    """A consumer that has run on this database, as stored in the table ``consumers``."""

    id: int
    name: str
    """The full name under which the consumer last started."""
    group: str
    """The consumer's full name at its first start. It names the consumer group, and ids and idempotency keys are derived from
    it."""
    service: str
    former: tuple[str, ...]
    """Earlier names and aliases under which the consumer is found."""
    topics: tuple[str, ...]
    """The topics that the consumer reads. Empty for a periodic job, and for a consumer that no worker runs."""
    database: str
    """Identity of the database in which the consumer last ran. It differs from this database's if this one is a copy, or was
    moved."""
    handled: bool
    """True if the consumer has handled a message."""
    loop: bool
    """True if no worker has run the consumer: only ``inbox.add``, in the application's own loop, has written its rows."""

    @property
    def names(self) -> frozenset[str]:
        return frozenset((self.name, *self.former))

    def is_copy(self, database: str) -> bool:
        """Returns whether ``database`` is another one than the consumer ran in."""
        return self.database not in ("", database)

    def group_for(self, name: str, database: str, *, adopt: bool) -> str:
        """Returns the consumer group to use when this consumer starts as ``name`` in ``database``. In a copy of the database, a
        new name gets a group of its own, since the old group belongs to the original. ``adopt`` says that the database was
        moved: there is no original, and the group stays."""
        if self.loop:
            return name
        return name if self.is_copy(database) and name not in self.names and not adopt else self.group


def by_name(recorded: Sequence[StoredConsumer], *names: str) -> StoredConsumer | None:
    """Returns the consumer with the first of ``names`` that any consumer has, or None."""
    return next((consumer for name in names for consumer in recorded if name in consumer.names), None)


def recorded(table: Callable[[str], str]) -> Steps[list[StoredConsumer]]:
    """Returns the consumers that have run on this database, the oldest first. ``table`` gives the quoted name of one of our
    tables."""
    result = yield Sql(
        f"select id, name, group_name, service, former, topics, database, processed > 0 or "  # EXISTS may read all inboxes
        f"(select min(i.id) from {table('inbox')} i where i.consumer = c.id) is not null, topics = '[]' and start_at = '' "
        f"from {table('consumers')} c order by id limit {CONSUMERS_MAX}"
    )
    return [
        StoredConsumer(
            id, name, group, service, tuple(json.loads(former)), tuple(json.loads(topics)), database, bool(handled), bool(loop)
        )
        for id, name, group, service, former, topics, database, handled, loop in result.rows
    ]


def is_paused(texts: SqlBuilder, consumer: int) -> Steps[bool]:
    """Returns whether an operator has paused the consumer."""
    return bool((yield texts.sql("select 1 from {s}.consumers where id = :id and paused", id=consumer)).rows)


def seen(texts: SqlBuilder, kind: Seen, consumer: int) -> Steps[dict[str, float]]:
    """Returns the names of this ``kind`` (such as workers, handlers or event types) that the consumer's workers have reported,
    each with the seconds since its last report, the latest first."""
    prefix = seen_row(kind, consumer, "")
    query = f"select name, value, {{unix}} from {{s}}.meta where {BEGINS} order by value desc, name limit :most"
    result = yield texts.sql(query, **beginning(prefix), most=SEEN_MAX)
    ages_s = {}
    for name, at, now_s in result.rows:
        if (at_s := unix_of(at)) is None:
            _warn_unreadable_once(name)
        else:
            ages_s[name.removeprefix(prefix)] = max(0.0, now_s - at_s)
    return ages_s


@lru_cache(maxsize=1_000)
def _warn_unreadable_once(row: str) -> None:
    _log.warning("row_unreadable", table="meta", row=row, effect="the row is treated as missing until a worker writes it again")


def functions_of(texts: SqlBuilder, consumer: int) -> Steps[dict[str, dict[str, float]]]:
    """Returns, by event type, the names of the handler functions that the consumer has had, each with the seconds since a
    worker last started with it."""
    functions: dict[str, dict[str, float]] = {}
    for name, age_s in (yield from seen(texts, "handler", consumer)).items():
        type_, _, function = name.rpartition(" ")
        functions.setdefault(type_, {})[function] = age_s
    return functions


def applications(texts: SqlBuilder, consumer: int) -> Steps[list[str]]:
    """Returns the applications that have a live worker of this consumer."""
    ages_s = yield from seen(texts, "application", consumer)
    return sorted(name for name, age_s in ages_s.items() if age_s <= WORKER_GONE_S)


def one_of_each_name(applications: Sequence[str]) -> list[str]:
    """Removes application names that differ from another only by their `` #checksum`` suffix. For a task queue, the checksum is
    of bothends's own code."""
    return list({application.rpartition(" #")[0]: application for application in applications}.values())


def band_readers_are_gone(texts: SqlBuilder, consumer: int) -> Steps[bool]:
    """Returns whether the consumer has live workers, and none of them reads the topics of priority bands."""
    live = {name for name, age_s in (yield from seen(texts, "worker", consumer)).items() if age_s <= WORKER_GONE_S}
    return bool(live) and live.isdisjoint((yield from seen(texts, "bands", consumer)))


def topics_of(texts: SqlBuilder, service: str, name: str) -> Steps[set[str]]:
    """Returns the topics with which this consumer was last started, under any group prefix. Empty if it never was."""
    query = "select topics from {s}.consumers where service = :service and substr(name, length(name) - :more) = :name"
    result = yield texts.sql(query, service=service, more=len(name) - 1, name=name)
    return {topic for (topics,) in result.rows for topic in json.loads(topics)}


class ConsumerStartAndTopics(NamedTuple):
    start: str
    """The ``start`` with which the consumer began, which never changes."""
    topics: list[str]
    """Every topic that it has read."""


def reading_history(texts: SqlBuilder, consumer: int) -> Steps[ConsumerStartAndTopics]:
    """Returns a consumer's original start position and every topic that it has read. Both are empty if the consumer has no
    row."""
    result = yield texts.sql("select start_at, topic_ids from {s}.consumers where id = :id", id=consumer)
    histories = (ConsumerStartAndTopics(start, list(json.loads(ids))) for start, ids in result.rows)
    return next(histories, ConsumerStartAndTopics("", []))


def reset_ages_s(texts: SqlBuilder, name: str, topic: str) -> Steps[list[float]]:
    """Returns the seconds since each of the latest times at which an operator set the consumer's position in the topic."""
    resets = yield texts.sql(
        "select {age:at}, detail from {s}.audit where verb = 'consumers reset' and target = :name order by id desc limit :most",
        name=name,
        most=_RESETS_MAX,
    )
    # Matches text instead of parsing, because a long detail's JSON is truncated.
    return [float(age_s) for age_s, detail in resets.rows if f'"topic": "{topic}"' in detail]


def has_inbox_rows(texts: SqlBuilder, consumer: int) -> Steps[bool]:
    return bool((yield texts.sql("select 1 from {s}.inbox where consumer = :id limit 1", id=consumer)).rows)


def clear_starts(texts: SqlBuilder, consumer: int) -> Steps[None]:
    """Deletes the rows in ``meta`` that record the starts of the consumer's workers. Skips rows that are locked."""
    query = f"delete from {{s}}.meta where {BEGINS} and name in (select name from {{s}}.meta where {BEGINS} {{skip}})"
    yield texts.change(query, **beginning(seen_row("start", consumer, "")))
