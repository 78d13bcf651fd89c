"""Turns rows of the outbox into records for a publisher, and describes a batch of them on its way to the broker.

A record is made for every event, so bodies are never decoded, and headers that repeat from row to row are made once.

Two kinds of events are changed on the way. Those with ``codec=`` get the id of their registered schema. Those that were still
unpublished in a restored backup are marked, because the original database may have published them since (ADR 57).
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal

from bothends.base.codecs import resent
from bothends.base.codecs.cloudevents import ATTRIBUTES, is_text, pack_headers, unpack_attributes, unpack_headers
from bothends.base.codecs.confluent import NO_ID, SCHEMA, SUBJECT
from bothends.base.codecs.resent import ID_PREFIX
from bothends.base.registry import ConfluentRegistryClient
from bothends.brokers.contract import BatchReport, Checked, Outgoing, Publisher
from bothends.core.error_texts import uncut
from bothends.core.lanes import lane
from bothends.core.relay_rules import BODY_MAX, OutboxRowToHold
from bothends.core.retry import Retry
from bothends.errors import Blame, PublishError, RegistryError
from bothends.stores import restores
from bothends.stores.dialect import SqlBuilder
from bothends.stores.lost_events import kept_events
from bothends.stores.restores import DatabaseRestoreRecord
from bothends.stores.steps import Steps

if TYPE_CHECKING:
    from bothends.stores.postgresql.wal.pgoutput import WalEventPage

Row = tuple[Any, ...]

# Positions of the columns in a row that a store returns. The id and the time, which never repeat, come as bytes.
# The table ``kept`` stores such rows, so the positions from ID to HEADERS must stay.
SEQ, FLAG, ID, SOURCE, TYPE, TOPIC, KEY, BODY, TIME, HEADERS = 1, 2, 3, 4, 5, 6, 7, 8, 10, 13
ATTEMPTS, STATE, LANE = 14, 15, 16
"""These columns exist in held rows only."""

_EVENT_COLUMNS = slice(3, 14)
"""The columns that become the record."""
_RESENT_ID_PREFIX = ID_PREFIX.encode()
_CACHED_MAX = 1000
_SPEC_HEADER = ("ce_specversion", b"1.0")
_ATTRIBUTE_HEADERS = {name: f"ce_{name}" for name in ATTRIBUTES}
HELD_KEY_BYTES_MAX = 2_400
"""The maximum combined size of a held row's topic and key. A PostgreSQL index entry is limited to 2,700 bytes."""
NOT_SENT = "not_sent"
"""The reason that a publisher gives for records that only failed because another one did."""

Key = tuple[str, bytes]
_REGISTRY_WAIT_S = 0.5
"""The longest time that one batch waits for the registry. The lease is renewed before the wait, and must outlast it."""


class _EncodedHeaderCache(dict[Any, tuple[str, bytes]]):
    """Caches the encoded ``(name, value)`` pairs of one header by value. Holds at most ``_CACHED_MAX`` entries."""

    def __init__(self, name: str, encode: Callable[[Any], bytes]) -> None:
        super().__init__()
        self._name = name
        self._encode = encode

    def __missing__(self, value: Any) -> tuple[str, bytes]:
        if len(self) >= _CACHED_MAX:
            self.clear()
        pair = self[value] = (self._name, self._encode(value))
        return pair


_source_headers = _EncodedHeaderCache("ce_source", str.encode)
_type_headers = _EncodedHeaderCache("ce_type", str.encode)
_content_type_headers = _EncodedHeaderCache("content-type", str.encode)
_version_headers = _EncodedHeaderCache("ce_dataversion", lambda version: str(version).encode())


def rows_to_records(rows: Sequence[Row]) -> Checked:
    """Makes one record per row. Raises ValueError if a row's attributes or headers cannot be read, or cannot be written."""
    new = tuple.__new__
    cls = Outgoing
    records = Checked()
    append = records.append
    envelope: tuple[Any, ...] = ()
    source_header = type_header = version_header = content_type_header = _SPEC_HEADER
    last_packed_headers: bytes | None = None
    custom_headers: list[tuple[str, bytes]] = []
    for row in rows:
        id, source, type, topic, key, body, content, time, version, attributes, packed_headers = row[_EVENT_COLUMNS]
        if envelope != (source, type, version, content):
            envelope = (source, type, version, content)
            source_header = _source_headers[source]
            type_header = _type_headers[type]
            version_header = _version_headers[version]
            if content is not None:
                content_type_header = _content_type_headers[content]
        # A row without a type is a copy of a dead letter or of a kept event. Its stored headers are already complete.
        headers = [_SPEC_HEADER, ("ce_id", id), source_header, type_header, ("ce_time", time), version_header] if type else []
        if content is not None:
            headers.append(content_type_header)
        if key and type:
            try:
                text = key.decode()
                if text.isprintable() or is_text(text):
                    headers.append(("ce_partitionkey", key))
            except UnicodeDecodeError:
                pass
        if attributes is not None:
            pairs = [(_ATTRIBUTE_HEADERS.get(n) or f"ce_{n}", v.encode()) for n, v in unpack_attributes(attributes).items()]
            _refuse_nul_in_header_names(pairs)
            headers += pairs
        if packed_headers is not None:
            if packed_headers != last_packed_headers:
                custom_headers = unpack_headers(packed_headers)
                if b"\0" in packed_headers:
                    _refuse_nul_in_header_names(custom_headers)
                last_packed_headers = packed_headers
            headers += custom_headers
        append(new(cls, (topic, key, body, headers)))
    return records


def added_at(row: Row) -> float:
    """Returns the event's time, as set by the application's clock, in Unix seconds. Returns 0 if it cannot be parsed."""
    try:
        return max(0.0, datetime.fromisoformat(row[TIME].decode()).timestamp())
    except ValueError, OverflowError, OSError:
        return 0.0


def is_resent(row: Row) -> bool:
    """Returns whether the row is a copy of a kept event that is being resent."""
    return not row[TYPE] and bool(row[ID].startswith(_RESENT_ID_PREFIX))


def _refuse_nul_in_header_names(pairs: Sequence[tuple[str, bytes]]) -> None:
    for name, _ in pairs:
        if "\0" in name:
            raise ValueError(f"NUL in the header name {name!r}")


def with_read_errors(rows: Sequence[Row]) -> list[tuple[Row, str]]:
    """Pairs each row with the text of the error that prevents converting it into a record. The text is empty for a valid row,
    and ``add`` writes only valid rows."""
    results: list[tuple[Row, str]] = []
    for row in rows:
        try:
            rows_to_records([row])
        except ValueError as error:
            results.append((row, f"{type(error).__name__}: {error}"))
        else:
            results.append((row, ""))
    return results


class OutboxRowBatch:
    """A batch of outbox rows that are published together. ``kind`` names their origin: the outbox table (``stream``), the
    write-ahead log (``log``), or the tables ``held`` and ``delayed``."""

    __slots__ = (
        "blocked_keys",
        "blocked_lanes",
        "body_bytes",
        "delayed_seqs",
        "done",
        "failures",
        "fetched_rows",
        "given_to_hooks",
        "holds",
        "kind",
        "known_confirmed_count",
        "known_seqs",
        "log_page",
        "number",
        "rows",
        "segments",
    )

    def __init__(self, kind: Literal["stream", "log", "held", "delayed"], rows: list[Row]) -> None:
        self.kind = kind
        self.rows = rows
        """The rows to send, in the order of the publisher's records."""
        self.body_bytes = sum([len(row[BODY] or b"") for row in rows])
        self.number = 0
        self.segments: list[tuple[int, int, str]] = []
        self.fetched_rows: Sequence[Row] = ()
        """All rows of the page, as they were fetched. Some of them may be held or delayed instead of being sent."""
        self.holds: list[OutboxRowToHold] = []
        self.delayed_seqs: list[int] = []
        self.known_seqs: list[int] = []
        """Sequence numbers of rows that an earlier, failed window has already confirmed or held."""
        self.known_confirmed_count = 0
        """How many rows in ``known_seqs`` the broker has confirmed."""
        self.blocked_keys: set[Key] = set()
        """Keys whose later events must wait for a row of this batch."""
        self.blocked_lanes = 0
        self.log_page: WalEventPage | None = None
        self.done = False
        self.given_to_hooks = False
        """Whether the batch's rows have been passed to the ``on_confirmed`` hook."""
        self.failures: dict[int, PublishError] = {}

    def hold(self, row: Row, state: str, *, reason: str = "", error: str = "") -> None:
        """Marks a row to be moved to the ``held`` table instead of being published."""
        if len(row[KEY] or b"") + 4 * len(row[TOPIC]) > HELD_KEY_BYTES_MAX:  # too long for the table's index
            state = "passed"
            reason = "invalid"
            error = (
                f"the event cannot be held: its key has {len(row[KEY] or b''):,} bytes and its topic {len(row[TOPIC]):,} "
                "characters. It was not written by outbox.add, which rejects such keys: write it again with a shorter key, "
                "and discard this one"
            )
        if row[KEY] is not None and state != "passed":
            self.blocked_keys.add((row[TOPIC], row[KEY]))
            self.blocked_lanes |= 1 << lane(row[KEY])
        self.holds.append(OutboxRowToHold(row[SEQ], state, reason, uncut(error)))

    def hold_as_dead(self, row: Row, policy: Retry, reason: str, error: str) -> None:
        """Holds a row that can never be published. ``policy.then`` says whether later events of its key wait."""
        self.hold(row, "passed" if policy.then == "pass" else "dead", reason=reason, error=error)


def too_large_error() -> PublishError:
    return PublishError(
        f"the event's body has more than {BODY_MAX // 2**20} MB. It was not written by outbox.add, which rejects such bodies: "
        "write it again with a smaller body, and discard this one",
        blame=Blame.MESSAGE,
        reason="too_large",
    )


def rejected_rows(batch: OutboxRowBatch) -> list[tuple[Row, PublishError]]:
    """Returns the rows that the broker refused, with its errors."""
    return [
        (batch.rows[index], error)
        for index, error in sorted(batch.failures.items())
        if error.reason != NOT_SENT and error.blame is Blame.MESSAGE
    ]


def triage_failed_batches(
    window: Sequence[OutboxRowBatch], unavailable: Collection[str]
) -> tuple[OutboxRowBatch, dict[int, bool]]:
    """Decides which rows to hold after the batches in flight (``window``, all of one kind) have failed. Returns a batch with
    these holds, and the rows whose outcome is now known (True: the broker confirmed the row, False: it is held).

    A rejected record is held and later sent alone, which shows whether it caused the rejection. All other unconfirmed rows of
    its key are held too, so that the key stays in order. All rows of unavailable topics are held. The rest is published again
    from the stored cursor.
    """
    refused = {row[SEQ]: error for batch in window for row, error in rejected_rows(batch)}
    suspects = {(row[TOPIC], row[KEY]) for batch in window for row, _ in rejected_rows(batch) if row[KEY] is not None}
    to_hold = OutboxRowBatch(window[0].kind if window else "stream", [])
    to_hold.fetched_rows = [row for batch in window for row in batch.rows]
    outcomes: dict[int, bool] = {}
    for batch in window:
        for index, row in enumerate(batch.rows):
            if batch.done and index not in batch.failures:
                outcomes[row[SEQ]] = True
                continue
            if row[TOPIC] in unavailable:
                to_hold.hold(row, "unavailable")
            elif (error := refused.get(row[SEQ])) is not None:
                to_hold.hold(row, "retrying", reason=error.reason, error=str(error))
            elif (row[TOPIC], row[KEY]) in suspects:
                to_hold.hold(row, "behind")
            else:
                continue
            outcomes[row[SEQ]] = False
    return to_hold, outcomes


class SchemaIdPublisher:
    """Wraps a publisher, and writes the schema registry's ids into the bodies of its records.

    A record that gets no id fails as if its topic were unavailable, without using a retry. As the broker contract requires, the
    records before it are sent, and none after it.
    """

    def __init__(self, inner: Publisher, registry: ConfluentRegistryClient, renew_lease: Callable[[], None]) -> None:
        self._inner = inner
        self._registry = registry
        self._renew_lease = renew_lease
        self._has_failed = False
        self._unsent_failures: dict[int, dict[int, PublishError]] = {}
        """The failures to report, by batch. A batch with a failure at index 0 has not reached the inner publisher."""

    def send(self, batch: int, records: Sequence[Outgoing]) -> None:
        if not self._has_failed and SUBJECT not in [record[3][-1][0] for record in records if record[3]]:
            self._inner.send(batch, records)
            return
        self._renew_lease()
        ready = Checked()
        deadline = time.monotonic() + _REGISTRY_WAIT_S
        cause = not_sent = PublishError("an earlier record got no schema id", blame=Blame.TOPIC, reason=NOT_SENT)
        try:
            for record in () if self._has_failed else records:
                ready.append(self._insert_schema_id(record, max(0.0, deadline - time.monotonic())))
        except RegistryError as error:
            cause = PublishError(str(error), blame=Blame.TOPIC, reason="schema_refused" if error.refused else "registry")
        if ready:
            self._inner.send(batch, ready)
        if len(ready) < len(records):
            self._has_failed = True
            self._unsent_failures[batch] = dict.fromkeys(range(len(ready), len(records)), not_sent) | {len(ready): cause}

    def _insert_schema_id(self, record: Outgoing, wait_s: float) -> Outgoing:
        last = {name: value.decode(errors="replace") for name, value in record.headers[-2:]}
        if list(last) != [SCHEMA, SUBJECT] or record.value is None or not record.value.startswith(NO_ID):
            return record
        schema_type, _, subject = last[SUBJECT].partition(" ")
        id = self._registry.register(subject, schema_type, last[SCHEMA], wait_s=wait_s)
        if id is None:
            raise RegistryError(f"{self._registry.url} has not answered yet")
        return record._replace(value=id.to_bytes(len(NO_ID)) + record.value[len(NO_ID) :], headers=record.headers[:-2])

    def poll(self, timeout_s: float) -> list[BatchReport]:
        wait_s = 0.0 if self._unsent_failures and not self._inner.pending() else timeout_s
        return self._add_unsent_failures(self._inner.poll(wait_s))

    def _add_unsent_failures(self, reports: list[BatchReport]) -> list[BatchReport]:
        if not self._unsent_failures:
            return reports
        whole = [BatchReport(batch, {}) for batch, failures in self._unsent_failures.items() if 0 in failures]
        return [BatchReport(batch, failures | self._unsent_failures.pop(batch, {})) for batch, failures in reports + whole]

    def pending(self) -> int:
        return self._inner.pending() + sum(map(len, self._unsent_failures.values()))

    def broken(self) -> PublishError | None:
        return self._inner.broken()

    def abandon(self) -> None:
        self._inner.abandon()

    def close(self, timeout_s: float) -> list[BatchReport]:
        return self._add_unsent_failures(self._inner.close(timeout_s))


def mark_restored(texts: SqlBuilder, known: Sequence[DatabaseRestoreRecord], rows: Sequence[Row]) -> Steps[Sequence[Row]]:
    """Returns ``rows``, adding the header ``bothends-restored`` to each row that the original database may have published well
    before it was restored from a backup. Raises ValueError if the headers of such a row cannot be read."""
    seqs = {
        row[SEQ]
        for row in rows
        if restores.is_application_event(row[TYPE]) and any(_was_in_backup(row, restore) for restore in known)
    }
    if not seqs:
        return rows
    due = yield from restores.due_times(texts, sorted(seqs))
    now_s = yield from kept_events.now_s(texts)
    return [_add_restored_header(row, known, due.get(row[SEQ], 0.0), now_s) if row[SEQ] in seqs else row for row in rows]


def _was_in_backup(row: Row, restore: DatabaseRestoreRecord) -> bool:
    """Returns whether the row was in the restored backup. For an event that gets its sequence number only when it is due,
    its time decides whether the original database may have published it too."""
    return restore.has(row[SEQ]) or (restores.is_numbered_when_due(row[TIME]) and added_at(row) < restore.until)


def _add_restored_header(row: Row, known: Sequence[DatabaseRestoreRecord], due_s: float, now_s: float) -> Row:
    """Returns the row with the header ``bothends-restored`` added, if it was ready to be published well before a restore.

    Only the event's own time shows that it was added after a promotion, or to a restored file. A time in the future is ignored.
    """
    added_s = added_at(row)
    ready_s = max(due_s, added_s if added_s <= now_s + restores.RECENT_S else 0.0)
    firsts = [
        first
        for restore in known
        if _was_in_backup(row, restore) and (first := max(restore.since, ready_s)) < restore.until - restores.RECENT_S
    ]
    if not firsts:
        return row
    header = resent.encode(resent.ResentEventHeader(resent.RESTORE, first=min(firsts), sent=now_s))
    headers = [] if row[HEADERS] is None else unpack_headers(row[HEADERS])
    # Prepend the header, because the two headers that carry a schema must remain the last ones.
    return (*row[:HEADERS], pack_headers([header, *headers]), *row[HEADERS + 1 :])
