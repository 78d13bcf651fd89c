"""Shows rate and concurrency limits with the keys that wait for them, and lets operators override their values."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import partial

from bothends.admin.console import AdminDatabase, AdminSession
from bothends.admin.status_types import LimitStatus, LimitWait, WaitingValue
from bothends.core.display import at_least, capped_names, rounded
from bothends.core.limits import STUCK_S, WAIT_QUEUE_PREFIX, AppliedLimit, Limit, RateAndConcurrencyBounds, RateLimit
from bothends.engine.repairs.audit import AuditActor, audit
from bothends.engine.repairs.errors import OperatorTargetNotFound
from bothends.errors import ConfigError
from bothends.service import Consumer
from bothends.service.limits import declared_limits
from bothends.stores.consumers import is_paused
from bothends.stores.contract import AdminSteps
from bothends.stores.limits.counter_rows import read_overrides, read_slots, remove_override, store_override
from bothends.stores.operations.consumer_counts import LISTED_MAX, WaitQueueSummary, list_lines
from bothends.stores.operations.queries import COUNT_MAX
from bothends.stores.outages import outage_rows
from bothends.stores.steps import Steps

_LONGEST_MAX = 5


def read_waits(admin: AdminSteps, number: int, name: str, declared: Consumer | None) -> Steps[list[LimitWait]]:
    """Returns the keys of one consumer that wait, for each limit."""
    lines = yield from list_lines(admin, number)
    by_limit: dict[str, dict[AppliedLimit, WaitQueueSummary]] = defaultdict(dict)
    for line in lines:
        if line.name.startswith(WAIT_QUEUE_PREFIX):
            use = AppliedLimit.of_line(line.name)
            by_limit[use.limit][use] = line
    waits = []
    for limit, limit_lines in sorted(by_limit.items()):
        keys = [line.keys for line in limit_lines.values()]
        longest = sorted(limit_lines.items(), key=lambda pair: (-pair[1].keys, -pair[1].age_s))[:_LONGEST_MAX]
        stuck_s = None if declared is None else (yield from _measure_standstill(admin, number, declared, limit, limit_lines))
        wait: LimitWait = {
            "limit": limit,
            "consumer": name,
            "keys": at_least(sum(keys), len(lines) >= LISTED_MAX or max(keys) >= COUNT_MAX),
            "oldest_age_s": rounded(max(line.age_s for line in limit_lines.values())),
            "stuck_s": stuck_s,
            "longest": [_describe_value(use, line) for use, line in longest if use.digest],
            "capped": [],
        }
        wait["capped"] = capped_names(wait)
        waits.append(wait)
    return waits


def _describe_value(use: AppliedLimit, line: WaitQueueSummary) -> WaitingValue:
    return {"value": use.label or f"#{use.digest[:8]}", "keys": line.keys, "oldest_age_s": rounded(line.age_s)}


def _measure_standstill(
    admin: AdminSteps, number: int, declared: Consumer, name: str, lines: Mapping[AppliedLimit, WaitQueueSummary]
) -> Steps[float | None]:
    """Returns the seconds by which the next run from a limit's wait queues is overdue, or None unless that is longer than a
    handler may take. Allows time for each other consumer of the limit to take one turn. During a pause or an outage no run is
    due."""
    timeout_s = max(consumer.timeout_s for consumer in declared.service.consumers.values() if _shares(consumer, declared, name))
    patience_s = STUCK_S + timeout_s
    old = {use.counter: line.age_s for use, line in lines.items() if line.age_s > patience_s}
    if not old or (limit := declared_limits(declared).get(name)) is None:
        return None
    circuits = yield from outage_rows.read_status(admin, number)
    if (yield from is_paused(admin, number)) or any(circuit["state"] != "retrying" for circuit in circuits):
        return None
    rate = RateAndConcurrencyBounds(limit.rate, limit.running).replaced_by((yield from read_overrides(admin)).get(name)).rate
    spacing_s = 0.0 if rate is None else RateLimit.parse(rate).spacing_s
    latest, turns, now_s = yield from read_slots(admin, old)
    overdue_s = 0.0
    for counter, age_s in old.items():
        unused_s = min(age_s, now_s - latest[counter] - spacing_s)
        round_s = spacing_s + turns[counter].count_others(number) * (spacing_s + timeout_s)
        unserved_s = min(age_s, now_s - turns[counter].find_served_s(number, now_s)) - round_s
        overdue_s = max(overdue_s, unused_s, unserved_s)
    return rounded(overdue_s) if overdue_s > patience_s else None


def _shares(other: Consumer, consumer: Consumer, limit: str) -> bool:
    return other is consumer or limit in declared_limits(other)


def _find_declarations(console: AdminSession, database: AdminDatabase) -> dict[str, tuple[Limit, list[str]]]:
    """Returns the application's limits in this database, each with the names of its consumers."""
    declarations: dict[str, tuple[Limit, list[str]]] = {}
    for consumer in console.started(database):
        for name, limit in declared_limits(consumer).items():
            declarations.setdefault(name, (limit, []))[1].append(console.app.full_name(consumer))
    return declarations


def list_limits(console: AdminSession, database: AdminDatabase) -> list[LimitStatus]:
    """Returns the limits that the application declares for this database, and those that exist only as an operator's
    override."""
    admin = database.store.admin
    declarations = _find_declarations(console, database)
    overrides = database.ask(read_overrides(admin))
    waits = [
        wait
        for row, owner, declared in console.owned(database)
        if owner is not None
        for wait in database.ask(read_waits(admin, row.id, row.name, declared))
    ]
    statuses: list[LimitStatus] = []
    for name in sorted(declarations.keys() | overrides.keys()):
        limit, consumers = declarations.get(name, (None, []))
        declared = RateAndConcurrencyBounds() if limit is None else RateAndConcurrencyBounds(limit.rate, limit.running)
        bounds = declared.replaced_by(overrides.get(name))
        by = None if limit is None else limit.by
        status: LimitStatus = {
            "limit": name,
            "service": database.name,
            "rate": bounds.rate,
            "running": bounds.running,
            "by": by if by is None or isinstance(by, str) else "a function",
            "overridden": name in overrides,
            "declared_rate": declared.rate,
            "declared_running": declared.running,
            "consumers": consumers,
            "waits": [wait for wait in waits if wait["limit"] == name],
        }
        statuses.append(status)
    return statuses


def find_databases(
    console: AdminSession, service: str | None, name: str, bounds: RateAndConcurrencyBounds | None
) -> list[AdminDatabase]:
    """Returns the databases in which the limit is to be changed. Raises ConfigError for invalid ``bounds``, and
    OperatorTargetNotFound for an unknown limit."""
    if bounds is not None:
        try:
            bounds.check()
        except ConfigError as error:
            raise ConfigError(f"limit {name:.100}: {error}") from None
    known = {database: set(_find_declarations(console, database)) for database in console.databases(service)}
    # The override of a limit that is no longer in the code can be removed too.
    if bounds is None:
        for database, names in known.items():
            names.update(database.ask(read_overrides(database.store.admin)))
    if not (databases := [database for database, names in known.items() if name in names]):
        known_names = ", ".join(sorted({limit for names in known.values() for limit in names})) or "none"
        raise OperatorTargetNotFound(f"{console.app.name} declares no limit {name!r:.120}; write one of: {known_names}")
    return databases


def change_everywhere(
    databases: Sequence[AdminDatabase], name: str, bounds: RateAndConcurrencyBounds | None, actor: AuditActor
) -> bool:
    """Overrides a limit in each database with the values that ``bounds`` has, or restores the declared values if it is None.
    Returns whether anything has changed."""
    changed = [database.transact(partial(_change_limit, database.store.admin, name, bounds, actor)) for database in databases]
    return any(changed)


def _change_limit(admin: AdminSteps, name: str, bounds: RateAndConcurrencyBounds | None, actor: AuditActor) -> Steps[bool]:
    yield from admin.lock(f"limit {name}")
    before = (yield from read_overrides(admin)).get(name)
    after = None if bounds is None else (before or RateAndConcurrencyBounds()).replaced_by(bounds)
    if after == before:
        return False
    if after is None:
        yield from remove_override(admin, name)
    else:
        yield from store_override(admin, name, after)
    detail = {"from": before and before._asdict(), "to": after and after._asdict()}
    yield from audit(admin, actor, "limits reset" if after is None else "limits set", f"limit {name}", detail)
    return True
