"""Defines the header ``bothends-resent``, which tells a consumer whether an event that is sent again may run (ADR 56)."""

from typing import Annotated

import msgspec
from msgspec.structs import replace

from bothends.core.times import TIME_MAX
from bothends.message import Headers, Message

HEADER = "bothends-resent"
NAMES = (HEADER, "bothends-restored")
"""The names of the header. The second is used for ``RESTORE``. Both are stored in brokers, and must not change."""
ID_PREFIX = "resent:"
"""The prefix of the id of an outbox row that carries a resent copy. The published record has the event's own id."""
RESTORE, RECOVERY = "restore", "recovery"
"""Causes of records that no operator has sent, and that may be first deliveries: a relay has found the event in a restored
backup, or the consumer reads it after its position was lost."""
LATER_BYTES = 4_000
"""Most bytes of later ids in one header, about 80 of those that ``add`` makes. A relay may add a quarter of that."""

_Count = Annotated[int, msgspec.Meta(ge=0, lt=2**31)]
_Time = Annotated[float, msgspec.Meta(le=TIME_MAX)]
_Id = Annotated[str, msgspec.Meta(pattern=r"\A[^\x00]*\Z")]


class ResentEventHeader(msgspec.Struct, frozen=True, omit_defaults=True):
    """The header of a resent event, from which a consumer decides whether running the event would break its key's order.

    An event must not run if the inbox has a later event of its key. A few later ids are listed in ``later``. If there are many,
    they are sent ahead in *probes*: copies that never run, and only ask how far the inbox has got with the key. Times are Unix
    seconds, by the clock of the producer's database.
    """

    resend: Annotated[_Id, msgspec.Meta(max_length=64)]
    """The id of the operator's resend command, or ``RESTORE`` or ``RECOVERY``."""
    first: _Time
    """No consumer can have had the event before this time."""
    sent: _Time
    to: list[str] | None = None
    """The consumers that the resent event is meant for. None means all consumers."""
    later: list[_Id] = []
    place: _Count = 0
    """The event's place in the order of its key, if the key has ``probes``."""
    probes: _Count = 0
    probe: _Count = 0
    """The number of this probe, from 1. It is 0 if this record is not a probe."""
    places: list[_Count] = []
    """In a probe: the place of each id in ``later`` in the order of the key."""
    after: int | None = None
    """The newest kept page that was searched for later events. The relay adds those published since, and removes this."""
    overtaken: bool = False
    """Whether the key has too many later events to check them all in the inbox."""


_UNREADABLE = ResentEventHeader("", first=0.0, sent=0.0, overtaken=True)
_decoder = msgspec.json.Decoder(ResentEventHeader)


def encode(resent: ResentEventHeader) -> tuple[str, bytes]:
    return NAMES[resent.resend == RESTORE], msgspec.json.encode(resent)


def find(headers: Headers) -> ResentEventHeader | None:
    """Returns the decoded ``bothends-resent`` header, or None if there is none. An unreadable header is returned as
    ``overtaken``, since it cannot prove that the event is still in order."""
    for name, value in headers:
        if name in NAMES:
            try:
                return _decoder.decode(value)
            except msgspec.DecodeError, ValueError, RecursionError:
                return _UNREADABLE
    return None


def hidden(message: Message) -> Message:
    """Returns the message without its ``bothends-resent`` header. A handler may pass its headers on, and a new event must not
    count as resent."""
    headers = [header for header in message.headers if header[0] not in NAMES]
    return message if len(headers) == len(message.headers) else replace(message, headers=headers)


def bytes_of(id: str) -> int:
    """Returns how many bytes a later event's id and its place take in the resend header, which ``LATER_BYTES`` limits."""
    return len(id.encode()) + 14
