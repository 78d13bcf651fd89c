"""Reads the status figures of consumers from a database."""

import math
from collections.abc import Collection, Sequence

from bothends.admin import causes, symptoms, troubles, waits
from bothends.admin.status_types import ConsumerNumbers, ExclusiveRun, LoopStatus, LostTopic
from bothends.core.display import at_least, capped_names, rounded
from bothends.service import Consumer
from bothends.stores.consumers import WORKER_GONE_S, applications, recorded, seen
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import audit_log, consumer_counts, start_markers
from bothends.stores.operations.audit_log import last_pause
from bothends.stores.operations.queries import SCAN_MAX
from bothends.stores.outages import outage_rows
from bothends.stores.steps import Steps
from bothends.stores.together import read_together
from bothends.stores.troubles import StoredHealthProblem, noted

_RECENT_MAX = 1_000
_WINDOW_S = 60.0


def consumer_status(admin: AdminSteps, only: Collection[int] | None = None) -> Steps[list[ConsumerNumbers]]:
    """Returns the waiting messages and dead letters of each consumer that has ever run on this database, or of those with the
    ids ``only``.

    The lag is known only to the broker; ``lag.add_from_broker`` adds it.
    """
    states = yield from consumer_counts.states(admin, only)
    lost = yield from audit_log.lost_topics(admin, _RECENT_MAX)
    reported = yield from noted(admin)
    return (yield from read_together(admin, [_numbers_of(admin, row, lost, reported) for row in states]))


def _numbers_of(
    admin: AdminSteps,
    row: consumer_counts.ConsumerLivenessRow,
    lost: Sequence[audit_log.SlotOrTopicLossAuditRow],
    reported: Sequence[StoredHealthProblem],
) -> Steps[ConsumerNumbers]:
    names = [row.name, *row.former]
    keys = yield from consumer_counts.blocked_keys(admin, row.id, SCAN_MAX)
    parked = yield from consumer_counts.parked(admin, row.id, SCAN_MAX)
    waiting = yield from consumer_counts.count_waiting(admin, row.id)
    _, due = (yield from consumer_counts.due(admin, row.id, 0.0)) if parked or waiting else (0, 0)
    stored_waits = yield from waits.in_database(admin, row.id, waiting=waiting, due=due)
    dead = yield from causes.of_consumer(admin, row.id)
    hours = yield from consumer_counts.hours(admin, row.id)
    apps = yield from applications(admin, row.id)
    received_types = yield from seen(admin, "received", row.id)
    ignored = yield from seen(admin, "ignored", row.id)
    stalls = yield from seen(admin, "stall", row.id)
    starts = yield from seen(admin, "start", row.id)
    progress_s = min([*received_types.values(), *ignored.values()], default=math.inf)
    states = {state: count for state, count, _ in keys}
    more_keys = sum(states.values()) >= SCAN_MAX
    numbers: ConsumerNumbers = {
        "consumer": row.name,
        "group": row.group,
        "owner": row.owner,
        "paused": row.paused,
        "topics": row.topics,
        "parked_keys": at_least(sum(states.values()), more_keys),
        "held_keys": at_least(states.get("held", 0), more_keys),
        "schema_keys": at_least(states.get("schema", 0), more_keys),
        "oldest_parked_age_s": rounded(max((age for _, _, age in keys), default=None)),
        "parked": parked,
        "waiting": waiting,
        "due": due,
        "failing": (yield from symptoms.read_failing(admin, row.id, parked=parked, waiting=waiting)),
        "waits": stored_waits,
        "oldest_wait_s": waits.oldest_s(stored_waits),
        "parked_full": row.parked_full,
        "worker_alive": row.seen_age_s <= WORKER_GONE_S,
        "worker_seen_age_s": rounded(max(0.0, row.seen_age_s)),
        "applications": apps,
        "received_types": sorted(received_types),
        "ignored_types": [{"type": type_, "age_s": rounded(age)} for type_, age in ignored.items() if age < audit_log.LOST_S],
        **dead,
        "key_ages_s": {state: rounded(age) for state, _, age in keys},
        "pause": (yield from last_pause(admin, names)) if row.paused else None,
        "processed_per_s": rounded((yield from _processed_per_s(admin, row.id))),
        "lag": None,
        "drain_s": None,
        "hours": hours,
        "topics_lost": [LostTopic(at=at, topic=detail["topic"]) for at, target, _, detail in lost if target in names][:10],
        "positions_lost": [],
        "idle_s": rounded(min(row.started_age_s, progress_s)),
        "stalled_s": None,
        "stalled_by": next((error for error, age in stalls.items() if age <= WORKER_GONE_S), None),
        "stalled_starts": None,
        "exclusive": (yield from _exclusive(admin, row.id)),
        "outages": (yield from outage_rows.read_status(admin, row.id)),
        "progress_age_s": None if progress_s == math.inf else rounded(progress_s),
        "start_ages_s": [rounded(age) for age in starts.values() if age < progress_s],
        "troubles": [*troubles.present(reported, names, row.seen_age_s), *(yield from troubles.crashes(admin, row.id))],
        "capped": [],
    }
    numbers["capped"] = capped_names(numbers)
    return numbers


def _exclusive(admin: AdminSteps, consumer: int) -> Steps[list[ExclusiveRun]]:
    """Returns the crash suspects that are running exclusively: all other handlers in their process wait until they finish."""
    return [
        {"source": source, "id": id, "worker": worker, "age_s": rounded(max(0.0, age_s))}
        for (worker, messages), age_s in (yield from start_markers.exclusive(admin, consumer))
        for source, id in messages[:1]
    ]


def _processed_per_s(admin: AdminSteps, consumer: int) -> Steps[float]:
    """Returns the consumer's recent rate of processed messages. The result equals ``rate_per_s`` of the newest inbox rows, but
    the rows are not fetched."""
    rows, within, oldest_s = yield from consumer_counts.recently_processed(admin, consumer, _RECENT_MAX, _WINDOW_S)
    return float(within / (max(oldest_s or 0.0, 0.001) if within == rows > 1 else _WINDOW_S))


def never_started(name: str, consumer: Consumer, reported: Sequence[StoredHealthProblem]) -> ConsumerNumbers:
    """Returns the numbers of a consumer that has never run on this database, in the form of ``consumer_status``."""
    return {
        "consumer": name,
        "group": name,
        "owner": consumer.owner or "",
        "paused": False,
        "topics": list(consumer.topics),
        "parked_keys": 0,
        "held_keys": 0,
        "schema_keys": 0,
        "oldest_parked_age_s": None,
        "parked": 0,
        "waiting": 0,
        "due": 0,
        "failing": [],
        "waits": [],
        "oldest_wait_s": None,
        "parked_full": False,
        "worker_alive": False,
        "worker_seen_age_s": None,
        "applications": [],
        "dead": 0,
        "fingerprints": 0,
        "oldest_dead_age_s": None,
        "processed_per_s": 0.0,
        "lag": None,
        "drain_s": None,
        "topics_lost": [],
        "hours": [],
        "positions_lost": [],
        "dead_on_hold": 0,
        "fingerprints_on_hold": 0,
        "causes": [],
        "key_ages_s": {},
        "pause": None,
        "received_types": [],
        "ignored_types": [],
        "idle_s": None,
        "stalled_s": None,
        "stalled_by": None,
        "exclusive": [],
        "outages": [],
        "progress_age_s": None,
        "start_ages_s": [],
        "stalled_starts": None,
        "troubles": troubles.present(reported, [name], None),
        "capped": [],
    }


def loops(admin: AdminSteps, service: str) -> Steps[list[LoopStatus]]:
    """Returns the status of the service's consumers that no worker has run, and that only calls to ``inbox.add`` have used."""
    statuses: list[LoopStatus] = []
    for row in sorted((yield from recorded(admin.table)), key=lambda record: record.name):
        if row.loop and row.name.startswith(f"{service}."):
            statuses.append({"consumer": row.name, "processed_per_s": rounded((yield from _processed_per_s(admin, row.id)))})
    return statuses
