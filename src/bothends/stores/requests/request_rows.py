"""Stores requests and their replies on both sides, and reads the table ``requests`` for operators.

The requesting service's database has the table ``requests``. Only that database's clock decides whether a reply is late. The
receiver stores its reply, and whether it has met the deadline. There, ``name`` is the request's (source, id).
"""

from collections.abc import Sequence
from typing import NamedTuple

from bothends.base.codecs import erased
from bothends.base.codecs.json import codec_for
from bothends.base.codecs.requests import FAILED, EncodedReply, FailureReply
from bothends.errors import PayloadConflict
from bothends.stores.dialect import SqlBuilder
from bothends.stores.operations.queries import COUNT_MAX
from bothends.stores.rows import ExternalCallPrimaryKey
from bothends.stores.steps import Steps

ASK = "(ask) "
"""The prefix of the name under which a handler's request is stored in ``effects``; the request's id follows it."""
_STATES = {"no_reply": "completed", "expired": "refused", "dropped": "refused", "discarded": "refused"}
"""The state to store in ``effects`` for each failure reason that shows whether the request was carried out."""
_ONE = "where id = :id and source = :source"
_ROW = "where consumer = :consumer and source = :source and id = :id"
_OF_MESSAGE = "where consumer = :consumer and source = :source and message_id = :id"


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
        raise PayloadConflict(f"{source} has sent another request with the id {id!r}; give each request a unique id")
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
    texts: SqlBuilder, call: ExternalCallPrimaryKey, key_digest: bytes, reply: EncodedReply | None, *, is_new: bool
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
    query = f"update {{s}}.requests set replies = replies + 1 {_ONE}"
    result = yield from texts.change_returning(query, returning="reply_type, reply", id=id, source=source)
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


class RequestInboxRow(NamedTuple):
    """The inbox row of a received request. ``state`` is a value of ``InboxMessageState``, and ``result`` the encoded reply."""

    state: str
    result: bytes | None


class RequestFailure(NamedTuple):
    """The reason and error of a request's dead letter."""

    reason: str
    error: str


def store_reply(texts: SqlBuilder, consumer: int, name: tuple[str, str], result: bytes, key_digest: bytes) -> Steps[None]:
    """Writes the encoded reply into the inbox row of the request ``name`` (source, id). Runs in the caller's transaction."""
    query = f"update {{s}}.inbox set result = :result, key_digest = :key_digest {_ROW}"
    yield texts.change(query, consumer=consumer, source=name[0], id=name[1], result=result, key_digest=key_digest)


def read_state(texts: SqlBuilder, consumer: int, name: tuple[str, str]) -> Steps[RequestInboxRow | None]:
    """Returns the inbox state and stored reply of the request ``name`` (source, id), or None if it is not in the inbox. Runs in
    the caller's transaction."""
    query = f"select cast(state as {{type:text}}), result from {{s}}.inbox {_ROW}"
    result = yield texts.sql(query, consumer=consumer, source=name[0], id=name[1])
    return RequestInboxRow(*result.rows[0]) if result.rows else None


def read_failure(texts: SqlBuilder, consumer: int, name: tuple[str, str]) -> Steps[RequestFailure | None]:
    """Returns the reason and error of a request's latest dead letter, ignoring conflicts; None if it has none. Runs in the
    caller's transaction."""
    query = f"select reason, error from {{s}}.dead_letters {_OF_MESSAGE} and reason <> 'conflict' order by id desc limit 1"
    result = yield texts.sql(query, consumer=consumer, source=name[0], id=name[1])
    return RequestFailure(*result.rows[0]) if result.rows else None


def record_deadline(texts: SqlBuilder, consumer: int, name: tuple[str, str], *, is_missed: bool) -> Steps[bool]:
    """Records in ``effects`` whether a received request has missed its deadline, and returns the stored verdict. The first
    verdict stands, and a request that has begun an external call has met its deadline. Runs outside a transaction."""
    stored = yield from texts.upsert(
        "insert into {s}.effects as e (consumer, source, message_id, name, state, key) "
        "values (:consumer, :source, :id, '(deadline)', 'completed', "
        f"case when exists (select 1 from {{s}}.effects {_OF_MESSAGE}) then 'met' else :verdict end)",
        unique="consumer, message_id, source, name",
        update="key = e.key",
        returning="key",
        consumer=consumer,
        source=name[0],
        id=name[1],
        verdict="missed" if is_missed else "met",
    )
    return bool(stored.rows[0][0] == "missed")


class RequestReplyRow(NamedTuple):
    """A request and its reply, as shown to operators. Times are RFC 3339."""

    id: str
    type: str
    asked_at: str
    deadline: str
    replied_at: str | None
    past_deadline: bool
    """Whether the deadline passed before a reply came."""
    replies: int
    reply_type: str | None
    reply: bytes | None
    """The reply's body. Only read when a single request is looked up by its id."""


def latest_requests(texts: SqlBuilder, source: str, *, id: str | None, limit: int) -> Steps[list[RequestReplyRow]]:
    """Returns the request ``id`` of ``source``, or those with the latest deadlines."""
    result = yield texts.sql(
        "select id, type, {at:asked_at}, {at:deadline}, {at:replied_at}, coalesce(replied_at, {now}) > deadline, replies, "
        f"reply_type, {'null' if id is None else 'reply'} from {{s}}.requests r where source = :source "
        f"{'' if id is None else 'and id = :id'} order by r.deadline desc limit :limit",
        source=source,
        id=id,
        limit=limit,
    )
    return [
        RequestReplyRow(
            id, type, asked_at, deadline, replied_at, bool(is_late), replies, reply_type, None if body is None else bytes(body)
        )
        for id, type, asked_at, deadline, replied_at, is_late, replies, reply_type, body in result.rows
    ]


def count_unanswered(texts: SqlBuilder, source: str, *, recent_s: float, overdue_s: float) -> Steps[dict[str, int]]:
    """Counts by type, up to ``COUNT_MAX`` in all, the requests without a reply whose deadline passed between ``recent_s`` and
    ``overdue_s`` seconds ago."""
    result = yield texts.sql(
        "select type, count(*) from (select type from {s}.requests where source = :source and replied_at is null "
        "and deadline between {ago:recent_s} and {ago:overdue_s} limit :cap) counted group by type order by type",
        source=source,
        recent_s=recent_s,
        overdue_s=overdue_s,
        cap=COUNT_MAX,
    )
    return {row[0]: row[1] for row in result.rows}
