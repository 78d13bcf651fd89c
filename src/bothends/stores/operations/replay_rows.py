"""Records a consumer's latest replay in ``meta``, and deletes the inbox rows of the events that it replays."""

from collections.abc import Sequence
from typing import NamedTuple

from bothends.stores import dated_rows, meta
from bothends.stores.dialect import AdminSteps, SqlBuilder
from bothends.stores.steps import Steps

EDITED_MAX = 100


class StoredReplay(NamedTuple):
    """The latest ``consumers reset --again`` of a consumer."""

    to: str
    """The value of ``--to``."""
    command: str
    """A random id of the command that has begun it last. Empty once the replay is prepared or abandoned."""
    was_paused: bool
    """Whether an operator had paused the consumer before."""


class EditedEvent(NamedTuple):
    """An event that was handled only after an operator had edited its dead letter."""

    dead_letter: int
    id: str
    type: str


def latest(texts: SqlBuilder, consumer: int) -> Steps[StoredReplay | None]:
    """Returns the consumer's latest replay, or None if it has had none."""
    name = meta.replay_row(consumer)
    result = yield texts.sql("select value from {s}.meta where name = :name", name=name)
    if not result.rows:
        return None
    if (row := dated_rows.parsed(name, result.rows[0][0], 0.0)) is None:
        raise meta.unreadable(name)
    return StoredReplay(*row.fields[:3])


def lock(admin: AdminSteps, consumer: int) -> Steps[StoredReplay | None]:
    """Like ``latest``, but makes other commands that change the replay or the pause wait until the transaction ends."""
    yield admin.change("update {s}.consumers set paused = paused where id = :id", id=consumer)
    return (yield from latest(admin, consumer))


def write(admin: AdminSteps, consumer: int, replay: StoredReplay) -> Steps[None]:
    """Runs in the caller's transaction, after ``lock``."""
    return dated_rows.write(admin, meta.replay_row(consumer), replay)


def delete_processed(admin: AdminSteps, consumer: int, names: Sequence[tuple[str, str]]) -> Steps[None]:
    """Deletes the inbox rows of those messages (source, id) that are processed. Runs in the caller's transaction."""
    # COALESCE keeps PostgreSQL from choosing the index of all processed rows.
    query = "delete from {s}.inbox where consumer = :consumer and (id, source) in {names} and coalesce(state = 'p', false)"
    yield admin.change(query, consumer=consumer, **admin.names(names))


def oldest_processed(admin: AdminSteps, consumer: int, since_s: float, most: int) -> Steps[list[tuple[str, str]]]:
    """Returns the first ``most`` messages (source, id) that the consumer has handled since the Unix time ``since_s``."""
    result = yield admin.sql(
        "select source, id from {s}.inbox where consumer = :consumer and state = 'p' and changed_at >= {time:since_s} "
        f"order by changed_at limit {most:d}",
        consumer=consumer,
        since_s=since_s,
    )
    return [(source, id) for source, id in result.rows]


def has_blocked_keys(admin: AdminSteps, consumer: int) -> Steps[bool]:
    """Returns whether a message is parked, or a dead letter holds a key."""
    query = "select 1 from {s}.blocked_keys where consumer = :consumer order by topic limit 1"
    return bool((yield admin.sql(query, consumer=consumer)).rows)


def edited_events(admin: AdminSteps, consumer: int, since_ms: int) -> Steps[list[EditedEvent]]:
    """Returns the first ``EDITED_MAX`` edited events whose record is not older than ``since_ms``, as far as their dead letters
    are still stored. Reads all dead letters of the consumer."""
    result = yield admin.sql(
        "select id, message_id, type from {s}.dead_letters where consumer = :consumer and state = 'done' "
        f"and edited_hash <> hash and timestamp_ms >= :since_ms order by id limit {EDITED_MAX}",
        consumer=consumer,
        since_ms=since_ms,
    )
    return [EditedEvent(*row) for row in result.rows]
