"""Collects a consumer's rate and concurrency limits, and refuses those that could not work."""

from collections.abc import Iterable, Iterator
from typing import Protocol

from bothends.base.events import has_attribute
from bothends.core.limits import Limit, RateAndConcurrencyBounds
from bothends.core.retry import Retry
from bothends.core.signatures import check_function
from bothends.errors import ConfigError
from bothends.service.handlers import Handler


class ConsumerLimitsProtocol(Protocol):
    """The attributes of a ``Consumer`` that these functions read."""

    limits: tuple[Limit, ...]
    handlers: dict[str, Handler]
    at_most_once: bool
    retry: Retry

    @property
    def name(self) -> str: ...


def _list_handlers(consumer: ConsumerLimitsProtocol) -> list[Handler]:
    return [variant for handler in consumer.handlers.values() for variant in handler.variants or (handler,)]


def _list_limits(consumer: ConsumerLimitsProtocol) -> Iterator[Limit]:
    yield from consumer.limits
    for handler in _list_handlers(consumer):
        yield from handler.limits


def declared_limits(consumer: ConsumerLimitsProtocol) -> dict[str, Limit]:
    """Returns the limits of the consumer and of all its handlers, by name."""
    return {limit.name: limit for limit in _list_limits(consumer)}


def pacing_limits(consumer: ConsumerLimitsProtocol) -> set[str]:
    """Returns the names of the limits that apply alike to all messages of the consumer."""
    handlers = _list_handlers(consumer)
    return {
        limit.name
        for limit in _list_limits(consumer)
        if limit.by is None and (limit in consumer.limits or all(limit in handler.limits for handler in handlers))
    }


def check_limits_of_handler(consumer: ConsumerLimitsProtocol, handler: Handler) -> None:
    """Raises ConfigError if a limit is combined with ``at_most_once``, under which messages cannot wait, or if the ``by`` of a
    limit or of the retry policy does not fit the handler's event."""
    if isinstance(by := consumer.retry.by, str) and not has_attribute(handler.event, by):
        raise ConfigError(
            f"consumer {consumer.name}: Retry(by={by!r}) is not an attribute of {handler.event.cls.__qualname__}; correct it, "
            "or give a function that returns None for such events"
        )
    for limit in (*consumer.limits, *handler.limits):
        where = f"consumer {consumer.name}, limit {limit.name}"
        if consumer.at_most_once:
            raise ConfigError(
                f"{where}: with at_most_once, messages that wait for the limit would be lost at shutdown; remove the limit or "
                "at_most_once"
            )
        if callable(limit.by):
            check_function(f"{where}: by=", limit.by, "event")
        if isinstance(limit.by, str) and not has_attribute(handler.event, limit.by):
            raise ConfigError(
                f"{where}: by={limit.by!r} is not an attribute of {handler.event.cls.__qualname__}; correct it, or give the "
                "limit only to the handlers whose events have it"
            )


def check_limits_agree(consumers: Iterable[ConsumerLimitsProtocol]) -> None:
    """Raises ConfigError if two limits have the same name, but differ in rate, in ``running``, or in whether they have a
    ``by``."""
    first: dict[str, tuple[str, str]] = {}
    for consumer in consumers:
        for limit in _list_limits(consumer):
            per_value = "" if limit.by is None else " for each value"
            text = RateAndConcurrencyBounds(limit.rate, limit.running).describe() + per_value
            other, other_text = first.setdefault(limit.name, (consumer.name, text))
            if text != other_text:
                raise ConfigError(
                    f"the limit {limit.name} is {other_text} in {other}, but {text} in {consumer.name}; declare it once and "
                    "use it in both places, or give the two limits different names"
                )
