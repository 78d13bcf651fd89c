"""Finds dead letters and parked messages that might otherwise go unreported: their consumer belongs to no service of this
application, and has no live worker."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal

from bothends.admin import causes
from bothends.admin.health import HealthFinding
from bothends.core.display import amount
from bothends.service import Consumer
from bothends.stores.consumers import StoredConsumer
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import consumer_counts
from bothends.stores.operations.consumer_counts import count_waiting
from bothends.stores.operations.queries import COUNT_MAX
from bothends.stores.steps import Steps

_Successor = Literal["declared", "started"]
_SIDE_BY_SIDE_S = 86_400.0
"""If two consumers have run side by side for more seconds than this, neither is taken for the renamed successor of the
other."""


def left_behind(
    admin: AdminSteps, others: Sequence[StoredConsumer], declared: Mapping[Consumer, StoredConsumer | None]
) -> Steps[tuple[list[HealthFinding], list[HealthFinding]]]:
    """Returns findings and warnings about those consumers in ``others`` that have messages left but no live worker. A consumer
    that looks like a ``declared`` one under another service or group prefix gives a finding. The rest may belong to another
    application, and give warnings."""
    findings = list[HealthFinding]()
    warnings = list[HealthFinding]()
    by_id = {record.id: record for record in others}
    if not others:
        return findings, warnings
    for number, owner, age_s, started_s in (yield from consumer_counts.idle(admin, by_id)):
        row = by_id[number]
        letters = yield from causes.of_consumer(admin, number)
        dead = letters["dead"] - letters["dead_on_hold"]
        parked = (yield from consumer_counts.parked(admin, number, COUNT_MAX)) or (yield from count_waiting(admin, number))
        if dead or parked:
            successor = yield from _successor(admin, row, declared, started_s, age_s)
            (warnings if successor is None else findings).append(
                HealthFinding(
                    row.name,
                    f"it has {amount(dead, 'dead letter')} and {amount(parked, 'parked message')}, but no live worker, and "
                    "this application does not declare it",
                    f"`bothends dead list --consumer {row.name}` shows the dead letters. If it is another application's, "
                    f"start that one. {_remedy(row, successor)}",
                    "left_behind",
                    round(age_s, 1),
                    owner,
                )
            )
    return findings, warnings


def is_replaced(admin: AdminSteps, row: StoredConsumer, declared: Mapping[Consumer, StoredConsumer | None]) -> Steps[bool]:
    """Returns whether ``row`` has no live worker, and a ``declared`` consumer has started in its place."""
    for _, _, age_s, started_s in (yield from consumer_counts.idle(admin, [row.id])):
        return (yield from _successor(admin, row, declared, started_s, age_s)) == "started"
    return False


def _successor(
    admin: AdminSteps, row: StoredConsumer, declared: Mapping[Consumer, StoredConsumer | None], started_s: float, seen_s: float
) -> Steps[_Successor | None]:
    """Looks for a consumer that may have replaced ``row``, and returns whether it is only "declared" or has "started". Returns
    None if there is none. ``started_s`` and ``seen_s`` are the seconds since ``row`` first started and last had a worker."""
    namesakes = [record for consumer, record in declared.items() if _is_namesake(row, consumer)]
    for record in sorted(namesakes, key=bool):
        if record is None:
            return "declared"
        record_started_s = yield from consumer_counts.started_age_s(admin, record.id)
        if min(started_s, record_started_s) - seen_s <= _SIDE_BY_SIDE_S:
            return "started"
    return None


def _remedy(row: StoredConsumer, successor: _Successor | None) -> str:
    if successor is None:
        return "If its service was removed, run a release that declares it until they are done"
    renamed = "If its service or group_prefix was renamed"
    if successor == "declared":
        return f"{renamed}, give its successor aliases=[{row.name!r}] before that first starts: it then takes them over"
    return (
        f"{renamed}, do their work by hand, and give them up with `bothends consumers forget {row.name} --unhandled`. "
        "A release that declares it would also run what its successor has run, which would take effect twice"
    )


def _is_namesake(row: StoredConsumer, consumer: Consumer) -> bool:
    same_input = not set(row.topics).isdisjoint(consumer.topics) if row.topics else not consumer.topics
    return same_input and row.name.endswith(f"{row.service}.{consumer.short_name}")
