"""Lists the events that the broker refused and the keys that they block, and stores operators' requests to act on them.

Only the relay that owns a lane may change its rows. So an operator's command stores a request, which that relay carries out.
Without a running relay the request waits.
"""

from collections.abc import Sequence
from typing import Any, Literal

from bothends.base.codecs.requests import failure
from bothends.core.content_hash import content_hash
from bothends.core.display import shown
from bothends.engine.repairs.audit import AuditActor, audit
from bothends.engine.repairs.errors import OperatorCommandRefused, OperatorTargetNotFound
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import held_rows
from bothends.stores.operations.held_rows import HeldEvent, Request
from bothends.stores.requests.request_rows import record_reply
from bothends.stores.steps import Steps

_DISCARDED = failure("discarded", "the broker has rejected the request, and an operator has discarded it")


def _as_json(event: HeldEvent) -> dict[str, Any]:
    return event._asdict() | {"key": shown(event.key)}


def dead(
    admin: AdminSteps,
    *,
    seqs: Sequence[int] = (),
    limit: int = 100,
    reason: str | None = None,
    older_than_s: float | None = None,
    name: str | None = None,
    discarded: bool = True,
    overtaken: bool | None = None,
) -> Steps[list[dict[str, Any]]]:
    """Returns events that the relay has given up, in order. ``older_than_s`` counts from their first refusal. ``discarded``
    includes those that a relay has yet to discard. ``overtaken`` selects by whether an event's key was allowed to continue.

    If ``seqs`` is given (at most 10,000), returns only those events, and raises OperatorTargetNotFound if one of them is not a
    dead event.
    """
    if seqs:
        existing = yield from held_rows.dead(admin, seqs=seqs, limit=len(seqs))
        if missing := sorted(set(seqs) - {event.seq for event in existing}):
            raise OperatorTargetNotFound(
                f"no event {missing[0]} is dead in the outbox; `bothends dead list --outbox` lists the dead events"
            )
    events = yield from held_rows.dead(
        admin,
        seqs=seqs,
        limit=limit,
        reason=reason,
        older_than_s=older_than_s,
        name=name,
        discarded=discarded,
        overtaken=overtaken,
    )
    return [_as_json(event) for event in events]


def keys(admin: AdminSteps, *, limit: int = 100) -> Steps[list[dict[str, Any]]]:
    """Returns the first held event of each blocked key and of each unavailable topic in the outbox."""
    return [_as_json(event) for event in (yield from held_rows.heads(admin, limit))]


def request(admin: AdminSteps, seq: int, what: Request, actor: AuditActor) -> Steps[bool]:
    """Stores an operator's request, such as retry or discard, for one held event; a relay carries it out. Returns False if the
    same request was already stored."""
    if (held := (yield from held_rows.lock(admin, seq))) is None:
        raise OperatorTargetNotFound(
            f"no event {seq} is held in the outbox; `bothends dead list --outbox` lists the dead events"
        )
    id_, source, state, asked = held
    if state == "behind":
        raise OperatorCommandRefused(
            f"event {seq} waits behind another event with the same key; act on the key's first event, which `bothends "
            "keys list --outbox` shows"
        )
    if asked == what:
        return False
    yield from held_rows.save_request(admin, seq, what)
    # If the event is itself a request, its caller is waiting for a reply. An event that is not dead may still be published, so
    # it gets none.
    if what == "discard" and state == "dead":
        yield from record_reply(admin, source, id_, _DISCARDED)
    yield from audit(admin, actor, f"outbox {what}", f"event {seq}", {"id": id_, "state": state})
    return True


def request_key(
    admin: AdminSteps, key: bytes, what: Literal["retry", "skip"], actor: AuditActor, *, topic: str | None = None
) -> Steps[str]:
    """Stores an operator's request to retry or skip the first held event of a key. Returns a sentence for the operator."""
    seq = yield from _head(admin, key, topic)
    new = yield from request(admin, seq, what, actor)
    return f"event {seq}: {what} {'requested' if new else 'was already requested'}; a relay will carry it out"


def _head(admin: AdminSteps, key: bytes, topic: str | None) -> Steps[int]:
    heads = yield from held_rows.heads_of_key(admin, key, topic)
    if not heads:
        raise OperatorTargetNotFound(
            f"no key {shown(key)!r} waits in the outbox; `bothends keys list --outbox` shows the waiting keys"
        )
    if len(heads) > 1:
        raise OperatorCommandRefused(f"key {shown(key)!r} waits in {', '.join(heads)}; choose one with --topic")
    [seq] = heads.values()
    return seq


def replace(admin: AdminSteps, key: bytes, body: bytes | None, actor: AuditActor, *, topic: str | None = None) -> Steps[str]:
    """Replaces the body of a key's first held event, keeps its id, and requests a retry.

    Raises OperatorCommandRefused unless the event is dead, since a relay may have a copy of any other event in memory.
    """
    seq = yield from _head(admin, key, topic)
    if (event := (yield from held_rows.lock_dead(admin, seq))) is None:
        raise OperatorCommandRefused(f"event {seq} is still being retried; replace it once it is dead")
    id_, old = event
    yield from held_rows.replace_body(admin, seq, body)
    yield from audit(
        admin,
        actor,
        "outbox replace",
        f"event {seq}",
        {"id": id_, "hash": content_hash(old).hex(), "edited_hash": content_hash(body).hex()},
    )
    return f"event {seq} has its new body; a relay will publish it"
