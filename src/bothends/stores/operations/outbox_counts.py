"""Reads an outbox's backlog and throughput, and which relays and replication slots serve it."""

from __future__ import annotations

from typing import NamedTuple, TypedDict

from bothends.stores.dialect import AdminSteps
from bothends.stores.operations.queries import counted
from bothends.stores.steps import Steps
from bothends.stores.timers.scheduled_rows import NOT_WITHDRAWN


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


class RelayStatus(TypedDict):
    """A live relay. It `wants` the `relay_source` of its settings, and reads another `source` for a `reason`."""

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


def live_relays(admin: AdminSteps) -> Steps[list[RelayStatus]]:
    result = yield admin.sql(
        """select r.name, r.host, r.pid, r.state, r.detail, r.wants, r.source, r.reason, {age:r.started_at},
               (select count(*) from {s}.relay_lanes l where l.relay = r.id)
           from {s}.relays r where r.lease_until > {now} order by r.id limit 100"""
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
        }
        for name, host, pid, state, detail, wants, source, reason, up_s, lanes in result.rows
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
