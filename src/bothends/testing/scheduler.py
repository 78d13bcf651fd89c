"""Runs a harness until it is idle, by deciding which consumer runs next. The real engine does the work."""

from __future__ import annotations

from collections.abc import Generator
from typing import NamedTuple, TypeAlias

from bothends.engine.handling.transactions.commands import Commands
from bothends.message import Record
from bothends.testing.consumer_driver import HarnessConsumerDriver
from bothends.testing.environment import HarnessEnvironment
from bothends.testing.relay_driver import records_of
from bothends.testing.snapshots import Snapshot, difference

ROUNDS_MAX = 200
"""Largest number of rounds in one ``settle``. Each event that is caused by another, and each retry, takes one round."""
_LIMITED_ROUNDS_MAX = 50_000
"""The number of extra rounds allowed while messages wait for a limit or an unavailable system, since a round may then handle
only one message."""

WorkItem: TypeAlias = "tuple[HarnessConsumerDriver, Commands[None]]"
WorkItems: TypeAlias = Generator[WorkItem, None, list[str]]
"""A generator of work items, each of which the caller must run before it asks for the next. It returns the names of the
consumers that had work."""
Delivered: TypeAlias = list[tuple[HarnessConsumerDriver, list[Record]]]


def settling(stage: HarnessEnvironment, *, deliver_twice: bool) -> Generator[WorkItem, None, None]:
    """Yields work items until no event and no retry is pending. The caller must run each item before it asks for the next.
    Raises AssertionError if the flow does not end, or if a second delivery changes anything."""
    stage.refuse_open_writers()
    for intake in stage.intakes:
        intake.outages.futile_runs = 0
    delivered: Delivered = []
    yield from _run_until_idle(stage, delivered)
    if deliver_twice and delivered:
        yield from _again(stage, delivered)


def _run_until_idle(stage: HarnessEnvironment, delivered: Delivered) -> Generator[WorkItem, None, None]:
    moved: list[str] = []
    rounds = {False: 0, True: 0}
    while rounds[False] < ROUNDS_MAX and rounds[True] < _LIMITED_ROUNDS_MAX:
        rounds[any(intake.has_lines or intake.outages.is_active() for intake in stage.intakes)] += 1
        moved = ["an outbox"] if stage.publish() else []
        for intake in stage.intakes:
            moved += yield from _deliver(intake, delivered)
            moved += yield from _retry(intake)
        moved = moved or [intake.consumer.name for intake in stage.intakes if intake.fire_deadlines()]
        if moved:
            continue
        wait_s = _next_retry_s(stage)
        if wait_s is None:
            return
        stage.forward(wait_s)
    names = ", ".join(dict.fromkeys(moved)) or ", ".join(_waiting(stage))
    raise AssertionError(f"this flow does not settle in {sum(rounds.values())} rounds; at the end there still moved: {names}")


def _deliver(intake: HarnessConsumerDriver, delivered: Delivered) -> WorkItems:
    moved: list[str] = []
    while records := intake.take():
        delivered.append((intake, records))
        for batch in intake.read(records):
            yield intake, batch.commands()
            intake.settle(batch.deliveries)
        moved.append(intake.consumer.name)
    return moved


def _retry(intake: HarnessConsumerDriver) -> WorkItems:
    moved: list[str] = []
    for retry in intake.due():
        yield intake, retry.commands()
        moved.append(intake.consumer.name)
    return moved


def _next_retry_s(stage: HarnessEnvironment) -> float | None:
    waits = [intake.next_retry_s() for intake in stage.intakes]
    waits += [database.next_retry_s([]) for database in stage.databases.values()]
    return min((wait for wait in waits if wait is not None), default=None)


def _waiting(stage: HarnessEnvironment) -> list[str]:
    return [intake.consumer.name for intake in stage.intakes if intake.next_retry_s() is not None]


# deliver_twice


class _HarnessStateSnapshot(NamedTuple):
    """The observable results of a test, which a second delivery must not change: table rows, topic sizes and the dead letter
    count."""

    tables: list[Snapshot]
    topics: dict[str, int]
    dead: int


def _left(stage: HarnessEnvironment) -> _HarnessStateSnapshot:
    replies = {service.replies for service in stage.services}  # a copy of a request is answered again
    replies |= {intake.consumer.own_topic for intake in stage.intakes}
    return _HarnessStateSnapshot(
        stage.snapshots(),
        {topic: len(list(records_of(stage.broker, topic))) for topic in stage.topics if topic not in replies},
        len(stage.dead()),
    )


def _again(stage: HarnessEnvironment, delivered: Delivered) -> Generator[WorkItem, None, None]:
    """Delivers every record a second time, and raises AssertionError if that changes any table, topic or the dead letters."""
    once = _left(stage)
    for intake, records in list(delivered):
        if intake.consumer.at_most_once:
            continue  # at most once: acknowledged before it is handled, so a broker never delivers it again
        for batch in intake.read(records):
            yield intake, batch.commands()
    yield from _run_until_idle(stage, [])
    twice = _left(stage)
    lines = [line for before, after in zip(once.tables, twice.tables, strict=True) for line in difference(before, after)]
    lines += [
        f"topic {topic}: {once.topics.get(topic, 0)} records, then {count}"
        for topic, count in twice.topics.items()
        if once.topics.get(topic, 0) != count
    ]
    if once.dead != twice.dead:
        lines.append(f"dead letters: {once.dead}, then {twice.dead}")
    if lines:
        names = ", ".join(dict.fromkeys(intake.consumer.name for intake, _ in delivered))
        raise AssertionError(
            f"a second delivery of every record changed something, so one of {names} is not idempotent:\n" + "\n".join(lines)
        )
