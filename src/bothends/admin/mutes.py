"""Mutes the problems of one kind and place for a time, so that they neither make ``health`` fail nor raise alerts.

Not every place has a database, and a place's own database may be the problem. So a mute is stored in each of the application's
databases that can be reached, and any one copy is enough.
"""

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from functools import partial

from bothends.admin.console import AdminDatabase
from bothends.admin.status_types import Mute
from bothends.engine.repairs.audit import AuditActor, audit
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.errors import ConfigError
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import cause_rows, mute_rows
from bothends.stores.operations.mute_rows import StoredMute
from bothends.stores.steps import Steps

_DAYS_MAX = 366


def active(admin: AdminSteps) -> Steps[list[Mute]]:
    """Returns the mutes in one database that have not expired."""
    stored, _ = yield from mute_rows.read(admin)
    return [
        {"kind": mute.kind, "where": mute.where, "until": _moment(mute.until_s), "by": mute.by, "note": mute.note}
        for mute in stored
    ]


def merged(mutes: Iterable[Mute]) -> list[Mute]:
    """Returns one mute for each kind and place. If the databases disagree, it is the one that ends last."""
    return list({(mute["kind"], mute["where"]): mute for mute in sorted(mutes, key=lambda mute: mute["until"])}.values())


def mute(databases: Sequence[AdminDatabase], kind: str, where: str, until: datetime, actor: AuditActor) -> bool:
    """Mutes the present and future problems of one kind and place. The actor's reason becomes the mute's note. Returns False if
    the same mute exists.

    Raises ConfigError without a note or an end within a year.
    """
    if not actor.reason.strip():
        raise ConfigError("a mute needs a note; state why this problem can wait")
    wanted = StoredMute(kind, where, until.timestamp(), actor.by, actor.reason)
    changed = [database.transact(partial(_save, database.store.admin, wanted, actor)) for database in databases]
    return any(changed)


def unmute(databases: Sequence[AdminDatabase], kind: str, where: str, actor: AuditActor) -> bool:
    """Ends a mute early. Returns False if there was none."""
    changed = [database.transact(partial(_end, database.store.admin, kind, where, actor)) for database in databases]
    return any(changed)


def _save(admin: AdminSteps, wanted: StoredMute, actor: AuditActor) -> Steps[bool]:
    if not 0 < wanted.until_s - (yield from cause_rows.unix_now(admin)) <= _DAYS_MAX * 86_400:
        raise ConfigError(f"a mute must end in the future; choose a time within the next {_DAYS_MAX} days")
    stored, expired = yield from mute_rows.read(admin)
    if wanted in stored:
        return False
    if sum((mute.kind, mute.where) != (wanted.kind, wanted.where) for mute in stored) >= mute_rows.ROWS_MAX:
        raise OperatorCommandRefused(f"{mute_rows.ROWS_MAX:,} mutes exist already; end some with `bothends unmute`")
    for old in expired:
        yield from mute_rows.delete(admin, old)
    yield from mute_rows.save(admin, wanted)
    yield from audit(admin, actor, "mute", wanted.where, {"kind": wanted.kind, "until": _moment(wanted.until_s)})
    return True


def _end(admin: AdminSteps, kind: str, where: str, actor: AuditActor) -> Steps[bool]:
    stored, _ = yield from mute_rows.read(admin)
    for old in stored:
        if (old.kind, old.where) == (kind, where):
            yield from mute_rows.delete(admin, old)
            yield from audit(admin, actor, "unmute", where, {"kind": kind})
            return True
    return False


def _moment(unix_s: float) -> str:
    return f"{datetime.fromtimestamp(unix_s, UTC):%Y-%m-%dT%H:%M:%SZ}"
