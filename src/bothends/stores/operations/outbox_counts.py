"""Reads an outbox's backlog and throughput, and what serves it: relays, replication slots, or Debezium in place of a relay."""

from typing import NamedTuple, TypedDict

from bothends.core.display import at_least
from bothends.core.times import unix_of
from bothends.stores import meta, unavailable_topics
from bothends.stores.dialect import AdminSteps, SqlBuilder
from bothends.stores.operations.queries import COUNT_MAX, SCAN_MAX, counted
from bothends.stores.steps import Steps
from bothends.stores.timers.scheduled_rows import NOT_WITHDRAWN
from bothends.stores.troubles import HealthProblem

LATE_S = 120.0
"""Seconds of lag after which Debezium is reported as late: twice the default interval at which Kafka Connect confirms what it
has published."""


class UnpublishedEventCount(NamedTuple):
    """The number of unpublished events of one topic in the outbox, and the time of the oldest."""

    topic: str
    events: int
    oldest: str | None
    """The time of the oldest one, in RFC 3339."""
    is_whole: bool
    """False if the scan has stopped before the end."""


class HeldEventCount(NamedTuple):
    """The number of held events with one topic and state, and the time of the oldest."""

    topic: str
    state: str
    events: int
    oldest: str | None


class LiveRelayInfo(TypedDict):
    """A live relay. It `wants` the `relay_source` of its settings, and reads another `source` for a `reason`.
    `unavailable_topics` has its reasons for up to 100 topics that do not accept events."""

    name: str
    host: str
    pid: int
    state: str
    detail: str
    wants: str
    source: str
    reason: str
    up_s: float
    lanes: int
    unavailable_topics: dict[str, str]


class ReplicationSlotStatus(TypedDict):
    """A replication slot of the outbox. Its `wal_status` is "missing" if the server no longer has it."""

    slot: str
    carries: str
    position: str | None
    active: bool
    wal_status: str
    retained_bytes: int | None
    temporary: bool


def waiting(admin: AdminSteps, count_max: int, scan_max: int) -> Steps[list[UnpublishedEventCount]]:
    result = yield admin.waiting(count_max, scan_max)
    return [UnpublishedEventCount(*row) for row in result.rows]


def backlog(admin: AdminSteps) -> Steps[int]:
    """Estimates how many events in the outbox are unpublished, without counting them."""
    return int((yield admin.backlog()).rows[0][0])


def held(admin: AdminSteps, count_max: int) -> Steps[list[HeldEventCount]]:
    result = yield admin.sql(
        """select topic, state, count(*), min(time) from
           (select topic, state, time from {s}.held order by seq limit :cap) counted
           group by topic, state""",
        cap=count_max,
    )
    return [HeldEventCount(*row) for row in result.rows]


def delayed(admin: AdminSteps) -> Steps[tuple[int, int]]:
    """Counts the delayed events that are due, and those that are not."""
    due = yield from counted(admin, "{s}.delayed where deliver_at <= {now} order by deliver_at")
    # Withdrawn events come last. With both ends in one condition, PostgreSQL may expect few rows, and read all to sort them.
    soonest = "(select deliver_at from {s}.delayed where deliver_at > {now} order by deliver_at limit :cap) soonest"
    return due, (yield from counted(admin, f"{soonest} where {NOT_WITHDRAWN}"))


def recent_progress(admin: AdminSteps, rows_max: int) -> Steps[list[tuple[float, int]]]:
    """Returns the age of each of the relays' latest batches, and how many events it has published."""
    result = yield admin.sql("select {age:at}, published from {s}.relay_progress order by id desc limit :cap", cap=rows_max)
    return [(age_s, published) for age_s, published in result.rows]


def recent_times(admin: AdminSteps, rows_max: int) -> Steps[list[str | None]]:
    """Returns the times of the latest events, in RFC 3339."""
    return [row[0] for row in (yield admin.recent_times(rows_max)).rows]


def live_relays(admin: AdminSteps) -> Steps[list[LiveRelayInfo]]:
    result = yield admin.sql(
        """select r.name, r.host, r.pid, r.state, r.detail, r.wants, r.source, r.reason, {age:r.started_at},
               (select count(*) from {s}.relay_lanes l where l.relay = r.id), """
        + unavailable_topics.OF_RELAY
        + " from {s}.relays r where r.lease_until > {now} order by r.id limit 100"
    )
    return [
        {
            "name": name,
            "host": host,
            "pid": pid,
            "state": state,
            "detail": detail,
            "wants": wants,
            "source": source,
            "reason": reason,
            "up_s": round(up_s, 1),
            "lanes": lanes,
            "unavailable_topics": unavailable_topics.parsed(reasons),
        }
        for name, host, pid, state, detail, wants, source, reason, up_s, lanes, reasons in result.rows
    ]


def has_live_relay(admin: AdminSteps) -> Steps[bool]:
    return bool((yield admin.sql("select 1 from {s}.relays where lease_until > {now} limit 1")).rows)


def slots(admin: AdminSteps) -> Steps[list[ReplicationSlotStatus]]:
    return [
        {
            "slot": slot,
            "carries": "messages" if messages else "rows",
            "position": position,
            "active": bool(active),
            "wal_status": wal_status or "missing",
            "retained_bytes": retained,
            "temporary": temporary,
        }
        for slot, messages, position, active, wal_status, retained, temporary in (yield from admin.slots()).rows
    ]


def count_by_topic(admin: AdminSteps) -> Steps[dict[str, int]]:
    """Counts the events in the outbox by topic, each up to 10,000: unpublished, held and delayed ones, and timers.

    Dead events are not counted, since none is published until an operator acts.
    """
    result = yield admin.waiting(COUNT_MAX, SCAN_MAX)
    stopped = sum(row[1] for row in result.rows) >= COUNT_MAX or not all(row[3] for row in result.rows)
    counts = {str(row[0]): at_least(int(row[1]), stopped) for row in result.rows}
    for rows in (
        "{s}.held where state <> 'dead' order by seq",
        f"{{s}}.delayed where {NOT_WITHDRAWN} order by seq",
        "{s}.timers order by due_at",
    ):
        query = f"select topic, count(*) from (select topic from {rows} limit :cap) counted group by topic"
        result = yield admin.sql(query, cap=COUNT_MAX)
        stopped = sum(count for _, count in result.rows) >= COUNT_MAX
        for topic, count in result.rows:
            counts[topic] = counts.get(topic, 0) + at_least(count, stopped)
    return counts


def relay_processes(admin: AdminSteps) -> Steps[list[str]]:
    """Returns the processes of at most 1,000 relays whose lease has not run out."""
    result = yield admin.sql("select process from {s}.relays where lease_until > {now} limit 1000")
    return [process for (process,) in result.rows]


def debezium_status(texts: SqlBuilder, count_max: int) -> Steps[tuple[dict[str, int | None] | None, list[HealthProblem]]]:
    """Returns the number of events that Debezium has not confirmed, and a problem report if it lags. ``unconfirmed`` is None if
    this role cannot read the table.

    The SQL of docs/reference/debezium.md keeps a mark in ``meta``. The mark begins with the time at which it was set, and is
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
            f"Debezium is {age_s:.0f} s behind, or is not running",
            "check the connector's status and log in Kafka Connect, and check that its topics exist; events wait in the table "
            "debezium_outbox, and the replication slot retains the write-ahead log. If the slot was lost, run again.sql from "
            "docs/reference/debezium.md before you start the connector",
        )
    ]
