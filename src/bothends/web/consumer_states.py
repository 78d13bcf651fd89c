"""Chooses the badge of each consumer, and the order in which pages list consumers. Only the list of problems decides whether a
consumer is in trouble, so the pages agree with ``health`` and the alerts."""

from collections.abc import Sequence
from enum import IntEnum
from typing import Literal, NamedTuple

from bothends.admin.problem_kinds import kind_of_warning
from bothends.admin.status_types import Finding, MuteWithProblems
from bothends.web.answers import Consumer

_LABELS = {
    "no_worker": "no worker",
    "failing": "failing",
    "stalled": "stalled",
    "parked_full": "full",
    "dead_letters": "dead letters",
    "late": "late",
    "slow_drain": "falling behind",
}
"""The badge for a kind of problem. If a consumer has several of these kinds, the first is shown."""


class Urgency(IntEnum):
    FINDING = 0
    DELAY = 1
    MUTED = 2
    WAITING = 3
    IDLE = 4
    RUNNING = 5


class ConsumerState(NamedTuple):
    urgency: Urgency
    tone: Literal["bad", "warn", "soft", "good"]
    label: str

    @property
    def is_trouble(self) -> bool:
        return self.urgency <= Urgency.MUTED


def is_alerting(warning: Finding) -> bool:
    """Returns whether a warning raises an alert if it lasts. Pages show such a warning among the findings."""
    return kind_of_warning(warning["kind"]).alert != "never"


def state_of(consumer: Consumer, muted: Sequence[MuteWithProblems]) -> ConsumerState:
    if findings := [finding for finding in consumer["findings"] if finding["kind"] != "paused"]:
        label = "paused" if consumer["paused"] else _label(findings)
        return ConsumerState(Urgency.FINDING, "bad", label)
    if consumer["paused"]:
        return ConsumerState(Urgency.DELAY, "warn", "paused")
    if delays := list(filter(is_alerting, consumer["warnings"])):
        return ConsumerState(Urgency.DELAY, "warn", _label(delays))
    if any(mute["problems"] for mute in muted if mute["where"] == consumer["consumer"]):
        return ConsumerState(Urgency.MUTED, "soft", "muted")
    if consumer.get("celery_workers") == 0:
        return ConsumerState(Urgency.IDLE, "warn" if consumer["lag"] else "soft", "no Celery worker")
    if not consumer["worker_alive"] and "celery_workers" not in consumer:
        return ConsumerState(Urgency.IDLE, "soft", "never started" if consumer["worker_seen_age_s"] is None else "no worker")
    if consumer["outages"]:
        return ConsumerState(Urgency.WAITING, "warn", "outage")
    if "retrying" in consumer["key_ages_s"]:
        return ConsumerState(Urgency.WAITING, "soft", "retrying")
    return ConsumerState(Urgency.RUNNING, "good", "running")


def _label(problems: Sequence[Finding]) -> str:
    kinds = {problem["kind"] for problem in problems}
    return next((label for kind, label in _LABELS.items() if kind in kinds), "needs attention")


def split_by_trouble(consumers: Sequence[Consumer], muted: Sequence[MuteWithProblems]) -> tuple[list[Consumer], list[Consumer]]:
    """Returns the consumers that are in trouble, and the others. Each list begins with the most urgent. Figures do not affect
    the order, so that rows stay in place when a page is refreshed."""
    ranked = sorted(((state_of(consumer, muted), consumer) for consumer in consumers), key=lambda pair: pair[0].urgency)
    return (
        [consumer for state, consumer in ranked if state.is_trouble],
        [consumer for state, consumer in ranked if not state.is_trouble],
    )
