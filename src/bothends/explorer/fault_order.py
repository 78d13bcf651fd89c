"""Decides which faults are tried, and in which order: first all single faults, beginning with the most informative, then
pairs."""

from __future__ import annotations

from collections.abc import Iterator, Sequence, Set
from typing import NamedTuple

from bothends.explorer.world.boundaries import FAULTS, RELAY, Boundary, Fault, Kind
from bothends.explorer.world.meetings import AFTERWARDS, GETS
from bothends.explorer.world.statements import touches_timer
from bothends.testing.stand_ins import Effect

__all__ = ["Candidate", "pairs", "singles"]

_TELLING = {
    Kind.COMMIT: 0,
    Kind.CALL: 0,
    Kind.ACK: 1,
    Kind.DELIVER: 1,
    Kind.RECEIVE: 1,
    Kind.POLL: 1,
    Kind.STORE: 1,
    Kind.DUE: 1,
    Kind.PUBLISH: 2,
}


class Candidate(NamedTuple):
    number: int
    fault: Fault


def singles(boundaries: Sequence[Boundary], lossy: Set[str], versions: Set[tuple[str, str]] = frozenset()) -> list[Candidate]:
    """Returns every single fault of a run, the most informative first. ``lossy`` are consumers that acknowledge before they
    handle a message; ``versions`` are (consumer, message) that later versions can overtake."""
    found: list[tuple[int, int, Candidate]] = []
    timed = {(b.consumer, one) for b in boundaries if b.users and touches_timer(b.text) for one in b.message.split(" + ")}
    for boundary in boundaries:
        if boundary.consumer not in lossy and boundary.message != AFTERWARDS:
            is_version = boundary.kind is Kind.DELIVER and (boundary.consumer, boundary.message) in versions
            for fault in (*_faults(boundary), *([Fault.OVERTAKEN] if is_version else [])):
                found.append((_rank(boundary), boundary.number, Candidate(boundary.number, fault)))
            if boundary.kind in GETS and (boundary.consumer, boundary.message) in timed:
                found.append((_rank(boundary), boundary.number, Candidate(boundary.number, Fault.FIRES_FIRST)))
    found.sort(key=lambda one: one[:2])
    return [candidate for _, _, candidate in found]


def _faults(boundary: Boundary) -> Iterator[Fault]:
    """Returns the faults to try at a boundary.

    A crash before a boundary equals one after the process's previous boundary, so it is only tried there. Receiving a
    record changes nothing, so a crash after it also equals the one before.
    """
    if boundary.number == 0 and boundary.kind is not Kind.DUE:
        yield Fault.CRASH_BEFORE
    if boundary.kind not in (Kind.DELIVER, Kind.DUE, Kind.PAUSE):
        yield Fault.CRASH_AFTER
    is_request = boundary.call is not None and boundary.call.scope and boundary.durable
    if is_request:
        yield Fault.STATUS_504
    if boundary.call is not None and boundary.call.effect is Effect.FILE:  # no answer gets lost, and a full disk can delete
        yield from () if boundary.call.name == "file.delete" else (Fault.FAILS,)
        return
    for fault in FAULTS[boundary.kind]:
        if boundary.kind is not Kind.SQL or boundary.users:
            yield fault
    if is_request:  # HTTP clients report these otherwise than a lost connection, so code can overlook them alone
        yield from (Fault.TIMES_OUT, Fault.STATUS_503)


def _rank(boundary: Boundary) -> int:
    rank = _TELLING.get(boundary.kind, 3 if boundary.users else 4 if boundary.durable else 5)
    return rank * 2 + (boundary.process == RELAY or not boundary.consumer)


def pairs(first: Candidate, boundaries: Sequence[Boundary], lossy: Set[str]) -> list[Candidate]:
    """Returns second faults after ``first``, by the boundaries of its run. Of crashes without a durable change between
    them, only one is tried."""
    later = [b for b in boundaries if b.number > first.number]
    found: list[Candidate] = []
    fresh = True
    for candidate in singles(later, lossy):
        boundary = boundaries[candidate.number]
        if candidate.fault.is_crash and not boundary.durable:
            if not (fresh and boundary.consumer):
                continue
            fresh = False
        found.append(candidate)
    return found
