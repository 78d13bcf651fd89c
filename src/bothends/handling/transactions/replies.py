"""Answers requests. ``ctx.reply`` stores the reply in the request's inbox row. At the end of the transaction it is copied from
there into the outbox, for the first delivery and for each copy alike."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import msgspec

from bothends.asking.reply_rows import is_over, reply_row
from bothends.codecs.outbox_rows import OutboxRow
from bothends.codecs.requests import DEADLINE, REPLY_TO, WAITING, Failed, Reply, failure
from bothends.core.states import InboxState, Outcome
from bothends.events import describe
from bothends.handling.transactions.delivery import DecodeResult, Delivery
from bothends.service import Consumer, Handler
from bothends.stores.rows import StoredMessage
from bothends.stores.steps import Steps
from bothends.telemetry import logs

if TYPE_CHECKING:
    from bothends.handling.transactions.consumer_config import ConsumerConfig

__all__ = ["EXPIRED", "ReplyRow", "expire", "expire_unless_begun", "send_replies", "store_replies", "waiting_commands"]

_log = logs.get("worker")
_ROW = "where consumer = :consumer and source = :source and id = :id"
_OF_MESSAGE = "where consumer = :consumer and source = :source and message_id = :id"
_NO_REPLY = failure("no_reply", "the command was carried out, but its handler gave no answer: call ctx.reply before it returns")
_DROPPED = failure("dropped", "an upcaster of the receiver drops this version of the command; send a newer one")
_ERRORS_SHOWN_TO_CALLER = frozenset({"Permanent", "Undecodable", "EffectNotAllowed", "RequestFailed"})
"""Errors whose text a caller gets. Others may quote SQL parameters, or a URL with its password."""


class ReplyRow(OutboxRow, frozen=True):
    """A reply among the emitted events, so that a savepoint takes it back as it does these. ``source`` and ``id`` are the
    request's."""


def store_replies(config: ConsumerConfig, rows: Sequence[OutboxRow]) -> Steps[list[OutboxRow]]:
    """Writes the replies among ``rows`` into the inbox. Returns the other rows."""
    for row in rows:
        if isinstance(row, ReplyRow):
            yield config.store.admin.change(
                f"update {{s}}.inbox set result = :result {_ROW}",
                **_where(config, (row.source, row.id)),
                result=msgspec.msgpack.encode(Reply(row.type, row.version, row.body or b"", row.content_type)),
            )
    return [row for row in rows if not isinstance(row, ReplyRow)]


def send_replies(
    config: ConsumerConfig,
    outcomes: Sequence[tuple[Delivery, Outcome]],
    letters: Mapping[Delivery, StoredMessage],
) -> Steps[None]:
    """Adds a reply to the outbox for each request that this transaction settles. ``letters`` are its dead letters. Must run
    after its other writes."""
    dead = {delivery: _build_failure_reply(stored.reason, stored.error) for delivery, stored in letters.items()}
    rows = []
    for delivery, outcome in outcomes:
        headers = dict(delivery.record.headers)
        ignored = delivery.decoded is DecodeResult.IGNORE
        is_request = not ignored if delivery.handler is None else delivery.handler.event.command
        if REPLY_TO not in headers or not is_request or outcome is Outcome.PARKED:
            continue
        reply = dead.get(delivery) or (yield from _read_stored_reply(config, delivery))
        if ignored and reply in (None, _NO_REPLY):
            reply = _DROPPED
        if reply is None:
            continue
        source = config.consumer.service.source
        allowed = config.consumer.reply_to
        if (row := reply_row(delivery.name[1], headers, reply, source=source, allowed=allowed, now=config.now())) is not None:
            rows.append(row)
    if rows:
        yield from config.outbox.add(rows)


def _build_failure_reply(reason: str, error: str) -> Reply:
    return failure(
        reason, error if error.partition(":")[0] in _ERRORS_SHOWN_TO_CALLER else "the receiver's dead letter has the error"
    )


def _read_stored_reply(config: ConsumerConfig, delivery: Delivery) -> Steps[Reply | None]:
    """Returns the reply to a request that the inbox knows; None while the request waits for another run."""
    admin = config.store.admin
    where = _where(config, delivery.name)
    found = yield admin.sql(f"select cast(state as text), result from {{s}}.inbox {_ROW}", **where)
    if not found.rows or found.rows[0][0] == InboxState.PARKED.value:
        return None
    state, result = found.rows[0]
    if state != InboxState.PROCESSED.value:
        letters = yield admin.sql(
            f"select reason, error from {{s}}.dead_letters {_OF_MESSAGE} and reason <> 'conflict' order by id desc limit 1",
            **where,
        )
        return (
            _build_failure_reply(*letters.rows[0])
            if letters.rows
            else failure("discarded", "an operator has discarded the request")
        )
    try:
        return _NO_REPLY if result is None else msgspec.msgpack.decode(result, type=Reply)
    except msgspec.DecodeError:  # a result of ``inbox.add``, which is no reply
        return _NO_REPLY


def _reply_expired(_: object, ctx: Any) -> None:
    _log.warning(
        "request_expired",
        effect="its caller has given up, so it is not carried out",
        do="if this consumer has no lag, compare the clocks of its database and the caller's",
    )
    ctx.reply(Failed("expired", "its deadline had passed by the clock of the receiver's database, so it was not carried out"))


EXPIRED = Handler(
    event=dataclasses.replace(describe(Failed), command=True),
    function=_reply_expired,
    is_async=False,
    takes_context=True,
    effects=False,
)


def expire(config: ConsumerConfig, part: Sequence[Delivery]) -> None:
    """Gives requests whose deadline has passed a handler that only says so, unless their own has ``effects=True``."""
    for delivery in part:
        if not delivery.effects and _has_deadline(delivery) and _is_past_deadline(config, delivery):
            delivery.handler = EXPIRED
            delivery.event = None


def expire_unless_begun(config: ConsumerConfig, delivery: Delivery) -> Steps[bool]:
    """Alone. Does the same before a run with ``effects=True``, and returns whether the request has expired. No rollback undoes
    such a run, so the first verdict is stored among the outside calls, and binds all later runs and all workers."""
    if not _has_deadline(delivery):
        return False
    verdict = yield config.store.admin.sql(
        "insert into {s}.effects as e (consumer, source, message_id, name, state, key) "
        "values (:consumer, :source, :id, '(deadline)', 'completed', "
        f"case when exists (select 1 from {{s}}.effects {_OF_MESSAGE}) then 'met' else :verdict end) "
        "on conflict (consumer, message_id, source, name) do update set key = e.key returning key",
        **_where(config, delivery.name),
        verdict="missed" if _is_past_deadline(config, delivery) else "met",
    )
    if verdict.rows[0][0] == "missed":
        delivery.handler = EXPIRED
        delivery.event = None
    return delivery.handler is EXPIRED


def _has_deadline(delivery: Delivery) -> bool:
    return delivery.handler is not None and delivery.handler.event.command and DEADLINE in dict(delivery.record.headers)


def _is_past_deadline(config: ConsumerConfig, delivery: Delivery) -> bool:
    return is_over(dict(delivery.record.headers), config.now())


def waiting_commands(consumer: Consumer, delivery: Delivery) -> list[str]:
    """Returns the commands whose consumers wait while this message's handler does: its own, and those of its callers."""
    try:
        callers = msgspec.json.decode(dict(delivery.record.headers).get(WAITING, b"[]"), type=list[str])
    except (msgspec.DecodeError, UnicodeError):  # another program's header of that name
        callers = []
    return sorted({*callers, *consumer.commands})


def _where(config: ConsumerConfig, name: tuple[str, str]) -> dict[str, Any]:
    return {"consumer": config.number, "source": name[0], "id": name[1]}
