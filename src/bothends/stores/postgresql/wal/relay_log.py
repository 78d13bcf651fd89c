"""Records which relay reads the write-ahead log and how far it has published, and stores rows that cannot be published yet."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from bothends.core.relay_rules import EVERY_LANE, OutboxCursor, OutboxRowToHold, signed
from bothends.stores.common.held import FIELDS
from bothends.stores.dialect import quoted_schema
from bothends.stores.postgresql.wal.messages import prefix
from bothends.stores.postgresql.wal.slots import ReplicationSlotSteps, lsn_text
from bothends.stores.steps import Sql, Steps

Row = tuple[Any, ...]

_FIELDS = tuple(FIELDS.split(", "))
_FIRST = 3
"""Index of the first field in a row."""
_DELIVER_AT = 14
_DURABLE = (
    "set_config('synchronous_commit', case current_setting('synchronous_commit') when 'off' then 'local' else "
    "current_setting('synchronous_commit') end, true)"
)
"""SQL that makes the commit wait for the disk, even if the role is told not to: these rows may exist nowhere else but in the
log, which the server may remove afterwards."""
_DUE = (  # the log has microseconds since 2000; too many for one interval, so days are added separately
    "case when r.due = 9223372036854775807 then 'infinity' else (timestamp '2000-01-01' + r.due / 86400000000 * interval "
    "'1 day' + r.due % 86400000000 * interval '1 microsecond') at time zone 'UTC' end"
)
_TYPES = {"key": "bytea", "body": "bytea", "headers": "bytea", "version": "int"}


class WalReaderOwnership(NamedTuple):
    """Which relay currently reads the write-ahead log, and whether it is ready."""

    relay: int | None
    ready: bool
    """True if that relay has a replication slot. Other relays that were told to read the log then stand by."""
    slot: str
    pollers: int
    """Number of live relays of this outbox that were told to read another source; they keep their lanes."""


class WalPositionSaveResult(NamedTuple):
    """The result of storing a relay's position in the write-ahead log."""

    mine: bool
    """False if the relay's registration has ended; nothing was stored then."""
    done: bool
    """False although ``mine`` is True if the publication was changed; nothing was stored then."""
    cursor: OutboxCursor
    """The cursor that belongs to the marker."""


class WalRelaySteps:
    def __init__(self, schema: str, *, messages: bool = False) -> None:
        self._s = quoted_schema(schema)
        self.prefix = prefix(schema)
        self.messages = messages
        self.slots = ReplicationSlotSteps(schema, messages=messages)
        self._log = f"{self._s}.relay_log where messages = {str(messages).lower()}"
        self._me = f"me as materialized (select id from {self._s}.relays where id = :me for key share)"

    def reader(self, family: Sequence[str]) -> Steps[WalReaderOwnership]:
        """Returns which relay reads the write-ahead log. ``family`` has the values of ``wants`` with which relays read the same
        log."""
        result = yield Sql(
            "select relay, ready, slot, (select count(*) from "
            f"{self._s}.relays where wants <> all(:family))::int from {self._log}",
            {"family": list(family)},
        )
        return WalReaderOwnership(*result.rows[0])

    def take(self, me: int) -> Steps[bool]:
        """Makes relay ``me`` the one that reads the write-ahead log, if no other does. Returns whether it did."""
        done = yield Sql(
            f"with {self._me} update {self._s}.relay_log l set relay = me.id from me where l.relay is null and "
            "l.messages = :messages",
            {"me": me, "messages": self.messages},
        )
        return done.count == 1

    def announce(self, me: int, ready: bool, slot: str) -> Steps[bool]:
        """Records for other relays whether the relay that reads the write-ahead log is ``ready``, and its slot. Returns False
        if ``me`` is not that relay."""
        query = f"update {self._s}.relay_log set ready = :ready, slot = :slot where relay = :me and messages = :messages"
        done = yield Sql(query, {"me": me, "ready": ready, "slot": slot, "messages": self.messages})
        return done.count == 1

    def leave(self, me: int) -> Steps[None]:
        yield Sql(f"update {self._s}.relay_log set relay = null where relay = :me", {"me": me}, rows=False)

    def unwanted(self) -> Steps[tuple[str, int]]:
        """Returns the replication slot of ``relay_source=wal`` if no live relay wants it, and the bytes of log that it retains;
        else ("", 0). Relays with ``auto`` have slots of their own. If the record was copied together with its database, the
        slot belongs to the original, and counts as 0 bytes."""
        result = yield Sql(
            "select l.slot, (select pg_wal_lsn_diff(pg_current_wal_insert_lsn(), s.restart_lsn)::bigint from "
            "pg_replication_slots s where s.slot_name = l.slot and s.database = current_database()) "
            f"from {self._s}.relay_log l where not l.messages and l.slot <> '' and not pg_is_in_recovery() and not exists ("
            f"select from {self._s}.relays where wants = 'wal' and lease_until > clock_timestamp())"
        )
        return (str(result.rows[0][0]), int(result.rows[0][1] or 0)) if result.rows else ("", 0)

    def forget(self, slot: str) -> Steps[None]:
        """Deletes the record of a dropped replication slot, unless another relay has created the slot again."""
        yield Sql(
            f"update {self._s}.relay_log set ready = ready and relay is not null, slot = '' where slot = :slot and not exists ("
            f"select from {self._s}.relays where wants = 'wal' and lease_until > clock_timestamp())",
            {"slot": slot},
            rows=False,
        )

    def store(
        self, me: int, position: int, cursor: OutboxCursor | None, published: int, marker: str | None, *, under: str
    ) -> Steps[WalPositionSaveResult]:
        """Stores the ``position`` up to which the write-ahead log is published, and emits ``marker`` into the log if there is
        one. Changes nothing if the publication's version is no longer ``under``, with which the log was read.

        Position 0 leaves the stored one as it is. A stored position beyond the log's end belongs to another log, and is
        replaced. The commit waits for the disk, whatever the role says, since the server may remove the log afterwards.
        """
        text = (
            f"with {self._me}, log as (update {self._s}.relay_log l set position = greatest(case when l.position <= "
            "pg_current_wal_insert_lsn() then l.position end, :position::pg_lsn), published = :under from me "
            f"where l.relay = me.id and l.messages = :messages and {self.slots.publication_version} = :under returning l.relay)"
        )
        params: dict[str, Any] = {"me": me, "position": lsn_text(position), "messages": self.messages, "under": under}
        if cursor is not None or published:
            # Without a cursor the row belongs to no lane, and only counts published events.
            text += (
                f", stored as (insert into {self._s}.relay_progress (relay, lanes, hwm, snapshot, published) "
                "select relay, :lanes::bigint, :hwm::bigint, coalesce(:snapshot::text::pg_snapshot, pg_current_snapshot()), "
                ":published::bigint from log)"
            )
            params |= {
                "lanes": signed(EVERY_LANE) if cursor else 0,
                "hwm": cursor.hwm if cursor else 0,
                "snapshot": cursor.snapshot if cursor else None,
                "published": published,
            }
        mark = "null" if marker is None else "pg_logical_emit_message(false, :prefix::text, :marker::text)::text"
        if marker is not None:
            params |= {"prefix": f"{self.prefix}.marker", "marker": marker}
        text += (
            f" select exists (select from me), exists (select from log), s.last_value, pg_current_snapshot()::text, {mark}, "
            f"{_DURABLE} from {self._s}.outbox_seq s"
        )
        mine, done, last, snapshot, *_ = (yield Sql(text, params)).rows[0]
        return WalPositionSaveResult(mine, done, OutboxCursor(last, snapshot))

    def keep(self, me: int, holds: Sequence[tuple[OutboxRowToHold, Row]], delays: Sequence[Row]) -> Steps[bool]:
        """Copies held and delayed rows from memory to their tables, since the relay goes on in the log without them. Returns
        False if the relay's registration has ended."""
        ctes = [self._me]
        params: dict[str, Any] = {"me": me}
        if holds:
            params |= _columns("h", [row for _, row in holds]) | {
                "states": [h.state for h, _ in holds],
                "reasons": [h.reason for h, _ in holds],
                "errors": [h.error for h, _ in holds],
            }
            # An event that was moved at COMMIT comes with its first number, but only the one in the table has the commit order.
            # The row is missing if queries do not see its commit yet. `seq + 0` makes PostgreSQL use the index on the id.
            number = (
                f"coalesce((select min(o.seq + 0) from {self._s}.outbox o "
                "where o.id = r.id and o.source = r.source and o.seq + 0 >= r.seq and o.key = r.key), r.seq)"
            )
            ctes.append(
                f"held as (insert into {self._s}.held (seq, lane, {FIELDS}, state, passed, reason, error) "
                f"select {number}, {self._s}.lane(r.key, r.seq), {_listed('r')}, case r.state when 'passed' then 'dead' else "
                "r.state end, r.state = 'passed', r.reason, r.error from me, "
                f"unnest({_arrays('h')}, :states::text[], :reasons::text[], :errors::text[]) "
                f"r (seq, {FIELDS}, state, reason, error) on conflict (seq) do nothing)"
            )
        if delays:
            params |= _columns("d", delays) | {"dues": [row[_DELIVER_AT] for row in delays]}
            ctes.append(
                f"delayed as (insert into {self._s}.delayed (seq, lane, {FIELDS}, deliver_at) select r.seq, "
                f"{self._s}.lane(r.key, r.seq), {_listed('r')}, {_DUE} from me, unnest({_arrays('d')}, :dues::bigint[]) "
                f"r (seq, {FIELDS}, due) on conflict (seq) do nothing)"
            )
        result = yield Sql(f"with {', '.join(ctes)} select exists (select from me), {_DURABLE}", params)
        return bool(result.rows[0][0])

    def spill(self, me: int, rows: Sequence[Row]) -> Steps[bool]:
        """Copies events that came as log messages into the outbox table, where a polling relay finds them. Rows that exist
        already are kept. Returns False if the relay's registration has ended."""
        result = yield Sql(
            f"with {self._me}, spilled as (insert into {self._s}.outbox ({FIELDS}) select {_listed('r')} from me, "
            f"unnest({_arrays('h')}) with ordinality r (seq, {FIELDS}, number) order by r.number on conflict do nothing) "
            f"select exists (select from me), {_DURABLE}",
            {"me": me} | _columns("h", rows),
        )
        return bool(result.rows[0][0])

    def forget_positions(self) -> Steps[None]:
        """Clears the stored log positions after the database has moved to another cluster. Unread log messages stay in the old
        cluster, and those added here have no slot yet, so this is recorded as a loss. Runs in the caller's transaction."""
        result = yield Sql(
            f"select slot, (position - '0/0')::bigint from {self._s}.relay_log where messages and position is not null "
            "and slot <> ''"
        )
        for slot, position in result.rows:
            yield from self.record_loss(slot, position, None, "the database has moved to another cluster")
        yield Sql(f"update {self._s}.relay_log set position = null", rows=False)

    def record_loss(self, slot: str, after: int, until: int | None, why: str) -> Steps[None]:
        """Records in the audit log that events between two positions of the write-ahead log may be lost."""
        yield Sql(
            f"insert into {self._s}.audit (by, reason, verb, target, detail) values ('relay', :why, 'lost the slot', :slot, "
            "json_build_object('after', :after::text, 'until', :until::text)::text)",
            {"why": why, "slot": slot, "after": lsn_text(after), "until": "the end" if until is None else lsn_text(until)},
            rows=False,
        )


def _listed(table: str) -> str:
    return ", ".join(f"{table}.{name}" for name in _FIELDS)


def _arrays(param_prefix: str) -> str:
    named = ", ".join(f":{param_prefix}_{name}::{_TYPES.get(name, 'text')}[]" for name in _FIELDS)
    return f":{param_prefix}_seqs::bigint[], {named}"


def _columns(param_prefix: str, rows: Sequence[Row]) -> dict[str, Any]:
    """Returns the parameters of ``_arrays``: one list per column."""
    columns: dict[str, Any] = {f"{param_prefix}_seqs": [row[1] for row in rows]}
    for index, name in enumerate(_FIELDS, _FIRST):
        values = [row[index] for row in rows]
        if name in ("id", "time"):
            values = [value.decode() for value in values]
        columns[f"{param_prefix}_{name}"] = values
    return columns
