"""Reads the events that the broker has refused (the table ``held``), and stores the requests of operators for them."""

from collections.abc import Sequence
from typing import Any, Literal, NamedTuple

from bothends.stores.dialect import AdminSteps
from bothends.stores.message_names import is_named, name_in, of_task
from bothends.stores.operations.queries import listed
from bothends.stores.steps import Steps

Request = Literal["retry", "skip", "discard"]
_NAMED_MAX = 10_000


class HeldEvent(NamedTuple):
    """An event that a relay could not publish and has set aside, without its body."""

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


class HeldOutboxEventState(NamedTuple):
    """The state of an event that a relay could not publish, and any operator's request for it that the relay has yet to carry
    out."""

    id: str
    source: str
    state: str
    request: Request | None


def _events(admin: AdminSteps, condition: str, limit: int, **params: Any) -> Steps[list[HeldEvent]]:
    result = yield admin.sql(
        "select seq, id, source, type, topic, key, state, attempts, reason, error, owner_request, {at:held_at}, {at:next_at}, "
        f"{of_task('attributes')} from {{s}}.held where {condition} order by seq limit :limit",
        limit=limit,
        **params,
    )
    return [event._replace(name=name_in(event.type, event.name)) for event in map(HeldEvent._make, result.rows)]


def dead(
    admin: AdminSteps,
    *,
    seqs: Sequence[int],
    limit: int,
    reason: str | None = None,
    older_than_s: float | None = None,
    name: str | None = None,
    discarded: bool = True,
    overtaken: bool | None = None,
) -> Steps[list[HeldEvent]]:
    """Returns, in order, the held events that relays have given up on and that match every given condition. Only the first
    10,000 of ``seqs`` count. ``discarded`` includes those that a relay has yet to discard. ``overtaken`` selects by whether
    an event's key was allowed to continue."""
    params: dict[str, Any] = {}
    condition = "state = 'dead'" + (f" and seq in ({listed(params, 'seq', seqs[:_NAMED_MAX])})" if seqs else "")
    if reason:
        condition += " and reason = :reason"
    if older_than_s:
        condition += " and held_at < {ago:older}"
    if name is not None:
        name_condition, name_params = is_named(admin, name, "attributes")
        condition = f"{condition} and {name_condition}"
        params = params | name_params
    if not discarded:
        condition += " and coalesce(owner_request, '') <> 'discard'"
    if overtaken is not None:
        condition += f" and {'' if overtaken else 'not '}(passed and key is not null)"
    return (yield from _events(admin, condition, limit, **params, reason=reason, older=older_than_s))


def heads(admin: AdminSteps, limit: int) -> Steps[list[HeldEvent]]:
    """Returns the held events that block their key or belong to an unavailable topic, without those that only wait behind
    another."""
    return (yield from _events(admin, "state in ('retrying', 'unavailable', 'dead') and not passed", limit))


def heads_of_key(admin: AdminSteps, key: bytes, topic: str | None) -> Steps[dict[str, int]]:
    """Returns, by topic, the number of the first held event that blocks this key. ``topic=None`` searches all topics."""
    result = yield admin.sql(
        f"select topic, min(seq) from {{s}}.held where key = :key and state <> 'behind' and not passed "
        f"{'' if topic is None else 'and topic = :topic'} group by topic order by topic",
        key=key,
        topic=topic,
    )
    return {held_topic: int(seq) for held_topic, seq in result.rows}


def lock(admin: AdminSteps, seq: int) -> Steps[HeldOutboxEventState | None]:
    """Locks a held event, and returns its state; None if it is not held. Runs in the caller's transaction."""
    row = yield admin.sql("select id, source, state, owner_request from {s}.held where seq = :seq {lock}", seq=seq)
    return HeldOutboxEventState(*row.rows[0]) if row.rows else None


def lock_dead(admin: AdminSteps, seq: int) -> Steps[tuple[str, bytes | None] | None]:
    """Locks a held event that relays have given up on, and returns its id and body; None if it is not in state ``dead``. Runs
    in the caller's transaction."""
    row = yield admin.sql("select id, body from {s}.held where seq = :seq and state = 'dead' {lock}", seq=seq)
    return next(((id_, None if body is None else bytes(body)) for id_, body in row.rows), None)


def save_request(admin: AdminSteps, seq: int, what: Request) -> Steps[None]:
    """Stores an operator's request (retry, skip or discard) for a held event. The relay that owns the event's lane carries it
    out. Runs in the caller's transaction."""
    yield admin.sql("update {s}.held set owner_request = :what where seq = :seq", what=what, seq=seq)


def replace_body(admin: AdminSteps, seq: int, body: bytes | None) -> Steps[None]:
    """Replaces the body of a held event that relays have given up on, and requests its retry. Runs in the caller's
    transaction."""
    query = "update {s}.held set body = :body, owner_request = 'retry' where seq = :seq and state = 'dead'"
    yield admin.sql(query, body=body, seq=seq)
