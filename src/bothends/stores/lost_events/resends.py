"""The SQL that lets only one resend run at a time, and that finds resends in the audit table."""

from __future__ import annotations

from bothends.base.system.processes import lives, this_process
from bothends.stores import dated_rows, meta
from bothends.stores.dialect import AdminSteps, SqlBuilder
from bothends.stores.steps import Steps

LEASE_S = 30.0
"""Seconds for which a resend command keeps its exclusive lease without renewing it."""


def try_lease(admin: AdminSteps, resend: str) -> Steps[bool]:
    """Takes or renews the lease that lets only one resend run at a time (the row ``meta.RESENDING``). Returns False if another
    command holds it. Runs in the caller's transaction."""
    yield from admin.lock(meta.RESENDING)
    for row in (yield from dated_rows.read(admin, meta.RESENDING, 1)):
        if row.fields[0] != resend and row.age_s < LEASE_S and lives(row.fields[1], admin.dialect.has_server) is not False:
            return False
    yield from dated_rows.write(admin, meta.RESENDING, [resend, this_process(admin.dialect.has_server)])
    return True


def release_lease(texts: SqlBuilder, resend: str) -> Steps[None]:
    """Releases the lease that lets only one resend run at a time, unless another resend has taken it. Runs outside a
    transaction."""
    yield texts.change("delete from {s}.meta where name = :row and value like :mine", row=meta.RESENDING, mine=f"%{resend}%")


def latest_audit(texts: SqlBuilder) -> Steps[tuple[int, float]]:
    """Returns the id of the latest audit row, or 0, and the database's time in Unix seconds."""
    [(id, now_s)] = (yield texts.sql("select coalesce(max(id), 0), {unix} from {s}.audit")).rows
    return id, now_s


def has_resend_after(texts: SqlBuilder, source: str, audit_id: int) -> Steps[bool]:
    """Returns whether a later audit row than this one records a resend of the source's events."""
    result = yield texts.sql(
        "select 1 from {s}.audit where id > :seen and verb = 'outbox resend' and target = :source limit 1",
        seen=audit_id,
        source=source,
    )
    return bool(result.rows)
