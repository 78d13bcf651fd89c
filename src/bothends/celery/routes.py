"""Works out to which queues the broker routes a message, from the queues that the Celery application knows."""

import re
from typing import Any

from kombu import Queue

UNKNOWN_QUEUE = "(exchange "
"""Begins the name that stands for the queues behind an exchange whose bindings the application does not declare. A worker
counts as reading that name once it has received such a call."""
_DELAY_EXCHANGE, _DELIVERY_EXCHANGE = "celery_delayed_27", "celery_delayed_delivery"
_DELAY_PREFIX = re.compile(r"^(?:[01]\.){28}")


def skip_native_delay(message: dict[str, Any]) -> None:
    """Sends a message past RabbitMQ's delay queues, which Celery uses for quorum queues. Its countdown ran in the database."""
    exchange = message.get("exchange") or ""
    if exchange.endswith(_DELAY_EXCHANGE):
        message["exchange"] = exchange.removesuffix(_DELAY_EXCHANGE) + _DELIVERY_EXCHANGE


def destination_of(app: Any, message: dict[str, Any]) -> str:
    """Returns the name of a queue that gets the message. If none is known, it returns ``(exchange NAME)``."""
    if not message.get("exchange"):
        return str(message.get("routing_key") or "")
    # A worker binds a queue that only its option --queues names to an exchange and a key of the same name.
    exchange = message["exchange"]
    automatic = exchange if exchange == message.get("routing_key") else f"{UNKNOWN_QUEUE}{exchange})"
    return next((str(queue.name) for queue in bound_queues(app, message)), automatic)


def bound_queues(app: Any, message: dict[str, Any]) -> list[Any]:
    """Returns the known queues that are bound to the exchange of a message with a matching key or matching headers.

    The queue that a message declares need not be among them: a call with only a ``routing_key`` declares the default queue.
    """
    exchange, key = message.get("exchange") or "", message.get("routing_key") or ""
    is_delayed = exchange.endswith(_DELIVERY_EXCHANGE)
    key = _DELAY_PREFIX.sub("", key) if is_delayed else key
    headers = message.get("headers") or {}
    declared = [entity for entity in message["declare"] if isinstance(entity, Queue)]
    return [
        queue
        for queue in (*declared, *list(app.amqp.queues.values()))
        if any(
            bound.exchange is not None and (is_delayed or bound.exchange.name == exchange) and _matches(bound, key, headers)
            for bound in queue.bindings or [queue]
        )
    ]


def _matches(bound: Any, key: str, headers: dict[str, Any]) -> bool:
    if bound.exchange.type == "headers":
        wanted = dict((bound.binding_arguments if isinstance(bound, Queue) else bound.arguments) or {})
        mode = str(wanted.pop("x-match", "all"))
        names = [name for name in wanted if mode.endswith("-with-x") or not name.startswith("x-")]
        found = (name in headers and wanted[name] in (None, headers[name]) for name in names)
        return any(found) if mode.startswith("any") else all(found)
    if bound.exchange.type == "topic":
        wildcards = {"*": r"\.[^.]*", "#": r"(?:\..*)?"}
        pattern = "".join(wildcards.get(word) or rf"\.{re.escape(word)}" for word in (bound.routing_key or "").split("."))
        return re.fullmatch(pattern, f".{key}") is not None
    return bool(bound.exchange.type == "fanout" or (bound.exchange.type == "direct" and bound.routing_key == key))
