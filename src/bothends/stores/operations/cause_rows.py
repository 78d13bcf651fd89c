"""Reads dead letters grouped by cause, which is a consumer and an error fingerprint, and stores operators' holds on causes.

Triggers count the dead letters of each cause in ``dead_counts``: the open ones under the hour 0, and under each other hour
those that died in it.

Triggers maintain the totals in ``dead_counts``, which can be compared with the dead letters here.
"""

from collections import defaultdict
from collections.abc import Sequence
from typing import Any, NamedTuple

from bothends.stores.dialect import COUNT, AdminSteps, SqlBuilder
from bothends.stores.message_names import name_in, of_task
from bothends.stores.operations.dead_letter_rows import DeadLetterSelection, conditions
from bothends.stores.operations.queries import listed
from bothends.stores.steps import Steps

_CAUSE = "consumer = :consumer and fingerprint = :fingerprint"


class DeadLetterCauseKey(NamedTuple):
    consumer: int
    fingerprint: str


class DeadLetterCauseCount(NamedTuple):
    """A cause of dead letters with their number, and the full name and owner of its consumer."""

    cause: DeadLetterCauseKey
    name: str
    owner: str
    letters: int
    counted_at_s: float
    """The database's clock, in Unix seconds."""


class DeadLetterCauseExample(NamedTuple):
    """The oldest dead letter of a cause, shown as an example, with the time of the cause's newest one and an operator's hold on
    it. Without a hold, the ``hold_`` fields are None."""

    id: int
    reason: str
    type: str
    error: str
    history: str
    """The failed runs, as JSON."""
    oldest: str
    oldest_age_s: float
    newest: str
    newest_age_s: float
    hold_note: str | None
    hold_by: str | None
    hold_until_s: float | None
    attempts: int
    name: str


class OpenDeadLetterCause(NamedTuple):
    """A group of one consumer's open dead letters with the same fingerprint, described by the oldest of them."""

    name: str
    type: str
    fingerprint: str
    letters: int
    age_s: float
    on_hold: bool
    reason: str
    error: str
    example: int
    """The number of the oldest dead letter."""


class DeadLetterTotals(NamedTuple):
    """The totals of one consumer's open dead letters and their causes."""

    letters: int = 0
    letters_on_hold: int = 0
    causes: int = 0
    causes_on_hold: int = 0
    oldest_age_s: float | None = None
    """The age of the oldest dead letter that is not on hold."""


def largest(admin: AdminSteps, wanted: DeadLetterSelection, limit: int) -> Steps[list[DeadLetterCauseCount]]:
    """Returns the causes of the ``wanted`` dead letters, those with the most dead letters first. If ``wanted`` selects by more
    than consumer and fingerprint, the dead letters themselves are counted, which takes longer."""
    is_counted = wanted.of_any_cause() == DeadLetterSelection()
    where, params = conditions(admin, wanted._replace(states=()) if is_counted else wanted)
    table, count, where = (
        ("dead_counts", "sum(d.letters)", f"d.hour = 0 and {where}") if is_counted else ("dead_letters", "count(*)", where)
    )
    result = yield admin.sql(
        f"""select c.id, c.name, c.owner, d.fingerprint, {count}, {{unix}}
            from {{s}}.{table} d join {{s}}.consumers c on c.id = d.consumer where {where}
            group by c.id, c.name, c.owner, d.fingerprint having {count} > 0 order by 5 desc, 4, 2 limit :limit""",
        **params,
        limit=limit,
    )
    return [
        DeadLetterCauseCount(DeadLetterCauseKey(consumer, fingerprint), name, owner, int(letters), now_s)
        for consumer, name, owner, fingerprint, letters, now_s in result.rows
    ]


def _letters_of(admin: AdminSteps, cause: DeadLetterCauseKey, wanted: DeadLetterSelection) -> tuple[str, dict[str, Any]]:
    where, params = conditions(admin, wanted.of_any_cause())
    return f"from {{s}}.dead_letters d where {_CAUSE} and {where}", params | cause._asdict()


def example_of(
    admin: AdminSteps, cause: DeadLetterCauseKey, wanted: DeadLetterSelection
) -> Steps[DeadLetterCauseExample | None]:
    """Returns the oldest ``wanted`` dead letter of a cause, as an example of it. None if there are none."""
    rows, params = _letters_of(admin, cause, wanted)
    result = yield admin.sql(
        f"""select a.id, a.reason, a.type, a.error, a.history, {{at:a.at}}, {{age:a.at}}, {{at:z.at}}, {{age:z.at}},
                h.note, h.by, h.until, a.attempts, {of_task("headers", "a")}
            from (select id, reason, type, error, history, at, attempts, headers {rows} order by at limit 1) a,
                 (select at {rows} order by at desc limit 1) z
            left join {{s}}.dead_holds h on {_CAUSE} and h.until > {{unix}}""",
        **params,
    )
    if not result.rows:
        return None
    example = DeadLetterCauseExample(*result.rows[0])
    return example._replace(name=name_in(example.type, result.rows[0][-1]))


def names_in(admin: AdminSteps, cause: DeadLetterCauseKey, wanted: DeadLetterSelection, limit: int) -> Steps[list[str]]:
    """Returns the task name or event type of each of at most ``limit`` ``wanted`` dead letters of a cause."""
    rows, params = _letters_of(admin, cause, wanted)
    result = yield admin.sql(f"select type, {of_task('headers')} {rows} limit {limit:d}", **params)
    return [name_in(*row) for row in result.rows]


def trends(admin: AdminSteps, causes: Sequence[DeadLetterCauseKey], hours: range) -> Steps[dict[DeadLetterCauseKey, list[int]]]:
    """Returns, for each cause, how many messages became dead letters in each of these hours since 1970. Uses a single query,
    because one for each cause would slow the dashboard down."""
    params = {"hours": admin.values(hours), "consumers": admin.values([cause.consumer for cause in causes])}
    fingerprints = listed(params, "fingerprint", [cause.fingerprint for cause in causes])
    result = yield admin.sql(
        "select consumer, fingerprint, hour, letters from {s}.dead_counts where hour {any:hours} and consumer {any:consumers} "
        f"and fingerprint in ({fingerprints})",
        **params,
    )
    by_cause: dict[DeadLetterCauseKey, list[int]] = defaultdict(lambda: [0] * len(hours))
    for consumer, fingerprint, hour, letters in result.rows:
        by_cause[DeadLetterCauseKey(consumer, fingerprint)][hour - hours[0]] += letters
    return by_cause


def of_consumer(admin: AdminSteps, consumer: int, limit: int) -> Steps[tuple[DeadLetterTotals, list[OpenDeadLetterCause]]]:
    """Returns the totals of a consumer's open dead letters, and its ``limit`` newest causes."""
    result = yield admin.sql(
        f"select {of_task('headers', 'd')}, d.type, "
        """n.fingerprint, letters, {age:d.at}, quiet, d.reason, d.error, d.id, sum(letters) over (),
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
        limit=limit,
    )
    if not result.rows:
        return DeadLetterTotals(), []
    dead, on_hold, kinds, kinds_on_hold, oldest_age_s = result.rows[0][9:]
    return DeadLetterTotals(int(dead), int(on_hold), kinds, int(kinds_on_hold), oldest_age_s), [
        OpenDeadLetterCause(name_in(type_, headers), type_, fingerprint, int(letters), age_s, bool(quiet), reason, error, id_)
        for headers, type_, fingerprint, letters, age_s, quiet, reason, error, id_, *_ in result.rows
    ]


def histories(admin: AdminSteps, ids: Sequence[int]) -> Steps[dict[int, str]]:
    """Returns the failure histories of the dead letters with these numbers."""
    result = yield admin.sql("select id, history from {s}.dead_letters where id {any:ids}", ids=admin.values(ids))
    return {id_: history for id_, history in result.rows}


def unix_now(admin: AdminSteps) -> Steps[float]:
    """Returns the database's clock, by which holds end, in Unix seconds."""
    now_s: float = (yield admin.sql("select {unix}")).rows[0][0]
    return now_s


def save_hold(admin: AdminSteps, cause: DeadLetterCauseKey, *, note: str, by: str, until_s: float) -> Steps[bool]:
    """Puts a cause of dead letters on hold until ``until_s``. Returns False if it already has a hold with this note and this
    end. Runs in the caller's transaction."""
    changed = yield from admin.upsert(
        """insert into {s}.dead_holds as h (consumer, fingerprint, note, by, until)
           values (:consumer, :fingerprint, :note, :by, :until)""",
        unique="consumer, fingerprint",
        update="note = excluded.note, by = excluded.by, until = excluded.until "
        "where h.note <> excluded.note or h.until <> excluded.until",
        returning=COUNT,
        **cause._asdict(),
        note=note,
        by=by,
        until=until_s,
    )
    return bool(changed.count)


def end_hold(admin: AdminSteps, cause: DeadLetterCauseKey) -> Steps[bool]:
    """Ends the hold on a cause of dead letters. Returns False if it had none. Runs in the caller's transaction."""
    ended = yield admin.sql(f"delete from {{s}}.dead_holds where {_CAUSE} and until > {{unix}}", **cause._asdict())
    return bool(ended.count)


def counts_by_reason(texts: SqlBuilder, consumer: int) -> Steps[dict[str, int]]:
    """Counts a consumer's open dead letters by reason. All dead letters of one cause are counted under the reason of its oldest
    one."""
    result = yield texts.sql(
        """select reason, sum(letters) from (
                select sum(letters) as letters,
                    (select reason from {s}.dead_letters d where d.consumer = n.consumer and d.fingerprint = n.fingerprint
                     and state = 'open' order by at limit 1) as reason
                from {s}.dead_counts n where hour = 0 and consumer = :consumer group by consumer, fingerprint) causes
            where reason is not null group by reason""",
        consumer=consumer,
    )
    return {reason: count for reason, count in result.rows}


def counts_are_wrong(texts: SqlBuilder) -> Steps[bool]:
    """Returns whether the totals in ``dead_counts`` differ from the actual numbers of open dead letters."""
    result = yield texts.sql(
        f"select 1 from (select hour, consumer, fingerprint, -letters as letters from {texts.table('dead_counts')} "
        f"where hour = 0 union all {_true_counts(texts)}) sides group by consumer, fingerprint having sum(letters) <> 0 limit 1"
    )
    return bool(result.rows)


def recount_script(texts: SqlBuilder) -> str:
    """Returns an SQL script with which an operator rebuilds the totals of open dead letters in ``dead_counts``."""
    counts = texts.table("dead_counts")
    return (
        f"delete from {counts} where hour = 0; "
        f"insert into {counts} (hour, consumer, fingerprint, letters) {_true_counts(texts)}"
    )


def _true_counts(texts: SqlBuilder) -> str:
    return f"select 0, consumer, fingerprint, count(*) from {texts.table('dead_letters')} where state = 'open' group by 2, 3"
