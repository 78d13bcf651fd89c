"""Declares the fields of the status and its findings, for mypy and for the API's OpenAPI document.

They are plain dicts, which commands and the API send as JSON, so a field that is declared here is a promise. The docstrings of
the classes are part of that document. Fields that end in ``_s`` are seconds, and times are RFC 3339. A row that the status
shows unchanged is declared beside its query, in ``stores/``.
"""

# Annotations are not postponed here: TypedDict would not see NotRequired in a string.
from typing import Literal, NotRequired, TypedDict, final

from bothends.stores.operations.audit_log import Pause
from bothends.stores.operations.consumer_counts import HourCounts
from bothends.stores.operations.outbox_counts import LiveRelayInfo, ReplicationSlotStatus
from bothends.stores.outages.outage_rows import OutageStatus


class Finding(TypedDict):
    """A problem, and its fix. `kind` stays the same while the numbers in `what` change."""

    where: str
    what: str
    fix: str
    kind: str
    since_s: float | None
    owner: str
    runbook: str


class TroubleStatus(TypedDict):
    """A problem that prevents a worker or relay from doing its work."""

    kind: str
    what: str
    fix: str


class TopicStatus(TypedDict):
    """`reason` says why Celery's broker has not accepted the held calls."""

    topic: str
    waiting: int
    held: int
    dead: int
    oldest_age_s: float | None
    unavailable: NotRequired[bool]
    reason: NotRequired[str]


class LostWalSlotStatus(TypedDict):
    at: str
    slot: str
    why: str
    after: str
    until: str


class DebeziumStatus(TypedDict):
    """`unconfirmed` is null if the role cannot read Debezium's table."""

    unconfirmed: int | None
    capped: NotRequired[list[str]]


class CeleryCallCounts(TypedDict):
    """`waiting` counts the calls that are due and have not started. `unsent` is how many of these Celery's broker has not
    accepted yet. `scheduled` calls are due later, and `failed` calls have an open dead letter. `oldest_wait_s` is 0 if nothing
    waits, and null if it is unknown."""

    waiting: int
    unsent: int
    scheduled: int
    running: int
    failed: int
    oldest_wait_s: float | None
    capped: list[str]


class CeleryTaskStatus(CeleryCallCounts):
    """The calls of one task in one queue. `queue` is empty if only the broker knows it. `waits_in` is the place of the call
    that has waited longest. `lapsed_s` is null unless a worker has stopped renewing a call's lease. `workers` counts the
    queue's live workers, and is null if that is unknown."""

    task: str
    queue: str
    waits_in: Literal["outbox", "queue", "worker"] | None
    lapsed_s: float | None
    workers: int | None


class CeleryWorkerStatus(TypedDict):
    name: str
    queues: list[str]


class CeleryStatus(CeleryCallCounts):
    """The Celery calls of one database, and the live Celery workers. `consumer` has the calls' dead letters. `tasks` begins
    with the longest waits, and has up to 1,000 entries."""

    consumer: str
    tasks: list[CeleryTaskStatus]
    workers: list[CeleryWorkerStatus]


class OutboxCounts(TypedDict):
    waiting: int
    held: int
    dead: int
    at_least: bool
    delayed: int
    delayed_due: int
    timers: int
    timers_due: int
    capped: list[str]


class OutboxNumbers(OutboxCounts):
    oldest_age_s: float | None
    in_per_s: float
    out_per_s: float
    in_log_bytes: int | None
    debezium: DebeziumStatus | None
    drain_s: float | None
    topics: list[TopicStatus]
    relays: list[LiveRelayInfo]
    troubles: list[TroubleStatus]
    slots: list[ReplicationSlotStatus]
    slots_lost: list[LostWalSlotStatus]
    celery: CeleryStatus | None


@final
class OutboxStatus(OutboxNumbers):
    """An outbox, with the name of the first service that uses it. `capped` names the counts that have stopped at a limit.
    `celery` is null unless Celery is used."""

    name: str
    database: str


@final
class UnreadableOutboxStatus(TypedDict):
    """Takes the place of the outbox status for a service whose database cannot be read."""

    name: str
    error: str
    wrong_tables: bool


class CauseStatus(TypedDict):
    """The open dead letters with one fingerprint. `example` is the oldest. `error_class` and `place` name its exception's class
    and line of code, and are null if those are unknown."""

    fingerprint: str
    count: int
    oldest_age_s: float
    on_hold: bool
    reason: str
    error: str
    type: str
    name: str
    example: int
    error_class: str | None
    place: str | None


class DeadLetterCounts(TypedDict):
    dead: int
    dead_on_hold: int
    fingerprints: int
    fingerprints_on_hold: int
    oldest_dead_age_s: float | None
    causes: list[CauseStatus]


class IgnoredType(TypedDict):
    type: str
    age_s: float


class LostTopic(TypedDict):
    at: str
    topic: str


class ExclusiveRun(TypedDict):
    """A handler call for a message that was running when the process crashed. The process's other handlers wait for it."""

    source: str
    id: str
    worker: str
    age_s: float


class FailingType(TypedDict):
    """The messages of one event type or task that keep failing. `error` is the commonest error. Its `fingerprint`, its
    `error_class` and the `place` in the code are null if they are unknown."""

    name: str
    messages: int
    oldest_age_s: float
    error: str
    fingerprint: str | None
    error_class: str | None
    place: str | None
    capped: list[str]


class Wait(TypedDict):
    """How long the next due message has waited in one place. `name` is the topic or the limit, and otherwise empty.
    `deadline_s` is the age at which the message's deadline passes, if it has one."""

    place: Literal["broker", "limit", "outage", "retry"]
    name: str
    age_s: float
    deadline_s: float | None


class ConsumerNumbers(DeadLetterCounts):
    """A consumer's figures from its database. `lag`, `drain_s`, `positions_lost` and `stalled_s` come from the broker.

    `waiting` counts the messages that wait without using a retry, for example for a limit. `parked` and the key counts do not
    include them. `due` counts the stored messages that could run now. `oldest_wait_s` is the greatest age in `waits`, 0 if
    nothing waits, and null if that is unknown.
    """

    consumer: str
    group: str
    owner: str
    paused: bool
    topics: list[str]
    parked_keys: int
    held_keys: int
    schema_keys: int
    oldest_parked_age_s: float | None
    parked: int
    waiting: int
    due: int
    failing: list[FailingType]
    waits: list[Wait]
    oldest_wait_s: float | None
    parked_full: bool
    worker_alive: bool
    worker_seen_age_s: float | None
    applications: list[str]
    received_types: list[str]
    ignored_types: list[IgnoredType]
    key_ages_s: dict[str, float]
    pause: Pause | None
    processed_per_s: float
    lag: int | None
    drain_s: float | None
    hours: list[HourCounts]
    topics_lost: list[LostTopic]
    positions_lost: list[str]
    idle_s: float | None
    stalled_s: float | None
    stalled_by: str | None
    stalled_starts: int | None
    exclusive: list[ExclusiveRun]
    outages: list[OutageStatus]
    progress_age_s: float | None
    start_ages_s: list[float]
    troubles: list[TroubleStatus]
    capped: list[str]


class JobStatus(TypedDict):
    """A scheduled job. Its runs are named by their planned times."""

    schedule: str
    last_success: str | None
    open: str | None
    error: str
    next: str
    late_s: int
    clock_back_s: int
    next_in_s: int


class Run(TypedDict):
    consumer: str
    name: str | None
    key: str | None
    source: str | None
    message_id: str | None
    messages: int
    one_of: list[str]
    attempt: int | None
    began_at: str
    age_s: float
    worker: str
    worker_alive: bool | None


class Comparison(TypedDict):
    """How a consumer's inbox compares with the manifests of one outbox and topic."""

    topic: str
    source: str
    since: str
    until: str
    age_s: float
    ended: bool
    missing: int
    missing_since: str | None
    missing_age_s: float | None
    forgotten: int
    repair: str | None
    resend: str
    manifests_missing: int
    unverified: int
    silent_s: float
    checked_age_s: float


class VerifiedSource(Comparison):
    """The events of one outbox and topic. Missing events are only `overdue` if a queue may still deliver them."""

    overdue: bool


class WaitingValue(TypedDict):
    """A value of a limit's `by`. A value that is redacted, long or not ASCII is shown as `#` and a hash."""

    value: str
    keys: int
    oldest_age_s: float


class LimitWait(TypedDict):
    """The keys that wait at one consumer for one limit. `stuck_s` is null unless a handler call is long overdue."""

    limit: str
    consumer: str
    keys: int
    oldest_age_s: float
    stuck_s: float | None
    longest: list[WaitingValue]
    capped: list[str]


class LimitStatus(TypedDict):
    """A limit in the database of `service`. `rate` and `running` are the values that currently apply."""

    limit: str
    service: str
    rate: str | None
    running: int | None
    by: str | None
    overridden: bool
    declared_rate: str | None
    declared_running: int | None
    consumers: list[str]
    waits: list[LimitWait]


class SagaStatus(TypedDict):
    """Counts the open saga instances, and the stuck instances by kind of problem. Counts stop at 10,000."""

    open: int
    stuck: dict[str, int]


class OptionalFields(TypedDict, total=False):
    saga: SagaStatus
    job: JobStatus
    lag_shares: int
    uncounted: bool
    celery_workers: int


class ConsumerStatus(ConsumerNumbers, OptionalFields):
    """A consumer or job. `lag_shares` workers can share its lag. It is `uncounted` if its broker does not count messages.

    Only the consumer of Celery's dead letters has `celery_workers`, the number of live Celery workers. Its `lag` counts the
    calls that Celery's broker has accepted and that have not started.
    """

    declared: bool
    verified: list[VerifiedSource]
    not_verified: list[str]
    has_effects: bool
    running: int
    long_runs: list[Run]
    limits: list[LimitWait]
    runbook: str | None
    never_received_types: list[str]
    alert_late_s: float | None


class LoopStatus(TypedDict):
    """A consumer that uses the inbox without a worker."""

    consumer: str
    processed_per_s: float


class Mute(TypedDict):
    """An operator's decision that the problems of one `kind` at `where` can wait `until` a time. If `only` is not empty,
    the mute covers only the event types, causes or topics that it lists."""

    kind: str
    where: str
    until: str
    by: str
    note: str
    only: list[str]


class MuteWithProblems(Mute):
    """A mute, with the problems that it currently hides."""

    problems: list[Finding]


class BaseStatus(TypedDict):
    """`unknown` has a finding for everything that could not be read, and `problems` has the same as lines."""

    app: str
    loops: list[LoopStatus]
    abandoned: dict[str, int]
    left_behind: list[Finding]
    warnings: list[Finding]
    unknown: list[Finding]
    problems: list[str]
    commands: list[Finding]
    mutes: list[Mute]


class AppStatus(BaseStatus):
    """What `bothends status` reads. The dashboard's status has the same base, with more fields for each consumer."""

    outboxes: list[OutboxStatus | UnreadableOutboxStatus]
    consumers: list[ConsumerStatus]


class ForecastStatus(TypedDict):
    """A limit that is reached in `in_s` seconds if the rates stay."""

    where: str
    what: str
    in_s: float
