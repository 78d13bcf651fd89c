"""Stores in the table ``meta`` which dashboard sessions were signed out, until their cookies have expired."""

from bothends.core.times import unix_of
from bothends.stores import meta
from bothends.stores.dialect import SqlBuilder
from bothends.stores.meta import BEGINS, beginning
from bothends.stores.steps import Steps

_REMOVED_MAX = 100


def exists(texts: SqlBuilder, session: str) -> Steps[bool]:
    result = yield texts.sql("select 1 from {s}.meta where name = :name", name=meta.SIGNED_OUT + session)
    return bool(result.rows)


def add(texts: SqlBuilder, session: str, *, expires_s: float, lifetime_s: float) -> Steps[None]:
    """Records that a session has ended, and removes the rows that are no longer needed. Runs in the caller's transaction.

    ``expires_s`` is a Unix time of a dashboard's clock, which may be behind. So the row also stays for a session's whole
    ``lifetime_s`` by the database's clock.
    """
    now_s = float((yield texts.sql("select {unix}")).rows[0][0])
    query = f"select name, value from {{s}}.meta where {BEGINS} order by value limit :most"
    for name, value in (yield texts.sql(query, **beginning(meta.SIGNED_OUT), most=_REMOVED_MAX)).rows:
        if (kept_until_s := unix_of(value)) is not None and kept_until_s < now_s:
            yield texts.change("delete from {s}.meta where name = :name", name=name)
    yield from texts.insert_new(
        "insert into {s}.meta (name, value) values (:name, :value)",
        unique="name",
        name=meta.SIGNED_OUT + session,
        value=f"{max(expires_s, now_s + lifetime_s):.0f}",
    )
