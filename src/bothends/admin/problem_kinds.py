"""Lists every kind of problem that bothends reports, and whether it raises an alert.

``python -m tests.docs.health`` generates the lists in docs/reference/health.md and the Prometheus rules from this list.
"""

from typing import Literal, NamedTuple

from bothends.core import consequences


class ProblemKind(NamedTuple):
    """One kind of problem. A name can be listed both as a finding and as a warning."""

    name: str
    text: str
    """The description in the manual, in Markdown."""
    fix: str = ""
    """What the manual tells an operator to do about the problem, in Markdown."""
    level: Literal["finding", "warning", "alert"] = "finding"
    """A finding makes ``health`` fail, and a warning is only shown. An alert is not shown, since another kind covers it."""
    alert: Literal["lasting", "at_once", "never"] = "lasting"
    """When the problem raises an alert. A lasting problem is one that has been seen for ``alert_after_s``."""
    critical: bool = True
    """Whether the Prometheus rules give its alert the severity ``critical``, and not ``warning``."""
    part_of: str = ""
    """Another kind, whose mute also covers this one."""


SECTIONS: dict[str, tuple[ProblemKind, ...]] = {
    "Databases, brokers and topics": (
        ProblemKind(
            "unreachable",
            "The command cannot reach a database or a broker.",
            "Check that the server is running, and that `bothends config` shows the right URL.",
        ),
        ProblemKind(
            "tables",
            "The bothends tables are missing from a database, or [do not match this "
            "release](upgrades.md#when-the-tables-do-not-match-the-installed-release).",
            "`bothends schema status` shows the details.",
        ),
        ProblemKind(
            "refused",
            "A database or broker rejects a relay, a worker or a purge with a permanent error, such as a missing privilege.",
            "Remove the cause that the finding quotes. The process keeps retrying, and nothing is lost.",
        ),
        ProblemKind(
            "row_unreadable",
            "Another program has damaged a row of the `meta` table.",
            "Restore the row from a backup, or delete it.",
        ),
        ProblemKind(
            "topic_unavailable",
            "A topic, partition or queue is missing, access to it is denied, or [Celery's broker](celery.md) does not accept "
            "calls.",
            "`bothends topics check` shows the reason, and `bothends topics create` creates a missing topic. For Celery's "
            "broker, run `bothends doctor` on a relay's host.",
        ),
        ProblemKind(
            "topic_lost",
            "A topic was deleted and recreated, so its unread events are lost.",
            "[Resend the events](../how-to/lost-events.md), or add them again from your application's data. The finding lasts "
            "for seven days, or until the topic's events are verified.",
        ),
        ProblemKind(
            "broker_lost_events",
            "A failover of the [PostgreSQL broker](postgresql-broker.md) has lost published events, or may have lost them.",
            "Unless the standby was synchronous, resend the events or add them again. The finding lasts for seven days.",
        ),
        ProblemKind(
            "events_missing",
            "[Published events have not arrived](lost-events.md#findings).",
            "Run the resend command that the finding includes, or give the events up with `bothends missing dismiss`; "
            f"{consequences.DISMISS}.",
            alert="at_once",
        ),
        ProblemKind(
            "manifests_missing",
            "[Manifests](lost-events.md#findings), which list the published events, have not arrived, so events may be lost "
            "too.",
            "Run the resend command that the finding includes.",
            critical=False,
        ),
        ProblemKind(
            "not_verified",
            "For ten minutes, [no manifest has arrived or been compared](lost-events.md#findings) with the consumer's inbox.",
            "Check the producer's relay, and run `bothends topics check`. If the producer is gone for good, run `bothends "
            f"missing dismiss`; {consequences.DISMISS}.",
            critical=False,
        ),
    ),
    "Publishing": (
        ProblemKind(
            "no_relay",
            "Events are waiting in the outbox, or Celery calls have not finished, and no relay is running.",
            "Start `bothends relay`.",
        ),
        ProblemKind(
            "outbox_late",
            "The oldest event has waited in the outbox for more than 60 seconds.",
            "`bothends status` shows the topic.",
            critical=False,
        ),
        ProblemKind(
            "relay_trouble",
            "A running relay cannot publish normally, usually because it [cannot reach the "
            "broker](relay.md#when-a-relay-cannot-reach-the-broker).",
            "Check the broker, and the network of the relay that the finding names. The finding lasts even if other relays "
            "have taken over.",
            critical=False,
        ),
        ProblemKind(
            "relay_stopped",
            "A relay has stopped with an error.",
            "Fix the error, and start the relay again.",
        ),
        ProblemKind(
            "dead_events",
            "The broker has rejected events, and the relay no longer retries them.",
            "[List and repair them](operations.md#events-that-the-broker-has-rejected) with `bothends dead list --outbox`.",
            critical=False,
        ),
        ProblemKind(
            "relay_polls",
            "A relay cannot [read PostgreSQL's write-ahead log](relay.md) as configured, and polls the outbox table instead.",
            "Remove the cause that the finding names. The relay then tries again by itself.",
            critical=False,
        ),
        ProblemKind(
            "slot",
            "A relay's [replication slot](relay.md) is unused, at risk or lost.",
            "Start a relay that reads the slot. If you no longer need the slot, drop it with the SQL that the finding "
            "includes.",
            critical=False,
        ),
        ProblemKind(
            "slot_lost",
            "A replication slot was lost, and events in the write-ahead log may not have been published.",
            "Add those events again from your application's data. The finding lasts for seven days.",
        ),
        ProblemKind(
            "debezium_late",
            "[Debezium](debezium.md) is not running, or has confirmed nothing for 120 seconds.",
            "Check the connector's status and log in Kafka Connect.",
        ),
    ),
    "Workers": (
        ProblemKind(
            "no_worker",
            "Messages or a job's run are due, or a job has never been started, and no worker has been alive for 30 seconds. "
            "Work that is due later does not count, so you can scale the workers to zero.",
            "Start `bothends work`.",
        ),
        ProblemKind(
            "worker_stopped",
            "A worker has stopped with an error.",
            "Fix the error, and start the worker again.",
        ),
        ProblemKind(
            "position_lost",
            "The consumer's offset is lost, for example because the broker has deleted unread records or the consumer group, "
            "or is a different broker.",
            "[Reset the offset](operations.md#resetting-a-consumers-offset) to `earliest`, and recover any events that the "
            "broker no longer has.",
        ),
        ProblemKind(
            "worker_cut_off",
            "A worker cannot use the broker although `bothends health` can, or the database rejects the worker's queries.",
            "Check that worker's URLs, permissions and network.",
        ),
        ProblemKind(
            "crashing",
            "Worker processes have crashed at least twice on the same message.",
            "Look for `child_died` in the log, and check for a memory limit. If the crashes continue, the message becomes a "
            "dead letter.",
        ),
        ProblemKind(
            "stalled",
            "Workers have finished no waiting message for about a minute plus the consumer's `timeout_s`, or one run [has not "
            "ended a minute after `timeout_s`](handlers.md#runs-that-never-end).",
            "`bothends running` shows a handler that hangs. Otherwise, look for lock waits in the database, and check the "
            "workers' logs for broker errors or repeated kills.",
        ),
        ProblemKind(
            "band_unread",
            "Django tasks are waiting in a [priority band](tasks.md) that no worker reads.",
            "Enable `priorities` in the backend's options, run `bothends topics create`, and restart the workers.",
        ),
    ),
    "Consumers": (
        ProblemKind(
            "failing",
            "Messages of one event type or task [keep failing](#failing-and-late) with an unexpected exception or a timeout.",
            "`bothends keys list --group fingerprint` shows the error. Fix it, and then "
            "[retry the messages](operations.md#retrying-messages).",
        ),
        ProblemKind(
            "dead_letters",
            "The consumer has dead letters, not counting those that you have muted with `bothends dead hold`.",
            "[Repair them](../how-to/repair.md). Their alerts are [`new_cause` and `old_dead_letter`](#alerts).",
            alert="never",
        ),
        ProblemKind(
            "held_keys",
            "A dead letter is [blocking later messages with the same key](operations.md#blocked-keys).",
            "Redrive, skip or discard the dead letter.",
            critical=False,
        ),
        ProblemKind(
            "newer_version",
            "Messages are waiting for a worker that supports a newer version of their event, or that has a [handler for their "
            "type](operations.md#adding-a-handler).",
            "Deploy the newer worker.",
        ),
        ProblemKind(
            "parked_full",
            "The consumer has stopped fetching, because its stored messages have reached `parked_max` or `parked_max_mb`.",
            "`bothends keys list` shows what they are waiting for. The consumer resumes when a tenth of the limit is free.",
        ),
        ProblemKind(
            "paused",
            "An operator has paused the consumer.",
            "Run `bothends consumers resume`.",
            critical=False,
        ),
        ProblemKind(
            "backlog_old",
            "A message has waited for half of the retention period of its topic or queue.",
            "Raise the retention before the message expires, and remove the cause of the lag.",
        ),
        ProblemKind(
            "system_unavailable",
            "[A system that a handler calls](../how-to/outages.md) is down: its circuit breaker has opened, or retries have "
            "failed for 60 seconds.",
            "Check that system. `bothends consumers resume` tries it again immediately.",
            critical=False,
        ),
        ProblemKind(
            "limit_stuck",
            "Messages are waiting for a [rate or concurrency limit](../how-to/rate-limits.md), and the next call is overdue "
            "by 60 seconds plus `timeout_s`.",
            "Check in `bothends running` whether all workers are busy.",
        ),
        ProblemKind(
            "type_ignored",
            "Events were ignored after a handler for their type was first deployed.",
            "[Recover them](operations.md#recovering-ignored-events). Until you reset the consumer, the finding lasts for "
            "seven days after the last ignored event.",
            critical=False,
        ),
        ProblemKind(
            "type_misspelt",
            "A handler has never received an event, while the consumer ignores a type with almost the same name, as with "
            "`order.plcaed` and `order.placed`.",
            "Correct the name. If both types exist, add a handler that does nothing for the ignored type.",
            critical=False,
        ),
        ProblemKind(
            "copies",
            "At least a tenth of the latest two hours of messages were duplicates, which is unusual for this consumer, "
            "because the topic contains them twice.",
            "Check the logs of producers and relays for restarts and timeouts. The finding lasts until newer traffic replaces "
            "those hours.",
            critical=False,
        ),
        ProblemKind(
            "redelivered",
            "The consumer has as many duplicates as for `copies`, but because the broker delivered them again.",
            "Unless you have just reset the consumer, check the workers' logs for crashes and lost partitions.",
            critical=False,
        ),
        ProblemKind(
            "consumer_shared",
            "Two applications use the same consumer name, so each event reaches only one of them.",
            "[Rename one application's service](operations.md#two-applications-with-the-same-consumer-name). A rolling "
            "deployment can also cause this finding, until the old workers have stopped.",
        ),
        ProblemKind(
            "left_behind",
            "A consumer or job has dead letters or waiting messages but no worker, and your code now declares it under "
            "another service or `group_prefix`.",
            "[Give the new consumer an alias](operations.md#renaming-and-removing) before its first start, or resolve the "
            "messages and remove the old consumer.",
            critical=False,
        ),
        ProblemKind(
            "work_stranded",
            "A consumer, task queue, saga or job is no longer declared, but a delayed event, a timer, a saga instance or an "
            "unfinished run still needs it.",
            "Declare it again, or cancel the work.",
        ),
        ProblemKind(
            "other",
            "No consumer receives a [command](../how-to/ask.md), or requests of the last hour have received no reply.",
            "Make sure that the receiver has a handler, a worker and a relay.",
            critical=False,
        ),
    ),
    "Jobs, timers and sagas": (
        ProblemKind(
            "job_late",
            "A [job's](../how-to/jobs.md) next run has not begun 60 seconds after its scheduled time.",
            "Check in `bothends status` whether the previous run has finished, and read the worker's log.",
            critical=False,
        ),
        ProblemKind(
            "clock_back",
            "The database's clock has moved backwards, which delays a job's next run.",
            "Correct the clock. If it is correct now, wait, or give the job a new name.",
            critical=False,
        ),
        ProblemKind(
            "timers_overdue",
            "A [timer](../how-to/timers.md) is due while no relay is running, or has not fired after 60 seconds.",
            "Start a relay. If one is running, look for `timers_not_fired` in its log, or for an open transaction that has "
            "changed the timer.",
        ),
        ProblemKind(
            "timers_refused",
            "The database rejects a timer's event.",
            "Remove the cause, which the relay logs as `timer_refused`, or cancel the timer.",
        ),
        ProblemKind(
            "saga_overdue",
            "A [saga's](sagas.md) deadline passed five minutes ago, and the saga has not handled it yet.",
            "Make sure that the saga has a worker and a relay, and no lag, waiting message or dead letter.",
        ),
        ProblemKind(
            "saga_stuck",
            "A [saga](sagas.md) instance cannot continue without an operator, has waited an hour for a reply or for its "
            "starting event, or has aborted although a step without a compensation succeeded late.",
            "`bothends sagas list NAME --stuck` lists the instances, and the finding gives the next step for each reason.",
        ),
    ),
    "Warnings": (
        ProblemKind(
            "deadlocks",
            "In one process, deadlocks aborted ten of the consumer's transactions within a minute.",
            "Make the handlers lock rows in a consistent order.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "handlers_wait_for_connections",
            "Handlers have been waiting for a free [database connection](connections.md) for ten seconds.",
            "Raise the setting `connections`, or set `effects=True` on handlers that wait for other systems.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "handlers_wait_for_lock",
            "Handlers have been [waiting for a PostgreSQL lock](connections.md#when-a-table-is-locked), such as that of a "
            "migration, for about ten seconds.",
            "Let the process that the warning names finish, or end it. More connections would not help.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "outside_commit",
            "A handler has [committed a write on another connection](handlers.md#writes-on-other-connections), which each "
            "retry repeats.",
            "Unless that is intended, write in the handler's transaction. The warning lasts for a day after the last such "
            "write.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "not_purged",
            "A worker could not delete expired rows, so the tables grow.",
            "Look for `not_purged` in the worker's log, or run `bothends purge`.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "workers_not_watched",
            "A relay lacks the [database privilege](connections.md) to end the sessions of frozen workers.",
            "Run `bothends doctor` with the relay's database URL.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "group_used_from_another_address",
            "A worker has connected to the same database at a different address, which is expected after a failover.",
            "If the database is a [snapshot copy](operations.md#copying-a-database), run `bothends consumers detach` on it. "
            "The warning lasts for a day.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "manifest_unreadable",
            "A worker skipped an invalid record in a topic for [manifests](lost-events.md).",
            "Find out which program writes to that topic. The warning lasts for a day.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "left_behind",
            "A consumer has dead letters or waiting messages but no worker, and belongs to another application or to a "
            "removed service.",
            "Start that application, or a release that declares the consumer.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "type_ignored",
            "Events were ignored in the hour before the first worker with a handler for their type started.",
            "If the handler needs them, [recover them](operations.md#recovering-ignored-events). Otherwise, the warning ends "
            "after a day.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "late",
            "A due message [has waited too long](#failing-and-late).",
            "The warning says where the message waits. Start more workers, raise the limit, or repair the unavailable system.",
            level="warning",
        ),
        ProblemKind(
            "slow_drain",
            "An outbox's backlog or a consumer's lag is not shrinking, or would take longer than `alert_drain_s` (15 minutes "
            "by default) to clear. Messages that wait for a limit count only while their number grows.",
            "For a consumer, start more workers, or find the slow handlers with `bothends running`. For an outbox, check the "
            "relays and the broker.",
            level="warning",
            critical=False,
        ),
    ),
    "Alerts": (
        ProblemKind(
            "new_cause",
            "A consumer has its first open dead letter with a given [cause](../how-to/repair.md).",
            "Read the error with the command that the alert includes.",
            level="alert",
            alert="at_once",
            critical=False,
            part_of="dead_letters",
        ),
        ProblemKind(
            "old_dead_letter",
            "A consumer's oldest dead letter is older than `alert_dead_age_s` (an hour by default).",
            "Redrive or discard it, or mute its cause with `bothends dead hold`.",
            level="alert",
            alert="at_once",
            part_of="dead_letters",
        ),
    ),
}
"""The kinds, by their heading in the manual."""
KINDS = tuple(kind for kinds in SECTIONS.values() for kind in kinds)


def kind_of(name: str) -> ProblemKind:
    """Returns the first kind with this name. A process of a later release may have stored a kind that is not listed, which is
    treated as an ordinary finding."""
    return next((kind for kind in KINDS if kind.name == name), ProblemKind(name, ""))


def kind_of_warning(name: str) -> ProblemKind:
    """Like ``kind_of``, for a problem that was reported as a warning."""
    unlisted = ProblemKind(name, "", level="warning", alert="never")
    return next((kind for kind in KINDS if kind.name == name and kind.level == "warning"), unlisted)
