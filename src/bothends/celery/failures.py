"""Stores a task that has failed for good as a dead letter of the consumer ``celery``. A redrive calls the task again."""

import inspect
import json
import re
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from celery.exceptions import NotRegistered, TimeLimitExceeded, WorkerLostError
from celery.worker.strategy import proto1_to_proto2
from kombu import serialization

from bothends.base.events import event
from bothends.base.ids import uuid7
from bothends.celery.calls import CALL_HEADER, PUBLISH_HEADER, StoredCeleryCall
from bothends.celery.database import NAME, CeleryDatabase
from bothends.celery.transactions import use_transaction
from bothends.core.consuming import class_path, fingerprint_of_reason, history_with
from bothends.core.content_hash import content_hash
from bothends.core.error_texts import TRACEBACK_MAX, describe_error, plain
from bothends.core.message_names import CELERY_TASK_TYPE, cause_of_subtype, task_from
from bothends.core.times import rfc3339
from bothends.service import Service
from bothends.stores.common.markers import StandaloneInboxKey
from bothends.stores.rows import OrderingKey, ParkedOrDeadMessage, pack_headers
from bothends.stores.steps import Steps
from bothends.telemetry import logs

_REASONS = {TimeLimitExceeded: "handler_timeout", WorkerLostError: "worker_lost", NotRegistered: "unknown_task"}
_HIDDEN = {"argsrepr": "(redriven)", "kwargsrepr": "{}"}
"""What Celery logs in place of a redriven call's arguments, which the first call may have hidden."""
_OF_RABBITMQ = ("x-death", "x-delivery-count", "x-acquired-count", "x-first-death", "x-last-death")
_FUNCTION = re.compile(r'^  File ".*", line \d+, in (.+)$', re.MULTILINE)
_log = logs.get("celery")


@event(CELERY_TASK_TYPE)
class _SerializedFailedCall(bytes):
    """The body of a dead letter: the task's name, arguments and options, written by the serializer of its message."""


def declare_consumer(app: Any, service: Service) -> None:
    """Declares the consumer that has the dead letters. It reads no topic, so its worker only ever runs redriven ones."""

    def call_again(body: bytes, ctx: Any) -> None:
        # The content type is in the envelope, which nobody can edit. So an edited JSON body can never be read as a pickle.
        content_type = ctx.message.content_type
        accept = serialization.prepare_accept_content(app.conf.accept_content)
        call = serialization.loads(bytes(body), content_type, "binary", accept=accept)
        serializer = serialization.registry.type_to_name[content_type]
        with use_transaction(ctx):
            app.send_task(call["task"], call["args"], call["kwargs"], serializer=serializer, **_HIDDEN, **call["options"])

    consumer = service.consumer(NAME, topic=(), inbox=False)
    consumer.built_in = True
    consumer.handle(_SerializedFailedCall)(call_again)


def store(app: Any, database: CeleryDatabase, message: Any, error: BaseException, trace: str) -> None:
    """Stores the kombu ``message`` of a failed task. Logs an error if it cannot, since the worker must go on."""
    headers = message.headers or {}
    try:
        letter = _dead_letter_of(app, database, message, error, trace)
        database.transact(partial(_insert, database, letter))
    except Exception as problem:
        effect = "the task has failed, and cannot be sent again from the dashboard"
        _log.error("dead_letter_not_stored", task=headers.get("task"), id=headers.get("id"), error=problem, effect=effect)


def _insert(database: CeleryDatabase, letter: ParkedOrDeadMessage) -> Steps[None]:
    key = StandaloneInboxKey(f"{database.service.name}.{NAME}", letter.source, letter.id)
    consumer = yield from database.store.markers.consumer_number(key)
    yield from database.store.inbox.dead_letter(consumer, "", [letter])


def _dead_letter_of(app: Any, database: CeleryDatabase, message: Any, error: BaseException, trace: str) -> ParkedOrDeadMessage:
    call = _call_of(app, message)
    task, id, now_s = call["task"], uuid7(), time.time()
    content_type, encoding, body = serialization.dumps(call, serialization.registry.type_to_name[message.content_type])
    body = body.encode(encoding) if isinstance(body, str) else body
    hide: Callable[[str], str] = str
    if redactor := database.service.redactor:  # an error often quotes the arguments, which it can only find in JSON
        hide = redactor.quoting(
            json.dumps(call, default=lambda value: getattr(value, "__dict__", None) or str(value), skipkeys=True).encode(), ()
        )
    reason = _REASONS.get(type(error), "handler_error")
    text = describe_error(error, hide)
    cause = " ".join([task, class_path(error), *list(dict.fromkeys(_FUNCTION.findall(trace)))[-5:]])
    subject = task_from(CELERY_TASK_TYPE, task)
    envelope = {"specversion": "1.0", "id": id, "source": database.source, "type": CELERY_TASK_TYPE, "subject": subject}
    headers = [(f"ce_{name}", value.encode()) for name, value in envelope.items() if value]
    attempts = int(call["options"]["retries"] or 0) + 1
    trace = plain(hide(trace))[-TRACEBACK_MAX:]
    return ParkedOrDeadMessage(
        queue=OrderingKey(
            StoredCeleryCall(id, task, message.delivery_info.get("routing_key", ""), []).topic, False, id.encode()
        ),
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
        headers=pack_headers([*headers, ("content-type", content_type.encode())]),
        attempts=attempts,
        reason=reason,
        error=text,
        fingerprint=cause_of_subtype(fingerprint_of_reason(reason, cause), subject),
        history=history_with("[]", at=rfc3339(now_s), attempt=attempts, error=text, trace=trace),
    )


def _call_of(app: Any, message: Any) -> dict[str, Any]:
    """Returns what ``send_task`` needs to call the task of ``message`` again.

    The task id and the number of retries stay. If an ``InboxTask`` did commit before its process was killed, the new message
    is therefore recognised as a copy. The chord is left out, since it has counted this task as failed already.
    """
    # Decode the body anew: in a pool of threads, the task may have changed the arguments that the message has cached.
    payload = serialization.loads(message.body, message.content_type, message.content_encoding, accept=message.accept)
    headers = fields = message.headers or {}
    if isinstance(payload, dict):
        payload, fields, *_ = proto1_to_proto2(message, payload)
    args, kwargs, canvas = payload
    for signature in canvas.get("chain") or ():
        signature["options"].pop("chord", None)
    standard = {*app.amqp.as_task_v2("", "").headers, "compression", CALL_HEADER, PUBLISH_HEADER}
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
        "headers": {
            name: value for name, value in headers.items() if name not in standard and not name.startswith(_OF_RABBITMQ)
        },
        "chain": canvas.get("chain"),
        "link": canvas.get("callbacks"),
        "link_error": canvas.get("errbacks"),
    }
    if delivery.get("exchange"):
        options |= {"exchange": delivery["exchange"], "routing_key": delivery["routing_key"]}
    else:
        options["queue"] = delivery["routing_key"]
    names = _parameter_names(app.tasks.get(fields["task"]), args)
    return {"task": fields["task"], "args": list(args), "kwargs": kwargs, "arg_names": names, "options": options}


def _parameter_names(task: Any, args: list[Any]) -> list[str]:
    """Returns the names of the parameters that take ``args``, by which they are redacted. Without names, all are hidden."""
    try:
        return [] if task is None else list(inspect.signature(task.run).bind_partial(*args).arguments)
    except (TypeError, ValueError, NameError):  # the call does not fit, or an annotation cannot be evaluated
        return []
