"""Lists the table ``consumers``, changes it for operators, and counts what belongs to a consumer."""

from __future__ import annotations

from typing import NamedTuple

from bothends.stores.consumers import CONSUMERS_MAX
from bothends.stores.dialect import COUNT, AdminSteps
from bothends.stores.meta import DATABASE_ID
from bothends.stores.operations.queries import counted
from bothends.stores.sagas.operations import count_open
from bothends.stores.steps import Steps


class ListedConsumer(NamedTuple):
    """One consumer, as shown in the operators' list of consumers."""

    consumer: str
    group: str
    service: str
    owner: str
    topics: str
    """The topics that the consumer reads, as a JSON array."""
    start: str
    started_at: str
    paused: bool
    processed: int


def every(admin: AdminSteps) -> Steps[list[ListedConsumer]]:
    """Returns the consumers that have run on this database, by name."""
    result = yield admin.sql(
        "select name, group_name, service, owner, topics, start_at, {at:started_at}, paused, processed from {s}.consumers "
        f"order by name limit {CONSUMERS_MAX}"
    )
    return [consumer._replace(paused=bool(consumer.paused)) for consumer in map(ListedConsumer._make, result.rows)]


def set_paused(admin: AdminSteps, consumer: int, paused: bool) -> Steps[bool]:
    """Pauses or resumes a consumer. Returns False if it was in that state already. Runs in the caller's transaction."""
    done = yield admin.sql(
        "update {s}.consumers set paused = :paused where id = :id and paused <> :paused", id=consumer, paused=paused
    )
    return done.count == 1


def change_identity(admin: AdminSteps, identity: str) -> Steps[None]:
    """Gives the database a new identity, which marks it as a copy: all its consumers then count as having last run in another
    database. Runs in the caller's transaction."""
    yield from admin.upsert(
        f"insert into {{s}}.meta (name, value) values ('{DATABASE_ID}', :id)",
        unique="name",
        update="value = excluded.value",
        returning=COUNT,
        id=identity,
    )
    # A consumer that was migrated from the first release, and has not run since, has no database recorded yet.
    yield admin.sql("update {s}.consumers set database = 'original' where database = '' and topics <> '[]'")


def count_rows_by_kind(admin: AdminSteps, consumer: int) -> Steps[dict[str, int]]:
    """Counts a consumer's rows by kind, up to ``COUNT_MAX``: ``inbox``, ``effects``, ``parked``, and ``dead`` for open dead
    letters. ``missing`` and ``sagas`` are included only if events are missing, or saga instances are open."""
    counts = {}
    for kind, rows in (
        ("inbox", "inbox where"),
        ("effects", "effects where"),
        ("parked", "parked where"),
        ("dead", "dead_letters where state = 'open' and"),
    ):
        counts[kind] = yield from counted(admin, f"{{s}}.{rows} consumer = :consumer", consumer=consumer)
    if instances := (yield from count_open(admin, consumer)):
        counts["sagas"] = instances
    lost = yield admin.sql(
        "select cast(sum(count) as {type:bigint}) from {s}.manifests where consumer = :consumer and missing = true",
        consumer=consumer,
    )
    return counts | ({"missing": lost.rows[0][0]} if lost.rows[0][0] else {})


def mark_forgotten(admin: AdminSteps, consumer: int) -> Steps[None]:
    """Marks a consumer as removed, by clearing its names and its service. The purge then deletes its rows. Runs in the caller's
    transaction."""
    yield admin.sql(
        "update {s}.consumers set service = '', name = :mark, group_name = :mark, former = '[]' where id = :id",
        id=consumer,
        mark=f"forgotten:{consumer}",
    )
