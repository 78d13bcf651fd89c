"""Handles a saga's messages: locks their instances, advances them, and stores them together with the outgoing messages."""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from functools import partial
from typing import Any, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.base.codecs.requests import REPLY_TO, WITHDRAW_AFTER
from bothends.base.events import event
from bothends.base.ids import instance_id, saga_event_id
from bothends.core.times import rfc3339
from bothends.errors import Transient
from bothends.message import Message
from bothends.service.sagas.definition import SagaDefinition
from bothends.service.sagas.machine import IncomingStepReplySignal, SagaDeadlineSignal, SagaEventSignal, Signal, advance
from bothends.service.sagas.saga_context import OutgoingSagaMessage, SagaStateChange, SagaStepLookupTable
from bothends.service.sagas.values import list_readings
from bothends.stores.sagas import instance_rows
from bothends.stores.sagas.instance import ENDED_STATUSES, SagaInstanceState, SagaTimelineEntry, instance_of, message_id
from bothends.stores.sagas.instance_rows import SagaRow
from bothends.telemetry import logs

TIMELINE_MAX = 200
MakeRow = Callable[[object, dict[str, Any]], OutboxRow]
_log = logs.get("worker")


@event("bothends-saga-deadline")
class SagaDeadlineMessage(Struct):
    """The message that tells a saga instance that a step or wait has timed out. The message's id identifies the instance."""

    name: str


class _IncomingSagaMessage(NamedTuple):
    """An incoming saga message and the instance that it is for. A reply or a deadline names the instance by ``id``. An event
    names it by ``key``, and ``id`` is then the id that a new instance would get."""

    value: object
    message: Message
    key: str | None
    id: str


def request_of(message: Message) -> str:
    """Returns the id that ties a saga's reply or deadline message to its step."""
    return message.extensions.get("requestid", message.id)


def handle(saga: SagaDefinition, values: Sequence[object], messages: Sequence[Message], scope: Any) -> list[str]:
    """Applies a batch of messages to their saga instances, and stores the results. Several messages may belong to one instance.
    Returns a note for each message that was ignored."""
    config = scope.runner.config
    texts = config.store.admin
    arrivals = list(_address(saga, values, messages, config.id_name))
    by_id = scope.own(
        instance_rows.lock_by_ids(texts, config.number, {arrival.id for arrival in arrivals if arrival.key is None})
    )
    by_key = scope.own(
        instance_rows.lock_or_add(
            texts, config.number, {arrival.key: arrival.id for arrival in arrivals if arrival.key is not None}
        )
    )
    keys = {row.id: row.key for row in by_id}
    rows = {row.key: row for row in by_id + by_key}
    scope.delivery.may_quote(body for row in rows.values() for body in _list_stored(saga, row.record.instance))
    indexes = {key: SagaStepLookupTable(row.record.instance.steps) for key, row in rows.items()}
    changed: dict[str, SagaRow] = {}
    ignored = [] if arrivals else ["ignored: the saga does not accept it"]
    unix_s = datetime.fromisoformat(config.now()).timestamp()
    for value, message, key, id in arrivals:
        signal: Signal
        if key is None:
            row = rows[keys[id]] if id in keys else None
            if row is None and isinstance(value, SagaDeadlineMessage):
                continue
            signal = (
                SagaDeadlineSignal(value.name)
                if isinstance(value, SagaDeadlineMessage)
                else _match_answer(saga, row, indexes, message, value)
            )
        else:
            row = rows[key]
            # The start event must determine the instance's id, in whatever order a replay reads the topics.
            if row.record.instance.stage == "unstarted":
                row = rows[key] = row._replace(id=id)
                row.record.correlation_id = message.correlation_id or message.id
            signal = SagaEventSignal(value)
        assert row is not None
        change = advance(saga, row.key, row.record.instance, signal, row.age_s, indexes[row.key])
        indexes[row.key] = change.index
        # If a handler has run, the note may be about an early event, and not about this start event.
        if change.is_ignored and not change.handled:
            ignored.append(change.note)
        if change.handled or change.note or change.instance != row.record.instance:
            if change.is_ignored:
                about = {"id": message.id, "key": message.key, "correlation_id": message.correlation_id}
                _log.warning("saga_event_ignored", effect=change.note, **about)
            changed[row.key] = row
            for outbox_row in record_change(saga, row, change, message.id, partial(scope.make_row_for, message), unix_s):
                scope._buffer_outbox_row(outbox_row)
    scope.own(instance_rows.save(texts, changed.values()))
    return ignored


def _address(
    saga: SagaDefinition, values: Sequence[object], messages: Sequence[Message], consumer: str
) -> Iterator[_IncomingSagaMessage]:
    """Yields each message with the id or key of its saga instance. Leaves out tombstones, replies that their sender has also
    published as events, and events that the saga does not accept."""
    for value, message in zip(values, messages, strict=True):
        if message.topic == saga.replies:
            yield _IncomingSagaMessage(value, message, None, instance_of(request_of(message)))
        elif value is not None and not saga.is_answer(type(value)) and saga.is_own(value):
            yield _IncomingSagaMessage(value, message, saga.key_of(value), instance_id(message.source, message.id, consumer))


def _list_stored(saga: SagaDefinition, instance: SagaInstanceState) -> Iterator[bytes]:
    """Yields the bodies that a saga instance has stored and can pass to a handler: its state, early events and open
    commands."""
    if instance.state is not None:
        yield from list_readings(instance.state, saga.state)
    for early in instance.early:
        yield from list_readings(early, saga.messages.get(early.type))
    for step in instance.steps:
        if step.is_awaited and (declared := saga.steps.get(step.command.type)) is not None:
            yield from list_readings(step.command, declared.command)


def _match_answer(
    saga: SagaDefinition, row: SagaRow | None, indexes: dict[str, SagaStepLookupTable], message: Message, value: object
) -> IncomingStepReplySignal:
    """Finds the saga step that a reply belongs to. Raises Transient if there is none, so that the reply is retried: after a
    database restore, a reply can arrive before its command is sent again."""
    request = request_of(message)
    digest = request.partition(".")[2].partition(".")[0]
    if row is not None and (place := indexes[row.key].by_digest.get(digest)) is not None:
        step = row.record.instance.steps[place]
        if request == message_id(row.id, step.name, "do"):
            return IncomingStepReplySignal(step, value)
        if request == message_id(row.id, step.name, "undo"):
            if step.status not in ("undoing", "undone"):
                raise Transient(
                    f"saga {saga.name}: {step.name} of {row.key!r} was compensated before a database restore, but the "
                    f"instance is {row.record.instance.status} now; abort the instance, or repair it manually"
                )
            return IncomingStepReplySignal(step, value, is_of_undo=True)
    raise Transient(
        f"saga {saga.name} has no record of the command {request!r:.100}, so the command will not be compensated; if its "
        "instance was purged or erased, discard this reply"
    )


def record_change(
    saga: SagaDefinition, row: SagaRow, change: SagaStateChange, cause: str, make_row: MakeRow, unix_s: float
) -> list[OutboxRow]:
    """Applies ``change`` to a saga instance's record, which the caller must save, and returns the outbox rows for its outgoing
    messages. ``cause`` is the incoming message's id, and ``unix_s`` is the database's time."""
    record = row.record
    outbox_rows = [_make_outbox_row(saga, row, item, id, make_row, unix_s) for item, id in _with_ids(row.id, change.outgoing)]
    sent = tuple(item.message.type for item in change.outgoing if item.role != "emit")
    emitted = tuple(item.message.type for item in change.outgoing if item.role == "emit")
    record.instance = change.instance
    record.timeline.append(SagaTimelineEntry(change.now_s, change.what, cause, change.phase, sent, emitted, change.note))
    # Only the timeline records when an instance ended, so that entry stays when later ones have made it the second.
    kept = 2 if any(entry.phase in ENDED_STATUSES for entry in record.timeline[1:2]) else 1
    del record.timeline[kept : kept - TIMELINE_MAX]
    return outbox_rows


def _with_ids(instance: str, outgoing: Sequence[OutgoingSagaMessage]) -> Iterator[tuple[OutgoingSagaMessage, str | None]]:
    """Pairs each outgoing saga message with an id that is derived from the instance, or with None to use the default. The
    default comes from the incoming message, whose id changes after a database restore."""
    counts = Counter[tuple[str, str]]()
    for item in outgoing:
        if item.role == "emit":
            cause_and_type = item.cause, item.message.type
            yield item, saga_event_id(instance, *cause_and_type, counts[cause_and_type]) if item.cause else None
            counts[cause_and_type] += 1
        else:
            yield item, message_id(instance, item.step, item.role)


def _make_outbox_row(
    saga: SagaDefinition, row: SagaRow, outgoing: OutgoingSagaMessage, id: str | None, make_row: MakeRow, unix_s: float
) -> OutboxRow:
    packed = outgoing.message
    options = {name: getattr(packed, name) for name in ("type", "version", "topic", "key", "headers", "content_type")}
    options["correlation_id"] = row.record.correlation_id
    outbox_row = make_row(packed.body, options if id is None else options | {"derived_id": id})
    if outgoing.role == "emit":
        return replace(outbox_row, strict=packed.strict)
    headers = [*outbox_row.headers, (REPLY_TO, saga.replies.encode())]
    if outgoing.withdraw_in_s is not None:
        headers.append((WITHDRAW_AFTER, rfc3339(unix_s + outgoing.withdraw_in_s, up=True).encode()))
    return replace(outbox_row, headers=headers)
