"""Names the history of a database, so that relays notice a restored backup or a failover."""

from __future__ import annotations

from typing import NamedTuple

from bothends.stores import meta
from bothends.stores.dialect import SqlTexts
from bothends.stores.faults import StoreFault, fault_of
from bothends.stores.steps import Sql, Steps

__all__ = ["TABLE_OID", "Identity", "identity", "is_moved", "is_promotion"]

TABLE_OID = "'{s}.outbox'::regclass::oid::text"
"""The SQL for the value of ``meta.OUTBOX_TABLE``. It changes with ``pg_restore --clean``, under the same identity."""


class Identity(NamedTuple):
    text: str
    """The server's system identifier, its timeline, and the database's number. Another server, or another timeline, has other
    sequences and transaction ids."""
    current: bool
    """False if the timeline is that of the last checkpoint, which can be the old one for minutes after a promotion."""


def identity() -> Steps[Identity]:
    """Alone. Asks the last checkpoint for the timeline only if a primary refuses to tell its position in the log, as Aurora
    does without logical replication."""
    found = yield Sql(
        "select (select system_identifier from pg_control_system())::text, oid::text, pg_is_in_recovery() "
        "from pg_database where datname = current_database()"
    )
    [(system, database, is_standby)] = found.rows
    current = True
    try:
        found = yield Sql("select left(pg_walfile_name(pg_current_wal_lsn()), 8)")
    except Exception as error:
        if is_standby or fault_of(error) is not StoreFault.OTHER:
            raise
        current = False
        found = yield Sql("select upper(lpad(to_hex(timeline_id), 8, '0')) from pg_control_checkpoint()")
    return Identity(f"{system}/{found.rows[0][0]}/{database}", current)


def is_promotion(before: str, now: str) -> bool:
    """Returns whether two identities differ in nothing but the timeline."""
    system, _, database = now.split("/") if now.count("/") == 2 else ("", "", "")
    return bool(system) and before.startswith(f"{system}/") and before.endswith(f"/{database}")


def is_moved(texts: SqlTexts) -> Steps[bool]:
    """Alone. Returns whether relays have stored their cursors elsewhere, and none has run here since."""
    found = yield texts.sql(
        f"select exists (select from {{s}}.meta where name = :cluster and value <> :identity or name = :table and "
        f"value <> {TABLE_OID})",
        cluster=meta.IDENTITY,
        identity=(yield from identity()).text,
        table=meta.OUTBOX_TABLE,
    )
    return bool(found.rows[0][0])
