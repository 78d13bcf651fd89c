"""Stores a Celery call that has failed or was lost as a dead letter of the consumer ``celery``."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from celery.exceptions import NotRegistered, TimeLimitExceeded, WorkerLostError
from celery.worker.strategy import proto1_to_proto2
from kombu import serialization

from bothends.base.ids import uuid7
from bothends.celery.calls import (
    CALL_HEADER,
    StoredCeleryCall,
    as_message,
    decode_call,
    encode_call,
    headers_of_sender,
    identity_of,
    publish_arguments,
    record_received,
)
from bothends.celery.database import CeleryDatabase
from bothends.celery.hidden_arguments import HIDDEN_HEADER, hidden_names
from bothends.celery.routes import destination_of
from bothends.core.consuming import class_path, fingerprint_of_reason, history_with
from bothends.core.content_hash import content_hash
from bothends.core.credentials import mask_credentials
from bothends.core.error_texts import TRACEBACK_MAX, describe_error, plain
from bothends.core.message_names import CELERY_CALL_HEADER, CELERY_TASK_TYPE, cause_of_subtype, task_from
from bothends.core.redaction import HIDDEN_FIELD
from bothends.core.signatures import signature_of
from bothends.core.times import rfc3339
from bothends.stores.celery_calls import rows
from bothends.stores.celery_calls.receiving import STARTS_MAX
from bothends.stores.celery_calls.rows import CallRow
from bothends.stores.rows import OrderingKey, ParkedOrDeadMessage, pack_headers
from bothends.stores.steps import Steps
from bothends.telemetry import logs

if TYPE_CHECKING:
    from bothends.celery.tracking import CallTracker

LETTER_HASH_HEADER = "bothends-unedited"
"""The header of a dead letter with the hash of its body before any edit."""
_FUNCTION = re.compile(r'^  File ".*", line \d+, in (.+)$', re.MULTILINE)
_log = logs.get("celery")


class CallLost(Exception):
    """The broker no longer has the call, and no worker has recorded its arrival."""


class CallRefused(Exception):
    """The broker has repeatedly called the call invalid or unroutable."""


class WorkerGone(Exception):
    """The worker that had the call has ended, or no longer reports on it."""


class Undecodable(Exception):
    """A worker could not read the message."""

    def __init__(self, cause: Exception) -> None:
        super().__init__(
            f"the worker cannot read the message; check accept_content and the serializer: {describe_error(cause)}"
        )


_REASONS = {
    TimeLimitExceeded: "handler_timeout",
    WorkerLostError: "worker_lost",
    WorkerGone: "worker_lost",
    NotRegistered: "unknown_task",
    Undecodable: "undecodable",
    CallLost: "call_lost",
    CallRefused: "call_refused",
}


def call_lost(call: CallRow) -> CallLost:
    return CallLost(
        f"the call is no longer in the queue {call.queue}, and no worker has reported it; the broker may have lost it, the "
        "queue may have been purged, or it may have run on a worker that was killed, lacks bothends, or lost the database"
    )


def worker_gone(call: CallRow) -> WorkerGone:
    if call.starts >= STARTS_MAX:
        return started_too_often()
    progress = "had started" if call.state == "started" else "had not started"
    return WorkerGone(
        f"the task {progress} when the worker {call.worker} stopped reporting on it; it may have run, since that worker may "
        "only have lost the database, so check its effects before you redrive it"
    )


def started_too_often() -> WorkerGone:
    return WorkerGone(
        f"the task was started {STARTS_MAX} times without an outcome; it may kill its process, for example by using too much "
        "memory, or run for longer than the broker's visibility timeout"
    )


def store_failed(app: Any, tracker: CallTracker, message: Any, error: BaseException, trace: str, *, is_counted: bool) -> None:
    """Stores the kombu ``message`` of a task that has failed in a worker. ``is_counted`` is true if Celery has recorded the
    failure. Logs an error if the dead letter cannot be stored, since the worker must go on."""
    headers, database = message.headers or {}, tracker.database

    def give_up(problem: object) -> None:
        effect = "the task has failed, and cannot be sent again from the dashboard"
        _log.error("dead_letter_not_stored", task=headers.get("task"), id=headers.get("id"), error=problem, effect=effect)

    try:
        id = identity_of(headers.get(CALL_HEADER) or uuid7())
        call, content_type, body = _body_of(app, message)
        task, task_id = identity_of(call["task"]), identity_of(call["options"]["task_id"])
        row = CallRow(id, task_id, task, "", "dead", None, failed=is_counted)
        row = _with_message(app, row, message)
        letter = _dead_letter_of(database, row, call, (content_type, body), error, trace)
    except Exception as problem:
        give_up(problem)
    else:
        tracker.write(partial(rows.store_dead, database.store, database.inbox, row, letter), give_up)


def _with_message(app: Any, row: CallRow, message: Any) -> CallRow:
    """Adds what the table lacks for a direct call. Without its message, a redrive makes a new call from the dead letter."""
    try:
        received = record_received(app, message, row.id, row.task)
        queue = destination_of(app, publish_arguments(received)[0])
    except TypeError, ValueError, LookupError:
        return row
    return row._replace(queue=identity_of(queue), message=encode_call(received))


def store_unfinished(app: Any, database: CeleryDatabase, row: CallRow, error: Exception) -> Steps[None]:
    """Makes a dead letter of a call that a relay has locked. Runs in the caller's transaction."""
    call, content_type, body = _body_of(app, as_message(decode_call(row.message or b""), app.conf.accept_content))
    call["task"] = call["task"] or row.task
    letter = _dead_letter_of(database, row, call, (content_type, body), error, "")
    return rows.store_dead(database.store, database.inbox, row, letter)


def _body_of(app: Any, message: Any) -> tuple[dict[str, Any], str, bytes]:
    """Returns the call in a message, and the content type and body of its dead letter. The dead letter of a message that this
    process cannot decode has no arguments."""
    try:
        call = _call_of(app, message)
        content_type, encoding, body = serialization.dumps(call, serialization.registry.type_to_name[message.content_type])
    except Exception:  # a serializer can raise anything
        headers = message.headers or {}
        task_id = identity_of(headers.get("id") or message.properties.get("correlation_id"))
        call = {"task": identity_of(headers.get("task")), "options": {"task_id": task_id}}
        return call, "application/json", json.dumps(call).encode()
    return call, content_type, body.encode(encoding) if isinstance(body, str) else body


def _dead_letter_of(
    database: CeleryDatabase, row: CallRow, call: dict[str, Any], content: tuple[str, bytes], error: BaseException, trace: str
) -> ParkedOrDeadMessage:
    (content_type, body), id, now_s = content, uuid7(), time.time()
    hide: Callable[[str], str] = str
    if database.service.redactor or HIDDEN_FIELD in call:
        as_json = _as_json(call, body)  # an error often quotes the arguments, which a redactor can only find in JSON
        hide = database.service.redactor.for_body(as_json).quoting(as_json, ())
    reason = _REASONS.get(type(error), "handler_error")
    text = describe_error(error, hide)
    cause = " ".join([row.task, class_path(error), *list(dict.fromkeys(_FUNCTION.findall(trace)))[-5:]])
    subject = task_from(CELERY_TASK_TYPE, row.task)
    envelope = {"specversion": "1.0", "id": id, "source": database.source, "type": CELERY_TASK_TYPE, "subject": subject}
    headers = {f"ce_{name}": value for name, value in envelope.items() if value}
    headers |= {"content-type": content_type, CELERY_CALL_HEADER: row.id, LETTER_HASH_HEADER: content_hash(body).hex()}
    retries = call["options"].get("retries")
    attempts = (retries if isinstance(retries, int) and 0 < retries < 2**30 else 0) + 1
    trace = plain(mask_credentials(hide(trace)))[-TRACEBACK_MAX:]
    return ParkedOrDeadMessage(
        queue=OrderingKey(StoredCeleryCall(id, row.task, row.queue, []).topic, False, id.encode()),
        source=database.source,
        id=id,
        type=CELERY_TASK_TYPE,
        hash=content_hash(body),
        log="",
        partition=0,
        offset=0,
        timestamp_ms=int(now_s * 1000),
        record_key=None,
        body=body,
        headers=pack_headers([(name, value.encode()) for name, value in headers.items()]),
        attempts=attempts,
        reason=reason,
        error=text,
        fingerprint=cause_of_subtype(fingerprint_of_reason(reason, cause), subject),
        history=history_with("[]", at=rfc3339(now_s), attempt=attempts, error=text, trace=trace),
    )


def _as_json(call: dict[str, Any], body: bytes) -> bytes:
    try:
        return json.dumps(call, default=lambda value: getattr(value, "__dict__", None) or str(value), skipkeys=True).encode()
    except ValueError, RecursionError:  # pickled objects can refer to each other
        return body


def _call_of(app: Any, message: Any) -> dict[str, Any]:
    """Returns what ``send_task`` needs to call the task of ``message`` again. This is the body of its dead letter."""
    # Decode the body anew: in a pool of threads, the task may have changed the arguments that the message has cached.
    payload = serialization.loads(message.body, message.content_type, message.content_encoding, accept=message.accept)
    fields = message.headers or {}
    if isinstance(payload, dict):
        payload, fields, *_ = proto1_to_proto2(message, payload)
    args, kwargs, canvas = payload
    for signature in canvas.get("chain") or ():
        signature["options"].pop("chord", None)
    standard = {*app.amqp.as_task_v2("", "").headers, "compression", HIDDEN_HEADER}
    hard_limit_s, soft_limit_s = fields.get("timelimit") or (None, None)
    delivery = message.delivery_info
    options = {
        "task_id": fields["id"],
        **{name: fields.get(name) for name in ("retries", "root_id", "parent_id", "shadow", "ignore_result")},
        "replaced_task_nesting": fields.get("replaced_task_nesting", 0),
        "time_limit": hard_limit_s,
        "soft_time_limit": soft_limit_s,
        "priority": message.properties.get("priority"),
        "reply_to": message.properties.get("reply_to"),
        "headers": {name: value for name, value in headers_of_sender(message).items() if name not in standard},
        "chain": canvas.get("chain"),
        "link": canvas.get("callbacks"),
        "link_error": canvas.get("errbacks"),
    }
    if delivery.get("exchange"):
        options |= {"exchange": delivery["exchange"], "routing_key": delivery["routing_key"]}
    else:
        options["queue"] = delivery["routing_key"]
    names = _parameter_names(app.tasks.get(fields["task"]), args)
    call = {"task": fields["task"], "args": list(args), "kwargs": kwargs, "arg_names": names, "options": options}
    hidden = hidden_names(app, fields, call)
    return call | {HIDDEN_FIELD: hidden} if hidden else call


def _parameter_names(task: Any, args: list[Any]) -> list[str]:
    """Returns the names of the parameters that take ``args``, by which they are redacted. Without names, all are hidden."""
    try:
        return [] if task is None else list(signature_of(task.run).bind_partial(*args).arguments)
    except TypeError, ValueError:  # the call does not fit
        return []
