"""Creates, finds and drops the replication slots and publications of an outbox."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Sequence
from contextlib import suppress

from bothends.core.sources import Facts, Slot
from bothends.errors import ConfigError
from bothends.stores.dialect import dollar_quote, quoted_schema
from bothends.stores.postgresql.wal.messages import Content, prefix, unpack
from bothends.stores.steps import Sql, Steps

__all__ = ["FAILOVER_MIN", "SlotSteps", "lsn_text", "publication_of"]

FAILOVER_MIN = 170_000
"""First server version that copies slots to its stand-bys."""
FREE_MS = 1000
_NAME_MAX = 40
_WAITING_BYTES = 256 * 1024 * 1024
"""More than a relay has in flight."""
_PUBLISHED_MAX = 48
"""Bytes of the schema's name in the publication's name. A longer name is cut, and gets a digest."""


def lsn_text(position: int) -> str:
    """Returns a position in the log as PostgreSQL writes it."""
    return f"{position >> 32:X}/{position & 0xFFFFFFFF:X}"


def publication_of(schema: str, *, messages: bool) -> str:
    """Returns the name of an outbox's own publication. The one for messages has no tables."""
    if len(schema.encode()) > _PUBLISHED_MAX:
        sign = hashlib.sha256(schema.encode()).hexdigest()[:8]
        schema = f"{schema.encode()[: _PUBLISHED_MAX - 9].decode(errors='ignore')}_{sign}"
    return f"{schema}_messages" if messages else f"{schema}_outbox"


class SlotSteps:
    """Manages the slot and the publication that carry messages, or without ``messages`` those that carry rows."""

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
        found = yield Sql(f"select {self.publication_version}")
        return None if found.rows[0][0] is None else str(found.rows[0][0])

    def name(self) -> Steps[str]:
        """Returns the slot's name: the recorded one if that slot belongs to this database, which may have been renamed since.
        Otherwise the name is made from those of the database and the schema, since slots belong to the whole server; it is the
        same on a stand-by."""
        found = yield Sql("select current_database()::text, to_regclass(:log) is not null", {"log": f"{self._s}.relay_log"})
        database, there = found.rows[0]
        if there:
            kept = yield Sql(
                f"select s.slot_name::text from {self._s}.relay_log l join pg_replication_slots s on s.slot_name = l.slot "
                "and s.database = current_database() and not s.temporary where l.messages = :messages",
                {"messages": self._messages},
            )
            if kept.rows:
                return str(kept.rows[0][0])
        plain = re.sub(r"[^a-z0-9_]", "_", f"{database}_{self._schema}".lower())[:_NAME_MAX]
        sign = hashlib.sha256(f"{database}/{self._schema}".encode()).hexdigest()[:8]
        return f"be_{plain}_{sign}{'_m' if self._messages else ''}"

    def facts(self, slot: str, family: Sequence[str]) -> Steps[Facts]:
        """Returns the facts that ``core.sources.plan`` needs. ``family`` has the values of ``wants`` with which relays read
        the same log."""
        found = yield Sql(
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
        version, logical, recovering, may, slots, senders, pollers, read_under, published, position, ahead = found.rows[0]
        known = Facts(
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
        for here, confirmed, retained, status in slots_of.rows:
            # A slot without restart_lsn was invalidated. An 'unreserved' slot can be read until its part of the log is removed.
            found_slot = Slot(bool(here), confirmed or 0, retained or 0, status == "lost" or retained is None)
        return known._replace(slot=found_slot)

    def retained(self, slot: str) -> Steps[int | None]:
        """Returns the bytes of log that the slot keeps, or None if there is no such slot."""
        found = yield Sql(
            "select coalesce(pg_wal_lsn_diff(pg_current_wal_insert_lsn(), restart_lsn), 0)::bigint from pg_replication_slots "
            "where slot_name = :slot and not pg_is_in_recovery()",
            {"slot": slot},
        )
        return int(found.rows[0][0]) if found.rows else None

    def waiting(self, most: int) -> Steps[list[tuple[str, str, str, bytes | None, bytes]]]:
        """Returns source, type, topic, key and id of the first events in the slot of messages, and leaves them there. No relay
        may run."""
        slot = yield from self.name()
        head = prefix(self._schema).encode() + b"\0"
        if (yield from self.retained(slot)) is None:
            return []
        yield from self.free(slot)
        # Each message has a begin and a commit. Its prefix follows its kind, its flags and its position, and precedes a length.
        found = yield Sql(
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
        for (content,) in found.rows:
            with suppress(ValueError):  # another program has written it, and no relay publishes it
                events += unpack(bytes(content))
        return [(*event[1:5], event[0]) for event in events[:most]]

    def publish(self) -> Steps[None]:
        """Creates the publication unless it exists. That must happen before the slot is created. Raises ConfigError, with the
        statement to run, if this role may not create it."""
        found = yield Sql(
            "select count(*), has_database_privilege(current_database(), 'create') and (:messages or pg_has_role((select "
            f"relowner from pg_class where oid = '{self._s}.outbox'::regclass), 'usage')) from pg_publication "
            "where pubname = :name",
            {"name": self.publication, "messages": self._messages},
        )
        there, may = found.rows[0]
        if there:
            return
        tables = "" if self._messages else f" for table {self._s}.outbox"
        name = self.publication.replace('"', '""')
        create = f"create publication \"{name}\"{tables} with (publish = 'insert', publish_via_partition_root = true)"
        if not may:
            who = "one who may create in the database" if self._messages else "the table's owner, who may create there,"
            raise ConfigError(f"the role may not make the publication; let {who} run: {create}")
        quote = dollar_quote(create)
        yield Sql(
            f"do {quote} begin {create}; exception when duplicate_object or unique_violation then null; end {quote}", rows=False
        )

    def prepare(self) -> Steps[str | None]:
        """Creates publication and slot if there is no slot, and returns the new slot's name. From then on no message is
        missed, even if no relay runs. The position that a relay has recorded stays, since it shows which messages may be lost.
        Waits for the server's open transactions that have written."""
        yield from self.publish()
        slot = yield from self.name()
        found = yield Sql(
            "select (select count(*) from pg_replication_slots where slot_name = :slot), "
            "current_setting('server_version_num')::int",
            {"slot": slot},
        )
        there, version = found.rows[0]
        if there:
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
        """Ends the server process that sends from this slot, and waits for its end for up to FREE_MS. Returns whether there
        was one. Leaves alone other sessions, in which an operator creates or drops the slot."""
        ended = yield Sql(
            f"select pg_terminate_backend(active_pid, {FREE_MS}) from pg_replication_slots where slot_name = :slot and "
            "active_pid in (select pid from pg_stat_replication)",
            {"slot": slot},
        )
        return bool(ended.rows)

    def drop(self, slot: str) -> Steps[bool]:
        """Drops the slot, and returns whether it existed. Raises the database's error if the slot is in use."""
        dropped = yield Sql(
            "select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name = :slot", {"slot": slot}
        )
        return bool(dropped.rows)

    def drop_publication(self) -> Steps[None]:
        yield Sql(f'drop publication if exists "{self.publication}"', rows=False)

    def remove(self) -> Steps[None]:
        """Ends the reader, and drops slot and publication. End the relays first: if one comes back in between, this raises the
        database's error."""
        slot = yield from self.name()
        yield from self.free(slot)
        yield from self.drop(slot)
        yield from self.drop_publication()
