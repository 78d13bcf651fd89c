"""Encodes what the function of a ``ctx.once`` call has added to its handler's transaction, for the column ``effects.outputs``.

A later run gets the call's stored result without calling the function, so it adds these outputs in the function's place. They
are stored as JSON, under the names of the fields here and in ``OutboxRow``, which therefore must not change.
"""

from typing import Literal

import msgspec

from bothends.base.codecs.outbox_rows import OutboxRow

EventOrigin = Literal["handler", "call", "thread"]
"""Who has emitted an event: the handler's own thread or asyncio task, the function of a call, or any other thread or task."""


class UnstoredEvent(msgspec.Struct, omit_defaults=True):
    """Describes an event that another thread or asyncio task has emitted during a call, and that a retry must emit again."""

    type: str
    digest: str
    count: int
    """How many events of this type and origin the run had with this one."""
    origin: EventOrigin = "thread"


class CallOutputs(msgspec.Struct, omit_defaults=True):
    """The events, the reply and the other writes that the function of one ``ctx.once`` call has left for the commit."""

    events: list[tuple[int, OutboxRow]] = []
    """Each event with its position among the run's events, from which its id was derived."""
    unstored_events: list[UnstoredEvent] = []
    reply: OutboxRow | None = None
    postponed_writes: list[bytes] = []
    """What the consumer's ORM adapter writes once the transaction has begun, in its own encoding."""
    caught_calls: list[str] = []
    """The names of the function's own ``ctx.once`` calls whose unknown outcome it has caught."""


_EMPTY = CallOutputs()


def encode_outputs(outputs: CallOutputs) -> bytes | None:
    return msgspec.json.encode(outputs) if outputs != _EMPTY else None


def decode_outputs(stored: bytes | None) -> CallOutputs:
    return CallOutputs() if stored is None else msgspec.json.decode(stored, type=CallOutputs)
