"""Defines how a Celery call is stored in the database: as the finished messages that Celery would have given to kombu."""

import re
import time
import uuid
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from typing import Any

import msgspec
from celery.utils.functional import maybe_list
from kombu import Exchange, Message, Queue, binding, compression, serialization
from kombu.utils import json

from bothends.base.celery_topics import celery_topic
from bothends.base.ids import uuid7
from bothends.errors import InvalidEvent

CALL_HEADER = "bothends_call"
"""The header with the id of the call. All copies of a message have the same."""
PUBLISH_HEADER = "bothends_publish"
"""The header that differs each time a call is published. A redelivery by the broker leaves it unchanged."""
REVOKED_HEADERS = {"eta": None, "expires": "1970-01-02T00:00:00+00:00"}
"""The headers of a revoked call. Any Celery worker discards it, stores the state REVOKED and sends ``task_revoked``, even if
the worker has never heard of the revocation."""
_OPTIONS_OF_THE_CLIENT = ("retry", "retry_policy", "timeout", "confirm_timeout")
_OF_DELIVERIES = ("x-death", "x-delivery-count", "x-acquired-count", "x-first-death", "x-last-death")
"""The beginnings of the headers that brokers add to a message."""
_NAME_MAX = 500


class StoredKombuMessage(msgspec.Struct, array_like=True):
    """The arguments of one call of kombu's ``Producer.publish``, with the body serialized and compressed."""

    body: bytes
    options: str
    """JSON, as kombu writes it: the routing, headers and properties, and the queues and exchanges to declare."""
    expires_at: float | None
    """In Unix seconds, so that the time in the outbox counts towards ``expires``."""


class StoredCeleryCall(msgspec.Struct, array_like=True):
    """One call of a task: its message, followed by the event ``task-sent`` if the application sends those."""

    id: str
    task: str
    queue: str
    messages: list[StoredKombuMessage]

    @property
    def topic(self) -> str:
        """The topic under which ``status`` counts the call. No broker has it."""
        return celery_topic(self.queue, self.task)


encode_call = msgspec.msgpack.Encoder().encode
decode_call = msgspec.msgpack.Decoder(StoredCeleryCall).decode


class RecordingProducer:
    """Stands in for kombu's ``Producer`` while Celery sends a call, and records the messages instead of publishing them."""

    def __init__(self, producer: Any, task: str, reply_queue: Any = None) -> None:
        self._producer = producer
        self._reply_queue = reply_queue
        self.call = StoredCeleryCall(uuid7(), task, "", [])

    def __getattr__(self, name: str) -> Any:
        return getattr(self._producer, name)

    def publish(self, body: Any, *, declare: Iterable[Any] | None = None, **options: Any) -> None:
        content_type, encoding, data = serialization.dumps(body, serializer=options.pop("serializer", None))
        data = data.encode(encoding) if isinstance(data, str) else data
        headers = dict(options.get("headers") or {})
        if method := options.pop("compression", None):
            data, headers["compression"] = compression.compress(data, method)
        for name in _OPTIONS_OF_THE_CLIENT:
            options.pop(name, None)
        expiration = options.pop("expiration", None)
        exchange = getattr(options.get("exchange"), "name", options.get("exchange"))
        entities = list(declare or ())
        queues = [entity for entity in entities if isinstance(entity, Queue)]
        if not self.call.messages:
            self.call.queue = queues[0].name if queues else exchange or options.get("routing_key") or ""
            queues += [] if self._reply_queue is None else [self._reply_queue]
        options |= {
            "exchange": exchange,
            "headers": headers,
            "content_type": content_type,
            "content_encoding": encoding,
            "queues": [queue.as_dict(recurse=True) for queue in queues],
            "exchanges": [entity.as_dict(recurse=True) for entity in entities if isinstance(entity, Exchange)],
        }
        try:
            text = json.dumps(options)
        except (TypeError, ValueError) as error:
            raise InvalidEvent(
                f"{self.call.task}: an option or header cannot be stored ({error}); remove it, or pass outbox=False"
            ) from error
        expires_at = None if expiration is None else time.time() + float(expiration)
        self.call.messages.append(StoredKombuMessage(data, text, expires_at))


def publish_arguments(call: StoredCeleryCall) -> list[dict[str, Any]]:
    """Returns the keyword arguments of ``Producer.publish`` for each message of a call."""
    publishes = []
    for message in call.messages:
        options = json.loads(message.options)
        declare = [*map(_queue_of, options.pop("queues")), *map(_exchange_of, options.pop("exchanges"))]
        expiration = None if message.expires_at is None else max(0.0, message.expires_at - time.time())
        publishes.append(options | {"body": message.body, "declare": declare, "expiration": expiration})
    publishes[0]["headers"] |= {CALL_HEADER: call.id, PUBLISH_HEADER: uuid.uuid4().hex}
    return publishes


def as_message(call: StoredCeleryCall, accept: Any) -> Any:
    """Returns the kombu message that a worker would receive for a call."""
    fields = publish_arguments(call)[0]
    return Message(
        fields["body"],
        **{name: fields[name] for name in ("content_type", "content_encoding", "headers")},
        delivery_info={name: fields.get(name) or "" for name in ("exchange", "routing_key")},
        properties={name: fields.get(name) for name in ("correlation_id", "reply_to", "priority")},
        accept=accepted_content_types(accept),
    )


def accepted_content_types(accept: Iterable[str] | None) -> set[str] | None:
    """Converts Celery's ``accept_content``. Unlike kombu, it tolerates a serializer that this process has not registered: only
    Celery's workers import the modules of the tasks."""
    return None if accept is None else {serialization.registry.name_to_type.get(name, name) for name in accept}


def record_received(app: Any, message: Any, id: str, task: str) -> StoredCeleryCall:
    """Returns a call that sends a received kombu message again. Raises TypeError or ValueError if it cannot be stored."""
    headers = headers_of_sender(message)
    if not message.errors:  # kombu has decompressed the body
        headers.pop("compression", None)
    routing = {name: message.delivery_info.get(name) or "" for name in ("exchange", "routing_key")}
    queue = None if routing["exchange"] else app.amqp.queues.get(routing["routing_key"])
    options = {
        **routing,
        **{name: message.properties.get(name) for name in ("correlation_id", "reply_to", "priority", "delivery_mode")},
        "headers": headers,
        "content_type": message.content_type,
        "content_encoding": message.content_encoding,
        "queues": [] if queue is None else [queue.as_dict(recurse=True)],
        "exchanges": [],
    }
    body = message.body.encode(message.content_encoding or "utf-8") if isinstance(message.body, str) else bytes(message.body)
    return StoredCeleryCall(id, task, routing["routing_key"], [StoredKombuMessage(body, json.dumps(options), None)])


def headers_of_sender(message: Any) -> dict[str, Any]:
    """Returns the headers of a kombu message without those that the relay and the broker have added."""
    added = (CALL_HEADER, PUBLISH_HEADER, "redelivered")
    return {
        name: value
        for name, value in (message.headers or {}).items()
        if name not in added and not name.startswith(_OF_DELIVERIES)
    }


def identity_of(value: object) -> str:
    """Returns a task id or a name as text that every database can store and index."""
    text = "" if value is None else str(value)
    return text.encode(errors="replace").decode().replace("\0", "?")[:_NAME_MAX]


def stamps_of(stamps: object) -> list[str]:
    """Returns one line of text for each value of each stamped header."""
    pairs = stamps.items() if isinstance(stamps, Mapping) else ()
    return [identity_of(ascii((str(name), str(value)))) for name, values in pairs for value in maybe_list(values) or ()]


def time_of_call(id: str) -> float | None:
    """Returns the Unix time in a call's id, which is a UUIDv7."""
    return int(id[:8] + id[9:13], 16) / 1000 if re.match(r"[0-9a-f]{8}-[0-9a-f]{4}-7", id) else None


def unix_of_header(value: object) -> float | None:
    """Reads the header ``eta`` as a worker does. Returns None if there is none, or if only a worker can judge it."""
    try:
        moment = datetime.fromisoformat(str(value))
        return max(0.0, (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp())
    except ValueError, OverflowError:
        return None


def _exchange_of(fields: dict[str, Any] | None) -> Any:
    return Exchange(**fields) if fields else None


def _queue_of(fields: dict[str, Any]) -> Any:
    bindings = [binding(**bound | {"exchange": _exchange_of(bound["exchange"])}) for bound in fields["bindings"] or ()]
    return Queue(**fields | {"exchange": _exchange_of(fields["exchange"]), "bindings": bindings})
