"""Handles a message for a saga: locks its instance, moves it, and stores it with the outgoing messages."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from bothends.codecs.outbox_rows import OutboxRow
from bothends.codecs.requests import REPLY_TO
from bothends.core.sagas import Entry, instance_of, message_id
from bothends.errors import InvalidEvent, Transient
from bothends.events import event
from bothends.ids import derived_id
from bothends.message import Message
from bothends.service.sagas.definition import Definition
from bothends.service.sagas.machine import Answer, Due, Event, Signal, advance
from bothends.service.sagas.saga_context import Change, Outgoing
from bothends.stores.common import sagas
from bothends.stores.common.sagas import SagaRow
from bothends.stores.dialect import SqlTexts
from bothends.stores.steps import Steps
from bothends.telemetry import logs

__all__ = ["TIMELINE_MAX", "Deadline", "handle", "request_of", "store_change"]

TIMELINE_MAX = 200
RECORD_BYTES_MAX = 8_000_000
MakeRow = Callable[[object, dict[str, Any]], OutboxRow]
_log = logs.get("worker")


@event("bothends-saga-deadline")
class Deadline(Struct):
    """Says that the time of a step or wait is over. The message's id names the instance."""

    name: str


def request_of(message: Message) -> str:
    """Returns the id that ties an answer or a deadline to its step."""
    return message.extensions.get("requestid", message.id)


def handle(saga: Definition, value: object, ctx: Any) -> None:
    scope = ctx._scope
    config = scope.runner.config
    texts = config.store.admin
    message: Message = ctx.message
    signal: Signal
    if message.topic == saga.replies:
        row = scope.own(sagas.lock_by_id(texts, config.number, instance_of(request_of(message))))
        if row is None and isinstance(value, Deadline):
            return
        signal = Due(value.name) if isinstance(value, Deadline) else _match_answer(saga, row, request_of(message), value)
    elif value is None or saga.is_answer(type(value)):  # a tombstone, or an answer that its sender has also published
        return
    else:
        new_id = derived_id(message.source, message.id, config.id_name, -1)
        row = scope.own(sagas.lock_or_add(texts, config.number, saga.key_of(value), new_id))
        if row.record.instance.stage == "unstarted":  # so its start names it, in whatever order a replay reads the topics
            row = row._replace(id=new_id)
            row.record.correlation_id = message.correlation_id or message.id
        signal = Event(value)
    change = advance(saga, row.key, row.record.instance, signal, row.age_s)
    if change.note.startswith("ignored"):
        _log.warning("saga_event_ignored", effect=change.note)
    if change.lost:
        _log.warning("saga_state_not_stored", names=", ".join(change.lost), do="declare each as a field, with its type")
    for made in scope.own(store_change(saga, texts, row, change, message.id, scope._make_next_row)):
        scope._buffer_outbox_row(made)


def _match_answer(saga: Definition, row: SagaRow | None, request: str, value: object) -> Answer:
    """After a restore an answer can come before its command is sent again, so one without a step is retried."""
    if row is not None:
        for step in reversed(row.record.instance.steps):
            if request == message_id(row.id, step.name, "do"):
                return Answer(step, value)
            if request == message_id(row.id, step.name, "undo"):
                if step.status not in ("undoing", "undone"):
                    raise Transient(
                        f"saga {saga.name}: {step.name} of {row.key!r} was undone before a restore, and the instance is "
                        f"{row.record.instance.status} now; abort it, or put it right by hand"
                    )
                return Answer(step, value, is_of_undo=True)
    raise Transient(
        f"saga {saga.name} knows no command {request!r:.100}, so nothing will undo it; if its instance was purged or erased, "
        f"discard this answer"
    )


def store_change(
    saga: Definition, texts: SqlTexts, row: SagaRow, change: Change, cause: str, make_row: MakeRow
) -> Steps[list[OutboxRow]]:
    """Inside, with the row locked. Returns what must be added to the outbox. ``cause`` is the id of the message."""
    record = row.record
    if change.instance == record.instance and not change.handled and not change.note:
        return []
    made = [_make_outbox_row(saga, row, one, make_row) for one in change.outgoing]
    sent = tuple(one.message.type for one in change.outgoing if one.role != "emit")
    emitted = tuple(one.message.type for one in change.outgoing if one.role == "emit")
    record.instance = change.instance
    record.timeline.append(Entry(change.now_s, change.what, cause, change.instance.phase, sent, emitted, change.note))
    del record.timeline[1 : -(TIMELINE_MAX - 1)]
    size = yield from sagas.save(texts, row)
    if size > RECORD_BYTES_MAX and change.instance.stage in ("unstarted", "running"):
        raise InvalidEvent(f"the instance has {size} bytes, the limit is {RECORD_BYTES_MAX}; send references to large content")
    return made


def _make_outbox_row(saga: Definition, row: SagaRow, outgoing: Outgoing, make_row: MakeRow) -> OutboxRow:
    packed = outgoing.message
    options = {name: getattr(packed, name) for name in ("type", "version", "topic", "key", "headers", "content_type")}
    options["correlation_id"] = row.record.correlation_id
    if outgoing.role == "emit":
        return replace(make_row(packed.body, options), strict=packed.strict)
    made = make_row(packed.body, options | {"derived_id": message_id(row.id, outgoing.step, outgoing.role)})
    return replace(made, headers=[*made.headers, (REPLY_TO, saga.replies.encode())])
