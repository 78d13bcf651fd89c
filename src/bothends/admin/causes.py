"""Groups dead letters by cause, and puts causes on hold.

A cause is a consumer and a fingerprint. Triggers keep its counts in ``dead_counts``, so it is read as quickly with millions of
dead letters as with ten. A cause on hold is still counted, but ``health`` and alerts leave it out.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

from bothends.admin.status_types import DeadLetterCounts
from bothends.config.durations import EXAMPLES, seconds_of
from bothends.core.begun import failed_runs
from bothends.core.display import users_line
from bothends.core.message_names import TASK_TYPE, is_cause_of
from bothends.errors import ConfigError
from bothends.repairs.audit import Actor, audit, consumer_row
from bothends.repairs.dead_letters import Filter, selection_of
from bothends.repairs.errors import NotThere
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import cause_rows
from bothends.stores.operations.cause_rows import Cause
from bothends.stores.operations.dead_letter_rows import is_old_copy
from bothends.stores.operations.letter_selection import Selection
from bothends.stores.steps import Steps

__all__ = ["causes", "hold", "of_consumer", "release", "until_of"]

TREND_HOURS = 24
_OPEN = Filter()
_LISTED_MAX = 100
_HOLD_DAYS_MAX = 366
_COMPARED_MAX = 100


def causes(admin: AdminSteps, wanted: Filter = _OPEN, limit: int = 100) -> Steps[list[dict[str, Any]]]:
    """Returns the causes of open dead letters, the largest first, each with its oldest dead letter as the example.

    ``trend`` has the number that died in each of the last 24 hours. ``name`` is a task's only if all are known to be of that
    task. If ``wanted`` selects by more than consumer and fingerprint, the dead letters themselves are counted, which takes
    longer.
    """
    selection = yield from selection_of(admin, wanted)
    found = yield from cause_rows.largest(admin, selection, limit)
    if not found:
        return []
    next_hour = int(found[0].counted_at_s // 3600) + 1
    trends = yield from cause_rows.trends(admin, [one.cause for one in found], range(next_hour - TREND_HOURS, next_hour))
    rows = []
    for one in found:
        if example := (yield from _example(admin, one.cause, selection)):  # else its last dead letter was just closed
            rows.append(
                {
                    "consumer": one.name,
                    "owner": one.owner,
                    "fingerprint": one.cause.fingerprint,
                    "count": one.letters,
                    **example,
                    "trend": trends[one.cause],
                }
            )
    return rows


def _example(admin: AdminSteps, cause: Cause, wanted: Selection) -> Steps[dict[str, Any]]:
    if (found := (yield from cause_rows.example_of(admin, cause, wanted))) is None:
        return {}
    runs = failed_runs(found.history)
    name = found.name
    if name != found.type and not is_cause_of(cause.fingerprint, name):  # stored by an earlier release, or skipped
        names = yield from cause_rows.names_in(admin, cause, wanted, _COMPARED_MAX + 1)
        if len(names) > _COMPARED_MAX or any(other != name for other in names):
            name = TASK_TYPE
    until_s = found.hold_until_s
    return {
        "example": found.id,
        "reason": found.reason,
        "old_copy": is_old_copy(found.reason, found.attempts),
        "type": found.type,
        "name": name,
        "error": found.error.strip().rpartition("\n")[2],
        "place": users_line(runs[-1].get("traceback", "")) if runs else None,
        "hold": None if until_s is None else {"note": found.hold_note, "by": found.hold_by, "until": _moment(until_s)},
        "oldest": found.oldest,
        "oldest_age_s": round(found.oldest_age_s, 1),
        "newest": found.newest,
        "newest_age_s": round(found.newest_age_s, 1),
    }


def _moment(unix_s: float) -> str:
    return f"{datetime.fromtimestamp(unix_s, UTC):%Y-%m-%dT%H:%M:%SZ}"


def of_consumer(admin: AdminSteps, consumer: int) -> Steps[DeadLetterCounts]:
    """Returns what ``status`` tells about a consumer's dead letters. The counts are of all causes, and ``oldest_dead_age_s``
    is of those that are not on hold. ``causes`` lists the 100 newest."""
    totals, newest = yield from cause_rows.of_consumer(admin, consumer, _LISTED_MAX)
    return {
        "dead": totals.letters,
        "dead_on_hold": totals.letters_on_hold,
        "fingerprints": totals.causes,
        "fingerprints_on_hold": totals.causes_on_hold,
        "oldest_dead_age_s": None if totals.oldest_age_s is None else round(totals.oldest_age_s, 3),
        "causes": [
            {
                "fingerprint": one.fingerprint,
                "count": one.letters,
                "oldest_age_s": round(one.age_s, 3),
                "on_hold": one.on_hold,
                "reason": one.reason,
                "error": one.error,
                "type": one.type,
                "name": one.name if is_cause_of(one.fingerprint, one.name) else one.type,
            }
            for one in newest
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
    now_s = yield from cause_rows.unix_now(admin)
    if not 0 < until.timestamp() - now_s <= _HOLD_DAYS_MAX * 86_400:
        raise ConfigError(f"a hold cannot end at {until:%Y-%m-%d %H:%M}; give a time within the next {_HOLD_DAYS_MAX} days")
    cause = Cause((yield from consumer_row(admin, consumer)).id, fingerprint)
    if not (yield from _example(admin, cause, Selection())):
        raise NotThere(
            f"{consumer} has no dead letters with the fingerprint {fingerprint!r}; "
            f"`bothends dead list --group fingerprint` shows the causes"
        )
    if (yield from cause_rows.save_hold(admin, cause, note=actor.reason, by=actor.by, until_s=until.timestamp())):
        yield from audit(
            admin, actor, "dead hold", f"cause {fingerprint}", {"consumer": consumer, "until": _moment(until.timestamp())}
        )


def release(admin: AdminSteps, consumer: str, fingerprint: str, actor: Actor) -> Steps[bool]:
    """Ends the hold of a cause. Returns False if it had none."""
    number = (yield from consumer_row(admin, consumer)).id
    ended = yield from cause_rows.end_hold(admin, Cause(number, fingerprint))
    if ended:
        yield from audit(admin, actor, "dead release", f"cause {fingerprint}", {"consumer": consumer})
    return ended
