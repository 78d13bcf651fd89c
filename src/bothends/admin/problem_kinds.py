"""Lists every kind of problem that bothends reports, and whether it raises an alert.

``python -m tests.docs.health`` generates the tables of docs/reference/health.md and the Prometheus rules from this list.
"""

from typing import Literal, NamedTuple


class ProblemKind(NamedTuple):
    """One kind of problem. A name can be listed both as a finding and as a warning."""

    name: str
    text: str
    """The description in the manual, in Markdown. Each line becomes a row of the table."""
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
        ProblemKind("unreachable", "The command cannot reach a database or a broker."),
        ProblemKind("tables", "The bothends tables are missing from a database, or do not match this release."),
        ProblemKind(
            "refused",
            "A database or broker rejects a relay, a worker or a purge with an error that will not go away without your help. "
            "The finding ends with the next success, or 30 seconds after the last rejection. If a process cannot log in to "
            "its own database, that error is only logged.",
        ),
        ProblemKind(
            "row_unreadable",
            "Another program has damaged a row of the `meta` table. The finding ends when the row is restored or deleted.",
        ),
        ProblemKind(
            "topic_unavailable",
            "Access to a topic or queue is denied, the topic or queue is missing after the consumer's first start, or the "
            "broker omits one of its partitions. Calls that [Celery's broker](celery.md) does not accept are reported in one "
            "such finding.",
        ),
        ProblemKind(
            "topic_lost",
            "A topic was deleted and recreated, so its unread events are lost. The finding lasts for seven days, or until the "
            "topic's events are [verified](lost-events.md).",
        ),
        ProblemKind(
            "broker_lost_events",
            "A failover of the [PostgreSQL broker](postgresql-broker.md) has lost published events, or may have lost them. "
            "The finding ends seven days after those events were published.",
        ),
        ProblemKind(
            "events_missing",
            "[Published events have not arrived](lost-events.md#findings). They are reported within two minutes, until they "
            "arrive or you dismiss them. Each topic and source has a separate alert, which includes the command that resends "
            "the events.",
            alert="at_once",
        ),
        ProblemKind(
            "manifests_missing",
            "[Manifests, which list the published events, have not arrived](lost-events.md#findings). They are reported "
            "within two minutes, until they arrive or you dismiss them.",
            critical=False,
        ),
        ProblemKind(
            "not_verified",
            "For ten minutes, [no manifest has arrived or been compared](lost-events.md#findings) with the consumer's inbox. "
            "The finding ends when verification continues, or when you dismiss the source.",
            critical=False,
        ),
    ),
    "Publishing": (
        ProblemKind(
            "no_relay", "Events are waiting in the outbox, or Celery calls have not finished, and no relay is running."
        ),
        ProblemKind("outbox_late", "The oldest event has waited in the outbox for more than 60 seconds.", critical=False),
        ProblemKind(
            "relay_trouble",
            "A running relay reports that it cannot publish normally, usually because it [cannot reach the "
            "broker](relay.md#when-a-relay-cannot-reach-the-broker). The finding names the relay, and lasts even if other "
            "relays have taken over its work.",
            critical=False,
        ),
        ProblemKind(
            "relay_stopped",
            "A relay has stopped with an error. The finding ends when a relay starts, or when the other relays have worked "
            "for 60 seconds.",
        ),
        ProblemKind(
            "dead_events",
            "The broker has [rejected events](operations.md#events-that-the-broker-has-rejected), and the relay no longer "
            "retries them.",
            critical=False,
        ),
        ProblemKind(
            "relay_polls",
            "A relay cannot [read PostgreSQL's write-ahead log](relay.md) as configured, and polls the outbox table instead.",
            critical=False,
        ),
        ProblemKind("slot", "A relay's [replication slot](relay.md) is unused, at risk or lost.", critical=False),
        ProblemKind(
            "slot_lost",
            "A [replication slot](relay.md) was lost, and events in the write-ahead log may not have been published. The "
            "finding lasts for seven days.",
        ),
        ProblemKind(
            "debezium_late",
            "[Debezium](debezium.md) is not running, or has confirmed nothing for 120 seconds. The finding ends with "
            "Debezium's next confirmation.",
        ),
    ),
    "Workers": (
        ProblemKind(
            "no_worker",
            "Messages or a job's run are due, or a job has never been started, and no worker has been alive for 30 seconds. A "
            "retry or a run that is due later does not count, so you can scale the workers to zero.",
        ),
        ProblemKind(
            "worker_stopped",
            "A worker has stopped with an error. The finding ends when a new worker has worked for 5 seconds, or the other "
            "workers for 60 seconds.",
        ),
        ProblemKind(
            "position_lost",
            "A worker has stopped because the consumer's offset is lost. For example, the broker has deleted unread records "
            "or the consumer group, its offsets have expired, or it is a different broker. The finding ends when a new worker "
            "has worked for 5 seconds, or the other workers for 60 seconds.",
        ),
        ProblemKind(
            "worker_cut_off",
            "A worker cannot use the broker although `bothends health` can, or the database rejects the worker's query for "
            "due retries and jobs. The finding appears within 20 seconds of the first failure.",
        ),
        ProblemKind(
            "crashing",
            "A worker process keeps crashing on the same message. The finding appears at the attempt after the second crash, "
            "and ends when the message has been handled or has become a dead letter.",
        ),
        ProblemKind(
            "stalled",
            "A worker is alive, but it neither finishes a message nor finds that there is nothing to do. The finding appears "
            "within 65 seconds plus `timeout_s`, and ends when the worker finishes a message.\nA handler call or an "
            "`on_commit` callback [has not ended a minute after `timeout_s`](handlers.md#runs-that-never-end), even if other "
            "messages are being handled. The finding names the message, and ends within 30 seconds after the run or its "
            "process has ended.\nWorkers are repeatedly killed and restarted before they finish a message. The finding "
            "appears within 65 seconds plus `timeout_s`, but on a queue broker not before the third start. It ends when a "
            "worker finishes a message, or has had nothing to read for 5 seconds.",
        ),
        ProblemKind("band_unread", "Django tasks are waiting in a [priority band](tasks.md) that no worker reads."),
    ),
    "Consumers": (
        ProblemKind(
            "failing",
            "Messages of one event type or task [keep failing](#failing-and-late) with an unexpected exception or a timeout: "
            "ten messages, the oldest for a minute, or one message for 15 minutes. The finding quotes the commonest error.",
        ),
        ProblemKind(
            "dead_letters",
            "The consumer has [dead letters](../how-to/repair.md), which are failed messages that are no longer retried. Dead "
            "letters that you have muted with `dead hold` do not count.",
            alert="never",
        ),
        ProblemKind(
            "held_keys",
            "A dead letter is [blocking later messages with the same key](operations.md#blocked-keys).",
            critical=False,
        ),
        ProblemKind(
            "newer_version",
            "Messages are waiting for a worker that supports a newer version of their event, or that has a [handler for their "
            "type](operations.md#adding-a-handler).",
        ),
        ProblemKind(
            "parked_full",
            "The consumer has stopped fetching messages, because it has stored as many messages for later attempts as "
            "`parked_max` or `parked_max_mb` allows.",
        ),
        ProblemKind("paused", "An operator has paused the consumer.", critical=False),
        ProblemKind(
            "backlog_old",
            "A message has waited for half of the retention period of its topic or [queue](queues.md), for whatever reason. "
            "On some queue brokers, this is detected only when a worker receives the message. The finding ends when no such "
            "message is left.",
        ),
        ProblemKind(
            "system_unavailable",
            "[A system that a handler calls](../how-to/outages.md) is down. The finding appears when the circuit breaker "
            "opens, or after 60 seconds of retries. It ends when the handler's messages run at full speed again.",
            critical=False,
        ),
        ProblemKind(
            "limit_stuck",
            "Messages are waiting for a [rate or concurrency limit](../how-to/rate-limits.md), and the next call is overdue "
            "by 60 seconds plus the consumer's `timeout_s`.",
        ),
        ProblemKind(
            "type_ignored",
            "A running worker has a handler for an event type, but events of that type were ignored after the handler was "
            "first deployed. The finding says how to [recover them](operations.md#recovering-ignored-events). It ends when "
            "you reset the consumer, when no running worker has the handler, or seven days after the last ignored event. With "
            "`inbox=False` or a queue broker, it becomes a warning an hour after the last ignored event.",
            critical=False,
        ),
        ProblemKind(
            "type_misspelt",
            "A handler has never received an event, while the consumer ignores a type with almost the same name, as with "
            "`order.plcaed` and `order.placed`.",
            critical=False,
        ),
        ProblemKind(
            "copies",
            "An unusually large share of the recent messages were duplicates, because the topic contains them twice. The "
            "finding compares the consumer's latest two hours of traffic with the hours before, so it lasts until newer "
            "traffic replaces those hours.",
            critical=False,
        ),
        ProblemKind(
            "redelivered",
            "An unusually large share of the recent messages were duplicates, because the broker delivered them again. The "
            "finding lasts as long as `copies` does. A deliberate `bothends consumers reset` causes it too.",
            critical=False,
        ),
        ProblemKind(
            "consumer_shared",
            "[Two applications use the same consumer name](operations.md#two-applications-with-the-same-consumer-name), so "
            "each event reaches only one of them.",
        ),
        ProblemKind(
            "left_behind",
            "A consumer or job has dead letters or waiting messages, it has had no worker for 30 seconds, and your code now "
            "declares it under another service or `group_prefix`. The finding ends when the messages are resolved, an alias "
            "takes them over, or you [remove the old consumer](operations.md#renaming-and-removing). If the old and the new "
            "consumer have run side by side for more than a day, this is only a warning.",
            critical=False,
        ),
        ProblemKind(
            "work_stranded",
            "A consumer or task queue is no longer declared, but a delayed event, a timer, a saga step or a compensation "
            "still needs it. A removed saga with open instances and a removed job with an unfinished run also count. The "
            "finding appears 30 seconds after the last worker has stopped, and ends when you declare the consumer again or "
            "cancel the work.",
        ),
        ProblemKind(
            "other",
            "No consumer receives a [command](../how-to/ask.md), or requests of the last hour have received no reply.",
            critical=False,
        ),
    ),
    "Jobs, timers and sagas": (
        ProblemKind(
            "job_late",
            "A [job's](../how-to/jobs.md) next run has not begun 60 seconds after its scheduled time.",
            critical=False,
        ),
        ProblemKind("clock_back", "The database's clock has moved backwards, which delays a job's next run.", critical=False),
        ProblemKind(
            "timers_overdue",
            "A [timer](../how-to/timers.md) is due but has not fired. The finding appears immediately if no relay is running, "
            "and otherwise after 60 seconds.",
        ),
        ProblemKind(
            "timers_refused",
            "The database rejects a timer's event. The finding ends when the timer fires, is set again or is cancelled.",
        ),
        ProblemKind(
            "saga_overdue", "A [saga's](sagas.md) deadline passed five minutes ago, and the saga has not handled it yet."
        ),
        ProblemKind(
            "saga_stuck",
            "A saga instance cannot continue without an operator, or has aborted although a [step without a compensation "
            "succeeded late](sagas.md#steps-that-succeed-late). If the instance is only missing its starting event or a "
            "reply, the finding appears after an hour.",
        ),
    ),
    "Warnings": (
        ProblemKind(
            "deadlocks",
            "In one process, ten of the consumer's transactions were aborted by deadlocks within a minute. Each deadlock "
            "delays a handler by PostgreSQL's `deadlock_timeout`. For [Django tasks](tasks.md), the warning names the task "
            "that was aborted most often. The warning ends two minutes after it was last raised.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "handlers_wait_for_connections",
            "For ten seconds without a break, handlers of one process have been waiting for a free [database "
            "connection](connections.md), and no lock explains it. The warning names the consumers that wait and those that "
            "use the connections. It ends within 30 seconds after the waiting does.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "handlers_wait_for_lock",
            "Handlers are [waiting for a PostgreSQL lock](connections.md#when-a-table-is-locked), such as that of a "
            "migration. The warning names the consumers, the table, and the process that holds the lock. It appears after "
            "about ten seconds, and ends within 30 seconds after the waiting does.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "outside_commit",
            "A handler has [committed a write on another connection](handlers.md#writes-on-other-connections), which each "
            "retry repeats. The warning names up to five lines of code, and ends a day after the last such write.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "not_stored_with_call",
            "A retry lacks, or would lack, an event or reply of another thread or asyncio task that is [not stored with a "
            "`ctx.once` call](external-calls.md#events-inside-ctxonce). This is harmless if the retry has emitted the event "
            "with another timestamp, or has decided otherwise. The warning names up to five event types, and ends after a "
            "day.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "not_purged",
            "A worker could not delete expired rows, because of an outage or because of its settings. The warning ends with "
            "the worker's next purge, or after two periods of `purge_interval_s` and one more minute without a failure.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "workers_not_watched",
            "A relay lacks the [database privilege](../how-to/go-live.md) to end the sessions of frozen workers. The warning "
            "ends 330 seconds after the relay's last try.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "group_used_from_another_address",
            "A worker has connected to the same database at a different address. This is expected after a failover, but it "
            "can also mean that the worker uses a [snapshot copy](operations.md#copying-a-database). The warning ends after a "
            "day.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "manifest_unreadable",
            "A worker skipped an invalid record in a topic for [manifests](lost-events.md), which are lists of published "
            "events. The warning ends after a day.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "left_behind",
            "A consumer of an unknown service has dead letters or waiting messages, and no worker. The service was removed, "
            "or belongs to another application. The warning ends when the messages are resolved or a worker starts.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "type_ignored",
            "Events were ignored in the hour before the first worker with a handler for their type started. If the handler "
            "needs them, [recover them](operations.md#recovering-ignored-events). The warning ends when you reset the "
            "consumer, when no running worker has the handler, or after a day. A `type_ignored` finding that has become a "
            "warning lasts for the rest of its seven days.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "task_base_displaced",
            "A Celery task has `base=InboxTask`, and so [runs without the application's own base class]"
            "(celery.md#base-classes), which may select a tenant. The warning names up to five tasks. It ends a day after a "
            "Celery worker last started with such a task or received one.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "task_not_protected",
            "The class of an `InboxTask` has a `__call__` that awaits `run` or calls it several times, so the task [can take "
            "effect twice](celery.md#base-classes). The warning names one such task, and the workers' logs name all. It ends a "
            "day after the last such run.",
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "retry_mode_ignored",
            'A consumer declares `Retry(mode="block")`, which has no effect. Remove `mode=` to end the warning.',
            level="warning",
            alert="never",
        ),
        ProblemKind(
            "late",
            "A due message [has waited too long](#failing-and-late): for three quarters of the time until its deadline, or for "
            "longer than the consumer's `alert_late_s` while the backlog is not shrinking. The warning says where the message "
            "waits. Without a deadline it needs repeated readings, so only the dashboard and the alerts show it. A "
            "[Celery call](#late-celery-calls) is late after `alert_drain_s`, which one reading shows.",
            level="warning",
        ),
        ProblemKind(
            "slow_drain",
            "An outbox's backlog or a consumer's lag is not shrinking, or would take longer than `alert_drain_s` (15 minutes "
            "by default) to clear. Messages that wait for a limit count only while their number grows steadily. "
            "A consumer that is paused or has no running worker is not reported. This warning needs "
            "repeated readings, so only the dashboard and the alerts show it.",
            level="warning",
            critical=False,
        ),
    ),
    "Alerts": (
        ProblemKind(
            "new_cause",
            "A consumer has its first open dead letter with a given [cause](../how-to/repair.md).",
            level="alert",
            alert="at_once",
            critical=False,
            part_of="dead_letters",
        ),
        ProblemKind(
            "old_dead_letter",
            "A consumer's oldest dead letter is older than `alert_dead_age_s` (an hour by default).",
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
    unlisted = ProblemKind(name, "", "warning", "never")
    return next((kind for kind in KINDS if kind.name == name and kind.level == "warning"), unlisted)
