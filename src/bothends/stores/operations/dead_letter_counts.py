"""Reads the totals in ``dead_counts``, which triggers maintain, and compares them with the dead letters."""

from __future__ import annotations

from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Steps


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
