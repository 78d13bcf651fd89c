"""Mutes the problems of one kind and place for a time, so that they neither make ``health`` fail nor raise alerts.

Not every place has a database, and a place's own database may be the problem. So a mute is stored in each of the application's
databases that can be reached, and any one copy is enough.
"""

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import NamedTuple

from bothends.admin import causes
from bothends.admin.console import AdminDatabase, AdminSession
from bothends.admin.problem_kinds import KINDS
from bothends.admin.status_types import BaseStatus, Finding, Mute
from bothends.admin.troubles import as_finding
from bothends.base.config.settings import EXAMPLES, seconds_of
from bothends.engine.repairs.audit import AuditActor, audit
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.errors import BothendsError, ConfigError
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import cause_rows, mute_rows
from bothends.stores.operations.mute_rows import StoredMute
from bothends.stores.steps import Steps
from bothends.stores.troubles import HealthProblem

_DAYS_MAX = 366


def active(admin: AdminSteps, services: Sequence[str]) -> Steps[list[Mute]]:
    """Returns the mutes in one database that have not expired, and belong to the application with these services."""
    stored, _ = yield from mute_rows.read(admin)
    return [
        {
            "kind": mute.kind,
            "where": mute.where,
            "until": _moment(mute.until_s),
            "by": mute.by,
            "note": mute.note,
            "only": mute.only,
        }
        for mute in stored
        if mute.is_of(services)
    ]


def merged(mutes: Iterable[Mute]) -> list[Mute]:
    """Returns one mute for each kind and place. If the databases disagree, it is the one that ends last."""
    return list({(mute["kind"], mute["where"]): mute for mute in sorted(mutes, key=lambda mute: mute["until"])}.values())


class MuteTarget(NamedTuple):
    """The kind and place of a mute, the present parts of their problems, the databases that store the mute, all services, and
    those whose databases cannot be read."""

    kind: str
    where: str
    parts: list[str]
    databases: list[AdminDatabase]
    services: list[str]
    away: list[str]

    def describe_away(self) -> str:
        return f"the database of {', '.join(self.away)} cannot be read, so the mutes that it stores stay as they are"


def target(console: AdminSession, numbers: BaseStatus, findings: Sequence[HealthProblem], kind: str, where: str) -> MuteTarget:
    """Checks an operator's ``kind`` and ``where`` against a reading of the whole application and its ``findings``. ``where``
    may be a consumer's short name.

    Raises ConfigError for an unknown kind or place, and the database's error if no database can be read.
    """
    services = console.app.services
    databases, errors = list[AdminDatabase](), dict[str, BothendsError]()
    for service in services:
        try:
            databases.append(console.database(service))
        except BothendsError as error:
            errors[service.name] = error
    if not databases:
        raise errors[services[0].name]
    present: list[Finding | Mute] = [*map(as_finding, findings), *numbers["warnings"], *numbers["mutes"]]
    if kind not in {known.name for known in KINDS} | {problem["kind"] for problem in present}:
        raise ConfigError(f"there is no kind of problem {kind[:100]!r}; `bothends health --json` shows each problem's kind")
    places = {problem["where"] for problem in present} | set(map(console.app.full_name, console.app.declared()))
    places |= {name for service in services for name in (service.name, f"outbox {service.name}")}
    matches = [where] if where in places else sorted(place for place in places if place.endswith(f".{where}"))
    if len(matches) != 1:
        raise ConfigError(f"{where[:100]!r} does not name one place; use one of: {', '.join((matches or sorted(places))[:50])}")
    parts = {part for found in findings if (found.kind, found.where) == (kind, matches[0]) for part in found.all_parts()}
    names = sorted(service.name for service in services)
    return MuteTarget(kind, matches[0], sorted(parts), list(dict.fromkeys(databases)), names, list(errors))


def until_of(target: MuteTarget, text: str) -> datetime:
    """Parses the end of a mute: a date, a time, or a duration from now by the database's clock, which also ends the mute.
    Raises ConfigError for anything else."""
    try:
        if (seconds := seconds_of(text)) is None:
            return causes.until_of(text)
        database = target.databases[0]
        return datetime.fromtimestamp(database.ask(cause_rows.unix_now(database.store.admin)), UTC) + timedelta(seconds=seconds)
    except (ConfigError, ValueError, OverflowError) as error:
        raise ConfigError(f"a mute cannot end at {text[:50]!r}; write {EXAMPLES}, or a date such as 2027-01-31") from error


def mute(target: MuteTarget, until: datetime, actor: AuditActor) -> bool:
    """Mutes the problems of one kind and place. If they have parts now, such as the causes of dead letters, the mute covers
    no other part. The actor's reason becomes the mute's note. Returns False if the same mute exists.

    Raises ConfigError without a note or an end within a year.
    """
    if not actor.reason.strip():
        raise ConfigError("a mute needs a note; state why this problem can wait")
    wanted = StoredMute(target.kind, target.where, until.timestamp(), actor.by, actor.reason, target.parts, target.services)
    changed = [database.transact(partial(_save, database.store.admin, wanted, actor)) for database in target.databases]
    return any(changed)


def unmute(target: MuteTarget, actor: AuditActor) -> bool:
    """Ends a mute early. Returns False if there was none."""
    changed = [database.transact(partial(_end, database.store.admin, target, actor)) for database in target.databases]
    return any(changed)


def _save(admin: AdminSteps, wanted: StoredMute, actor: AuditActor) -> Steps[bool]:
    if not 0 < wanted.until_s - (yield from cause_rows.unix_now(admin)) <= _DAYS_MAX * 86_400:
        raise ConfigError(f"a mute must end in the future; choose a time within the next {_DAYS_MAX} days")
    stored, expired = yield from mute_rows.read(admin)
    if wanted in stored:
        return False
    replaced = _matching(stored, wanted)
    if len(stored) - len(replaced) >= mute_rows.ROWS_MAX:
        raise OperatorCommandRefused(f"{mute_rows.ROWS_MAX:,} mutes exist already; end some with `bothends unmute`")
    for old in expired + replaced:
        yield from mute_rows.delete(admin, old)
    yield from mute_rows.save(admin, wanted)
    yield from audit(admin, actor, "mute", wanted.where, {"kind": wanted.kind, "until": _moment(wanted.until_s)})
    return True


def _end(admin: AdminSteps, target: MuteTarget, actor: AuditActor) -> Steps[bool]:
    stored, _ = yield from mute_rows.read(admin)
    for old in (ended := _matching(stored, target)):
        yield from mute_rows.delete(admin, old)
        yield from audit(admin, actor, "unmute", old.where, {"kind": old.kind})
    return bool(ended)


def _matching(stored: Iterable[StoredMute], like: StoredMute | MuteTarget) -> list[StoredMute]:
    return [mute for mute in stored if (mute.kind, mute.where) == (like.kind, like.where) and mute.is_of(like.services)]


def _moment(unix_s: float) -> str:
    return f"{datetime.fromtimestamp(unix_s, UTC):%Y-%m-%dT%H:%M:%SZ}"
