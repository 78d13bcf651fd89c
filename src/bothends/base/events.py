"""Marks classes as events (``@event``) and reads that mark (``describe``).

The mark is stored in the class's own ``__dict__``. There is no global registry, so two services in one process never mix,
and a subclass is an event only if it is marked itself.
"""

from __future__ import annotations

import dataclasses
import enum
import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, Literal

import msgspec

from bothends.errors import ConfigError

EventId = str
"""The id of an event: the string that ``add`` and ``emit`` return."""
type KeyRule = str | Callable[[Any], str | None] | None

_MARK = "__bothends_event__"
TYPE_MAX = 255
TOPIC_MAX = 249
VERSION_MAX = 2**31 - 1
SEQUENCE_MAX = 2**63 - 1
_TOPIC = re.compile(r"[A-Za-z0-9._-]+")
_QUEUE = "queue:"
QUEUE_DELETED = "deleted-"
"""The prefix of the id that a worker gives a queue without an id of its own, if the queue was deleted while the worker read
it."""


UNSET = sentinel("UNSET")
"""The default value of the ``key`` parameter, which selects the key that the event class declares. ``None`` instead means that
the event has no key."""


# Not a sentinel, because applications annotate with ``NotDone`` and may write ``NotDone.NOT_DONE``.
class NotDone(enum.Enum):
    """The type of ``NOT_DONE``, for annotations."""

    NOT_DONE = 0


NOT_DONE: Final = NotDone.NOT_DONE
"""The value that an ``if_unknown`` function of ``ctx.once`` returns if the external call had no effect and should be made
again."""


@dataclass(frozen=True, slots=True)
class EventVersionConverter:
    """An upcaster or downcaster: a function that converts between an event version and the previous version, ``older``."""

    older: EventType
    function: Callable[[Any], Any]
    may_drop: bool


@dataclass(frozen=True, slots=True)
class EventType:
    """The type, key, topic and version that ``@event`` declared for ``cls``."""

    type: str
    version: int
    key: str | Callable[[Any], str | None] | None
    topic: str | None
    strict: bool
    """Whether transactions that add events of the same key wait for each other, so that no two commit at the same moment."""
    cls: Any
    """The class itself."""
    oldest: bool = dataclasses.field(default=False, kw_only=True)
    codec: Any = dataclasses.field(default=None, kw_only=True)
    """None for plain JSON."""
    casts: dict[str, EventVersionConverter] = dataclasses.field(default_factory=dict, compare=False, kw_only=True)
    """The upcaster to this version under ``up``, and the downcaster from it under ``down``."""
    command: bool = False
    receiver: str | None = None
    """The only service that may handle this command."""
    sequence: str | None = dataclasses.field(default=None, kw_only=True)


class Tombstone:
    """An event without a body, which marks the entity ``key`` as deleted in a compacted topic. A missing body differs from
    ``b""`` and from JSON ``null``.

    ``type`` is a type name, or an ``@event`` class whose type, version and topic the tombstone uses.
    """

    __slots__ = ("key", "type")

    def __init__(self, type: str | type[Any], *, key: str) -> None:
        self.type = type
        self.key = key

    def __repr__(self) -> str:
        return f"Tombstone({self.type!r}, key={self.key!r})"


def event[E](
    type: str,
    *,
    version: int = 1,
    key: KeyRule = None,
    topic: str | None = None,
    strict: bool = False,
    oldest: bool = False,
    codec: Literal["avro", "json-schema"] | type[Any] | None = None,
    sequence: str | None = None,
) -> Callable[[type[E]], type[E]]:
    """Marks a dataclass, a msgspec Struct or a pydantic model as an event. Place the decorator above ``@dataclass``.

    You can also mark a subclass of ``bytes``. The event's body is then exactly those bytes, in any format.

    Args:
        type: The type name in the message, such as ``order.placed``: 1 to 255 printable characters.
        version: The event's version, 1 to 2**31 - 1. Increase it when you remove or rename a field, or change a field's type.
        key: The attribute that identifies the event's entity, or a function that takes the event and returns the key. Events
            with the same key stay in order.
        topic: The topic's name, 1 to 249 of the characters ``A-Z a-z 0-9 . _ -``. The default is ``<service>.events``.
        strict: If True, transactions that add events with the same key wait for each other, so that the events have an order
            even if the transactions share no row.
        oldest: Pass True if messages of earlier versions can no longer arrive, so that no upcaster to this version is needed.
        codec: Sends the body in the Confluent wire format, using a schema registry: ``"avro"``, ``"json-schema"``, or a
            Protobuf message class with the same field names. By default the body is plain JSON.
        sequence: The attribute that numbers the changes of the entity ``key``: 1, 2, 3. A consumer ignores an event unless its
            number is higher than the last number handled. For missing numbers, see ``gap`` in ``Service.consumer``.

    Raises:
        ConfigError: If the class is of an unsupported kind, if ``@dataclass`` is above ``@event``, if the key attribute does
            not exist, or if a name or version is out of range.
    """
    if type.__class__ is not str or not 1 <= len(type) <= TYPE_MAX or not type.isprintable():
        raise ConfigError(f"@event needs a type of 1 to {TYPE_MAX} characters, such as 'order.created', not {type!r}")
    if version.__class__ is not int or not 1 <= version <= VERSION_MAX:
        raise ConfigError(f"@event({type!r}): version must be a positive integer, not {version!r}")
    if topic is not None and not is_topic(topic):
        raise ConfigError(
            f"@event({type!r}): topic must consist of 1 to {TOPIC_MAX} of the characters A-Z a-z 0-9 . _ -, not {topic!r:.80}"
        )
    if codec not in (None, "avro", "json-schema") and not hasattr(codec, "FromString"):
        raise ConfigError(
            f"@event({type!r}): codec must be 'avro', 'json-schema' or a class that protoc generated, not {codec!r}"
        )

    def mark(cls: Any) -> Any:
        fields = _field_names(cls, type)
        if codec is not None and issubclass(cls, bytes):
            raise ConfigError(f"@event({type!r}): a subclass of bytes is sent as it is; remove codec=")
        if isinstance(key, str) and key not in fields and not hasattr(cls, key):
            raise ConfigError(
                f"@event({type!r}): key={key!r} is not an attribute of {cls.__qualname__}; it has {', '.join(fields)}"
            )
        if sequence is not None and (key is None or (sequence not in fields and not hasattr(cls, sequence))):
            raise ConfigError(f"@event({type!r}): sequence={sequence!r} needs key=, and must be one of {', '.join(fields)}")
        setattr(cls, _MARK, EventType(type, version, key, topic, strict, cls, oldest=oldest, codec=codec, sequence=sequence))
        return cls

    return mark


def command[E](
    type: str,
    *,
    version: int = 1,
    key: KeyRule = None,
    topic: str | None = None,
    receiver: str | None = None,
    oldest: bool = False,
) -> Callable[[type[E]], type[E]]:
    """Marks a class as a command, which is a message that exactly one consumer must carry out. Send a command with
    ``outbox.add``, or with ``Service.ask`` to get a reply.

    Args:
        type: The type name in the message, such as ``stock.reserve``.
        version: As in ``event``.
        key: As in ``event``.
        topic: The topic's name. The default is the type name.
        receiver: The name of the only service that may handle the command. Set it if the caller and the receiver are separate
            applications.
        oldest: As in ``event``.

    Raises:
        ConfigError: In the same cases as ``event``.
    """
    as_event: Any = event(type, version=version, key=key, topic=type if topic is None else topic, oldest=oldest)

    def mark(cls: Any) -> Any:
        setattr(cls, _MARK, dataclasses.replace(describe(as_event(cls)), command=True, receiver=receiver))
        return cls

    return mark


def describe(cls: type[Any]) -> EventType:
    """Returns what ``@event`` declared for ``cls`` itself, never a parent's. Raises ConfigError if there is none."""
    declared = find_event_type(cls)
    if declared is None:
        name = getattr(cls, "__qualname__", repr(cls))
        raise ConfigError(
            f"{name} is not an event: decorate it with @event('type.name') (the decorator is not inherited from a parent class)"
        )
    return declared


def find_event_type(cls: type[Any]) -> EventType | None:
    """Returns the declaration of ``cls`` as ``describe`` does, or None if the class is not an event."""
    declared: EventType | None = getattr(cls, "__dict__", {}).get(_MARK)
    if declared is not None and declared.cls is not cls:  # @dataclass(slots=True) above @event made the class anew
        raise ConfigError(f"{cls.__qualname__}: @event({declared.type!r}) must be placed above @dataclass, not below it")
    return declared


def is_pydantic(cls: type[Any]) -> bool:
    """Returns whether ``cls`` is a pydantic model, without importing pydantic."""
    return hasattr(cls, "__pydantic_validator__") and hasattr(cls, "model_fields")


def check_consumer_name(name: str) -> None:
    """Raises ConfigError unless ``name`` can be a consumer's."""
    if not re.fullmatch(r"[a-zA-Z0-9][a-zA-Z0-9._-]{0,99}", name):
        raise ConfigError(f"a consumer's name must be 1 to 100 letters, digits, '.', '_' or '-', not {name!r}")


def default_topic_of(service: str) -> str:
    """Returns the topic to which a service sends the events that name no topic, and from which its consumers read them."""
    return f"{service}.events"


def topic_of(event: EventType, service: str) -> str:
    """Returns the topic that an event's class names, or else the default topic of ``service``."""
    return event.topic or default_topic_of(service)


def is_topic(name: str) -> bool:
    """Returns whether brokers accept ``name`` as a topic. They refuse ``.`` and ``..``."""
    return len(name) <= TOPIC_MAX and _TOPIC.fullmatch(name) is not None and name not in (".", "..")


def queue_of(topic: str) -> str | None:
    """Returns the queue's name if ``topic`` is ``queue:NAME``, the form in which a consumer reads another program's queue.
    Returns None for an ordinary topic."""
    return topic.removeprefix(_QUEUE) if topic.startswith(_QUEUE) else None


def is_event_like(cls: type[Any]) -> bool:
    """Returns whether ``cls`` can be an event's body: a dataclass, a Struct or a pydantic model."""
    return dataclasses.is_dataclass(cls) or issubclass(cls, msgspec.Struct) or is_pydantic(cls)


def has_attribute(event: EventType, name: str) -> bool:
    """Returns whether the events of this type have a field or a property of this name."""
    return name in _field_names(event.cls, event.type) or hasattr(event.cls, name)


def _field_names(cls: Any, type_name: str) -> tuple[str, ...]:
    if isinstance(cls, type):
        if issubclass(cls, bytes):
            return ()
        if issubclass(cls, msgspec.Struct):
            return cls.__struct_fields__
        if is_pydantic(cls):
            return tuple(cls.model_fields)  # type: ignore[attr-defined]
        if "__dataclass_fields__" in cls.__dict__:
            return tuple(cls.__dict__["__dataclass_fields__"])
    raise ConfigError(
        f"@event({type_name!r}) must be placed above @dataclass, or on a msgspec.Struct or a pydantic model; "
        f"{getattr(cls, '__qualname__', cls)!r} is none of these (yet)"
    )
