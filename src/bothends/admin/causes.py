"""Groups dead letters by cause, and puts causes on hold.

A cause is a consumer and a fingerprint. Triggers keep its counts in ``dead_counts``, so it is read as quickly with millions of
dead letters as with ten. A cause on hold is still counted, but ``health`` and alerts leave it out.
"""

from __future__ import annotations

import json
from collections import defaultdict
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

from bothends.config.durations import EXAMPLES, seconds_of
from bothends.core.display import users_line
from bothends.core.message_names import TASK_TYPE, is_cause_of
from bothends.errors import ConfigError
from bothends.repairs.audit import Actor, audit, consumer_row
from bothends.repairs.dead_letters import Filter, conditions, is_old_copy
from bothends.repairs.errors import NotThere
from bothends.stores.contract import AdminSteps
from bothends.stores.message_names import name_in, of_task
from bothends.stores.operations.queries import listed
from bothends.stores.steps import Steps

__all__ = ["causes", "hold", "of_consumer", "release", "until_of"]

TREND_HOURS = 24
_OPEN = Filter()
_LISTED_MAX = 100
_HOLD_DAYS_MAX = 366
_COMPARED_MAX = 100
_CAUSE = "consumer = :consumer and fingerprint = :fingerprint"


def causes(admin: AdminSteps, wanted: Filter = _OPEN, limit: int = 100) -> Steps[list[dict[str, Any]]]:
    """Returns the causes of open dead letters, the largest first, each with its oldest dead letter as the example.

    ``trend`` has the number that died in each of the last 24 hours. ``name`` is a task's only if all are known to be of that
    task. If ``wanted`` selects by more than consumer and fingerprint, the dead letters themselves are counted, which takes
    longer.
    """
    within = replace(wanted, consumer=None, fingerprint=None, prefixes=())
    kept = within == _OPEN
    where, params = yield from conditions(admin, replace(wanted, states=()) if kept else wanted)
    table, count, where = (
        ("dead_counts", "sum(d.letters)", f"d.hour = 0 and {where}") if kept else ("dead_letters", "count(*)", where)
    )
    found = yield admin.sql(
        f"""select c.id, c.name, c.owner, d.fingerprint, {count}, {{unix}}
            from {{s}}.{table} d join {{s}}.consumers c on c.id = d.consumer where {where}
            group by c.id, c.name, c.owner, d.fingerprint having {count} > 0 order by 5 desc, 4, 2 limit :limit""",
        **params,
        limit=limit,
    )
    if not found.rows:
        return []
    trends = yield from _trends(admin, [(row[0], row[3]) for row in found.rows], found.rows[0][5])
    rows = []
    for number, name, owner, fingerprint, letters, _ in found.rows:
        cause = {"consumer": number, "fingerprint": fingerprint}
        if example := (yield from _example(admin, cause, within)):  # else its last dead letter was just closed
            rows.append(
                {
                    "consumer": name,
                    "owner": owner,
                    "fingerprint": fingerprint,
                    "count": int(letters),
                    **example,
                    "trend": trends[number, fingerprint],
                }
            )
    return rows


def _example(admin: AdminSteps, cause: dict[str, Any], within: Filter) -> Steps[dict[str, Any]]:
    where, params = yield from conditions(admin, within)
    rows = f"from {{s}}.dead_letters d where {_CAUSE} and {where}"
    found = yield admin.sql(
        f"""select a.id, a.reason, a.type, a.error, a.history, {{at:a.at}}, {{age:a.at}}, {{at:z.at}}, {{age:z.at}},
                h.note, h.by, h.until, a.attempts, {of_task("headers", "a")}
            from (select id, reason, type, error, history, at, attempts, headers {rows} order by at limit 1) a,
                 (select at {rows} order by at desc limit 1) z
            left join {{s}}.dead_holds h on {_CAUSE} and h.until > {{unix}}""",
        **(params | cause),
    )
    if not found.rows:
        return {}
    *example, headers = found.rows[0]
    id_, reason, type_, error, history, oldest, oldest_age_s, newest, newest_age_s, note, by, until, attempts = example
    runs = json.loads(history)
    name = name_in(type_, headers)
    if name != type_ and not is_cause_of(cause["fingerprint"], name):  # stored by an earlier release, or skipped
        some = yield admin.sql(f"select type, {of_task('headers')} {rows} limit {_COMPARED_MAX + 1}", **(params | cause))
        if len(some.rows) > _COMPARED_MAX or any(name_in(*row) != name for row in some.rows):
            name = TASK_TYPE
    return {
        "example": id_,
        "reason": reason,
        "old_copy": is_old_copy(reason, attempts),
        "type": type_,
        "name": name,
        "error": error.strip().rpartition("\n")[2],
        "place": users_line(runs[-1].get("traceback", "")) if runs else None,
        "hold": None if until is None else {"note": note, "by": by, "until": _moment(until)},
        "oldest": oldest,
        "oldest_age_s": round(oldest_age_s, 1),
        "newest": newest,
        "newest_age_s": round(newest_age_s, 1),
    }


def _trends(admin: AdminSteps, wanted: list[tuple[int, str]], now_s: float) -> Steps[dict[tuple[int, str], list[int]]]:
    """Returns the trend of each of these causes. One query for each would slow the dashboard down."""
    hours = [int(now_s // 3600) - back for back in reversed(range(TREND_HOURS))]
    params = {"hours": admin.values(hours), "consumers": admin.values([consumer for consumer, _ in wanted])}
    fingerprints = listed(params, "fingerprint", [fingerprint for _, fingerprint in wanted])
    found = yield admin.sql(
        "select consumer, fingerprint, hour, letters from {s}.dead_counts where hour {any:hours} and consumer {any:consumers} "
        f"and fingerprint in ({fingerprints})",
        **params,
    )
    trends: dict[tuple[int, str], list[int]] = defaultdict(lambda: [0] * TREND_HOURS)
    for consumer, fingerprint, hour, letters in found.rows:
        trends[consumer, fingerprint][hour - hours[0]] += letters
    return trends


def _moment(unix_s: float) -> str:
    return f"{datetime.fromtimestamp(unix_s, UTC):%Y-%m-%dT%H:%M:%SZ}"


def of_consumer(admin: AdminSteps, consumer: int) -> Steps[dict[str, Any]]:
    """Returns what ``status`` tells about a consumer's dead letters. The counts are of all causes, and ``oldest_dead_age_s``
    is of those that are not on hold. ``causes`` lists the 100 newest."""
    found = yield admin.sql(
        f"select {of_task('headers', 'd')}, d.type, "
        """n.fingerprint, letters, {age:d.at}, quiet, d.reason, d.error, sum(letters) over (),
               sum(letters * quiet) over (), count(*) over (), sum(quiet) over (),
               max(case when quiet = 0 then {age:d.at} end) over ()
           from (select k.fingerprint, sum(k.letters) as letters,
                   (select o.id from {s}.dead_letters o where o.consumer = :consumer and o.fingerprint = k.fingerprint
                    and o.state = 'open' order by o.at limit 1) as oldest,
                   (select count(*) from {s}.dead_holds h where h.consumer = :consumer and h.fingerprint = k.fingerprint
                    and h.until > {unix}) as quiet
                 from {s}.dead_counts k where k.hour = 0 and k.consumer = :consumer
                 group by k.fingerprint having sum(k.letters) > 0) n
           join {s}.dead_letters d on d.id = n.oldest order by d.at desc limit :limit""",
        consumer=consumer,
        limit=_LISTED_MAX,
    )
    dead, on_hold, kinds, kinds_on_hold, oldest_age_s = found.rows[0][8:] if found.rows else (0, 0, 0, 0, None)
    return {
        "dead": int(dead),
        "dead_on_hold": int(on_hold),
        "fingerprints": kinds,
        "fingerprints_on_hold": int(kinds_on_hold),
        "oldest_dead_age_s": None if oldest_age_s is None else round(oldest_age_s, 3),
        "causes": [
            {
                "fingerprint": fingerprint,
                "count": int(letters),
                "oldest_age_s": round(age_s, 3),
                "on_hold": bool(quiet),
                "reason": reason,
                "error": error,
                "type": type_,
                "name": name if is_cause_of(fingerprint, name := name_in(type_, headers)) else type_,
            }
            for headers, type_, fingerprint, letters, age_s, quiet, reason, error, *_ in found.rows
        ],
    }


def until_of(text: str) -> datetime:
    """Parses a duration, a date or a time; in UTC unless it has an offset. Raises ConfigError for anything else."""
    try:
        if (seconds := seconds_of(text)) is not None:
            return datetime.now(UTC) + timedelta(seconds=seconds)
        found = datetime.fromisoformat(text.strip())
    except (ValueError, OverflowError) as error:
        raise ConfigError(f"a hold cannot end at {text[:50]!r}; write {EXAMPLES}, or a date such as 2027-01-31") from error
    return found if found.tzinfo else found.replace(tzinfo=UTC)


def hold(admin: AdminSteps, consumer: str, fingerprint: str, until: datetime, actor: Actor) -> Steps[None]:
    """Puts a cause on hold, with the actor's reason as its note. The hold also covers later dead letters of this cause.

    Raises ConfigError without a note or an end within a year, and NotThere if the cause has no open dead letter.
    """
    if not actor.reason.strip():
        raise ConfigError("a hold needs a note; give the reason why these dead letters can wait")
    now_s = (yield admin.sql("select {unix}")).rows[0][0]
    if not 0 < until.timestamp() - now_s <= _HOLD_DAYS_MAX * 86_400:
        raise ConfigError(f"a hold cannot end at {until:%Y-%m-%d %H:%M}; give a time within the next {_HOLD_DAYS_MAX} days")
    cause = {"consumer": (yield from consumer_row(admin, consumer)).id, "fingerprint": fingerprint}
    if not (yield from _example(admin, cause, _OPEN)):
        raise NotThere(
            f"{consumer} has no dead letters with the fingerprint {fingerprint!r}; "
            f"`bothends dead list --group fingerprint` shows the causes"
        )
    changed = yield admin.sql(
        """insert into {s}.dead_holds as h (consumer, fingerprint, note, by, until)
           values (:consumer, :fingerprint, :note, :by, :until)
           on conflict (consumer, fingerprint) do update set note = excluded.note, by = excluded.by, until = excluded.until
           where h.note <> excluded.note or h.until <> excluded.until""",
        **cause,
        note=actor.reason,
        by=actor.by,
        until=until.timestamp(),
    )
    if changed.count:
        yield from audit(
            admin, actor, "dead hold", f"cause {fingerprint}", {"consumer": consumer, "until": _moment(until.timestamp())}
        )


def release(admin: AdminSteps, consumer: str, fingerprint: str, actor: Actor) -> Steps[bool]:
    """Ends the hold of a cause. Returns False if it had none."""
    number = (yield from consumer_row(admin, consumer)).id
    ended = yield admin.sql(
        f"delete from {{s}}.dead_holds where {_CAUSE} and until > {{unix}}", consumer=number, fingerprint=fingerprint
    )
    if ended.count:
        yield from audit(admin, actor, "dead release", f"cause {fingerprint}", {"consumer": consumer})
    return bool(ended.count)
