"""Sends the call of a dead letter to Celery again, with its stored message and under the same call id."""

from collections.abc import Mapping
from typing import Any

from kombu import serialization
from kombu.utils import json

from bothends.base.events import event
from bothends.celery.calls import (
    StoredCeleryCall,
    StoredKombuMessage,
    accepted_content_types,
    as_message,
    decode_call,
    encode_call,
)
from bothends.celery.database import NAME, CeleryDatabase
from bothends.celery.failures import LETTER_HASH_HEADER
from bothends.celery.transactions import use_transaction
from bothends.core.content_hash import content_hash
from bothends.core.message_names import CELERY_CALL_HEADER, CELERY_TASK_TYPE
from bothends.core.retry import BUILT_IN_RETRY
from bothends.errors import Permanent
from bothends.stores.caller_transaction import join
from bothends.stores.celery_calls import rows
from bothends.stores.steps import Steps

_HIDDEN = {"argsrepr": "(redriven)", "kwargsrepr": "{}"}
"""What Celery logs in place of arguments that were edited, or that the first call may have hidden."""


@event(CELERY_TASK_TYPE)
class _SerializedFailedCall(bytes):
    """The body of a dead letter: the task's name, arguments and options, written by the serializer of its message."""


def declare_consumer(app: Any, database: CeleryDatabase) -> None:
    """Declares the consumer that has the dead letters. It reads no topic, so its worker only ever runs redriven ones."""

    def call_again(body: bytes, ctx: Any) -> None:
        # The content type is in the envelope, which nobody can edit. So an edited JSON body can never be read as a pickle.
        letter, body = ctx.message, bytes(body)
        if not join(ctx.connection, lambda _: _redrive_row(app, database, letter, body)):  # a letter of 0.4.0 has no row
            call = _decode(app, letter.content_type, body)
            if "args" not in call:
                raise Permanent(
                    "the message of this call is no longer stored; call the task again, and discard this dead letter"
                )
            serializer = serialization.registry.type_to_name[letter.content_type]
            with use_transaction(ctx):
                app.send_task(call["task"], call["args"], call["kwargs"], serializer=serializer, **_HIDDEN, **call["options"])

    consumer = database.service.consumer(NAME, topic=(), inbox=False, retry=BUILT_IN_RETRY)
    consumer.built_in = True
    consumer.handle(_SerializedFailedCall)(call_again)


def _redrive_row(app: Any, database: CeleryDatabase, letter: Any, body: bytes) -> Steps[bool]:
    """Makes the call of a dead letter wait again. Returns False if the table no longer has its message."""
    headers = {
        name: (value or b"").decode() for name, value in letter.headers if name in (CELERY_CALL_HEADER, LETTER_HASH_HEADER)
    }
    if (row := (yield from rows.lock(database.store, headers.get(CELERY_CALL_HEADER, "")))) is None:
        return False
    if row.state != "dead":  # unless it was given up, the call has turned up or has been redriven meanwhile
        return row.note not in (rows.DISCARDED, rows.LETTER_CLOSED)
    if row.message is None:
        return False
    is_edited = content_hash(body).hex() != headers.get(LETTER_HASH_HEADER)
    edited = _decode(app, letter.content_type, body) if is_edited else None
    call = _prepare(app, decode_call(row.message), edited, leaves_chord=bool(row.failed))
    yield from rows.redrive(database.store, database.inbox, row, encode_call(call))
    return True


def _decode(app: Any, content_type: str, body: bytes) -> Mapping[str, Any]:
    accept = accepted_content_types(app.conf.accept_content)
    call: Mapping[str, Any] = serialization.loads(body, content_type, "binary", accept=accept)
    return call


def _has_times_in_body(message: Any) -> bool:
    """Returns whether a message with protocol 1 has ``eta`` or ``expires``. For a direct call, only its body shows that."""
    try:
        return any(map(message.decode().get, ("eta", "expires")))
    except Exception:  # a serializer can raise anything, and a worker may still be able to read the message
        return False


def _prepare(app: Any, call: StoredCeleryCall, edited: Mapping[str, Any] | None, *, leaves_chord: bool) -> StoredCeleryCall:
    """Returns the call without its times, and with edited arguments. A task leaves its chord if that has counted its failure.

    The task id and the number of retries stay. If a task with the inbox did commit before its process was killed, it therefore
    recognises the message as a copy.
    """
    body, options = call.messages[0].body, json.loads(call.messages[0].options)
    headers, message = options["headers"], as_message(call, app.conf.accept_content)
    is_protocol_1 = "task" not in headers
    if not is_protocol_1:
        headers |= {"eta": None, "expires": None, **(_HIDDEN if edited else {})}
    if edited or leaves_chord or (is_protocol_1 and (call.messages[0].expires_at or _has_times_in_body(message))):
        payload = message.decode()
        if isinstance(payload, dict):
            canvas = payload
            payload |= {"eta": None, "expires": None, **{name: edited[name] for name in ("args", "kwargs") if edited}}
        else:
            canvas = payload[2]
            payload = (edited["args"], edited["kwargs"], canvas) if edited else payload
        if leaves_chord:
            for fields in (canvas, *(signature["options"] for signature in canvas.get("chain") or ())):
                fields.pop("chord", None)
        _, encoding, data = serialization.dumps(payload, serialization.registry.type_to_name[message.content_type])
        body = data.encode(encoding) if isinstance(data, str) else data
        headers.pop("compression", None)
    return StoredCeleryCall(call.id, call.task, call.queue, [StoredKombuMessage(body, json.dumps(options), None)])
