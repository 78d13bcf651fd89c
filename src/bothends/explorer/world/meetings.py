"""Explores two messages that are handled at the same time: the second one runs completely while the first one's handler is
in the middle.

Workers handle messages of one key in order. Those of other keys and consumers may run at any moment. Data that a handler
has read, or has sent elsewhere, may then be out of date when it goes on, so the second message runs at these points. If
neither order of the two messages gives the same result, that is a finding.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence, Set
from typing import NamedTuple

from bothends.explorer.world.boundaries import Boundary, Fault, Kind
from bothends.explorer.world.recording import Recording
from bothends.explorer.world.statements import writes

__all__ = ["Handling", "Meeting", "kind_of_message", "meetings"]


def kind_of_message(name: str) -> str:
    """Returns ``order.paid`` for ``order.paid #1``."""
    return name.rpartition(" #")[0]


class Handling(NamedTuple):
    """One message at one consumer."""

    consumer: str
    message: str

    @property
    def kind(self) -> tuple[str, str]:
        return self.consumer, kind_of_message(self.message)


class Meeting(dict[int, Fault]):
    """A plan in which ``other`` runs after the boundary with the fault ``MEETS``."""

    def __init__(self, faults: Mapping[int, Fault], other: Handling) -> None:
        super().__init__(faults)
        self.other = other


def meetings(recording: Recording, lossy: Set[str], only: Handling | None = None) -> Iterator[tuple[Meeting, Meeting]]:
    """Yields each meeting of a run, with the plan in which the two messages run one after the other.

    Of several other messages of one kind, only the first is used. ``only`` is set if that message was held back until all
    others were done.
    """
    delivered = _deliveries(recording.boundaries)
    for boundary in recording.boundaries:
        one = Handling(boundary.consumer, boundary.message)
        if one not in delivered or boundary.consumer in lossy or not _tells_or_asks(boundary):
            continue
        met: set[tuple[str, str]] = set()
        for other, number in delivered.items():
            if only is not None and (other != only or other.kind == one.kind):
                continue
            later = number > boundary.number and other.kind not in met and other.consumer not in lossy
            if later and _published_before(recording, other, boundary) and _may_meet(recording, one, other):
                met.add(other.kind)
                held = {n: fault for n, fault in recording.plan.items() if fault is Fault.REORDER}
                yield (
                    Meeting(held | {boundary.number: Fault.MEETS}, other),
                    Meeting(held | {delivered[one]: Fault.MEETS}, other),
                )


def _deliveries(boundaries: Sequence[Boundary]) -> dict[Handling, int]:
    """Returns the last delivery of each message to each consumer."""
    return {Handling(b.consumer, b.message): b.number for b in boundaries if b.kind is Kind.DELIVER}


def _tells_or_asks(boundary: Boundary) -> bool:
    """Returns whether the handler reads or sends data at this boundary.

    That includes the end of ``ctx.reading()``, the only rollback of an undisturbed run. Within it, SQLite in memory lets no
    other connection write.
    """
    if boundary.kind is Kind.ROLLBACK:
        return True
    return boundary.users and (boundary.kind is Kind.CALL or (boundary.kind is Kind.SQL and not writes(boundary.text)))


def _published_before(recording: Recording, other: Handling, boundary: Boundary) -> bool:
    return any(b.kind is Kind.PUBLISH and other.message in b.text.split(", ") for b in recording.boundaries[: boundary.number])


def _may_meet(recording: Recording, one: Handling, other: Handling) -> bool:
    """Returns whether the two can run at the same time. Messages with the same key and consumer cannot."""
    if one.consumer != other.consumer:
        return True
    keys = [recording.keys.get(handling.message) for handling in (one, other)]
    return keys[0] != keys[1] or keys[0] is None or keys[0][1] is None
