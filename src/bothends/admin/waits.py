"""Measures for how long a consumer's due messages have waited, and where: at the broker, in a wait queue, or for a retry."""

from collections.abc import Iterable

import msgspec

from bothends.admin.status_types import ConsumerStatus, Wait
from bothends.base.codecs.requests import deadline_after_s
from bothends.core.display import rounded
from bothends.core.limits import WAIT_QUEUE_PREFIX, AppliedLimit
from bothends.stores.contract import AdminSteps
from bothends.stores.fetched_ages import MessageAge
from bothends.stores.operations import symptom_rows
from bothends.stores.rows import unpack_headers
from bothends.stores.steps import Steps


def in_database(admin: AdminSteps, consumer: int, *, waiting: int, due: int) -> Steps[list[Wait]]:
    """Returns the waits of a consumer's stored messages. ``waiting`` and ``due`` are the counts of its status."""
    waits = list(map(_in_wait_queue, (yield from symptom_rows.wait_queue_heads(admin, consumer)))) if waiting else []
    if due and (overdue_s := (yield from symptom_rows.overdue_s(admin, consumer))) is not None:
        waits.append({"place": "retry", "name": "", "age_s": rounded(max(0.0, overdue_s)), "deadline_s": None})
    return _longest(waits)


def add_at_broker(consumer: ConsumerStatus, ages: Iterable[MessageAge], *, is_known: bool, may_run: bool = True) -> None:
    """Adds the ages of the broker's next messages to a consumer's status. Unless the age ``is_known`` in all of its topics,
    ``oldest_wait_s`` is not set to 0. ``may_run`` says whether the ages can be those of messages in handlers."""
    # A broker counts a message until it is acknowledged, but the time in its handler is not a wait.
    running_s = max((run["age_s"] for run in consumer["long_runs"]), default=0.0) if may_run else 0.0
    waits: list[Wait] = [
        {"place": "broker", "name": topic, "age_s": rounded(max(0.0, age_s - running_s)), "deadline_s": rounded(deadline_s)}
        for topic, age_s, deadline_s in ages
    ]
    consumer["waits"] = _longest([*consumer["waits"], *waits])
    consumer["oldest_wait_s"] = oldest_s(consumer["waits"]) or (0.0 if is_known else None)


def oldest_s(waits: Iterable[Wait]) -> float | None:
    return max((wait["age_s"] for wait in waits), default=None)


def share_of_deadline(wait: Wait) -> float:
    """Returns how much of the time until its deadline a message has waited: 1 at the deadline, and 0 if it has none."""
    return 0.0 if wait["deadline_s"] is None else wait["age_s"] / max(wait["deadline_s"], 1.0)


def _in_wait_queue(head: symptom_rows.WaitQueueHead) -> Wait:
    try:
        deadline_s = rounded(deadline_after_s(unpack_headers(head.headers), head.now_s - head.age_s))
    except msgspec.DecodeError:  # A damaged row must not hide the status.
        deadline_s = None
    if head.line.startswith(WAIT_QUEUE_PREFIX):
        limit = AppliedLimit.of_line(head.line).limit
        return {"place": "limit", "name": limit, "age_s": rounded(head.age_s), "deadline_s": deadline_s}
    return {"place": "outage", "name": "", "age_s": rounded(head.age_s), "deadline_s": deadline_s}


def _longest(waits: list[Wait]) -> list[Wait]:
    """Returns, for each place and name, the longest wait and the wait that is nearest to its deadline. The longest is first."""
    waits = sorted(waits, key=lambda wait: -wait["age_s"])
    longest = {(wait["place"], wait["name"]): wait for wait in reversed(waits)}
    urgent = {(wait["place"], wait["name"]): wait for wait in sorted(filter(share_of_deadline, waits), key=share_of_deadline)}
    kept = set(map(id, (*longest.values(), *urgent.values())))
    return [wait for wait in waits if id(wait) in kept]
