"""Reads the events that the broker has refused (the table ``held``), and stores the requests of operators for them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Literal, NamedTuple

from bothends.stores.dialect import AdminSteps
from bothends.stores.message_names import is_named, name_in, of_task
from bothends.stores.operations.queries import listed
from bothends.stores.steps import Steps

__all__ = [
    "HeldEvent",
    "HeldState",
    "Request",
    "dead",
    "heads",
    "heads_of_key",
    "lock",
    "lock_dead",
    "replace_body",
    "save_request",
]

Request = Literal["retry", "skip", "discard"]
_NAMED_MAX = 10_000


class HeldEvent(NamedTuple):
    """One held event without its body."""

    seq: int
    id: str
    source: str
    type: str
    topic: str
    key: bytes | None
    state: str
    attempts: int
    reason: str
    error: str
    request: Request | None
    at: str
    next_at: str | None
    name: str


class HeldState(NamedTuple):
    """The state of a held event, and the request that waits for its relay."""

    id: str
    source: str
    state: str
    request: Request | None


def _events(admin: AdminSteps, which: str, limit: int, **params: Any) -> Steps[list[HeldEvent]]:
    found = yield admin.sql(
        "select seq, id, source, type, topic, key, state, attempts, reason, error, owner_request, {at:held_at}, {at:next_at}, "
        f"{of_task('attributes')} from {{s}}.held where {which} order by seq limit :limit",
        limit=limit,
        **params,
    )
    return [one._replace(name=name_in(one.type, one.name)) for one in map(HeldEvent._make, found.rows)]


def dead(
    admin: AdminSteps,
    *,
    seqs: Sequence[int],
    limit: int,
    reason: str | None = None,
    older_than_s: float | None = None,
    name: str | None = None,
    discarded: bool = True,
) -> Steps[list[HeldEvent]]:
    """Returns the dead events that match every given condition, in order. Only the first 10,000 of ``seqs`` count.
    ``discarded`` includes those that a relay has yet to discard."""
    params: dict[str, Any] = {}
    which = "state = 'dead'" + (f" and seq in ({listed(params, 'seq', seqs[:_NAMED_MAX])})" if seqs else "")
    which += " and reason = :reason" * bool(reason) + " and held_at < {ago:older}" * bool(older_than_s)
    if name is not None:
        has_name, of_name = is_named(admin, name, "attributes")
        which = f"{which} and {has_name}"
        params = params | of_name
    which += "" if discarded else " and coalesce(owner_request, '') <> 'discard'"
    return (yield from _events(admin, which, limit, **params, reason=reason, older=older_than_s))


def heads(admin: AdminSteps, limit: int) -> Steps[list[HeldEvent]]:
    """Returns the first events of keys, and of unavailable topics, that wait."""
    return (yield from _events(admin, "state in ('retrying', 'unavailable', 'dead') and not passed", limit))


def heads_of_key(admin: AdminSteps, key: bytes, topic: str | None) -> Steps[dict[str, int]]:
    """Returns by topic the number of the first event with which this key waits: in ``topic``, or with None in any."""
    found = yield admin.sql(
        f"select topic, min(seq) from {{s}}.held where key = :key and state <> 'behind' and not passed "
        f"{'' if topic is None else 'and topic = :topic'} group by topic order by topic",
        key=key,
        topic=topic,
    )
    return {its_topic: int(seq) for its_topic, seq in found.rows}


def lock(admin: AdminSteps, seq: int) -> Steps[HeldState | None]:
    """Inside. Locks a held event, and returns its state. None if it is not held."""
    row = yield admin.sql("select id, source, state, owner_request from {s}.held where seq = :seq {lock}", seq=seq)
    return HeldState(*row.rows[0]) if row.rows else None


def lock_dead(admin: AdminSteps, seq: int) -> Steps[tuple[str, bytes | None] | None]:
    """Inside. Locks a dead event, and returns its id and its body. None if it is not dead."""
    row = yield admin.sql("select id, body from {s}.held where seq = :seq and state = 'dead' {lock}", seq=seq)
    return next(((id_, None if body is None else bytes(body)) for id_, body in row.rows), None)


def save_request(admin: AdminSteps, seq: int, what: Request) -> Steps[None]:
    """Inside. Stores a request for the relay that owns the event's lane."""
    yield admin.sql("update {s}.held set owner_request = :what where seq = :seq", what=what, seq=seq)


def replace_body(admin: AdminSteps, seq: int, body: bytes | None) -> Steps[None]:
    """Inside. Gives a dead event another body, and requests its retry."""
    yield admin.sql(
        "update {s}.held set body = :body, owner_request = 'retry' where seq = :seq and state = 'dead'", body=body, seq=seq
    )
