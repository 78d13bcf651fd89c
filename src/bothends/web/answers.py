"""Declares the fields that the API promises, for OpenAPI. Answers may have more. A test checks real answers against these.

The fields of the status and its findings are those of ``admin/status_types.py``.
"""

from __future__ import annotations

from typing import Any, Literal, TypedDict

from bothends.admin.status_types import (
    BaseStatus,
    ConsumerStatus,
    Finding,
    ForecastStatus,
    LoopStatus,
    MuteWithProblems,
    OutboxStatus,
    Run,
    UnreadableOutboxStatus,
    VerifiedSource,
)
from bothends.features.lost_events.missing_events import MissingEvent
from bothends.features.timers.scheduled import Page, Scheduled, State  # noqa: F401  (Python 3.14 looks inherited types up here)
from bothends.stores.timers.scheduled_rows import Kind  # noqa: F401  (likewise)

Rows = list[dict[str, Any]]


class Error(TypedDict):
    error: str
    fix: str


class Done(TypedDict):
    said: str
    changed: bool
    job: int | None
    left_out: int
    diff: list[str]
    problem: str | None


class Health(TypedDict):
    ok: bool
    findings: list[Finding]
    warnings: list[Finding]
    muted: list[MuteWithProblems]


class Cause(TypedDict):
    service: str
    consumer: str
    fingerprint: str
    owner: str
    name: str
    error: str
    place: str | None
    count: int
    oldest: str
    newest: str
    trend: list[int]
    hold: dict[str, Any] | None


class Job(TypedDict):
    service: str
    id: int
    state: Literal["running", "finished", "cancelled", "stopped"]
    by: str
    total: int
    left: int
    waiting: int
    done: int
    failed_again: int
    skipped: int
    refused: int


class Causes(TypedDict):
    causes: list[Cause]
    jobs: list[Job]
    away: list[str]


class Running(TypedDict):
    runs: list[Run]
    count: int
    away: list[str]


class Consumer(ConsumerStatus):
    """A consumer or job, as in `bothends status`. `lag_per_s` is the growth rate of its lag, or null if that is unknown."""

    lag_per_s: float | None
    findings: list[Finding]
    warnings: list[Finding]


class Consumers(TypedDict):
    consumers: list[Consumer]
    loops: list[LoopStatus]
    abandoned: dict[str, int]
    away: list[str]


class ConsumerDetails(Consumer):
    partitions: Rows | None


class _StatusWithTrends(BaseStatus):
    consumers: list[Consumer]
    findings: list[Finding]
    muted: list[MuteWithProblems]
    forecasts: list[ForecastStatus]
    totals: dict[str, int | None]
    curves: dict[str, list[tuple[float, int]]]


class StatusWithTrends(_StatusWithTrends):
    outboxes: list[OutboxStatus | UnreadableOutboxStatus]


class Status(_StatusWithTrends, Causes):
    outboxes: Rows  # msgspec cannot describe a union of TypedDicts


class DeadLetter(TypedDict):
    id: int
    consumer: str
    fingerprint: str
    state: Literal["open", "redriven", "done", "discarded"]
    reason: str
    error: str
    message_id: str
    type: str
    name: str
    key: str | None
    at: str


class DeadLetters(TypedDict):
    cause: Cause | None
    dead_letters: list[DeadLetter]
    next: str | None
    open_calls: list[str]


class Body(TypedDict):
    format: Literal["json", "text", "hex", "tombstone"]
    text: str
    bytes: int
    cut: bool


class DeadLetterDetails(DeadLetter):
    version: str
    body: Body
    editable: str | None
    headers: list[list[str]]
    history: Rows
    effects: Rows
    life: Rows
    overtaken: bool


class RedrivePlan(TypedDict):
    seen: str
    count: int
    ready: list[int]
    overtaken: int
    unsure: int
    maybe_handled: list[int]
    refused: int
    needless: int
    expired: int


class Message(TypedDict):
    life: Rows
    story: Rows
    body: Body | None
    events: Rows
    searched: Rows


class ScheduledPage(Page):
    away: list[str]


class ScheduledDetails(Scheduled):
    body: Body
    headers: list[list[str]]


class Key(TypedDict):
    state: Literal["parked", "held", "schema", "gap", "waiting"]
    version: str
    waiting: Rows
    held_by: list[DeadLetter]
    open_calls: list[str]


class KeyBody(Key):
    editable: str | None


class Outboxes(TypedDict):
    outboxes: Rows
    refused: Rows


class Repair(TypedDict):
    command: str
    resend: dict[str, Any] | None


class Verified(VerifiedSource):
    fix: Repair | None


class MissingAtConsumer(TypedDict):
    consumer: str
    version: str
    missing: int | None
    events: list[MissingEvent]
    verified: list[Verified]
    not_verified: list[str]


class Missing(TypedDict):
    consumers: list[MissingAtConsumer]
    missing: int | None
    manifests_missing: int | None
    keeping: list[str]
    away: list[str]


class ResendPlan(TypedDict):
    seen: str
    events: int | None
    topics: Rows
    not_kept: list[str]
    notes: list[str]
    command: str
    refused: str | None


class Audit(TypedDict):
    audit: Rows
    next: dict[str, int]


class Settings(TypedDict):
    services: dict[str, dict[str, Any]]
