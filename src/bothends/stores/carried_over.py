"""Stores the state of a consumer that was migrated from the first release (``deacb9c``): how that release named its messages,
and how far the messages in its retry topics have been taken over.

The migration writes the topics that the consumer read, as a JSON array. The consumer's first start replaces that by an object.
"""

from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from bothends.message import Record
from bothends.stores import meta
from bothends.stores.consumers import StoredConsumer
from bothends.stores.dialect import SqlBuilder
from bothends.stores.rows import KEY_MAX, queue_key
from bothends.stores.steps import Steps

RETRY = ".retry"


class MigratedConsumerState(msgspec.Struct, frozen=True):
    """What a consumer that was migrated from the first release needs in addition: its old name, topics and retry topics."""

    group: str
    name: str
    """The group without its ``group_prefix``. Ids of emitted events and keys of ``ctx.once`` are derived from it."""
    topics: tuple[str, ...]
    """The topics that the consumer read under the first release, including their retry topics."""
    started: bool = False
    """Whether a worker has confirmed ``name`` and ``foreign``."""
    foreign: bool = True
    """Whether the consumer's ``format`` decodes every record, even a CloudEvent."""
    topic_ids: dict[str, str] | None = None
    """The ids that ``topics`` had when a worker first saw them. None before that."""
    elsewhere: tuple[str, ...] = ()
    """Brokers that had none of ``topics``. A topic that appears on one of them later is a new topic."""
    positions: dict[str, int] = {}
    """The next offset to take over, by ``<retry topic>:<partition>``."""
    done: bool = False
    """Whether all messages of the retry topics have been taken over."""

    def retry_topics(self) -> list[str]:
        """Returns the retry topics among ``topics``, in which the first release kept failed messages."""
        return [topic + RETRY for topic in self.topics if topic + RETRY in self.topics]

    def as_then(self, record: Record) -> Record:
        """Returns ``record`` without its topic id if it comes from a topic of the first release, and otherwise unchanged. That
        release knew no topic ids, so this makes the ids of ``ForeignJson.POSITION`` and the positions of dead letters match the
        stored ones."""
        topic = record.origin.topic
        old = topic in self.topics and not self.elsewhere if self.topic_ids is None else self.topic_ids.get(topic) == record.log
        return replace(record, log="") if old else record


NOTE = MigratedConsumerState | list[str]
"""The two forms of a migrated consumer's row in ``meta``: a list of topics before its first start, and the full state after
it."""


def carried(
    texts: SqlBuilder, consumer: StoredConsumer, *, lock: bool = False, to_show: bool = False
) -> Steps[MigratedConsumerState | None]:
    """Returns the state of a consumer that was migrated from the first release, or None for any other consumer. ``lock`` keeps
    other transactions from changing it. An unreadable row raises ConfigError; with ``to_show`` it gives None, and ``status``
    reports it."""
    lock_clause = "{lock}" if lock else ""
    query = f"select value from {{s}}.meta where name = :name {lock_clause}"
    result = yield texts.sql(query, name=meta.carried_over_row(consumer.id))
    if not result.rows:
        return None
    note: MigratedConsumerState | list[str] | None = meta.parsed(result.rows[0][0], NOTE)
    if note is None and not to_show:
        raise meta.unreadable(meta.carried_over_row(consumer.id))
    if not isinstance(note, list):
        return note
    service_at = max(0, consumer.group.rfind(f"{consumer.service}."))
    return MigratedConsumerState(consumer.group, consumer.group[service_at:], tuple(note))


def carried_to_show(texts: SqlBuilder, consumers: Sequence[StoredConsumer]) -> Steps[dict[int, MigratedConsumerState | None]]:
    """Returns the states of those of these consumers that were migrated, by id. The others cost no statement of their own."""
    by_row = {meta.carried_over_row(consumer.id): consumer for consumer in consumers}
    result = yield texts.sql("select name from {s}.meta where name {text:names}", names=texts.values(by_row))
    notes = {}
    for (name,) in result.rows:
        notes[by_row[name].id] = yield from carried(texts, by_row[name], to_show=True)
    return notes


def keep(texts: SqlBuilder, consumer: int, note: MigratedConsumerState) -> Steps[None]:
    """Stores the state of a migrated consumer. Runs in the caller's transaction, after ``carried`` has locked the row."""
    query = "update {s}.meta set value = :value where name = :name"
    yield texts.change(query, name=meta.carried_over_row(consumer), value=msgspec.json.encode(note).decode())


def id_name(note: MigratedConsumerState | None, group: str) -> str:
    """Returns the name from which a consumer of ``group`` derives ids of emitted events and keys of ``ctx.once``."""
    return note.name if note is not None and note.group == group else group


# Rows written by the first release


def latest_source(texts: SqlBuilder, consumer: int) -> Steps[str | None]:
    """Returns the source of the message that the consumer has processed last, or None if its inbox has none."""
    query = "select source from {s}.inbox where consumer = :consumer and state = 'p' order by changed_at desc limit 1"
    result = yield texts.sql(query, consumer=consumer)
    return str(result.rows[0][0]) if result.rows else None


def shorten_keys(texts: SqlBuilder, consumer: int) -> Steps[None]:
    """Rewrites the overlong ordering keys that the first release stored to today's shortened form, so that new messages with
    the same key wait behind the old ones. Runs in the caller's transaction."""
    keyed = "where consumer = :consumer and keyed"
    for table in ("blocked_keys", "parked", "dead_letters"):
        select = f"select distinct key from {{s}}.{table} {keyed} and length(key) > {KEY_MAX} limit 1000"
        while rows := (yield texts.sql(select, consumer=consumer)).rows:
            for [key] in rows:
                query = f"update {{s}}.{table} set key = :short {keyed} and key = :key"
                yield texts.change(query, consumer=consumer, key=bytes(key), short=queue_key(bytes(key)))


def with_effects(texts: SqlBuilder, consumer: int, names: Sequence[tuple[str, str]]) -> Steps[set[tuple[str, str]]]:
    """Returns those of these messages (source, id) for which the consumer has begun a call to another system."""
    query = "select source, message_id from {s}.effects where consumer = :consumer and (message_id, source) in {names}"
    result = yield texts.sql(query, consumer=consumer, **texts.names(names))
    return {(source, id) for source, id in result.rows}
