"""Finds the saga instances that a story's events have reached, and the ids of the messages that each has sent and received."""

from collections import Counter, deque
from collections.abc import Iterable, Iterator
from typing import Literal, NamedTuple

from bothends.admin.trace import Entry
from bothends.base.codecs.requests import is_reply_topic
from bothends.base.events import describe as describe_event
from bothends.base.ids import saga_event_id
from bothends.core.display import shown
from bothends.core.times import rfc3339
from bothends.errors import ConfigError
from bothends.service.sagas.handler import SagaDeadlineMessage
from bothends.stores.consumers import StoredConsumer
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import trace as traces
from bothends.stores.sagas import operations
from bothends.stores.sagas.instance import SagaTimelineEntry, message_id
from bothends.stores.sagas.instance_rows import SagaRow
from bothends.stores.steps import Steps

_UNDO = "undo of "
_DEADLINE = describe_event(SagaDeadlineMessage).type


class SagaMessages(NamedTuple):
    """The ids of the messages that belong to a saga instance."""

    sent: list[str]
    """Commands and compensations, which the instance has certainly sent."""
    emitted: list[str]
    """The ids that its emitted events can have."""
    replies: list[tuple[str, str]]
    """Pairs of a command and its reply."""
    received: list[str]
    """Other events and deadlines."""


def may_be_saga(consumer: StoredConsumer) -> bool:
    """Returns whether a consumer reads replies, as sagas do. This also recognises a saga that was removed from the code."""
    return any(map(is_reply_topic, consumer.topics))


def find_instances(
    admin: AdminSteps, consumer: int, *, ids: Iterable[str] = (), keys: Iterable[bytes] = ()
) -> Steps[list[SagaRow | str]]:
    """Returns a saga's instances with these ids or keys. An instance that cannot be read is replaced by the error's text."""
    found: list[SagaRow | str] = []
    lookups: list[str | bytes] = [*ids, *keys]
    for wanted in lookups:
        try:
            if isinstance(wanted, str):
                found += [row for row in (yield from operations.find_by_id(admin, wanted)) if row.consumer == consumer]
            elif (row := (yield from operations.find(admin, consumer, wanted))) is not None:
                found.append(row)
        except ConfigError as error:
            found.append(str(error))
    return found


def find_stuck(admin: AdminSteps, row: SagaRow) -> Steps[list[str]]:
    """Returns the replies and deadlines that have reached the saga but were not handled, so that its timeline lacks them."""
    return [] if row.record.instance.is_closed else (yield from traces.stuck_at_saga(admin, row.consumer, row.id))


def describe(row: SagaRow) -> Entry:
    """Returns the entry that shows an instance's present state. It has no time, because it is not a past event."""
    instance = row.record.instance
    alarm = instance.alarm()
    return {
        "where": "saga",
        "at": None,
        "key": shown(row.key.encode()),
        "state": instance.status,
        "closed": instance.is_closed,
        "waits_for": sorted(set(instance.awaited)),
        "due_at": next((rfc3339(row.started_s + due_s) for due_s, _ in instance.deadlines()), None),
        "trouble": alarm.trouble if alarm is not None and alarm.at_s <= row.age_s else None,
    }


def remembered(row: SagaRow) -> dict[str, Entry]:
    """Returns the ``type`` and the time ``at`` of an instance's messages by id, for messages whose own rows are gone. Of a
    failure reply, the instance stores the reason instead of the type."""
    known: dict[str, tuple[str, float | None]] = {}
    timeline = row.record.timeline
    for entry in timeline:
        is_deadline = entry.message_id.startswith(f"{row.id}.")
        known[entry.message_id] = _DEADLINE if is_deadline else entry.what.rpartition(": ")[2], entry.at_s
        known |= {id: (type, entry.at_s) for id, type in _emitted(row, entry).items()}
    positions = _positions_of_steps(row)
    for step in row.record.instance.steps:
        sent_s = timeline[positions[step.name]].at_s if step.name in positions else None
        known[message_id(row.id, step.name, "do")] = step.command.type, sent_s
        if step.undo is not None:
            known[message_id(row.id, step.name, "undo")] = step.undo.type, step.since_s
    return {
        id: {"type": type, "at": None if at_s is None else rfc3339(row.started_s + at_s)} for id, (type, at_s) in known.items()
    }


def messages_since(row: SagaRow, position: int) -> SagaMessages:
    """Returns the messages of an instance from this position of its timeline on."""
    timeline = row.record.timeline[position:]
    steps = {step.name for step in row.record.instance.steps}
    found = SagaMessages(list(_sent(row, position)), [], [], [])
    for entry in timeline:
        found.emitted.extend(_emitted(row, entry))
        if _is_reply(row, entry) and (step := _step_of(entry)) in steps:
            role: Literal["do", "undo"] = "undo" if entry.what.startswith(_UNDO) else "do"
            found.replies.append((message_id(row.id, step, role), entry.message_id))
        elif entry.message_id:  # an operator's change has no message
            found.received.append(entry.message_id)
    return found


def _step_of(entry: SagaTimelineEntry) -> str:
    """Returns the step that a timeline entry is about. Its text is "<step>: <outcome>" for a reply or a timeout, and has a
    prefix for the reply to a compensation."""
    return entry.what.rpartition(": ")[0].removeprefix(_UNDO)


def _is_reply(row: SagaRow, entry: SagaTimelineEntry) -> bool:
    return bool(entry.message_id and _step_of(entry)) and not entry.message_id.startswith(f"{row.id}.")


def _emitted(row: SagaRow, entry: SagaTimelineEntry) -> dict[str, str]:
    """Returns the types of a timeline entry's emitted events, by the ids that they can have. The id depends on whether the
    event has ended the instance, which is not stored."""
    return {
        saga_event_id(row.id, cause, type, n): type
        for cause in (_step_of(entry), row.record.instance.stage)
        for type, count in Counter(entry.emitted).items()
        for n in range(count)
    }


def _sent(row: SagaRow, position: int) -> Iterator[str]:
    """Yields the ids of the commands and compensations that were sent from this position of the timeline on."""
    positions = _positions_of_steps(row)
    types = {type for entry in row.record.timeline[position:] for type in entry.sent}
    for step in row.record.instance.steps:
        if positions.get(step.name, 0) >= position:
            yield message_id(row.id, step.name, "do")
        if step.undo is not None and step.status in ("undoing", "undone") and (position == 0 or step.undo.type in types):
            yield message_id(row.id, step.name, "undo")


def _positions_of_steps(row: SagaRow) -> dict[str, int]:
    """Returns the position of the timeline entry that has sent each step, by the step's name. An entry has only the types of
    its commands, so they are matched in order. A long timeline lacks entries after its first, so the others are matched from
    the end."""
    names: dict[str, deque[str]] = {}
    for step in row.record.instance.steps:
        names.setdefault(step.command.type, deque()).append(step.name)
    timeline = row.record.timeline
    positions = {names[type].popleft(): 0 for first in timeline[:1] for type in first.sent if names.get(type)}
    for position in range(len(timeline) - 1, 0, -1):
        positions |= {names[type].pop(): position for type in timeline[position].sent if names.get(type)}
    return positions
