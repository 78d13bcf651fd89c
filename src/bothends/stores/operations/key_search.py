"""Finds all rows that may belong to one key, for ``bothends erase``. Alone, and only reads.

No index has the key, so tables are read along their primary keys, a bounded part with each statement. The conditions select
too much, and the caller decides.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple

import msgspec

from bothends.codecs import erased
from bothends.core.display import shown
from bothends.core.key_digests import key_digest
from bothends.core.start_markers import Call
from bothends.errors import ConfigError
from bothends.message import Record
from bothends.stores import Store, meta
from bothends.stores.common.held import FIELDS
from bothends.stores.common.parked_messages import Name
from bothends.stores.dialect import AdminSteps
from bothends.stores.operations.key_rows import record_from
from bothends.stores.operations.scheduled_rows import NOT_WITHDRAWN
from bothends.stores.rows import queue_key
from bothends.stores.steps import Steps

__all__ = [
    "AT_REST",
    "DUE_SOON_S",
    "DigestTable",
    "EventRow",
    "EventTable",
    "Mention",
    "Part",
    "ReceivedRow",
    "ReceivedTable",
    "Ref",
    "Wanted",
    "digest_rows",
    "event_rows",
    "kept_rows",
    "lane_owners",
    "mentions",
    "received_rows",
    "saga_instances",
    "task_calls",
    "waiting_for_debezium",
]

Ref = tuple[Any, ...]
"""The primary key of a row."""
EventTable = Literal["timers", "outbox", "delayed", "held"]
ReceivedTable = Literal["parked", "dead_letters"]
DigestTable = Literal["effects", "inbox", "requests"]

DUE_SOON_S = 10.0
"""Seconds before its time from which a relay may read a delayed event before its deletion is committed."""
AT_REST: dict[EventTable, str] = {
    "timers": "true",
    "outbox": "false",
    "delayed": "e.deliver_at > {in:soon_s}",
    "held": """e.owner_request is null and (e.state = 'dead' or e.state = 'behind' and exists (
        select 1 from {s}.held b where b.lane = e.lane and b.topic = e.topic and b.key = e.key and not b.passed
        and b.seq < e.seq and b.state = 'dead' and b.owner_request is null))""",
}
"""The condition under which not even a running relay has the row ``e`` in its memory."""
_STATE: dict[EventTable, str] = {
    "timers": "'scheduled'",
    "outbox": "case when e.deliver_at > {now} then 'scheduled' else 'unpublished' end",
    "delayed": f"case when {NOT_WITHDRAWN} then 'scheduled' else '' end",
    "held": "case when e.state = 'dead' then 'dead' else 'unpublished' end",
}
_KEYS = {
    "timers": ("source", "name"),
    "outbox": ("seq",),
    "delayed": ("seq",),
    "held": ("seq",),
    "kept": ("id",),
    "parked": ("consumer", "topic", "key", "keyed", "position"),
    "dead_letters": ("id",),
    "effects": ("consumer", "message_id", "source", "name"),
    "inbox": ("id", "source"),  # of one consumer
    "requests": ("id", "source"),
    "sagas": ("consumer", "key"),
}
ROWS_READ, ROWS_RETURNED = 5_000, 100
PAGES_READ, PAGES_RETURNED = 50, 4
_MENTIONS_MAX = 10_000
_RECORD = "topic, record_log, record_partition, record_offset, record_key, body, headers, timestamp_ms"
_KEY = "cast(:key as {type:blob})"
_ID = "cast(:id as {type:text})"


class Wanted(NamedTuple):
    """Selects rows with ``key``, and rows without a key that have this ``id``, or ``marker`` in their headers."""

    key: bytes | None
    id: str | None
    marker: bytes


@dataclass(frozen=True, slots=True)
class EventRow:
    """An event in a table of the producer."""

    ref: Ref
    row: tuple[Any, ...]
    """As ``RowSteps.fetch`` returns it."""
    state: str = ""
    at_rest: bool = True
    kept_s: float = 0.0
    """When it was kept, in Unix seconds."""


@dataclass(frozen=True, slots=True)
class ReceivedRow:
    """A parked message or a dead letter."""

    ref: Ref
    consumer: int
    source: str
    id: str
    state: str
    reason: str
    ordering_key: bytes | None
    """As ``queue_key`` shortens it. A consumer's format may give a message another key than its record has."""
    record: Record


@dataclass(frozen=True, slots=True)
class Part:
    """What one part of a table has. ``after`` is where the next part begins; None at the end."""

    after: Ref | None
    events: Sequence[EventRow] = ()
    received: Sequence[ReceivedRow] = ()
    names: Sequence[Name] = ()
    refs: Sequence[Ref] = ()


class Mention(NamedTuple):
    """A row that has the key, and is no message."""

    table: Literal["runs", "sessions", "resent_keys", "audit", "sagas"]
    ref: Ref
    """If only some steps of a saga's instance have the key, their names follow its primary key."""


def _read_part(
    admin: AdminSteps, table: str, columns: str, condition: str, after: Ref | None, within: str = "true", **params: Any
) -> Steps[tuple[list[tuple[Ref, tuple[Any, ...]]], Ref | None]]:
    """Returns the primary key and the columns of the matching rows in the part behind ``after``, and the end of that part."""
    names = _KEYS[table]
    keys = ", ".join(f"e.{name}" for name in names)
    read, returned = (PAGES_READ, PAGES_RETURNED) if table == "kept" else (ROWS_READ, ROWS_RETURNED)

    def bound(sign: str, name: str, ref: Ref | None) -> str:
        if ref is None:
            return "true"
        params.update({f"{name}_{n}": value for n, value in enumerate(ref)})
        return f"({keys}) {sign} ({', '.join(f':{name}_{n}' for n in range(len(ref)))})"

    rows = f"from {{s}}.{table} e where {within} and {bound('>', 'after', after)}"
    edge = yield admin.sql(f"select {keys} {rows} order by {keys} limit 1 offset {read - 1}", **params)
    end = tuple(edge.rows[0]) if edge.rows else None
    rows += f" and {bound('<=', 'end', end)}"
    found = yield admin.sql(f"select {keys}, {columns} {rows} and ({condition}) order by {keys} limit {returned}", **params)
    matches = [(tuple(row[: len(names)]), tuple(row[len(names) :])) for row in found.rows]
    return matches, matches[-1][0] if len(matches) == returned else end


def event_rows(store: Store, table: EventTable, wanted: Wanted, after: Ref | None) -> Steps[Part]:
    """A row that relays have passed has no ``state``, nor has a delayed event that was cancelled."""
    admin = store.admin
    matches, end = yield from _read_part(
        admin,
        table,
        f"{_STATE[table]}, {AT_REST[table]}, {FIELDS}",
        f"e.key = {_KEY} or e.key is null and (e.id = {_ID} or {admin.contains('e.headers', 'marker')})",
        after,
        **wanted._asdict(),
        soon_s=DUE_SOON_S,
    )
    seqs = [ref[0] for ref, _ in matches if table == "outbox"]
    passed = (yield from store.erasure.passed_by_relays(seqs)) if seqs else set()
    return Part(
        end,
        events=[
            EventRow(ref, _as_fetched(*fields), "" if ref[0] in passed else state, bool(at_rest))
            for ref, (state, at_rest, *fields) in matches
        ],
    )


def _as_fetched(id: str, *fields: Any) -> tuple[Any, ...]:
    *before, time, version, attributes, headers = fields
    return 0, 0, 0, id.encode(), *before, time.encode(), version, attributes, headers


def kept_rows(admin: AdminSteps, wanted: Wanted, after: Ref | None) -> Steps[Part]:
    """Returns all events of each page that has ``wanted.marker`` anywhere."""
    matches, end = yield from _read_part(
        admin, "kept", "at, events", admin.contains("e.events", "marker"), after, marker=wanted.marker
    )
    return Part(
        end,
        events=[EventRow(ref, tuple(row), kept_s=at) for ref, (at, page) in matches for row in msgspec.msgpack.decode(page)],
    )


def received_rows(admin: AdminSteps, table: ReceivedTable, wanted: Wanted, after: Ref | None) -> Steps[Part]:
    """Leaves out dead letters that are erased already."""
    id, state, unerased = ("id", "'parked'", "true") if table == "parked" else ("message_id", "state", "error <> :erased")
    matches, end = yield from _read_part(
        admin,
        table,
        f"consumer, source, {id}, {state}, reason, case when keyed then key end, {_RECORD}",
        f"(record_key = {_KEY} or keyed and key = cast(:short as {{type:blob}}) or record_key is null "
        f"and ({id} = {_ID} or {admin.contains('headers', 'marker')})) and {unerased}",
        after,
        **wanted._asdict(),
        short=None if wanted.key is None else queue_key(wanted.key),
        erased=erased.ERROR,
    )
    return Part(
        end,
        received=[
            ReceivedRow(ref, consumer, source, message_id, its_state, reason, key, record_from(*record))
            for ref, (consumer, source, message_id, its_state, reason, key, *record) in matches
        ],
    )


def digest_rows(admin: AdminSteps, table: DigestTable, consumer: int | None, digest: bytes, after: Ref | None) -> Steps[Part]:
    """Returns the messages of the rows that have this digest of a key. The inbox is read for one ``consumer``."""
    matches, end = yield from _read_part(
        admin,
        table,
        "e.source, e.message_id" if table == "effects" else "e.source, e.id",
        admin.contains("e.key_digest", "digest"),
        after,
        "true" if consumer is None else "e.consumer = :consumer",
        consumer=consumer,
        digest=digest,
    )
    return Part(end, names=[(source, id) for _, (source, id) in matches])


def saga_instances(admin: AdminSteps, key: bytes, id: str, after: Ref | None) -> Steps[Part]:
    """Returns the instances that seem to have stored a message of this key, and the one with this id."""
    marker = msgspec.msgpack.encode("key") + msgspec.msgpack.encode(key.decode(errors="replace"))
    condition = f"e.id = {_ID} or {admin.contains('e.record', 'marker')}"
    matches, end = yield from _read_part(admin, "sagas", "e.id", condition, after, marker=marker, id=id)
    return Part(end, refs=[ref for ref, _ in matches])


def task_calls(admin: AdminSteps, id: str) -> Steps[list[tuple[str, str]]]:
    """Returns source and topic of the calls with this id that are not erased."""
    found = yield admin.sql("select source, topic, call from {s}.tasks where id = :id limit 100", id=id)
    return [(source, topic) for source, topic, call in found.rows if not json.loads(call).get("erased")]


def waiting_for_debezium(admin: AdminSteps, key: bytes) -> Steps[list[tuple[str, str, str]]]:
    """Returns topic, source and id of events that Debezium has not confirmed, and that have this key, or no key and this id.
    An outbox without its mark has none. Raises ConfigError if this role cannot read them."""
    if not admin.dialect.has_log or not (yield admin.sql("select 1 from {s}.meta where name = :row", row=meta.DEBEZIUM)).rows:
        return []
    table = admin.table("debezium_outbox")
    rights = yield admin.sql("select has_table_privilege(:table, 'select'), quote_ident(current_user)", table=table)
    [(may_read, role)] = rights.rows
    if not may_read:
        raise ConfigError(
            f"this role cannot see what waits for Debezium; let the tables' owner run: grant select on {table} to {role}"
        )
    found = yield admin.sql(
        f"select topic, source, id from {{s}}.debezium_outbox where coalesce(key, id) = :key limit {ROWS_READ}", key=key
    )
    return [(topic, bytes(source or b"").decode(), bytes(id or b"").decode()) for topic, source, id in found.rows]


def lane_owners(admin: AdminSteps) -> Steps[list[tuple[int, int, str, bool]]]:
    """Returns each lane that has a relay, with its registration, its process, and whether its lease lasts."""
    found = yield admin.sql(
        "select l.lane, r.id, r.process, r.lease_until > {now} from {s}.relay_lanes l join {s}.relays r on r.id = l.relay"
    )
    return [(lane, relay, process, bool(lasts)) for lane, relay, process, lasts in found.rows]


def mentions(admin: AdminSteps, key: bytes, topic: str | None) -> Steps[list[Mention]]:
    """Returns the rows of the small tables that name the key."""
    found: list[Mention] = []
    short = queue_key(key)
    runs = yield admin.sql(f"select id, call from {{s}}.runs where call <> '' order by id desc limit {_MENTIONS_MAX}")
    found += [Mention("runs", (id, call)) for id, call in runs.rows if _key_of(call) == short]
    if admin.dialect.has_server:
        sessions = yield admin.sql(f"select name, call from {{s}}.sessions where call <> '' limit {_MENTIONS_MAX}")
        found += [Mention("sessions", (name, call)) for name, call in sessions.rows if _key_of(call) == short]
    probed = yield admin.sql("select distinct topic from {s}.resent_keys where key = :key", key=short)
    found += [Mention("resent_keys", (one, short)) for (one,) in probed.rows if topic in (None, one)]
    steered = yield admin.sql(
        f"select id from {{s}}.audit where substr(verb, 1, 10) = 'scheduled ' and {admin.contains('detail', 'digest')} "
        f"limit {_MENTIONS_MAX}",
        digest=key_digest(key, topic).hex(),
    )
    found += [Mention("audit", (id, "scheduled")) for (id,) in steered.rows]
    audited = yield admin.sql(
        "select id, detail from {s}.audit where (verb in ('keys retry', 'keys skip', 'keys replace', 'keys advance') "
        "and substr(target, 1, length(cast(:target as {type:text}))) = :target) or (verb = 'consumers drop' "
        f"and substr(target, 1, length(cast(:value as {{type:text}}))) = :value) limit {_MENTIONS_MAX}",
        value=f"value {shown(key)} of ",
        target=f"key {shown(key)} of "[:1_000],
    )
    return found + [
        Mention("audit", (id, "keys")) for id, detail in audited.rows if topic in (None, json.loads(detail).get("topic", topic))
    ]


def _key_of(text: str) -> bytes | None:
    call = Call.decoded(text)
    return None if call is None else call.key
