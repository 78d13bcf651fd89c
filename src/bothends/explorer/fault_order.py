"""Decides which faults are tried, and in which order: first all single faults, beginning with the most informative, then
pairs."""

from collections.abc import Iterator, Sequence, Set
from typing import NamedTuple

from bothends.explorer.world.boundaries import FAULTS, RELAY, Fault, FaultBoundary, FaultPointKind
from bothends.explorer.world.meetings import AFTERWARDS, GETS
from bothends.explorer.world.statements import touches_timer
from bothends.testing.stand_ins import DuplicateCallCountMode

_RANKS = {
    FaultPointKind.COMMIT: 0,
    FaultPointKind.CALL: 0,
    FaultPointKind.ACK: 1,
    FaultPointKind.DELIVER: 1,
    FaultPointKind.RECEIVE: 1,
    FaultPointKind.POLL: 1,
    FaultPointKind.STORE: 1,
    FaultPointKind.DUE: 1,
    FaultPointKind.PUBLISH: 2,
}


class FaultCandidate(NamedTuple):
    """A fault to try, and the ``number`` of the boundary at which it is injected."""

    number: int
    fault: Fault


def singles(
    boundaries: Sequence[FaultBoundary], lossy: Set[str], versions: Set[tuple[str, str]] = frozenset()
) -> list[FaultCandidate]:
    """Returns every single fault that can be injected into a run, the most informative first. ``lossy`` are consumers that
    acknowledge before they handle a message; ``versions`` are the (consumer, message) pairs that later versions can
    overtake."""
    ranked: list[tuple[int, int, FaultCandidate]] = []
    timed = {
        (b.consumer, message) for b in boundaries if b.users and touches_timer(b.text) for message in b.message.split(" + ")
    }
    for boundary in boundaries:
        if boundary.consumer not in lossy and boundary.message != AFTERWARDS:
            is_version = boundary.kind is FaultPointKind.DELIVER and (boundary.consumer, boundary.message) in versions
            for fault in (*_faults(boundary), *([Fault.OVERTAKEN] if is_version else [])):
                ranked.append((_rank(boundary), boundary.number, FaultCandidate(boundary.number, fault)))
            if boundary.kind in GETS and (boundary.consumer, boundary.message) in timed:
                ranked.append((_rank(boundary), boundary.number, FaultCandidate(boundary.number, Fault.FIRES_FIRST)))
    ranked.sort(key=lambda entry: entry[:2])
    return [candidate for _, _, candidate in ranked]


def _faults(boundary: FaultBoundary) -> Iterator[Fault]:
    """Returns the faults to try at a boundary.

    A crash before a boundary equals one after the process's previous boundary, so it is only tried there. Receiving a
    record changes nothing, so a crash after it also equals the one before.
    """
    if boundary.number == 0 and boundary.kind is not FaultPointKind.DUE:
        yield Fault.CRASH_BEFORE
    if boundary.kind not in (FaultPointKind.DELIVER, FaultPointKind.DUE, FaultPointKind.PAUSE):
        yield Fault.CRASH_AFTER
    is_request = boundary.call is not None and boundary.call.scope and boundary.durable
    if is_request:
        yield Fault.STATUS_504
    # A file operation has no answer that could get lost, and deleting works on a full disk too.
    if boundary.call is not None and boundary.call.effect is DuplicateCallCountMode.FILE:
        if boundary.call.name != "file.delete":
            yield Fault.FAILS
        return
    for fault in FAULTS[boundary.kind]:
        if boundary.kind is not FaultPointKind.SQL or boundary.users:
            yield fault
    # HTTP clients report these faults differently from a lost connection, so code may handle that and overlook these.
    if is_request:
        yield from (Fault.TIMES_OUT, Fault.STATUS_503)


def _rank(boundary: FaultBoundary) -> int:
    rank = _RANKS.get(boundary.kind, 3 if boundary.users else 4 if boundary.durable else 5)
    return rank * 2 + (boundary.process == RELAY or not boundary.consumer)


def pairs(first: FaultCandidate, boundaries: Sequence[FaultBoundary], lossy: Set[str]) -> list[FaultCandidate]:
    """Returns the second faults to try after the fault ``first``, given the ``boundaries`` of the run with that fault. Of
    crashes without a durable change between them, only one is tried."""
    later = [b for b in boundaries if b.number > first.number]
    candidates: list[FaultCandidate] = []
    fresh = True
    for candidate in singles(later, lossy):
        boundary = boundaries[candidate.number]
        if candidate.fault.is_crash and not boundary.durable:
            if not (fresh and boundary.consumer):
                continue
            fresh = False
        candidates.append(candidate)
    return candidates
