"""Stores requests and their replies in the requesting service's database. Only that database's clock decides whether a reply is
late."""

from __future__ import annotations

from collections.abc import Sequence

from bothends.base.codecs import erased
from bothends.base.codecs.json import codec_for
from bothends.base.codecs.requests import FAILED, EncodedReply, FailureReply
from bothends.errors import PayloadConflict
from bothends.stores.dialect import SqlBuilder
from bothends.stores.rows import ExternalCallKey
from bothends.stores.steps import Steps

ASK = "(ask) "
"""The prefix of the name under which a handler's request is stored in ``effects``; the request's id follows it."""
_STATES = {"no_reply": "completed", "expired": "refused", "dropped": "refused", "discarded": "refused"}
"""The state to store in ``effects`` for each failure reason that shows whether the request was carried out."""
_ONE = "where id = :id and source = :source"


def add_request(
    texts: SqlBuilder, source: str, id: str, *, type: str, hash: bytes, timeout_s: float, key_digest: bytes | None = None
) -> Steps[str | None]:
    """Records a request that awaits a reply, and returns its deadline (RFC 3339). Returns None if its id is recorded already.
    Runs in the caller's transaction."""
    added = yield from texts.insert_new(
        "insert into {s}.requests (id, source, type, hash, asked_at, deadline, key_digest) "
        "values (:id, :source, :type, :hash, {now}, {in:timeout_s}, :key_digest)",
        returning="{at:deadline}",
        key_digest=key_digest,
        id=id,
        source=source,
        type=type,
        hash=hash,
        timeout_s=timeout_s,
    )
    return str(added.rows[0][0]) if added.rows else None


def ask_again(
    texts: SqlBuilder, source: str, id: str, *, type: str, hash: bytes, timeout_s: float
) -> Steps[EncodedReply | None]:
    """Returns the stored reply to a repeated request, even a late reply. If there is none, extends the request's deadline and
    returns None. Raises PayloadConflict if the id belongs to another request. Runs in the caller's transaction."""
    result = yield from texts.change_returning(
        "update {s}.requests set deadline = case when replied_at is null and deadline < {in:timeout_s} then {in:timeout_s} "
        f"else deadline end {_ONE} and type = :type and hash = :hash",
        returning="reply_type, reply_version, reply",
        id=id,
        source=source,
        type=type,
        hash=hash,
        timeout_s=timeout_s,
    )
    if not result.rows:
        raise PayloadConflict(f"{source} has sent another request with the id {id!r}; give each request an id of its own")
    reply_type, version, body = result.rows[0]
    return None if reply_type is None else EncodedReply(reply_type, version, bytes(body))


def ended_requests(texts: SqlBuilder, source: str, ids: Sequence[str]) -> Steps[dict[str, EncodedReply | None]]:
    """Returns, by id, the requests that have a reply or have timed out: with the reply if it came in time, else with None. Runs
    outside a transaction."""
    result = yield texts.sql(
        "select id, replied_at <= deadline, reply_type, reply_version, reply from {s}.requests "
        "where id {text:ids} and source = :source and (replied_at is not null or deadline < {now})",
        source=source,
        ids=texts.values(ids),
    )
    return {
        id: EncodedReply(reply_type, version, bytes(body)) if in_time else None
        for id, in_time, reply_type, version, body in result.rows
    }


def record_call(
    texts: SqlBuilder, call: ExternalCallKey, key_digest: bytes, reply: EncodedReply | None, *, is_new: bool
) -> Steps[None]:
    """Records a request that a handler has sent as one of its message's external calls, in ``effects``. The outcome is unknown
    until a reply or an operator settles it. Runs in or outside a transaction."""
    state = "unknown" if is_new else None
    if reply is not None and reply.type != FAILED:
        state = "completed"
    elif reply is not None and not (failed := codec_for(FailureReply).decode(reply.body)).is_of_dead_letter:
        state = _STATES.get(failed.reason)
    yield from texts.upsert(
        "insert into {s}.effects as e (consumer, source, message_id, name, state, key, key_digest) "
        "values (:consumer, :source, :message_id, :name, :state, :id, :key_digest)",
        unique="consumer, message_id, source, name",
        update="state = excluded.state, changed_at = {now}" if state else "state = e.state",
        **call._asdict(),
        state=state or "unknown",
        id=call.name.removeprefix(ASK),
        key_digest=key_digest,
    )


def record_reply(texts: SqlBuilder, source: str, id: str, reply: EncodedReply) -> Steps[bool]:
    """Counts a reply to a request, and stores it if it is the first. Only a stored failure is ever replaced, by the answer that
    comes after an operator has redriven the request; an erased reply is not. Returns False if there is no such request. Runs in
    the caller's transaction."""
    result = yield from texts.change_returning(
        f"update {{s}}.requests set replies = replies + 1 {_ONE}", returning="reply_type, reply", id=id, source=source
    )
    if any(
        reply_type is None or (reply_type == FAILED != reply.type and body != erased.REPLY.body)
        for reply_type, body in result.rows
    ):
        yield texts.change(
            f"update {{s}}.requests set replied_at = {{now}}, reply_type = :type, reply_version = :version, reply = :body "
            f"{_ONE}",
            id=id,
            source=source,
            type=reply.type,
            version=reply.version,
            body=reply.body,
        )
    return bool(result.rows)
