"""Finds outside calls that are wrong even in the undisturbed run: those that share a key, and those that come too early."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from bothends.explorer.world.boundaries import Boundary, Kind
from bothends.explorer.world.meetings import AFTERWARDS
from bothends.explorer.world.recorder import Recording
from bothends.explorer.world.statements import said, writes
from bothends.testing.stand_ins import Role

__all__ = ["effect_of", "is_effect", "same_keys", "too_early"]


def is_effect(b: Boundary) -> bool:
    """Returns whether the user's code writes, or makes a call that changes something."""
    return b.users and (b.durable if b.kind is Kind.CALL else b.kind is Kind.SQL and writes(b.text))


def effect_of(b: Boundary) -> str:
    """Returns a write or a call without its values."""
    return b.text if b.call is None else b.call.name


def same_keys(recording: Recording) -> Iterator[tuple[Boundary, Boundary]]:
    """Yields two calls with one idempotency key, if their arguments differ or one message makes both."""
    first: dict[tuple[str, str], Boundary] = {}
    for b in recording.boundaries:
        call = b.call
        if call is None or call.key is None or call.doubtful or call.reads or call.target:
            continue
        other = first.setdefault((call.scope or call.name, call.key), b)
        if other is not b and (other.call != call or (other.message == b.message and other.where == b.where)):
            yield other, b


def too_early(recording: Recording) -> Iterator[Boundary]:
    """Yields calls that queue a task, or delete something, ahead of a write that belongs to them.

    That is a write before the call that is committed after it. For a cache and a task, a write after the call counts too: a
    reader fills the cache with the old value meanwhile, and a task misses a new row. Deleting a file and then noting that is
    right, and so is a call that is made again after the commit.
    """
    for b in recording.boundaries:
        if b.call is None or b.call.role is None or b.on_commit or b.message == AFTERWARDS:
            continue
        own = [one for one in recording.boundaries if (one.consumer, one.message) == (b.consumer, b.message)]
        before = own[: own.index(b)]
        after = own[own.index(b) + 1 :]
        if any(one.call is not None and one.call.name == b.call.name for one in before) and b.call.role is not Role.EVICTION:
            continue  # the first call of a loop has been judged
        is_early = _is_open(before) and any(map(_commits, after))
        if b.call.role is Role.EVICTION:
            is_early = is_early or (not any(map(_changes, before)) and any(map(_changes, after)))
        elif b.call.role is Role.TASK and not any(map(_changes, before)):
            is_early = any(_changes(one) and one.text.lstrip().lower().startswith("insert") for one in after)
        if is_early and not any(one.call == b.call and not _is_open(own[: own.index(one)]) for one in after):
            yield b


def _changes(b: Boundary) -> bool:
    return b.users and b.kind is Kind.SQL and writes(b.text) and said(b.text, users=True) != "writes the inbox row"


def _commits(b: Boundary) -> bool:
    return b.durable and b.kind in (Kind.COMMIT, Kind.SQL)


def _is_open(before: Sequence[Boundary]) -> bool:
    """Returns whether these steps end with a write that is not committed."""
    last = next((b for b in reversed(before) if _changes(b) or _commits(b) or b.kind is Kind.ROLLBACK), None)
    return last is not None and _changes(last) and not last.durable
