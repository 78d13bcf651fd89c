"""Answers requests. ``ctx.reply`` stores the reply in the request's inbox row, and at the end of the transaction the reply is
added to the outbox. Each duplicate of the request gets the same reply again, from that row."""

import dataclasses
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from bothends.base.codecs import requests
from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.base.codecs.requests import DEADLINE, REPLY_TO, EncodedReply, FailureReply, dead_letter_failure, failure
from bothends.base.events import describe
from bothends.core.consuming import DeliveryOutcome, InboxMessageState
from bothends.engine.handling.transactions.consumer_view import ConsumerRuntimeView
from bothends.engine.handling.transactions.delivery import DecodeStatus, Delivery, needs_run, skip_run
from bothends.engine.handling.transactions.hooks import HandlerTransactionHook
from bothends.service import Handler
from bothends.service.requests.reply_rows import BufferedReply, is_over, reply_row
from bothends.stores.requests.request_rows import read_failure, read_state, record_deadline, store_reply
from bothends.stores.rows import ParkedOrDeadMessage
from bothends.stores.steps import Steps
from bothends.telemetry import logs

_log = logs.get("worker")
_NO_REPLY = failure("no_reply", "the command was carried out, but its handler gave no answer: call ctx.reply before it returns")
_DROPPED = failure("dropped", "an upcaster of the receiver drops this version of the command; send a newer one")


class RequestReplyHook(HandlerTransactionHook):
    """Answers the requests that a consumer receives, and skips those whose caller has given up.

    A deadline is checked only before a run, so a parked request is reported as expired when its turn comes.
    """

    def skip_needless_runs(self, config: ConsumerRuntimeView, deliveries: Sequence[Delivery]) -> Steps[None]:
        for delivery in filter(needs_run, deliveries):
            is_late = has_deadline(delivery) and is_over(dict(delivery.record.headers), config.now())
            if is_late and (not delivery.effects or (yield from _has_missed_deadline(config, delivery))):
                skip_run(delivery, EXPIRED)

    def skips_effects(self, config: ConsumerRuntimeView, delivery: Delivery) -> Steps[bool]:
        if is_missed := (yield from _has_missed_deadline(config, delivery)):
            skip_run(delivery, EXPIRED)
        return is_missed

    def filter_emitted(self, config: ConsumerRuntimeView, rows: Sequence[OutboxRow]) -> Steps[Sequence[OutboxRow]]:
        """Writes the replies among ``rows`` into the inbox. Returns the other rows."""
        for row in rows:
            if isinstance(row, BufferedReply):
                encoded = msgspec.msgpack.encode(row.as_reply())
                yield from store_reply(config.store.admin, config.number, (row.source, row.id), encoded, row.key_digest)
        return [row for row in rows if not isinstance(row, BufferedReply)]

    def after_writes(
        self,
        config: ConsumerRuntimeView,
        outcomes: Sequence[tuple[Delivery, DeliveryOutcome]],
        dead_letters: Mapping[Delivery, ParkedOrDeadMessage],
        rows_added: Sequence[OutboxRow],
    ) -> Steps[bool]:
        """Adds a reply to the outbox for each request that this transaction settles."""
        dead = {delivery: dead_letter_failure(stored.reason, stored.error) for delivery, stored in dead_letters.items()}
        new_replies = {(row.source, row.id): row.as_reply() for row in rows_added if isinstance(row, BufferedReply)}
        rows = []
        for delivery, outcome in outcomes:
            headers = dict(delivery.record.headers)
            ignored = delivery.decoded is DecodeStatus.IGNORE
            is_request = not ignored if delivery.handler is None else delivery.handler.event.command
            if REPLY_TO not in headers or not is_request or outcome is DeliveryOutcome.PARKED:
                continue
            reply = new_replies.get(delivery.name) if outcome is DeliveryOutcome.PROCESSED else dead.get(delivery)
            reply = reply or (yield from _read_stored_reply(config, delivery))
            if ignored and reply in (None, _NO_REPLY):
                reply = _DROPPED
            if reply is None:
                continue
            source = config.consumer.service.source
            allowed = config.consumer.reply_to
            row = reply_row(delivery.name[1], headers, reply, source=source, allowed=allowed, now=config.now())
            if row is not None:
                rows.append(row)
        if rows:
            yield from config.outbox.add(rows)
        return bool(rows)


def _read_stored_reply(config: ConsumerRuntimeView, delivery: Delivery) -> Steps[EncodedReply | None]:
    """Returns the reply to a request that the inbox knows; None while the request waits for another run."""
    admin = config.store.admin
    inbox_row = yield from read_state(admin, config.number, delivery.name)
    if inbox_row is None or inbox_row.state == InboxMessageState.PARKED.value:
        return None
    if inbox_row.state != InboxMessageState.PROCESSED.value:
        letter = yield from read_failure(admin, config.number, delivery.name)
        if letter is None:
            return failure("discarded", requests.DISCARDED_LETTER)
        return dead_letter_failure(letter.reason, letter.error)
    try:
        return _NO_REPLY if inbox_row.result is None else msgspec.msgpack.decode(inbox_row.result, type=EncodedReply)
    except msgspec.DecodeError:  # a result of ``inbox.add``, which is no reply
        return _NO_REPLY


def _reply_expired(_: object, ctx: Any) -> None:
    _log.warning(
        "request_expired",
        effect="its caller has given up, so it is not carried out",
        do="if this consumer has no lag, compare the clocks of its database and the caller's",
    )
    ctx.reply(
        FailureReply("expired", "its deadline had passed by the clock of the receiver's database, so it was not carried out")
    )


EXPIRED = Handler(
    event=dataclasses.replace(describe(FailureReply), command=True),
    function=_reply_expired,
    is_async=False,
    takes_context=True,
    effects=False,
    skips_run=True,
)


def has_deadline(delivery: Delivery, header: str = DEADLINE) -> bool:
    return delivery.handler is not None and delivery.handler.event.command and header in dict(delivery.record.headers)


def _has_missed_deadline(config: ConsumerRuntimeView, delivery: Delivery) -> Steps[bool]:
    """Returns whether a request has missed its deadline, and so must not run in a handler with ``effects=True``. No rollback
    undoes such a run, so the first decision is stored with the ``ctx.once`` calls, and binds all later runs and all workers.
    Runs outside a transaction."""
    if not has_deadline(delivery):
        return False
    is_missed = is_over(dict(delivery.record.headers), config.now())
    return (yield from record_deadline(config.store.admin, config.number, delivery.name, is_missed=is_missed))
