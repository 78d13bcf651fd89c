"""Creates, finds and drops the replication slots and publications of an outbox."""

import hashlib
import re
from collections.abc import Sequence
from contextlib import suppress

from bothends.core.sources import ReplicationSlotState, WalPrerequisites
from bothends.errors import ConfigError
from bothends.stores.dialect import dollar_quote, quoted_schema
from bothends.stores.postgresql.wal.messages import Content, prefix, unpack
from bothends.stores.steps import Sql, Steps

FAILOVER_MIN = 170_000
"""First server version that copies slots to its stand-bys."""
FREE_MS = 1000
_NAME_MAX = 40
_WAITING_BYTES = 256 * 1024 * 1024
"""The most bytes to read when peeking at a slot's events. It is more than a relay has in flight."""
_PUBLISHED_MAX = 48
"""Bytes of the schema's name in the publication's name. A longer name is cut, and gets a digest."""


def lsn_text(position: int) -> str:
    """Formats a position in the write-ahead log (LSN) as PostgreSQL writes it, such as ``16/B374D848``."""
    return f"{position >> 32:X}/{position & 0xFFFFFFFF:X}"


def publication_of(schema: str, *, messages: bool) -> str:
    """Returns the name of the PostgreSQL publication for the outbox in ``schema``. The one for ``messages`` has no tables."""
    if len(schema.encode()) > _PUBLISHED_MAX:
        digest = hashlib.sha256(schema.encode()).hexdigest()[:8]
        schema = f"{schema.encode()[: _PUBLISHED_MAX - 9].decode(errors='ignore')}_{digest}"
    return f"{schema}_messages" if messages else f"{schema}_outbox"


class ReplicationSlotSteps:
    """Step functions that manage an outbox's replication slot and publication: with ``messages`` those that carry log messages,
    else those that carry rows."""

    def __init__(self, schema: str, *, messages: bool = False) -> None:
        self._schema, self._s, self._messages = schema, quoted_schema(schema), messages
        self.publication = publication_of(schema, messages=messages)
        # Changes with every change of the publication. Its name is not enough: while a publication was altered, or dropped and
        # created again, the log may have missed inserts. Null: the publication does not have all inserts of the outbox
        # (PostgreSQL 15 has row filters and column lists), or a child table was made unlogged.
        self.publication_version = (
            "''"
            if messages
            else f"""(
            select p.oid || '.' || p.xmin || coalesce((select string_agg(' ' || r.oid || '.' || r.xmin, '' order by r.oid)
                from pg_publication_rel r where r.prpubid = p.oid), '')
            from pg_publication p where p.pubname = '{self.publication}' and p.pubinsert and p.pubviaroot
            and (p.puballtables or exists (select from pg_publication_rel r where r.prpubid = p.oid
                and r.prrelid = '{self._s}.outbox'::regclass and to_jsonb(r) ->> 'prqual' is null
                and to_jsonb(r) ->> 'prattrs' is null))
            and not exists (select from pg_inherits i join pg_class c on c.oid = i.inhrelid
                where i.inhparent = '{self._s}.outbox'::regclass and c.relpersistence <> 'p'))"""
        )

    def published(self) -> Steps[str | None]:
        """Returns the version of the publication, or None if it, or the log, does not have all inserts of the outbox."""
        result = yield Sql(f"select {self.publication_version}")
        return None if result.rows[0][0] is None else str(result.rows[0][0])

    def name(self) -> Steps[str]:
        """Returns the name of the outbox's replication slot: the recorded one if that slot belongs to this database, which may
        have been renamed since. Otherwise the name is made from those of the database and the schema, since slots belong to the
        whole server; it is the same on a standby."""
        result = yield Sql("select current_database()::text, to_regclass(:log) is not null", {"log": f"{self._s}.relay_log"})
        database, has_table = result.rows[0]
        if has_table:
            kept = yield Sql(
                f"select s.slot_name::text from {self._s}.relay_log l join pg_replication_slots s on s.slot_name = l.slot "
                "and s.database = current_database() and not s.temporary where l.messages = :messages",
                {"messages": self._messages},
            )
            if kept.rows:
                return str(kept.rows[0][0])
        plain = re.sub(r"[^a-z0-9_]", "_", f"{database}_{self._schema}".lower())[:_NAME_MAX]
        digest = hashlib.sha256(f"{database}/{self._schema}".encode()).hexdigest()[:8]
        return f"be_{plain}_{digest}{'_m' if self._messages else ''}"

    def facts(self, slot: str, family: Sequence[str]) -> Steps[WalPrerequisites]:
        """Reads what ``core.sources.plan`` needs to decide whether a relay can read the write-ahead log: server settings,
        privileges, the publication and the slot. ``family`` has the values of ``wants`` with which relays read the same log."""
        result = yield Sql(
            "select current_setting('server_version_num')::int, current_setting('wal_level') = 'logical', "
            "pg_is_in_recovery(), (select rolreplication or rolsuper from pg_roles where rolname = session_user), "
            "current_setting('max_replication_slots')::int - (select count(*) from pg_replication_slots)::int, "
            "current_setting('max_wal_senders')::int - (select count(*) from pg_stat_replication)::int, "
            f"(select count(*) from {self._s}.relays where wants <> all(:family))::int, "
            f"l.published, {self.publication_version}, (l.position - '0/0')::bigint, "
            "coalesce(case when not pg_is_in_recovery() and current_setting('wal_level') = 'logical' "  # else Aurora raises
            "then l.position > pg_current_wal_insert_lsn() end, false) "
            f"from {self._s}.relay_log l where l.messages = :messages",
            {"family": list(family), "messages": self._messages},
        )
        version, logical, recovering, may, slots, senders, pollers, read_under, published, position, ahead = result.rows[0]
        known = WalPrerequisites(
            version, logical, recovering, may, slots, senders, pollers, None, position, published or "", read_under, ahead
        )
        if recovering or not logical:
            return known
        slots_of = yield Sql(
            "select slot_type = 'logical' and plugin = 'pgoutput' and database = current_database(), "
            "(confirmed_flush_lsn - '0/0')::bigint, "
            "pg_wal_lsn_diff(pg_current_wal_insert_lsn(), restart_lsn)::bigint, "
            "wal_status from pg_replication_slots where slot_name = :slot",
            {"slot": slot},
        )
        found_slot = None
        for is_ours, confirmed, retained, status in slots_of.rows:
            # A slot without restart_lsn was invalidated. An 'unreserved' slot can be read until its part of the log is removed.
            is_lost = status == "lost" or retained is None
            found_slot = ReplicationSlotState(bool(is_ours), confirmed or 0, retained or 0, is_lost)
        return known._replace(slot=found_slot)

    def retained(self, slot: str) -> Steps[int | None]:
        """Returns the bytes of log that the slot keeps, or None if there is no such slot."""
        result = yield Sql(
            "select coalesce(pg_wal_lsn_diff(pg_current_wal_insert_lsn(), restart_lsn), 0)::bigint from pg_replication_slots "
            "where slot_name = :slot and not pg_is_in_recovery()",
            {"slot": slot},
        )
        return int(result.rows[0][0]) if result.rows else None

    def waiting(self, most: int) -> Steps[list[tuple[str, str, str, bytes | None, bytes]]]:
        """Returns source, type, topic, key and id of the first unpublished events in the replication slot for log messages,
        without consuming them. No relay may be running."""
        slot = yield from self.name()
        head = prefix(self._schema).encode() + b"\0"
        if (yield from self.retained(slot)) is None:
            return []
        yield from self.free(slot)
        # Each message has a begin and a commit. Its prefix follows its kind, its flags and its position, and precedes a length.
        result = yield Sql(
            "select substring(data from :content) from ("
            "select data, sum(length(data)) over (rows unbounded preceding) as size from pg_logical_slot_peek_binary_changes("
            ":slot, null, :changes, 'proto_version', '1', 'messages', 'true', 'publication_names', :publication) "
            "where get_byte(data, 0) = ascii('M') and substring(data from 11 for :length) = :head) m "
            "where size - length(data) < :bytes",
            {
                "slot": slot,
                "changes": 3 * most,
                "publication": '"' + self.publication.replace('"', '""') + '"',
                "head": head,
                "length": len(head),
                "content": 11 + len(head) + 4,
                "bytes": _WAITING_BYTES,
            },
        )
        events: list[Content] = []
        for (content,) in result.rows:
            with suppress(ValueError):  # another program has written it, and no relay publishes it
                events += unpack(bytes(content))
        return [(*event[1:5], event[0]) for event in events[:most]]

    def publish(self) -> Steps[None]:
        """Creates the publication unless it exists. That must happen before the slot is created. Raises ConfigError, with the
        statement to run, if this role may not create it."""
        result = yield Sql(
            "select count(*), has_database_privilege(current_database(), 'create') and (:messages or pg_has_role((select "
            f"relowner from pg_class where oid = '{self._s}.outbox'::regclass), 'usage')) from pg_publication "
            "where pubname = :name",
            {"name": self.publication, "messages": self._messages},
        )
        exists, may_create = result.rows[0]
        if exists:
            return
        tables = "" if self._messages else f" for table {self._s}.outbox"
        name = self.publication.replace('"', '""')
        create = f"create publication \"{name}\"{tables} with (publish = 'insert', publish_via_partition_root = true)"
        if not may_create:
            who = (
                ("a role with the CREATE privilege on the database")
                if self._messages
                else ("the table's owner, with the CREATE privilege on the database")
            )
            raise ConfigError(f"the role may not create the publication; as {who}, run: {create}")
        quote = dollar_quote(create)
        yield Sql(
            f"do {quote} begin {create}; exception when duplicate_object or unique_violation then null; end {quote}", rows=False
        )

    def prepare(self) -> Steps[str | None]:
        """Creates the publication and the replication slot if there is no slot, and returns the new slot's name. From then on
        no message is missed, even if no relay runs. The position that a relay has recorded stays, since it shows which messages
        may be lost. Waits for the server's open transactions that have written."""
        yield from self.publish()
        slot = yield from self.name()
        result = yield Sql(
            "select (select count(*) from pg_replication_slots where slot_name = :slot), "
            "current_setting('server_version_num')::int",
            {"slot": slot},
        )
        exists, version = result.rows[0]
        if exists:
            return None
        more = ", false, false, true" if version >= FAILOVER_MIN else ""
        made = yield Sql(f"select lsn::text from pg_create_logical_replication_slot(:slot, 'pgoutput'{more})", {"slot": slot})
        yield Sql(
            f"update {self._s}.relay_log set slot = :slot, position = coalesce(position, :position::text::pg_lsn) "
            "where messages = :messages",
            {"slot": slot, "position": made.rows[0][0], "messages": self._messages},
            rows=False,
        )
        return slot

    def free(self, slot: str) -> Steps[bool]:
        """Terminates the server process that streams from this replication slot, and waits up to FREE_MS for it to end. Returns
        whether there was one. Leaves alone other sessions, in which an operator creates or drops the slot."""
        ended = yield Sql(
            f"select pg_terminate_backend(active_pid, {FREE_MS}) from pg_replication_slots where slot_name = :slot and "
            "active_pid in (select pid from pg_stat_replication)",
            {"slot": slot},
        )
        return bool(ended.rows)

    def drop(self, slot: str) -> Steps[bool]:
        """Drops the slot, and returns whether it existed. Raises the database's error if the slot is in use."""
        query = "select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name = :slot"
        dropped = yield Sql(query, {"slot": slot})
        return bool(dropped.rows)

    def drop_publication(self) -> Steps[None]:
        yield Sql(f'drop publication if exists "{self.publication}"', rows=False)

    def remove(self) -> Steps[None]:
        """Terminates the process that streams from the outbox's replication slot, and drops the slot and the publication. Stop
        the relays first: if one reconnects in between, this raises the database's error."""
        slot = yield from self.name()
        yield from self.free(slot)
        yield from self.drop(slot)
        yield from self.drop_publication()
