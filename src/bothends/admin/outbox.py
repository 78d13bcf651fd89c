"""Lists events that the broker refused, and their keys, and leaves requests of operators for them.

Only the relay that owns a lane may change its rows. So an operator's command stores a request, which that relay carries
out. Without a running relay the request waits.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Literal

from bothends.codecs.requests import failure
from bothends.core.content_hash import content_hash
from bothends.core.display import shown
from bothends.repairs.audit import Actor, audit
from bothends.repairs.errors import NotThere, Refused
from bothends.stores.common.requests import record_reply
from bothends.stores.contract import AdminSteps
from bothends.stores.message_names import is_named, name_in, of_task
from bothends.stores.operations.queries import listed, named
from bothends.stores.steps import Steps

__all__ = ["dead", "keys", "replace", "request", "request_key"]

Request = Literal["retry", "skip", "discard"]
_NAMED_MAX = 10_000
_DISCARDED = failure("discarded", "the broker has refused the request, and an operator has discarded it")


def _held(admin: AdminSteps, which: str, limit: int, **params: Any) -> Steps[list[dict[str, Any]]]:
    found = yield admin.sql(
        "select seq, id, source, type, topic, key, state, attempts, reason, error, owner_request, {at:held_at}, {at:next_at}, "
        f"{of_task('attributes')} from {{s}}.held where {which} order by seq limit :limit",
        limit=limit,
        **params,
    )
    rows = named(found, "seq id source type topic key state attempts reason error request at next_at name")
    return [{**row, "key": shown(row["key"]), "name": name_in(row["type"], row["name"])} for row in rows]


def dead(
    admin: AdminSteps,
    *,
    seqs: Sequence[int] = (),
    limit: int = 100,
    reason: str | None = None,
    older_than_s: float | None = None,
    name: str | None = None,
    discarded: bool = True,
) -> Steps[list[dict[str, Any]]]:
    """Returns events that the relay has given up, in order. ``older_than_s`` counts from their first refusal. ``discarded``
    includes those that a relay has yet to discard.

    With ``seqs`` only these, at most 10,000; raises NotThere if one of them is not a dead event.
    """
    params: dict[str, Any] = {}
    which = "state = 'dead'" + (f" and seq in ({listed(params, 'seq', seqs[:_NAMED_MAX])})" if seqs else "")
    if seqs and (missing := sorted(set(seqs) - {row["seq"] for row in (yield from _held(admin, which, len(seqs), **params))})):
        raise NotThere(f"no event {missing[0]} is dead in the outbox; `bothends dead list --outbox` shows them")
    which += " and reason = :reason" * bool(reason) + " and held_at < {ago:older}" * bool(older_than_s)
    if name is not None:
        has_name, of_name = is_named(admin, name, "attributes")
        which = f"{which} and {has_name}"
        params = params | of_name
    which += "" if discarded else " and coalesce(owner_request, '') <> 'discard'"
    return (yield from _held(admin, which, limit, **params, reason=reason, older=older_than_s))


def keys(admin: AdminSteps, *, limit: int = 100) -> Steps[list[dict[str, Any]]]:
    """Returns the first events of keys, and of unavailable topics, that wait."""
    return (yield from _held(admin, "state in ('retrying', 'unavailable', 'dead') and not passed", limit))


def request(admin: AdminSteps, seq: int, what: Request, actor: Actor) -> Steps[bool]:
    """Stores a request for one held event. Returns False if it was stored before."""
    row = yield admin.sql("select id, source, state, owner_request from {s}.held where seq = :seq {lock}", seq=seq)
    if not row.rows:
        raise NotThere(f"no event {seq} is held in the outbox; `bothends dead list --outbox` shows them")
    id_, source, state, asked = row.rows[0]
    if state == "behind":
        raise Refused(f"event {seq} waits behind another of its key; act on that one: `bothends keys list --outbox`")
    if asked == what:
        return False
    yield admin.sql("update {s}.held set owner_request = :what where seq = :seq", what=what, seq=seq)
    if what == "discard" and state == "dead":  # if it is a request, its caller waits; any other event may yet be published
        yield from record_reply(admin, source, id_, _DISCARDED)
    yield from audit(admin, actor, f"outbox {what}", f"event {seq}", {"id": id_, "state": state})
    return True


def request_key(
    admin: AdminSteps, key: bytes, what: Literal["retry", "skip"], actor: Actor, *, topic: str | None = None
) -> Steps[str]:
    """Stores a request for the first event of a key."""
    seq = yield from _head(admin, key, topic)
    new = yield from request(admin, seq, what, actor)
    return f"event {seq}: {what} {'asked for' if new else 'was asked for before'}; a relay carries it out"


def _head(admin: AdminSteps, key: bytes, topic: str | None) -> Steps[int]:
    found = yield admin.sql(
        f"select topic, min(seq) from {{s}}.held where key = :key and state <> 'behind' and not passed "
        f"{'' if topic is None else 'and topic = :topic'} group by topic order by topic",
        key=key,
        topic=topic,
    )
    if not found.rows:
        raise NotThere(f"no key {shown(key)!r} waits in the outbox; `bothends keys list --outbox` shows them")
    if len(found.rows) > 1:
        raise Refused(f"key {shown(key)!r} waits in {', '.join(r[0] for r in found.rows)}; say which with --topic")
    return int(found.rows[0][1])


def replace(admin: AdminSteps, key: bytes, body: bytes | None, actor: Actor, *, topic: str | None = None) -> Steps[str]:
    """Gives the dead first event of a key another body, keeps its id, and requests its retry.

    The event must be dead: of others, a relay may have a copy in memory.
    """
    seq = yield from _head(admin, key, topic)
    row = yield admin.sql("select id, body from {s}.held where seq = :seq and state = 'dead' {lock}", seq=seq)
    if not row.rows:
        raise Refused(f"event {seq} is still being tried; replace it once it is dead")
    id_, old = row.rows[0]
    yield admin.sql(
        "update {s}.held set body = :body, owner_request = 'retry' where seq = :seq and state = 'dead'", body=body, seq=seq
    )
    yield from audit(
        admin,
        actor,
        "outbox replace",
        f"event {seq}",
        {"id": id_, "hash": content_hash(None if old is None else bytes(old)).hex(), "edited_hash": content_hash(body).hex()},
    )
    return f"event {seq} has its new body; a relay publishes it"
