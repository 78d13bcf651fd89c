"""Validates a consumer's options: their ranges, and whether they are compatible with each other and with its handlers."""

from collections.abc import Callable, Iterable
from datetime import datetime, timedelta
from typing import Any, Literal, Protocol, SupportsIndex

from bothends.base.codecs.foreign import ForeignJson
from bothends.base.events import is_topic, queue_of, topic_of
from bothends.core.retry import Retry
from bothends.core.signatures import check_function
from bothends.errors import ConfigError
from bothends.service.handlers import Handler

GAP_PATIENCE_MAX = timedelta(days=7)


class ValidatedConsumerProtocol(Protocol):
    """The attributes of a ``Consumer`` that the validation functions read."""

    short_name: str
    declared_topics: tuple[str, ...] | None
    start: Literal["earliest", "latest"] | datetime
    timeout_s: float
    alert_late_s: float | None
    format: ForeignJson | None
    concurrency: int | None
    batch_max: int
    at_most_once: bool
    ordered: bool
    inbox: bool
    dead_letter_topic: str | None
    gap: Literal["wait", "pass", "dead"]
    gap_patience: timedelta
    late: Literal["dead", "run"]
    replayable: bool
    handlers: dict[str, Handler]

    @property
    def name(self) -> str: ...


def check_command(consumer: ValidatedConsumerProtocol, handler: Handler, service: str) -> None:
    """Raises ConfigError if ``consumer``, which belongs to ``service``, cannot handle this command: it names another receiver,
    or the consumer could not run each command once and store its reply."""
    named = f"consumer {consumer.name} cannot handle the command {handler.event.type!r}"
    if handler.event.receiver not in (None, service):
        raise ConfigError(f"{named}, whose receiver is {handler.event.receiver}; emit an event from that service instead")
    if handler.batch or not consumer.inbox or consumer.at_most_once:
        raise ConfigError(
            f"{named}: each command must be handled individually and exactly once, and its reply must be stored; remove "
            "batch=True, inbox=False and at_most_once"
        )


def check_sequence(consumer: ValidatedConsumerProtocol, handler: Handler, service: str) -> None:
    """Raises ConfigError if the consumer could not keep the versions of this handler's entities in order."""
    name = consumer.name
    event = handler.event
    patience: object = consumer.gap_patience
    if not isinstance(patience, timedelta):
        raise ConfigError(f"consumer {name}: gap_patience={patience!r} is not a duration; write timedelta(minutes=15)")
    if not timedelta(0) < patience <= GAP_PATIENCE_MAX or consumer.gap not in ("wait", "pass", "dead"):
        raise ConfigError(
            f"consumer {name}: gap must be 'wait', 'pass' or 'dead', and gap_patience must be above 0 and at most 7 days"
        )
    if handler.effects and consumer.gap == "pass" and any(queue_of(topic) for topic in consumer.declared_topics or ()):
        raise ConfigError(
            f"consumer {name}: with gap='pass' on a queue, the external call for an old version could finish after the call "
            "for a newer version; use gap='wait', or emit an event and make the call in its handler"
        )
    for other in (existing.event for existing in consumer.handlers.values() if existing.event.sequence is not None):
        shared = consumer.declared_topics is not None or topic_of(other, service) == topic_of(event, service)
        if shared and isinstance(other.key, str) and isinstance(event.key, str) and other.key != event.key:
            raise ConfigError(
                f"consumer {name}: versions are counted per topic and key, so {other.key} 7 and {event.key} 7 would count as "
                "the same entity; create a consumer for each, or pass a function as key= if they are the same entity"
            )


def check_replayable(consumer: ValidatedConsumerProtocol) -> None:
    """Raises ConfigError if the consumer is ``replayable``, but its other options rule out handling an event again."""
    if consumer.replayable and consumer.at_most_once:
        raise ConfigError(f"consumer {consumer.name}: replayable=True and at_most_once=True contradict each other; remove one")
    if consumer.replayable and any(queue_of(topic) is not None for topic in consumer.declared_topics or ()):
        raise ConfigError(f"consumer {consumer.name}: a queue keeps no handled messages to replay; remove replayable=True")


def check_replayable_handler(consumer: ValidatedConsumerProtocol, handler: Handler) -> None:
    """Raises ConfigError if the consumer is ``replayable``, and the handler is declared to do more than write to the
    database."""
    if consumer.replayable and (handler.effects or handler.event.command):
        what = "make its external calls" if handler.effects else "carry out the command"
        raise ConfigError(
            f"consumer {consumer.name} is replayable, and a replay would make the handler of {handler.event.type!r} {what} "
            "again; register the handler on a consumer without replayable=True"
        )


def whole(consumer: str, option: str, value: object) -> int:
    """Returns a whole number, also one such as ``1e3``, as an int. Raises ConfigError for anything else."""
    if isinstance(value, SupportsIndex) or (isinstance(value, float) and value.is_integer()):
        return int(value)
    raise ConfigError(f"consumer {consumer}: {option}={value!r} is not a whole number; give an int")


def names_of(given: str | Iterable[str]) -> tuple[str, ...]:
    """Converts one name or an iterable of names to a tuple. A single string is one name, and is not split into letters."""
    return (given,) if isinstance(given, str) else tuple(given)


def check_retry(option: str, given: object) -> None:
    if not isinstance(given, Retry):
        raise ConfigError(f"{option}={given!r} is not a retry policy; write Retry(attempts=5), with your own number")


def check_functions(middleware: Iterable[Callable[..., Any]], **factories: object) -> tuple[Callable[..., Any], ...]:
    """Returns a service's middleware as a tuple. Raises ConfigError if a middleware function or one of the ``factories`` could
    not be called."""
    for name, factory in factories.items():
        if factory is not None and not callable(factory):
            raise ConfigError(f"{name} {factory!r:.80} is not a function; pass the function, not the result of calling it")
    if callable(middleware):
        raise ConfigError("middleware= takes a list of functions; write middleware=[function]")
    functions = tuple(middleware)
    for function in functions:
        check_function("the middleware", function, "event", "ctx", "call_next", may_be_async=True)
    return functions


def check_ranges(consumer: ValidatedConsumerProtocol) -> None:
    """Raises ConfigError for a limit out of range, a ``start`` without a time zone, and a wrong ``dead_letter_topic``."""
    name = consumer.short_name
    topic = consumer.dead_letter_topic
    start = consumer.start
    threads = consumer.concurrency
    if topic is not None and not is_topic(topic):
        raise ConfigError(f"consumer {name}: dead_letter_topic={topic!r} is not a valid topic name")
    if consumer.late not in ("dead", "run"):
        raise ConfigError(f"consumer {name}: late={consumer.late!r} is unknown; write 'dead' or 'run'")
    late_s: object = consumer.alert_late_s
    if late_s is not None and not (isinstance(late_s, int | float) and 1 <= late_s <= 2_592_000):
        raise ConfigError(f"consumer {name}: alert_late_s={late_s!r} is not valid; write seconds, from 1 to 2592000 (30 days)")
    if isinstance(start, datetime) and start.tzinfo is None:
        raise ConfigError(f"consumer {name}: start={start!r} has no time zone")
    if not 1 <= consumer.batch_max <= 10_000 or not 0 < consumer.timeout_s <= 86_400 or (threads is not None and threads < 1):
        raise ConfigError(
            f"consumer {name}: batch_max must be 1 to 10000, timeout_s above 0 and at most 86400, and concurrency at least 1"
        )


def check_keep(service: str, keep: object, *, debezium: bool) -> None:
    """Raises ConfigError unless ``keep`` is None, or a value of ``outbox_keep`` that can work."""
    if keep is not None and not (isinstance(keep, timedelta) and timedelta(minutes=1) <= keep <= timedelta(days=3_660)):
        raise ConfigError(
            f"service {service}: outbox_keep={keep!r} must be a duration from one minute to ten years; write timedelta(days=7)"
        )
    if keep is not None and debezium:
        raise ConfigError(
            f"service {service}: only a relay keeps published events, but this service's events are published by Debezium; "
            "remove outbox_keep= or debezium=True"
        )


def check_queues(consumer: ValidatedConsumerProtocol, others: Iterable[ValidatedConsumerProtocol]) -> None:
    """Raises ConfigError if a consumer reads a ``queue:`` with options that queues do not support, shares that queue with
    another consumer, or has ``ordered=False`` without a queue."""
    topics = consumer.declared_topics or ()
    name = consumer.name
    queues = [topic for topic in topics if queue_of(topic) is not None]
    if not queues:
        if not consumer.ordered:
            raise ConfigError(f"consumer {name}: ordered=False is for queues (topic='queue:NAME'); topics keep order")
        return
    if len(queues) < len(topics):
        raise ConfigError(
            f"consumer {name} reads queues and topics: create one consumer for the queues and another for the topics"
        )
    for other in others:
        if shared := set(queues) & set(other.declared_topics or ()):
            raise ConfigError(
                f"consumers {other.name} and {name} both read {shared.pop()!r}, so each would get only some of its messages; "
                "give one consumer all handlers, or bind a second queue"
            )
    if consumer.start != "earliest" or consumer.at_most_once:
        raise ConfigError(f"consumer {name}: a queue has no positions, so start= and at_most_once= are for topics")
    if consumer.format is not None and (consumer.format.key is not None or consumer.format.id is ForeignJson.POSITION):
        raise ConfigError(
            f"consumer {name}: a queue has neither order nor positions: the format must not have key=, and its id= must be a "
            "field or ForeignJson.BODY_HASH"
        )
