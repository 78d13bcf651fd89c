"""Finds the problems that need an operator now, each with its fix, in the result of ``status.read``."""

from collections.abc import Sequence
from typing import Literal

from bothends.admin import symptoms
from bothends.admin.celery_numbers import own_lag
from bothends.admin.hooks import StatusHooks
from bothends.admin.status_types import AppStatus, ConsumerNumbers, ConsumerStatus, OutboxNumbers
from bothends.core import consequences
from bothends.core.consuming import SHARED_CONSUMER_REMEDY
from bothends.core.display import amount, size
from bothends.core.message_names import CELERY_TOPICS
from bothends.core.sources import ON_THE_WAY, poll_reason_of
from bothends.stores.consumers import OVERDUE_RUN
from bothends.stores.operations.consumer_counts import HourCounts
from bothends.stores.operations.outbox_counts import LiveRelayInfo, ReplicationSlotStatus
from bothends.stores.troubles import HealthProblem

WAITING_S = 60.0
"""Seconds that an event may wait in the outbox before this is a finding."""
RETAINED_BYTES = 16 * 1024 * 1024
"""Bytes of the write-ahead log (one segment) that a slot may retain without a live relay before this is a finding.
Holds for slots that read the outbox table's rows."""
_NOT_ACCEPTED = "Celery's broker did not accept them"

DUPLICATES_MIN, DUPLICATES_SHARE = 100, 0.1
"""Duplicates are reported only from this count and this share of the messages on. Fewer are normal."""
_Duplicate = Literal["copies", "redelivered"]
_DUPLICATES: tuple[tuple[_Duplicate, str, str], ...] = (
    (
        "copies",
        "the topic contains them more than once",
        "a producer or relay is publishing events twice: check its log output for restarts and timeouts; a consumer with an "
        "inbox drops the duplicates",
    ),
    (
        "redelivered",
        "the broker delivered them again after workers had restarted or lost partitions",
        "check the workers' log output for crashes, deployments, or handlers that run longer than the broker's session timeout",
    ),
)


def findings(numbers: AppStatus, hooks: StatusHooks) -> list[HealthProblem]:
    """Returns the findings about everything that ``status.read`` has read, whether or not they are muted."""
    results = []
    for outbox in numbers["outboxes"]:
        if "error" not in outbox:
            results += of_outbox(f"outbox {outbox['name']}", outbox)
    for consumer in numbers["consumers"]:
        results += of_consumer(consumer, hooks.problems(consumer))
    return results + [
        HealthProblem(**finding) for finding in (*numbers["left_behind"], *numbers["unknown"], *numbers["commands"])
    ]


def unreachable(where: str, what: str) -> HealthProblem:
    """Returns the finding about a server that gives no answer."""
    return HealthProblem(
        "unreachable", what, "check that the server is running, and that `bothends config` shows the right URL", where=where
    )


def _with_troubles(name: str, status: OutboxNumbers | ConsumerNumbers, results: list[HealthProblem]) -> list[HealthProblem]:
    """Returns ``results``, preceded by the problems that workers or relays have reported themselves. Omits a reported problem
    if a finding of the same kind exists."""
    kinds = {finding.kind for finding in results}
    return [HealthProblem(**trouble, where=name) for trouble in status["troubles"] if trouble["kind"] not in kinds] + results


def of_outbox(name: str, status: OutboxNumbers) -> list[HealthProblem]:
    """Returns the findings about one outbox."""
    results = []
    oldest = status["oldest_age_s"] or 0.0
    waiting = status["waiting"] + status["delayed_due"]
    if waiting and not status["relays"]:
        results.append(
            HealthProblem(
                "no_relay",
                f"{amount(waiting, 'event waits', 'events wait')} and no relay is alive",
                "start `bothends relay`",
                status["oldest_age_s"],
                where=name,
            )
        )
    elif unchecked := _unchecked_celery_calls(name, status):
        results += unchecked
    elif oldest > WAITING_S:
        results.append(
            HealthProblem(
                "outbox_late",
                f"the oldest event has waited {oldest:.0f} s",
                "`bothends status` shows the topic",
                oldest,
                where=name,
            )
        )
    for relay in status["relays"]:
        if relay["state"] != "ok":
            results.append(
                HealthProblem(
                    "relay_trouble",
                    f"relay {relay['name']} is {relay['state']}: {relay['detail']}",
                    "check that the broker is running and reachable; no events are lost in the meantime",
                    where=name,
                )
            )
        if relay["wants"] in ("wal", "message") and relay["source"] == "poll":
            results += _polls(name, relay)
    for slot in status["slots"]:
        results += _slot(name, slot, status["relays"])
    for lost in status["slots_lost"]:
        results.append(
            HealthProblem(
                "slot_lost",
                f"slot {lost['slot']} was lost ({lost['why']}): messages that were added between the write-ahead log "
                f"positions {lost['after']} and {lost['until']}, before {lost['at']}, may not have been published",
                f"{consequences.ADD_AGAIN}; this finding is reported for seven days",
                where=name,
                parts=(f"{lost['slot']} {lost['at']}",),
            )
        )
    results += _of_topics(name, status)
    return _with_troubles(name, status, results)


def _unchecked_celery_calls(name: str, status: OutboxNumbers) -> list[HealthProblem]:
    """Finds Celery calls whose loss nobody would notice, since only relays check them."""
    celery = status["celery"]
    if status["relays"] or celery is None or not (calls := celery["waiting"] + celery["running"]):
        return []
    what = f"{amount(calls, 'Celery call has', 'Celery calls have')} not finished, and no relay is alive"
    return [HealthProblem("no_relay", what, "start `bothends relay`, which sends calls and finds lost ones", where=name)]


def _of_topics(name: str, status: OutboxNumbers) -> list[HealthProblem]:
    """Finds topics that do not accept events, and events that the relay has given up."""
    results = _of_celery_calls(name, status)
    for topic in status["topics"]:
        if topic.get("unavailable") and not topic["topic"].startswith(CELERY_TOPICS):
            reason = _reason_of([topic["topic"]], status["relays"])
            why = f"does not accept events: {reason}" if reason else "is missing or has no leader, or access to it is denied"
            fix = "`bothends doctor` finds unreachable brokers and missing topics; `bothends topics create` adds topics"
            what, parts = f"topic {topic['topic']} {why}", (topic["topic"],)
            results.append(HealthProblem("topic_unavailable", what, fix, topic["oldest_age_s"], where=name, parts=parts))
        if topic["dead"]:
            results.append(
                HealthProblem(
                    "dead_events",
                    f"{amount(topic['dead'], 'dead event')} of topic {topic['topic']}",
                    "`bothends dead list --outbox`",
                    where=name,
                    parts=(topic["topic"],),
                )
            )
    return results


def _of_celery_calls(name: str, status: OutboxNumbers) -> list[HealthProblem]:
    """Finds calls that Celery's broker does not accept. Each task has a topic of its own, so all topics share one finding."""
    held = [topic for topic in status["topics"] if topic.get("unavailable") and topic["topic"].startswith(CELERY_TOPICS)]
    if not held:
        return []
    topics = [topic["topic"] for topic in held]
    listed = ", ".join(topics[:3]) + (f" and {len(topics) - 3} more" if len(topics) > 3 else "")
    # Calls that a relay could not move to their table are held like events, and the relay keeps the reason.
    reason = next((topic["reason"] for topic in held if "reason" in topic), None) or _reason_of(topics, status["relays"])
    return [
        HealthProblem(
            "topic_unavailable",
            f"Celery calls are held in the outbox ({listed}): {reason or _NOT_ACCEPTED}",
            "check that Celery's broker is reachable (`bothends doctor` on a relay's host) and that the queue is not full; the "
            "relays retry automatically",
            max(topic["oldest_age_s"] or 0.0 for topic in held),
            where=name,
            parts=(CELERY_TOPICS,),
        )
    ]


def _reason_of(topics: Sequence[str], relays: Sequence[LiveRelayInfo]) -> str | None:
    """Returns the first reason that a relay gives for one of ``topics``."""
    reasons = (relay["unavailable_topics"].get(topic) for relay in relays for topic in topics)
    return next(filter(None, reasons), None)


def _polls(name: str, relay: LiveRelayInfo) -> list[HealthProblem]:
    """Finds a relay that should read the write-ahead log but polls the table.

    Returns nothing if another relay reads the log, did so a moment ago, or is the cause, since that relay's own state shows
    what is wrong.
    """
    reason = relay["reason"]
    if reason in ON_THE_WAY:
        return []
    waits = "; new events wait in the write-ahead log" if relay["wants"] == "message" else ""
    return [
        HealthProblem(
            "relay_polls",
            f"relay {relay['name']} polls, though relay_source is {relay['wants']}: {reason}{waits}",
            f"{poll_reason_of(reason).remedy}; the relay retries automatically",
            where=name,
        )
    ]


def _slot(name: str, slot: ReplicationSlotStatus, relays: Sequence[LiveRelayInfo]) -> list[HealthProblem]:
    """Finds a replication slot that the server is about to drop, or that retains write-ahead log which none of the live
    ``relays`` reads."""
    slot_name = slot["slot"]
    retained = slot["retained_bytes"] or 0
    if slot["wal_status"] == "missing" or slot["temporary"]:
        return []  # a missing slot retains nothing; a temporary one ends with its relay
    messages = slot["carries"] == "messages"
    if slot["wal_status"] == "unreserved":
        return [
            HealthProblem(
                "slot",
                f"slot {slot_name} is unreserved: it retains more WAL than max_slot_wal_keep_size allows; the server will "
                "invalidate the slot at its next checkpoint",
                "make sure that a relay reads the slot: events that it reads before the checkpoint are not lost",
                where=name,
            )
        ]
    if slot["wal_status"] == "lost":
        return [
            HealthProblem(
                "slot",
                f"slot {slot_name} is lost: it retained more WAL than max_slot_wal_keep_size allows"
                + (", and the messages that were not read are gone" if messages else ""),
                "make sure that a relay is running: it creates a new slot, and publishes the events that are in the "
                "outbox table",
                where=name,
            )
        ]
    drop = f"select pg_drop_replication_slot('{slot_name}')" + (" (this loses the unread messages)" if messages else "")
    if not relays:
        return (
            []
            if retained < RETAINED_BYTES and not messages
            else [
                HealthProblem(
                    "slot",
                    f"no relay is alive, and slot {slot_name} retains {size(retained)} of the write-ahead log"
                    + (", which contains the unpublished messages" if messages else ""),
                    f"start `bothends relay`; if you no longer need a relay, run: {drop}",
                    where=name,
                )
            ]
        )
    # Reported even if it retains little, since that only grows.
    if ("message" if messages else "wal") not in [relay["wants"] for relay in relays]:
        drops = "relay " + " or ".join(relay["name"] for relay in relays[:3]) + " drops the slot"
        remedy = (
            "start a relay with relay_source = message; until then, events that are added as WAL messages are not published"
            if messages
            else f"the outbox table has all events, and {drops} when it retains more than wal_budget_mb"
        )
        return [
            HealthProblem(
                "slot",
                f"no live relay reads slot {slot_name}, which carries {slot['carries']} and retains {size(retained)} of WAL",
                f"{remedy}; if you no longer need the slot, run: {drop}",
                where=name,
            )
        ]
    return []


def of_consumer(status: ConsumerStatus, problems: Sequence[HealthProblem] = ()) -> list[HealthProblem]:
    """Returns the findings about one consumer, among them the ``problems`` that features have found."""
    name = status["consumer"]
    results = [
        *([] if "job" in status else _no_worker(name, status)),
        *_position_lost(name, status),
        *_shared(name, status),
        *symptoms.failing(status),
        *dead_letters(name, status),
        *_blocked(name, status),
        *problems,
        *_stalled(name, status),
        *_misspelt(name, status),
        *_duplicates(name, status["hours"]),
        *_not_consuming(name, status),
        *_topics_lost(name, status),
    ]
    return [
        finding._replace(where=name, owner=status["owner"], runbook=status.get("runbook") or "")
        for finding in _with_troubles(name, status, results)
    ]


def _no_worker(name: str, status: ConsumerStatus) -> list[HealthProblem]:
    """Finds messages that are due, or may be, while no worker is alive. An autoscaler may start a worker only for a later
    retry, unless the consumer is no longer declared."""
    results = []
    abandoned = 0 if status.get("declared", True) or status["held_keys"] == status["parked_keys"] else status["parked"]
    waiting = (own_lag(status) or 0) + max(status["waiting"] + abandoned, status["due"])
    if waiting and not status["worker_alive"]:
        waits = amount(waiting, "message waits", "messages wait")
        seen_age_s = status["worker_seen_age_s"]
        results.append(
            HealthProblem("no_worker", f"{waits}, and the consumer has never been started", "start `bothends work`", where=name)
            if seen_age_s is None
            else HealthProblem(
                "no_worker",
                f"{waits}, and no worker has been alive for {seen_age_s:.0f} s",
                "start `bothends work`, and check the previous worker's log output to find out why it exited"
                if status.get("declared", True)
                else _advise_on_undeclared(name),
                seen_age_s,
                where=name,
            )
        )
    elif status.get("uncounted") and not status["worker_alive"]:
        results.append(
            HealthProblem(
                "no_worker",
                "no worker is alive, and the broker does not report how many messages are waiting",
                "start `bothends work`",
                status["worker_seen_age_s"],
                where=name,
            )
        )
    return results


def _advise_on_undeclared(name: str) -> str:
    """Returns the fix for an undeclared consumer that has messages but no worker. The harmless choices come first."""
    return (
        "this application does not declare the consumer. If a rollback removed it, keep it and mute this finding: when it is "
        "deployed again, it continues where it stopped. If another application declares it, start `bothends work` there. If "
        "it was renamed or removed permanently, declare it again under this name until its messages are handled (it then also "
        f"handles the messages that its successor has handled), or abandon them with `bothends consumers forget {name} "
        f"--unhandled`. {consequences.FORGET}"
    )


def _position_lost(name: str, status: ConsumerStatus) -> list[HealthProblem]:
    """Finds a consumer whose position points to records that the broker has deleted."""
    results = []
    if status.get("positions_lost"):
        results.append(
            HealthProblem(
                "position_lost",
                "the broker no longer has the records at the consumer's position in "
                f"{', '.join(status['positions_lost'][:10])}: events may be lost",
                f"`bothends consumers reset {name} --to earliest`, and {_repair_of_loss(name, status)}. {consequences.REWIND}",
                where=name,
            )
        )
    return results


def _topics_lost(name: str, status: ConsumerStatus) -> list[HealthProblem]:
    """Finds topics that were deleted and recreated in the last seven days."""
    results = []
    for lost in status["topics_lost"]:
        results.append(
            HealthProblem(
                "topic_lost",
                f"topic {lost['topic']} was deleted and recreated (detected at {lost['at']}): unhandled events in the old "
                "topic are lost",
                f"{_repair_of_loss(name, status)}; this finding is reported for seven days"
                + (", or until all events are verified" if status.get("verified") else ""),
                where=name,
                parts=(f"{lost['topic']} {lost['at']}",),
            )
        )
    return results


def _repair_of_loss(name: str, status: ConsumerStatus) -> str:
    return (
        f"`bothends missing list --consumer {name}` lists the lost events whose manifests have arrived"
        if status.get("verified")
        else consequences.ADD_AGAIN
    )


def _shared(name: str, status: ConsumerStatus) -> list[HealthProblem]:
    """Finds a consumer name that is used by the workers of several applications."""
    results = []
    if len(status["applications"]) > 1:
        results.append(
            HealthProblem(
                "consumer_shared",
                "workers with different handlers share this consumer's events, so each event reaches only one of them: "
                f"{', '.join(status['applications'])}",
                SHARED_CONSUMER_REMEDY,
                where=name,
            )
        )
    return results


def dead_letters(name: str, status: ConsumerStatus) -> list[HealthProblem]:
    """Finds dead letters that are not on hold."""
    results = []
    if dead := status["dead"] - status["dead_on_hold"]:
        causes = status["fingerprints"] - status["fingerprints_on_hold"]
        results.append(
            HealthProblem(
                "dead_letters",
                f"{amount(dead, 'dead letter')} of {amount(causes, 'cause')}",
                f"`bothends dead list --group fingerprint --consumer {name}`",
                status["oldest_dead_age_s"],
                where=name,
                parts=tuple(cause["fingerprint"] for cause in status["causes"] if not cause["on_hold"]),
            )
        )
    return results


def _blocked(name: str, status: ConsumerStatus) -> list[HealthProblem]:
    """Finds keys that are blocked by a dead letter, or by an unknown version or type."""
    results = []
    if status["held_keys"]:
        results.append(
            HealthProblem(
                "held_keys",
                f"{amount(status['held_keys'], 'key is', 'keys are')} held behind a dead letter",
                f"`bothends keys list --consumer {name}`",
                status["key_ages_s"].get("held"),
                where=name,
            )
        )
    if status["schema_keys"]:
        waits = amount(status["schema_keys"], "key waits", "keys wait")
        results.append(
            HealthProblem(
                "newer_version",
                f"{waits} for a worker that supports a newer event version or type",
                "deploy the newer worker",
                status["key_ages_s"].get("schema"),
                where=name,
            )
        )
    return results


def _not_consuming(name: str, status: ConsumerStatus) -> list[HealthProblem]:
    """Finds a consumer that fetches no new messages, because it is paused or has reached its limit of parked messages."""
    results = []
    if status["parked_full"]:
        results.append(
            HealthProblem(
                "parked_full",
                "the consumer has stopped fetching new messages: it has reached the limit of parked messages "
                "(parked_max, parked_max_mb)",
                f"`bothends keys list --consumer {name}` shows what the messages are waiting for; the consumer resumes "
                "automatically when a tenth of the limit is free",
                where=name,
            )
        )
    if status["paused"]:
        pause = status["pause"]
        why = f", by {pause['by']}: {pause['reason']}".removesuffix(": ") if pause else ""
        results.append(
            HealthProblem(
                "paused",
                f"the consumer is paused{why}",
                f"`bothends consumers resume {name}`",
                pause["age_s"] if pause else None,
                where=name,
            )
        )
    return results


def _stalled(name: str, status: ConsumerStatus) -> list[HealthProblem]:
    """Finds a consumer whose workers are alive but make no progress."""
    error = status.get("stalled_by")
    since_s = status.get("stalled_s")
    if error and error.startswith(OVERDUE_RUN):
        fix = (
            "see `run_overdue` in the worker's log output, and set a timeout on each call to another system; if the finding "
            "stays, restart that worker, which loses a callback that hangs"
        )
        return [HealthProblem("stalled", error, fix, since_s, where=name)]
    if error:
        return [
            HealthProblem(
                "stalled",
                f"a worker cannot make progress, and keeps retrying the same messages: {error}",
                "look for `outage_lasts`, `engine_broke` or `too_many_handlers_stuck` in the worker's log output; no "
                "messages are lost in the meantime",
                since_s,
                where=name,
            )
        ]
    if starts := status.get("stalled_starts"):
        return [
            HealthProblem(
                "stalled",
                f"workers have started {starts} times, but no message was handled for {since_s:.0f} s",
                "check the workers' log output to see whether they are being killed (`child_died`, a memory limit, a "
                "liveness probe), or are waiting for the broker or a lock",
                since_s,
                where=name,
            )
        ]
    if since_s:
        waits = "messages wait" if status["lag"] is None else amount(status["lag"], "message waits", "messages wait")
        what = f"a worker is alive and {waits}, but none was handled for {since_s:.0f} s"
        fix = (
            "check the worker's log output for broker errors, the database for lock waits, and `bothends status` for a "
            "message that is running exclusively after repeated crashes"
        )
        for run in status.get("long_runs", ())[:1]:
            what += f"; a handler has been running for {run['age_s']:.0f} s"
            fix = f"`bothends running --consumer {name}` shows its message; {fix}"
        return [HealthProblem("stalled", what, fix, since_s, where=name)]
    return []


def _misspelt(name: str, status: ConsumerStatus) -> list[HealthProblem]:
    """Finds a probable typo: a handler has never received an event, while an event type of nearly the same name is ignored.
    Ignored types alone are not reported, since a consumer may wait for one rare type of a shared topic."""
    never = status.get("never_received_types", ())
    return [
        HealthProblem(
            "type_misspelt",
            f"the consumer ignores events of type {ignored['type']}, and its handler for {wanted} has never received an event",
            f"if one of the types is misspelt, correct it; `bothends consumers reset {name} --to earliest --dry-run` then "
            f"shows what can still be handled. If both types exist, add a handler for {ignored['type']} that does nothing",
            where=name,
        )
        for wanted in never
        for ignored in status["ignored_types"]
        if _alike(wanted, ignored["type"]) and ignored["type"] not in (*never, *status["received_types"])
    ]


def _alike(first: str, second: str) -> bool:
    """Returns whether two event types differ only in case, punctuation, and one wrong, missing or swapped letter. A different
    digit indicates another version, and does not count as a typo."""
    first, second = ("".join(filter(str.isalnum, name.casefold())) for name in (first, second))
    while first and first[0] == second[:1]:
        first = first[1:]
        second = second[1:]
    while first and first[-1] == second[-1:]:
        first = first[:-1]
        second = second[:-1]
    is_typo = max(len(first), len(second)) <= 1 or (len(first) == 2 and first == second[::-1])
    return is_typo and not any(map(str.isdigit, first + second))


def _duplicates(name: str, hours: Sequence[HourCounts]) -> list[HealthProblem]:
    """Finds a high share of duplicates in the last two hours, if it is at least twice as high as before. ``hours`` is sorted
    latest first."""
    results = []
    recent = [hour for hour in hours if hour["hour"] >= hours[0]["hour"] - 1]
    before = hours[len(recent) :]
    for kind, what, fix in _DUPLICATES:
        count = sum(hour[kind] for hour in recent)
        share = _share(recent, kind)
        if count >= DUPLICATES_MIN and share >= DUPLICATES_SHARE and share >= 2 * _share(before, kind):
            results.append(HealthProblem(kind, f"{share:.0%} of the latest messages were duplicates: {what}", fix, where=name))
    return results


def _share(hours: Sequence[HourCounts], kind: _Duplicate) -> float:
    received = sum(hour["handled"] + hour["copies"] + hour["redelivered"] for hour in hours)
    return sum(hour[kind] for hour in hours) / max(1, received)
