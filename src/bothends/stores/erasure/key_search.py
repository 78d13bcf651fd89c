"""Finds all rows that may belong to some message keys, for ``bothends erase``. Only reads, outside a transaction.

No index has the key, so tables are scanned in primary key order, a bounded part with each statement. That statement returns
only a few short columns. They are compared with the keys in Python, so its cost does not depend on the number of keys. The rows
that may match are then read by their primary keys. They include false matches, which the caller filters out.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple

import msgspec

from bothends.base.codecs import erased
from bothends.base.codecs.cloudevents import unpack_attributes
from bothends.core.message_names import CELERY_CALL_HEADER, CELERY_TASK_TYPE, TASK_TYPE
from bothends.core.start_markers import StartMarkerCallInfo
from bothends.errors import ConfigError
from bothends.message import Record
from bothends.stores import Store, meta
from bothends.stores.common.held import FIELDS
from bothends.stores.dialect import AdminSteps
from bothends.stores.operations.key_rows import record_from
from bothends.stores.rows import unpack_headers
from bothends.stores.sagas.instance_rows import COLUMNS, SagaRow, row_of
from bothends.stores.steps import Steps
from bothends.stores.timers.scheduled_rows import NOT_WITHDRAWN

Ref = tuple[Any, ...]
"""The primary key of a row."""
EventTable = Literal["timers", "outbox", "delayed", "held"]
ReceivedTable = Literal["parked", "dead_letters"]
DigestTable = Literal["effects", "inbox", "requests"]

DUE_SOON_S = 10.0
"""Seconds before its due time from which a relay may read a delayed event before the event's deletion is committed."""
AT_REST: dict[EventTable, str] = {
    "timers": "true",
    "outbox": "false",
    "delayed": "e.deliver_at > {in:soon_s}",
    "held": """e.owner_request is null and (e.state = 'dead' or e.state = 'behind' and exists (
        select 1 from {s}.held b where b.lane = e.lane and b.topic = e.topic and b.key = e.key and not b.passed
        and b.seq < e.seq and b.state = 'dead' and b.owner_request is null))""",
}
"""For each table, the SQL condition under which not even a running relay can have the row ``e`` in its memory."""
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
    "tasks": ("id", "source"),
    "celery_calls": ("id",),
    "resent_keys": ("consumer", "resend", "topic", "key"),
    "audit": ("id",),
}
ROWS_READ, ROWS_RETURNED = 5_000, 100
PAGES_READ, PAGES_RETURNED = 50, 4
_MENTIONS_MAX = 10_000
_RECORD = "topic, record_log, record_partition, record_offset, record_key, body, headers, timestamp_ms"
_STORED_KEY = re.compile(rb"\xa3key(?=([\xa0-\xbf])|\xd9(.)|\xda(..))", re.DOTALL)
"""Matches a MessagePack field named ``key``, and captures the length of its text."""
_MAY_BE_TASK = f"e.type in ('', '{TASK_TYPE}', '{CELERY_TASK_TYPE}')"
"""The SQL condition for a row that may be a task call. A copy of an event has an empty type column, and its type only in its
headers."""
CAUSE = "causationid"
"""The attribute that has the id of an event's cause. Its header has the prefix ``ce_``."""


class CausalLink(NamedTuple):
    """A stored message with the id of its cause, if it has one. The cause of a Celery task's dead letter is its call."""

    id: str
    topic: str
    is_keyless: bool
    cause: str | None


def causal_link(id: str, topic: str, is_keyless: bool, attributes: str | None, headers: bytes | None) -> CausalLink:
    """Reads the link from a row's columns. A received message and a copy of an event have their envelope in ``headers``."""
    try:
        cause = unpack_attributes(attributes).get(CAUSE)
        envelope = {name: value.decode(errors="replace") for name, value in unpack_headers(headers)} if headers else {}
    except msgspec.DecodeError:  # a relay publishes no such row
        return CausalLink(id, topic, bool(is_keyless), None)
    cause = cause or envelope.get(f"ce_{CAUSE}") or envelope.get(CELERY_CALL_HEADER)
    return CausalLink(envelope.get("ce_id", id), topic, bool(is_keyless), cause)


class ErasureCriteria(NamedTuple):
    """The criteria of a search for rows to erase: rows with one of ``keys``, and rows without a key whose id or a header value
    is one of them."""

    keys: Collection[bytes]
    marker: bytes
    """Bytes that occur in the headers or page of every matching row, and in the body of every matching task call, so that the
    database can filter out other rows. Empty if there are no such bytes."""
    header: str | None = None
    """Also selects rows without a key that have a header of this name."""
    by_cause: Callable[[CausalLink], bool] | None = None
    """Selects the rows instead, whatever their key."""

    def has_keyless(self, id: str | None, headers: bytes | None) -> bool:
        if id is not None and id.encode() in self.keys:
            return True
        try:
            return any(name == self.header or value in self.keys for name, value in unpack_headers(headers or b"\x90"))
        # Report an unreadable row as a match; the caller knows how a relay treats it.
        except msgspec.DecodeError:
            return True


class ErasureTableScan(NamedTuple):
    """Describes how to scan one table for rows to erase. ``selects`` gets the values of ``columns`` of each row, and returns
    whether it may match."""

    table: str
    columns: str
    selects: Callable[..., object]
    params: Mapping[str, Any]
    within: str = "true"

    @property
    def rows_at_once(self) -> int:
        """The number of whole rows to read with one statement."""
        return PAGES_RETURNED if self.table == "kept" else ROWS_RETURNED


@dataclass(frozen=True, slots=True)
class ErasableEventRow:
    """An event that a search has found in one of the producer's tables: the outbox, held, delayed or kept events, or timers."""

    ref: Ref
    row: tuple[Any, ...]
    """The event's columns, as ``OutboxReaderSteps.fetch`` returns them."""
    state: str = ""
    at_rest: bool = True
    kept_s: float = 0.0
    """For an event that is kept for resending, when it was stored, in Unix seconds."""


@dataclass(frozen=True, slots=True)
class ParkedOrDeadMessageRow:
    """A parked message or a dead letter."""

    ref: Ref
    consumer: int
    source: str
    id: str
    state: str
    reason: str
    ordering_key: bytes | None
    """The ordering key, as ``queue_key`` shortens it. A consumer's format may give a message another key than its record
    has."""
    record: Record


class RowMentioningKey(NamedTuple):
    """A row that contains a key to erase but is not a message, such as an audit row or a saga instance."""

    table: Literal["runs", "sessions", "resent_keys", "audit", "sagas"]
    ref: Ref
    """The row's primary key. If only some steps of a saga instance have the key, their names follow."""


def candidates(admin: AdminSteps, scan: ErasureTableScan, after: Ref | None) -> Steps[tuple[list[Ref], Ref | None]]:
    """Scans the next part of a table, after the primary key ``after``. Returns the primary keys of the rows that ``scan``
    selects, and the key at which to continue, or None at the end of the table."""
    names = _KEYS[scan.table]
    keys = ", ".join(f"e.{name}" for name in names)
    read = PAGES_READ if scan.table == "kept" else ROWS_READ
    params = {f"after_{n}": value for n, value in enumerate(after or ())}
    behind = "true" if after is None else f"({keys}) > ({', '.join(f':{name}' for name in params)})"
    # Only LIMIT ends a part. With an upper bound on several columns, PostgreSQL reads on while the first one is equal.
    # The limit is a subquery, so that a planner without statistics walks the index. The outer one keeps the plan's cost low.
    result = yield admin.sql(
        f"select * from (select {keys}, {scan.columns} from {{s}}.{scan.table} e where {scan.within} and {behind} "
        f"order by {keys} limit (select {read})) part limit {read}",
        **scan.params,
        **params,
    )
    size = len(names)
    refs = [tuple(row[:size]) for row in result.rows if scan.selects(*row[size:])]
    return refs, tuple(result.rows[-1][:size]) if len(result.rows) == read else None


def _read(
    admin: AdminSteps, table: str, columns: str, refs: Sequence[Ref], **params: Any
) -> Steps[list[tuple[Ref, tuple[Any, ...]]]]:
    """Reads ``columns`` of the rows with the primary keys ``refs``, and returns (primary key, values) for those that still
    exist."""
    names = _KEYS[table]
    keys = ", ".join(f"e.{name}" for name in names)
    params |= {f"{name}_{n}": value for n, ref in enumerate(refs) for name, value in zip(names, ref, strict=True)}
    chosen = " or ".join(" and ".join(f"e.{name} = :{name}_{n}" for name in names) for n in range(len(refs)))
    result = yield admin.sql(f"select {keys}, {columns} from {{s}}.{table} e where {chosen} order by {keys}", **params)
    return [(tuple(row[: len(names)]), tuple(row[len(names) :])) for row in result.rows]


def _has_marker(admin: AdminSteps, column: str, marker: bytes | str) -> str:
    return admin.contains(column, "marker") if marker else f"{column} is not null"


def _if_keyless(admin: AdminSteps, key: str, id: str, wanted: ErasureCriteria) -> str:
    """Returns three SQL columns that are only filled for rows without a key: the id, the headers, and whether the row may be a
    matching task call."""
    is_call = "false" if wanted.header else f"{_MAY_BE_TASK} and {_has_marker(admin, 'e.body', wanted.marker)}"
    return (
        f"case when {key} is null then {id} end, "
        f"case when {key} is null and {_has_marker(admin, 'e.headers', wanted.marker)} then e.headers end, "
        f"{key} is null and {is_call}"
    )


def _cause_scan(table: str, columns: str, selects: Callable[[CausalLink], bool]) -> ErasureTableScan:
    return ErasureTableScan(table, columns, lambda *values: selects(causal_link(*values)), {})


def event_scan(admin: AdminSteps, table: EventTable, wanted: ErasureCriteria) -> ErasureTableScan:
    if wanted.by_cause is not None:
        return _cause_scan(
            table, "e.id, e.topic, e.key is null, e.attributes, case when e.type = '' then e.headers end", wanted.by_cause
        )

    def selects(key: bytes | None, id: str | None, headers: bytes | None, is_call: bool) -> bool:
        return is_call or wanted.has_keyless(id, headers) if key is None else key in wanted.keys

    return ErasureTableScan(table, f"e.key, {_if_keyless(admin, 'e.key', 'e.id', wanted)}", selects, {"marker": wanted.marker})


def event_rows(store: Store, table: EventTable, refs: Sequence[Ref]) -> Steps[list[ErasableEventRow]]:
    """Reads the events with these primary keys from a table of the producer. ``state`` is empty for an event that relays have
    already dealt with, and for a cancelled delayed event."""
    matches = yield from _read(store.admin, table, f"{_STATE[table]}, {AT_REST[table]}, {FIELDS}", refs, soon_s=DUE_SOON_S)
    seqs = [ref[0] for ref, _ in matches if table == "outbox"]
    passed = (yield from store.erasure.passed_by_relays(seqs)) if seqs else set()
    return [
        ErasableEventRow(ref, _as_fetched(*fields), "" if ref[0] in passed else state, bool(at_rest))
        for ref, (state, at_rest, *fields) in matches
    ]


def _as_fetched(id: str, *fields: Any) -> tuple[Any, ...]:
    *before, time, version, attributes, headers = fields
    return 0, 0, 0, id.encode(), *before, time.encode(), version, attributes, headers


def kept_scan(admin: AdminSteps, wanted: ErasureCriteria) -> ErasureTableScan:
    return ErasureTableScan("kept", _has_marker(admin, "e.events", wanted.marker), bool, {"marker": wanted.marker})


def kept_rows(admin: AdminSteps, refs: Sequence[Ref]) -> Steps[list[ErasableEventRow]]:
    """Returns all events in the pages ``refs`` of events that are kept for resending."""
    matches = yield from _read(admin, "kept", "at, events", refs)
    return [ErasableEventRow(ref, tuple(row), kept_s=at) for ref, (at, page) in matches for row in msgspec.msgpack.decode(page)]


def received_scan(
    admin: AdminSteps, table: ReceivedTable, wanted: ErasureCriteria, short_keys: Collection[bytes]
) -> ErasureTableScan:
    """Returns the scan that finds the ``wanted`` parked messages or dead letters. ``short_keys`` are the keys as ``queue_key``
    shortens them."""
    id_column = "e.id" if table == "parked" else "e.message_id"
    if wanted.by_cause is not None:
        return _cause_scan(
            table, f"{id_column}, e.topic, not e.keyed and e.record_key is null, null, e.headers", wanted.by_cause
        )

    def selects(short: bytes | None, key: bytes | None, id: str | None, headers: bytes | None, is_call: bool) -> bool:
        return short in short_keys or (is_call or wanted.has_keyless(id, headers) if key is None else key in wanted.keys)

    keyless = _if_keyless(admin, "e.record_key", id_column, wanted)
    columns = f"case when e.keyed then e.key end, e.record_key, {keyless}"
    return ErasureTableScan(table, columns, selects, {"marker": wanted.marker})


def received_rows(admin: AdminSteps, table: ReceivedTable, refs: Sequence[Ref]) -> Steps[list[ParkedOrDeadMessageRow]]:
    """Reads the parked messages or dead letters with these primary keys. Leaves out dead letters that are erased already."""
    id, state = ("id", "'parked'") if table == "parked" else ("message_id", "state")
    columns = f"error, consumer, source, {id}, {state}, reason, case when keyed then key end, {_RECORD}"
    matches = yield from _read(admin, table, columns, refs)
    return [
        ParkedOrDeadMessageRow(ref, consumer, source, message_id, row_state, reason, key, record_from(*record))
        for ref, (error, consumer, source, message_id, row_state, reason, key, *record) in matches
        if table == "parked" or error != erased.ERROR
    ]


def digest_scan(table: DigestTable, consumer: int | None, selects: Callable[[bytes | None], bool]) -> ErasureTableScan:
    """Returns the scan that finds rows of ``table`` by the digest of their message's key. The inbox is scanned for one
    ``consumer``."""
    within = "true" if consumer is None else "e.consumer = :consumer"
    return ErasureTableScan(table, "e.key_digest", selects, {"consumer": consumer}, within)


def saga_scan(admin: AdminSteps, wanted: ErasureCriteria, ids: Collection[str]) -> ErasureTableScan:
    """Returns the scan that finds saga instances with a ``wanted`` key or one of the ``ids``, and those that seem to have
    stored a message with such a key."""

    def selects(key: bytes, id: str, has_marker: bool) -> bool:
        return has_marker or key in wanted.keys or id in ids

    columns = f"e.key, e.id, {_has_marker(admin, 'e.record', wanted.marker)}"
    return ErasureTableScan("sagas", columns, selects, {"marker": wanted.marker})


def saga_instances(
    admin: AdminSteps, wanted: ErasureCriteria, ids: Collection[str], refs: Sequence[Ref]
) -> Steps[list[tuple[Ref, SagaRow]]]:
    """Reads and decodes those saga instances among ``refs`` that may concern the ``wanted`` keys. Others are not decoded, so
    that a damaged instance of another key stops nothing."""
    rows = yield from _read(admin, "sagas", f"e.id, e.record, {COLUMNS}", refs)
    return [
        (ref, row_of(row))
        for ref, (id, record, *row) in rows
        if ref[1] in wanted.keys or id in ids or any(key in wanted.keys for key in _stored_keys(record))
    ]


def _stored_keys(record: bytes) -> Iterator[bytes]:
    for match in _STORED_KEY.finditer(record):
        short, longer = match[1], match[2] or match[3] or b""
        begin = match.end() + 1 + len(longer)
        yield record[begin : begin + (short[0] & 0x1F if short else int.from_bytes(longer))]


def task_scan(admin: AdminSteps, wanted: ErasureCriteria) -> ErasureTableScan:
    """Returns the scan that finds task calls whose id is a ``wanted`` key, or whose arguments or result may contain one."""
    marker = wanted.marker.decode() if wanted.marker.isascii() else ""  # this table's JSON escapes all other characters
    columns = f"e.id, {_has_marker(admin, 'e.call', marker)} or {_has_marker(admin, 'e.outcome', marker)}"
    return ErasureTableScan("tasks", columns, lambda id, has: has or id.encode() in wanted.keys, {"marker": marker})


def task_calls(admin: AdminSteps, refs: Sequence[Ref]) -> Steps[list[tuple[str, str, str, str, str | None]]]:
    """Reads source, id, topic, call and outcome of the task calls ``refs``. The last two stay JSON text, so that they are not
    redacted before the search."""
    rows = yield from _read(admin, "tasks", "topic, call, outcome", refs)
    return [(source, id, topic, call, outcome) for (id, source), (topic, call, outcome) in rows]


def celery_call_scan(
    admin: AdminSteps, marker: bytes, selects: Callable[[str, str, str, str | None, bool], bool]
) -> ErasureTableScan:
    """Returns a scan of the Celery calls. ``selects`` gets each one's id, queue, task and cause, and whether its message has
    the ``marker``."""
    columns = f"e.id, e.queue, e.task, e.caused_by, {_has_marker(admin, 'e.message', marker)}"
    return ErasureTableScan("celery_calls", columns, selects, {"marker": marker})


def celery_messages(admin: AdminSteps, refs: Sequence[Ref]) -> Steps[list[tuple[str, str, str, bytes]]]:
    """Reads id, queue, task and message of the Celery calls ``refs``."""
    rows = yield from _read(admin, "celery_calls", "queue, task, message", refs)
    return [(id, queue, task, bytes(message or b"")) for (id,), (queue, task, message) in rows]


def result_scan(consumer: int, selects: Callable[[str, bytes], bool]) -> ErasureTableScan:
    """Returns the scan that finds a consumer's inbox rows by their id and their result. Skips rows without a result."""

    def has_result(id: str, result: bytes | None) -> bool:
        return result is not None and result != erased.RESULT and selects(id, bytes(result))

    return ErasureTableScan("inbox", "e.id, e.result", has_result, {"consumer": consumer}, "e.consumer = :consumer")


def received_names(admin: AdminSteps, consumers: Collection[int], ids: Sequence[str]) -> Steps[list[tuple[str, str]]]:
    """Returns the source and id of each message in these consumers' inboxes that has one of the ``ids``."""
    query = "select distinct source, id from {s}.inbox where consumer {any:consumers} and id {text:ids}"
    result = yield admin.sql(query, consumers=admin.values(consumers), ids=admin.values(ids))
    return [(source, id) for source, id in result.rows]


def waiting_for_debezium(admin: AdminSteps, keys: Collection[bytes]) -> Steps[list[tuple[str, str, str]]]:
    """Returns topic, source and id of events that Debezium has not confirmed, and whose key or id is one of ``keys``. Returns
    none if the outbox does not use Debezium. Raises ConfigError if this role cannot read them."""
    if not admin.dialect.has_log or not (yield admin.sql("select 1 from {s}.meta where name = :row", row=meta.DEBEZIUM)).rows:
        return []
    table = admin.table("debezium_outbox")
    rights = yield admin.sql("select has_table_privilege(:table, 'select'), quote_ident(current_user)", table=table)
    [(may_read, role)] = rights.rows
    if not may_read:
        raise ConfigError(
            "this role cannot read the events that are waiting for Debezium; as the tables' owner, run: grant select on "
            f"{table} to {role}"
        )
    result = yield admin.sql(
        "select topic, source, id from {s}.debezium_outbox "
        f"where coalesce(key, id) in (select unnest(cast(:keys as bytea[]))) limit {ROWS_READ}",
        keys=list(keys),
    )
    return [(topic, bytes(source or b"").decode(), bytes(id or b"").decode()) for topic, source, id in result.rows]


def lane_owners(admin: AdminSteps) -> Steps[list[tuple[int, int, str, bool]]]:
    """Returns, for each lane that a relay owns: the lane, the relay's registration number, its process, and whether its lease
    is still valid."""
    result = yield admin.sql(
        "select l.lane, r.id, r.process, r.lease_until > {now} from {s}.relay_lanes l join {s}.relays r on r.id = l.relay"
    )
    return [(lane, relay, process, bool(lasts)) for lane, relay, process, lasts in result.rows]


def marked_calls(admin: AdminSteps) -> Steps[list[tuple[bytes | None, RowMentioningKey]]]:
    """Returns the start markers and session rows that name a running handler call, each with that call's key as ``queue_key``
    shortens it."""
    runs = yield admin.sql(f"select id, call from {{s}}.runs where call <> '' order by id desc limit {_MENTIONS_MAX}")
    mentions = [(_key_of(call), RowMentioningKey("runs", (id, call))) for id, call in runs.rows]
    if admin.dialect.has_server:
        sessions = yield admin.sql(f"select name, call from {{s}}.sessions where call <> '' limit {_MENTIONS_MAX}")
        mentions += [(_key_of(call), RowMentioningKey("sessions", (name, call))) for name, call in sessions.rows]
    return mentions


def resent_key_scan(short_keys: Collection[bytes]) -> ErasureTableScan:
    return ErasureTableScan("resent_keys", "e.key", short_keys.__contains__, {})


def audit_scan() -> ErasureTableScan:
    """Returns the scan that finds audit rows of commands that may name a key, or a limit's value."""
    verbs = "'keys retry', 'keys skip', 'keys replace', 'keys advance', 'consumers drop'"
    return ErasureTableScan("audit", f"substr(verb, 1, 10) = 'scheduled ' or verb in ({verbs})", bool, {})


def audit_rows(admin: AdminSteps, refs: Sequence[Ref]) -> Steps[list[tuple[int, str, str, dict[str, Any]]]]:
    """Reads id, verb, target and detail of the audit rows with the primary keys ``refs``."""
    rows = yield from _read(admin, "audit", "verb, target, detail", refs)
    return [(id, verb, target, json.loads(detail)) for (id,), (verb, target, detail) in rows]


def _key_of(text: str) -> bytes | None:
    call = StartMarkerCallInfo.decoded(text)
    return None if call is None else call.key
