"""Identifies a database and its timeline, so that relays notice a restored backup or a failover."""

from typing import NamedTuple

from bothends.stores import meta
from bothends.stores.dialect import SqlBuilder
from bothends.stores.faults import DatabaseErrorKind, fault_of
from bothends.stores.steps import Sql, Steps

TABLE_OID = "'{s}.outbox'::regclass::oid::text"
"""The SQL for the value of ``meta.OUTBOX_TABLE``. It changes with ``pg_restore --clean``, under the same identity."""


class DatabaseTimelineIdentity(NamedTuple):
    text: str
    """The server's system identifier, its timeline, and the database's number. Another server, or another timeline, has other
    sequences and transaction ids."""
    current: bool
    """False if the timeline is that of the last checkpoint, which can be the old one for minutes after a promotion."""


def identity() -> Steps[DatabaseTimelineIdentity]:
    """Returns the identity of this PostgreSQL database: system identifier, timeline and database number. Takes the timeline
    from the last checkpoint only if a primary refuses to report its position in the log, as Aurora does without logical
    replication. Runs outside a transaction."""
    result = yield Sql(
        "select (select system_identifier from pg_control_system())::text, oid::text, pg_is_in_recovery() "
        "from pg_database where datname = current_database()"
    )
    [(system, database, is_standby)] = result.rows
    current = True
    try:
        result = yield Sql("select left(pg_walfile_name(pg_current_wal_lsn()), 8)")
    except Exception as error:
        if is_standby or fault_of(error) is not DatabaseErrorKind.OTHER:
            raise
        current = False
        result = yield Sql("select upper(lpad(to_hex(timeline_id), 8, '0')) from pg_control_checkpoint()")
    return DatabaseTimelineIdentity(f"{system}/{result.rows[0][0]}/{database}", current)


def is_promotion(before: str, now: str) -> bool:
    """Returns whether two identities differ in nothing but the timeline."""
    system, _, database = now.split("/") if now.count("/") == 2 else ("", "", "")
    return bool(system) and before.startswith(f"{system}/") and before.endswith(f"/{database}")


def is_moved(texts: SqlBuilder) -> Steps[bool]:
    """Returns whether the relays' cursors were stored in another database or timeline, as after a restore, and no relay has
    adjusted them since. Runs outside a transaction."""
    result = yield texts.sql(
        f"select exists (select from {{s}}.meta where name = :cluster and value <> :identity or name = :table and "
        f"value <> {TABLE_OID})",
        cluster=meta.IDENTITY,
        identity=(yield from identity()).text,
        table=meta.OUTBOX_TABLE,
    )
    return bool(result.rows[0][0])
