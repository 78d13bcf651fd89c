"""Finds events that a consumer has ignored although one of its live workers has a handler for their type."""

import math
import shlex
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import NamedTuple

from bothends.base.events import topic_of
from bothends.core import consequences
from bothends.service import Consumer
from bothends.stores import coverage, worker_types
from bothends.stores.consumers import WORKER_GONE_S, StoredConsumer, reset_ages_s, seen
from bothends.stores.contract import AdminSteps
from bothends.stores.coverage import ConsumerCoveredPeriods
from bothends.stores.operations.audit_log import LOST_S
from bothends.stores.steps import Steps
from bothends.stores.troubles import HealthProblem

_BEFORE_S = 3_600.0
"""Ignored events cause a warning up to this many seconds before a handler's first start. A reset goes back as far again."""
_WARNED_S = 86_400.0
"""Seconds after the last ignored event for which the warning is shown."""
_UNRESETTABLE_S = 3_600.0
"""Seconds after the last ignored event at which a finding becomes a warning, if no reset can end it."""
_READING_S = 1.0
"""Tolerance in seconds for comparing ages that different statements have read."""


class IgnoredTypeReports(NamedTuple):
    findings: list[HealthProblem]
    """About events that were ignored after the first worker with their handler had started."""
    warnings: list[HealthProblem]
    """About events that were ignored shortly before that, and about older losses that no reset can repair."""


class _IgnoredType(NamedTuple):
    type: str
    topics: list[str]
    ignored_s: float
    """When a worker last ignored an event of the type, in Unix seconds. It is slightly later in rows of 0.4.0 or earlier."""
    added_s: float
    """When the first worker with the handler started."""


def find(
    admin: AdminSteps, row: StoredConsumer, declared: Consumer | None, *, has_positions: bool
) -> Steps[IgnoredTypeReports]:
    """Returns the reports about one consumer. A reset of the consumer ends those about the events that it ignored before."""
    reports = IgnoredTypeReports([], [])
    workers = yield from worker_types.read(admin, row.id)
    live = [worker for worker in workers.values() if not worker.has_stopped and worker.unseen_s <= WORKER_GONE_S]
    covered = yield from coverage.answered(admin, row.id)
    # A coverage period begins again whenever workers with and without the handler start in turn.
    first_starts = {type_: covered.now_s - age_s for type_, age_s in (yield from seen(admin, "added", row.id)).items()}
    handled = {type_: first_starts.get(type_, math.inf) for worker in live for type_ in worker.types}
    can_reset = has_positions and (declared is None or declared.inbox)
    for ignored in _select_recent(covered, handled, declared):
        age_s = covered.now_s - ignored.ignored_s
        reset_s = math.inf
        for topic in ignored.topics:
            reset_s = min([reset_s, *(yield from reset_ages_s(admin, row.name, topic))])
        if reset_s <= age_s + _READING_S:
            continue
        repair = _describe_repair(row.name, ignored, covered, declared, has_positions=has_positions)
        if ignored.ignored_s > ignored.added_s:
            what = f"events of type {ignored.type} were ignored after a worker with a handler for them had started"
            fix = f"deploy the handler to all workers; then {repair}"
            if not can_reset:
                fix += (
                    ". bothends cannot tell when you have done so: an hour after the last ignored event, this is only a warning"
                )
            level = reports.findings if can_reset or age_s < _UNRESETTABLE_S else reports.warnings
            level.append(HealthProblem("type_ignored", what, fix))
        elif age_s < _WARNED_S:
            what = f"events of type {ignored.type} were ignored shortly before the first worker with a handler for them started"
            reports.warnings.append(HealthProblem("type_ignored", what, f"if the handler needs those events, {repair}"))
    return reports


def _select_recent(
    covered: ConsumerCoveredPeriods, handled: dict[str, float], declared: Consumer | None
) -> Iterator[_IgnoredType]:
    """Yields the types in ``handled`` that were recently ignored, but not long before their handler's first start, which
    is their value."""
    for type_ in sorted(handled.keys() & covered.ignored.keys()):
        added = {topic: period.noted for topic in covered.topics if (period := covered.stretch(topic, type_)) is not None}
        handler = None if declared is None or declared.declared_topics is not None else declared.handlers.get(type_)
        own_topic = None if declared is None or handler is None else topic_of(handler.event, declared.service.name)
        topics = [topic for topic in sorted(added) if topic == own_topic] or sorted(added)
        ignored_s = covered.ignored[type_]
        added_s = min([handled[type_], *added.values()])
        if added and ignored_s > max(covered.now_s - LOST_S, added_s - _BEFORE_S):
            yield _IgnoredType(type_, topics, ignored_s, added_s)


def _describe_repair(
    name: str, ignored: _IgnoredType, covered: ConsumerCoveredPeriods, declared: Consumer | None, *, has_positions: bool
) -> str:
    if not has_positions:
        return f"{consequences.ADD_AGAIN}: a queue broker does not keep acknowledged messages, so the consumer cannot be reset"
    if declared is not None and not declared.inbox:
        return (
            f"{consequences.ADD_AGAIN}: the consumer has no inbox, so a reset would also repeat the events that it has handled"
        )
    # Do not go back to events that were skipped on purpose, or whose inbox rows are gone.
    earliest_s = max(covered.purged_until, *map(covered.skipped_until, ignored.topics))
    to_s = max(min(ignored.added_s, ignored.ignored_s) - _BEFORE_S, earliest_s)
    to = datetime.fromtimestamp(to_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    topic = f" --topic {shlex.quote(ignored.topics[0])}" if len(ignored.topics) == 1 else ""
    return (
        f"wait until the consumer has no lag, stop its workers, run `bothends consumers reset {name}{topic} --to {to}`, and "
        "start them again. Choose an earlier time if the ignored events are older. They arrive out of order, after newer "
        "events with the same key"
    )
