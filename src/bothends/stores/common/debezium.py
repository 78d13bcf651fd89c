"""Reports how many events wait for Debezium, which publishes in place of a relay, and whether it has stopped or fallen
behind."""

from __future__ import annotations

from bothends.core.times import unix_of
from bothends.stores import meta
from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Steps
from bothends.stores.troubles import HealthProblem

LATE_S = 120.0
"""Seconds of lag after which Debezium is reported as late: twice the default interval at which Kafka Connect confirms what it
has published."""


def debezium_status(texts: SqlBuilder, count_max: int) -> Steps[tuple[dict[str, int | None] | None, list[HealthProblem]]]:
    """Returns the number of events that Debezium has not confirmed, and a problem report if it lags. ``unconfirmed`` is None if
    this role cannot read the table.

    The SQL of docs/how-to/debezium.md keeps a mark in ``meta``. The mark begins with the time at which it was set, and is
    renewed only when Debezium has confirmed the log up to there. An outbox without Debezium has no mark, and the counts are
    None.
    """
    result = yield texts.sql(f"select value, {{unix}} from {{s}}.meta where name = '{meta.DEBEZIUM}'")
    if not result.rows or (marked_s := unix_of(result.rows[0][0].partition(" ")[0])) is None:
        return None, []
    numbers: dict[str, int | None] = {"unconfirmed": None}
    readable = yield texts.sql("select has_table_privilege(to_regclass(:name), 'select')", name=texts.table("debezium_outbox"))
    if readable.rows[0][0]:
        counted = yield texts.sql("select count(*) from (select 1 from {s}.debezium_outbox limit :cap) counted", cap=count_max)
        numbers["unconfirmed"] = counted.rows[0][0]
    if (age_s := result.rows[0][1] - marked_s) <= LATE_S:
        return numbers, []
    return numbers, [
        HealthProblem(
            "debezium_late",
            f"Debezium is {age_s:.0f} s behind, or does not run",
            "see the connector's status and log in Kafka Connect, and that its topics exist; events wait in the table "
            "debezium_outbox, and its slot holds back the write-ahead log. If the slot was lost, run again.sql of the guide to "
            "Debezium before you start the connector",
        )
    ]
