"""Groups dead letters by cause, and puts causes on hold.

A cause is a pair of a consumer and an error fingerprint. Triggers maintain its counts in ``dead_counts``, so reading it is as
fast with millions of dead letters as with ten. A cause on hold is still counted, but ``health`` and alerts ignore it.
"""

from datetime import UTC, datetime, timedelta
from typing import Any

from bothends.admin.status_types import DeadLetterCounts
from bothends.base.config.settings import EXAMPLES, seconds_of
from bothends.core.begun import failed_runs
from bothends.core.display import users_line
from bothends.core.error_origins import origin_of
from bothends.core.message_names import is_cause_of
from bothends.engine.repairs.audit import AuditActor, audit, consumer_row
from bothends.engine.repairs.dead_letters import DeadLetterFilter, selection_of
from bothends.engine.repairs.errors import OperatorTargetNotFound
from bothends.errors import ConfigError
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import cause_rows
from bothends.stores.operations.cause_rows import DeadLetterCauseKey
from bothends.stores.operations.dead_letter_rows import DeadLetterSelection, is_old_copy
from bothends.stores.steps import Steps

TREND_HOURS = 24
_OPEN = DeadLetterFilter()
_LISTED_MAX = 100
_HOLD_DAYS_MAX = 366
_COMPARED_MAX = 100


def causes(admin: AdminSteps, wanted: DeadLetterFilter = _OPEN, limit: int = 100) -> Steps[list[dict[str, Any]]]:
    """Returns the causes of open dead letters, the largest first, each with its oldest dead letter as the example.

    ``trend`` has the number of new dead letters in each of the last 24 hours. ``name`` is the name of a task only if all dead
    letters of the cause are known to belong to that task. If ``wanted`` filters by more than consumer and fingerprint, the dead
    letters themselves are counted, which takes longer.
    """
    selection = yield from selection_of(admin, wanted)
    largest = yield from cause_rows.largest(admin, selection, limit)
    if not largest:
        return []
    next_hour = int(largest[0].counted_at_s // 3600) + 1
    hours = range(next_hour - TREND_HOURS, next_hour)
    trends = yield from cause_rows.trends(admin, [counted.cause for counted in largest], hours)
    rows = []
    for counted in largest:
        # There is no example if the cause's last dead letter was closed a moment ago.
        if example := (yield from _example(admin, counted.cause, selection)):
            rows.append(
                {
                    "consumer": counted.name,
                    "owner": counted.owner,
                    "fingerprint": counted.cause.fingerprint,
                    "count": counted.letters,
                    **example,
                    "trend": trends[counted.cause],
                }
            )
    return rows


def _example(admin: AdminSteps, cause: DeadLetterCauseKey, wanted: DeadLetterSelection) -> Steps[dict[str, Any]]:
    if (letter := (yield from cause_rows.example_of(admin, cause, wanted))) is None:
        return {}
    runs = failed_runs(letter.history)
    name = letter.name
    if name != letter.type and not is_cause_of(cause.fingerprint, name):  # stored by an earlier release, or skipped
        names = yield from cause_rows.names_in(admin, cause, wanted, _COMPARED_MAX + 1)
        if len(names) > _COMPARED_MAX or any(other != name for other in names):
            name = letter.type
    until_s = letter.hold_until_s
    return {
        "example": letter.id,
        "reason": letter.reason,
        "old_copy": is_old_copy(letter.reason, letter.attempts),
        "type": letter.type,
        "name": name,
        "error": letter.error.strip().rpartition("\n")[2],
        "place": users_line(runs[-1].get("traceback", "")) if runs else None,
        "hold": None if until_s is None else {"note": letter.hold_note, "by": letter.hold_by, "until": _moment(until_s)},
        "oldest": letter.oldest,
        "oldest_age_s": round(letter.oldest_age_s, 1),
        "newest": letter.newest,
        "newest_age_s": round(letter.newest_age_s, 1),
    }


def _moment(unix_s: float) -> str:
    return f"{datetime.fromtimestamp(unix_s, UTC):%Y-%m-%dT%H:%M:%SZ}"


def of_consumer(admin: AdminSteps, consumer: int) -> Steps[DeadLetterCounts]:
    """Returns a consumer's dead letter counts for ``status``. The counts include all causes, while ``oldest_dead_age_s``
    ignores those on hold. ``causes`` lists the 100 newest."""
    totals, newest = yield from cause_rows.of_consumer(admin, consumer, _LISTED_MAX)
    histories = (yield from cause_rows.histories(admin, [cause.example for cause in newest])) if newest else {}
    origins = [origin_of(cause.error, histories.get(cause.example, "[]")) for cause in newest]
    return {
        "dead": totals.letters,
        "dead_on_hold": totals.letters_on_hold,
        "fingerprints": totals.causes,
        "fingerprints_on_hold": totals.causes_on_hold,
        "oldest_dead_age_s": None if totals.oldest_age_s is None else round(totals.oldest_age_s, 3),
        "causes": [
            {
                "fingerprint": cause.fingerprint,
                "count": cause.letters,
                "oldest_age_s": round(cause.age_s, 3),
                "on_hold": cause.on_hold,
                "reason": cause.reason,
                "error": cause.error,
                "type": cause.type,
                "name": cause.name if is_cause_of(cause.fingerprint, cause.name) else cause.type,
                "example": cause.example,
                "error_class": origin.error_class,
                "place": origin.place,
            }
            for cause, origin in zip(newest, origins, strict=True)
        ],
    }


def until_of(text: str) -> datetime:
    """Parses the end of a hold: a duration, a date or a time, in UTC unless it has an offset. Raises ConfigError for anything
    else."""
    try:
        if (seconds := seconds_of(text)) is not None:
            return datetime.now(UTC) + timedelta(seconds=seconds)
        until = datetime.fromisoformat(text.strip())
    except (ValueError, OverflowError) as error:
        raise ConfigError(f"a hold cannot end at {text[:50]!r}; write {EXAMPLES}, or a date such as 2027-01-31") from error
    return until if until.tzinfo else until.replace(tzinfo=UTC)


def hold(admin: AdminSteps, consumer: str, fingerprint: str, until: datetime, actor: AuditActor) -> Steps[None]:
    """Puts a cause of dead letters on hold, so that health checks and alerts ignore it until ``until``. The actor's reason
    becomes the hold's note. The hold also covers later dead letters of this cause.

    Raises ConfigError without a note or an end within a year, and OperatorTargetNotFound if the cause has no open dead letter.
    """
    if not actor.reason.strip():
        raise ConfigError("a hold needs a note; state why these dead letters can wait")
    now_s = yield from cause_rows.unix_now(admin)
    if not 0 < until.timestamp() - now_s <= _HOLD_DAYS_MAX * 86_400:
        raise ConfigError(f"a hold cannot end at {until:%Y-%m-%d %H:%M}; choose a time within the next {_HOLD_DAYS_MAX} days")
    cause = DeadLetterCauseKey((yield from consumer_row(admin, consumer)).id, fingerprint)
    if not (yield from _example(admin, cause, DeadLetterSelection())):
        raise OperatorTargetNotFound(
            f"{consumer} has no dead letters with the fingerprint {fingerprint!r}; `bothends dead list --group fingerprint` "
            "lists the fingerprints"
        )
    if (yield from cause_rows.save_hold(admin, cause, note=actor.reason, by=actor.by, until_s=until.timestamp())):
        detail = {"consumer": consumer, "until": _moment(until.timestamp())}
        yield from audit(admin, actor, "dead hold", f"cause {fingerprint}", detail)


def release(admin: AdminSteps, consumer: str, fingerprint: str, actor: AuditActor) -> Steps[bool]:
    """Ends the hold on a cause of dead letters. Returns False if the cause was not on hold."""
    number = (yield from consumer_row(admin, consumer)).id
    ended = yield from cause_rows.end_hold(admin, DeadLetterCauseKey(number, fingerprint))
    if ended:
        yield from audit(admin, actor, "dead release", f"cause {fingerprint}", {"consumer": consumer})
    return ended
