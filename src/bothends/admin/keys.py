"""Lists, shows, retries, skips and replaces the waiting keys of a consumer. ``outbox.py`` does that for the outbox's keys."""

from typing import Any, NamedTuple

from bothends.admin import open_calls
from bothends.admin.console import AdminSession
from bothends.admin.dead_letters import record_of
from bothends.base.codecs.requests import REPLY_TO, EncodedReply, dead_letter_failure, failure
from bothends.base.config.resolving import need_source
from bothends.core import consequences
from bothends.core.content_hash import content_hash
from bothends.core.display import at_least, shown, with_capped
from bothends.core.error_texts import describe_error
from bothends.core.open_calls import OpenCall
from bothends.engine.repairs.audit import AuditActor, audit, consumer_row
from bothends.engine.repairs.dead_letters import edit, letter_of
from bothends.engine.repairs.errors import OperatorCommandRefused, OperatorTargetNotFound
from bothends.engine.repairs.redrive import redrive
from bothends.message import Record
from bothends.service import Consumer
from bothends.service.requests.reply_rows import reply_row
from bothends.stores.common.sequences import EntityVersionSteps, VersionedEntityKey
from bothends.stores.contract import AdminSteps, OutboxSteps
from bothends.stores.operations import dead_letter_rows, inbox_rows, key_rows
from bothends.stores.operations.dead_letter_rows import DeadLetter
from bothends.stores.operations.inbox_rows import InboxKey
from bothends.stores.operations.key_rows import ConsumerOrderingKey, FirstParkedMessage
from bothends.stores.operations.queries import COUNT_MAX
from bothends.stores.operations.retry_rows import ALL, RetryingKeySelection
from bothends.stores.operations.start_markers import crashed_with
from bothends.stores.outages import outage_rows
from bothends.stores.rows import OrderingKey, queue_key
from bothends.stores.steps import Steps

_SKIPPED = failure("skipped", "an operator has skipped the request")
_OUTCOME_UNKNOWN = dead_letter_failure("outcome_unknown", "")
_STATES = {"retrying": "parked"}
"""Names of a key's states for ``--json``, where they differ from those in the table.

``parked``: its first message waits for its next try. ``held``: a dead letter blocks it, until an operator acts. ``schema``: it
waits for a worker that knows a newer event version. In all three, the key's later messages are parked behind it. ``gap``: a
single message waits for an earlier version of its entity. ``waiting``: it is in a wait queue, without using a retry.
"""


def keys(
    admin: AdminSteps, consumer: str, *, state: str | None = None, selection: RetryingKeySelection = ALL, limit: int = 100
) -> Steps[list[dict[str, Any]]]:
    """Returns a consumer's waiting keys, the longest waiting first, each with its number of messages (counted up to 10,000). A
    message that waits without a key, as tasks do, has a ``type`` and a ``name``. ``attempts``, ``error``, ``fingerprint`` and
    ``value`` describe the last failure of the key's first message."""
    number = (yield from consumer_row(admin, consumer)).id
    entries = yield from key_rows.longest_waiting(admin, number, selection, state=state, limit=limit, cap=COUNT_MAX)
    rows = [
        {
            "consumer": consumer,
            "topic": entry.topic,
            "key": shown(entry.key) if entry.keyed else None,
            "message_id": None if entry.keyed else shown(entry.key),
            "type": entry.type,
            "name": entry.name,
            "state": _STATES.get(entry.state, entry.state),
            "age_s": round(entry.age_s, 1),
            "next_at": None if entry.state in ("held", "waiting") else entry.next_at,
            "waiting": at_least(entry.waiting, entry.waiting >= COUNT_MAX),
            "attempts": entry.attempts,
            "error": entry.error or None,
            **entry.cause._asdict(),
        }
        for entry in entries
    ]
    return [with_capped(row) for row in rows]


class _BlockedOrderingKey(NamedTuple):
    """A key whose messages are parked at a consumer, with its state."""

    queue: ConsumerOrderingKey
    state: str
    held_by: list[int]
    """The ids of the open dead letters that block the key, the earliest first."""


def _find(admin: AdminSteps, consumer: str, key: bytes, topic: str | None, *, lock: bool = True) -> Steps[_BlockedOrderingKey]:
    number = (yield from consumer_row(admin, consumer)).id
    matches = yield from key_rows.find(admin, number, queue_key(key), topic, lock=lock)
    if not matches:
        raise OperatorTargetNotFound(
            f"no key {shown(key)!r} waits at {consumer}; `bothends keys list --consumer {consumer}` shows the waiting keys"
        )
    if len(matches) > 1:
        topics = ", ".join(sorted({match.queue.topic for match in matches}))
        raise OperatorCommandRefused(f"key {shown(key)!r} waits in several topics ({topics}); choose one with --topic")
    [(queue, state)] = matches
    return _BlockedOrderingKey(queue, state, (yield from dead_letter_rows.holding(admin, queue)) if state == "held" else [])


def show(
    admin: AdminSteps, consumer: str, key: bytes, *, topic: str | None = None, limit: int = 100, lock: bool = False
) -> Steps[dict[str, Any]]:
    """Returns one key: its first ``limit`` messages, how many are ``parked``, the open dead letters that hold it, and the
    ``open_calls`` of the message that ``skip`` would give up."""
    waiting_key = yield from _find(admin, consumer, key, topic, lock=lock)
    waiting = yield from key_rows.parked(admin, waiting_key.queue, limit)
    count = yield from key_rows.count_parked(admin, waiting_key.queue)
    letter_id = next(iter(waiting_key.held_by), None)
    first_ids = (
        [row["id"] for row in waiting[:1]] if letter_id is None else [(yield from letter_of(admin, letter_id)).message_id]
    )
    row = {
        "consumer": consumer,
        "topic": waiting_key.queue.topic,
        "key": shown(key),
        "state": _STATES.get(waiting_key.state, waiting_key.state),
        "waiting": waiting,
        "parked": count,
        "dead_letters": waiting_key.held_by,
        "open_calls": (yield from open_calls.of_messages(admin, waiting_key.queue.consumer, first_ids)),
    }
    return with_capped(row)


def retry(admin: AdminSteps, consumer: str, key: bytes, actor: AuditActor, *, topic: str | None = None) -> Steps[str]:
    """Makes the key's first message due now. If a dead letter holds the key, that dead letter is redriven."""
    waiting_key = yield from _find(admin, consumer, key, topic)
    redriven = next(iter(waiting_key.held_by), None)
    if redriven is not None:
        yield from redrive(admin, redriven, actor)
    yield from key_rows.resume_key(admin, waiting_key.queue)
    ordering_key = OrderingKey(waiting_key.queue.topic, waiting_key.queue.keyed, queue_key(key))
    yield from outage_rows.probe_with(admin, waiting_key.queue.consumer, ordering_key)
    detail = {"topic": waiting_key.queue.topic, "redriven": redriven}
    yield from audit(admin, actor, "keys retry", f"key {shown(key)} of {consumer}", detail)
    return "due now" if redriven is None else f"dead letter {redriven} redriven, due now"


class ConsumerReplyOutboxPair(NamedTuple):
    """A declared consumer, with the outbox through which replies to its requests are sent."""

    declared: Consumer
    outbox: OutboxSteps


def receiver_of(console: AdminSession, consumer: str) -> ConsumerReplyOutboxPair | None:
    """Returns the consumer's declaration and reply outbox, which ``skip`` needs to answer a request. Returns None if the
    application does not declare the consumer."""
    if (declared := console.declared(consumer)) is None:
        return None
    store = console.database(declared.service).store
    settings = console.app.settings[declared.service.name]
    return ConsumerReplyOutboxPair(declared, store.messages if need_source(settings) == "message" else store.outbox)


def later_versions(declared: Consumer | None) -> str:
    """Returns a warning that later entity versions stay blocked if a message of this consumer is given up. Returns "" unless
    the consumer keeps versions in order."""
    if declared is None or not declared.sequenced or declared.gap == "pass":
        return ""
    return (
        "later versions of the same entity do not run until the message is redriven, or its version is skipped with "
        f"`bothends keys advance` ({consequences.ADVANCE})"
    )


def skip(
    admin: AdminSteps,
    consumer: str,
    key: bytes,
    actor: AuditActor,
    *,
    topic: str | None = None,
    receiver: ConsumerReplyOutboxPair | None = None,
) -> Steps[str]:
    """Turns the key's failed first message into a dead letter (reason ``skipped``), and unblocks the key.

    If a dead letter already holds the key, the key is only unblocked. A first message that has not failed stays, so skipping
    twice skips only one message. If the message is a request, its caller gets a failure reply, as when a worker gives it up.
    A message with an open ``ctx.once`` call gets the reason ``outcome_unknown`` instead.
    """
    waiting_key = yield from _find(admin, consumer, key, topic)
    moved: int | None = None
    output = ["the key is unblocked", later_versions(receiver and receiver.declared)]
    if waiting_key.held_by:
        letter = yield from letter_of(admin, waiting_key.held_by[0])
        yield from dead_letter_rows.mark_skipped(admin, waiting_key.held_by)
        output.append((yield from _keep_outcome_unknown(admin, letter)))
    else:
        head = yield from key_rows.lock_head(admin, waiting_key.queue)
        crashed = [] if head is None else (yield from crashed_with(admin, waiting_key.queue.consumer, head.source, head.id))
        if waiting_key.state in ("retrying", "waiting") and (head is None or not (head.failures or crashed)):
            drop = f"; to drop messages that are only waiting, run `bothends consumers drop {consumer}`"
            # If the key is retrying, another operator has usually just skipped its failed message.
            return "its first message has not failed, so nothing was skipped" + (drop if waiting_key.state == "waiting" else "")
        if head is not None:
            yield from key_rows.end_lease(admin, waiting_key.queue)
            yield from key_rows.void_markers(admin, crashed)  # Otherwise these crashes would count against a redrive.
            moved = yield from _give_up(admin, waiting_key.queue, head)
            unknown = yield from _keep_outcome_unknown(admin, (yield from letter_of(admin, moved)))
            answered = yield from answer(admin, moved, receiver, _OUTCOME_UNKNOWN if unknown else _SKIPPED)
            output = [f"its first message is now dead letter {moved}", answered, *output, unknown]
    yield from key_rows.resume_key(admin, waiting_key.queue)
    detail = {"topic": waiting_key.queue.topic, "dead_letter": moved, "held_by": waiting_key.held_by}
    yield from audit(admin, actor, "keys skip", f"key {shown(key)} of {consumer}", detail)
    return "; ".join(filter(None, output))


def _keep_outcome_unknown(admin: AdminSteps, letter: DeadLetter) -> Steps[str]:
    """Gives a skipped dead letter the reason ``outcome_unknown`` if its message has an open call. Returns a sentence about that
    call for the operator, or "" if there is none."""
    calls = yield from inbox_rows.open_calls(admin, letter.consumer_id, [letter.message_id])
    if (call := next((call for call in calls if call.source == letter.source), None)) is None:
        return ""
    error = describe_error(OpenCall(call.name, call.key, call.error).as_error("An operator has skipped the message"))
    yield from dead_letter_rows.mark_outcome_unknown(
        admin, letter.id, letter.error if letter.reason == "outcome_unknown" else error
    )
    return f"{open_calls.describe([call])[0]}, so dead letter {letter.id} has the reason outcome_unknown"


def answer(admin: AdminSteps, letter: int, receiver: ConsumerReplyOutboxPair | None, reply: EncodedReply) -> Steps[str]:
    """Sends ``reply`` to the caller if the dead letter is a request. Returns a sentence for the operator about the outcome, or
    "" if no reply is expected."""
    id_, type_, pairs, now = yield from dead_letter_rows.envelope_of(admin, letter)
    if REPLY_TO not in (headers := dict(pairs)):
        return ""
    if receiver is None:
        return "its caller gets no reply, since this application does not declare the consumer"
    if type_ not in receiver.declared.commands:
        return ""
    source = receiver.declared.service.source
    allowed = receiver.declared.reply_to
    if (row := reply_row(id_, headers, reply, source=source, allowed=allowed, now=now)) is None:
        return "its caller gets no reply, since the reply address is not allowed"
    yield from receiver.outbox.add([row])
    return "its caller gets a failure reply"


def _give_up(admin: AdminSteps, queue: ConsumerOrderingKey, head: FirstParkedMessage) -> Steps[int]:
    """Turns the first message of a key into a dead letter, and returns its number. For a redriven message, reopens the existing
    dead letter."""
    letter = head.dead_letter
    if letter is not None:
        yield from dead_letter_rows.reopen_skipped(admin, letter)
    else:
        letter = yield from dead_letter_rows.add_skipped(admin, queue, head.position)
    yield from key_rows.delete_parked(admin, queue, head.position)
    yield from inbox_rows.mark_dead(admin, InboxKey(queue.consumer, head.id, head.source))
    return letter


def record_of_head(admin: AdminSteps, consumer: str, key: bytes, *, topic: str | None = None) -> Steps[Record | None]:
    """Returns the record of the key's first message, whose body ``replace`` would change. Returns None if no message waits."""
    waiting_key = yield from _find(admin, consumer, key, topic)
    if waiting_key.held_by:
        return (yield from record_of(admin, waiting_key.held_by[0]))[1]
    return (yield from key_rows.head_record(admin, waiting_key.queue))


def replace(
    admin: AdminSteps, consumer: str, key: bytes, body: bytes | None, actor: AuditActor, *, topic: str | None = None
) -> Steps[str]:
    """Gives the key's first message another body and makes it due now. Its id stays, and the audit row keeps both hashes.

    If a dead letter holds the key, that dead letter is edited and redriven.
    """
    waiting_key = yield from _find(admin, consumer, key, topic)
    if waiting_key.held_by:
        yield from edit(admin, waiting_key.held_by[0], body, actor)
        yield from redrive(admin, waiting_key.held_by[0], actor)
        return f"dead letter {waiting_key.held_by[0]} edited and redriven"
    head = yield from key_rows.lock_head(admin, waiting_key.queue)
    if head is None:
        raise OperatorCommandRefused(f"key {shown(key)!r} has no waiting message; `bothends keys retry` unblocks the key")
    yield from key_rows.replace_body(admin, waiting_key.queue, head.position, body)
    yield from key_rows.end_lease(admin, waiting_key.queue)
    yield from key_rows.resume_key(admin, waiting_key.queue)
    detail = {
        "topic": waiting_key.queue.topic,
        "message_id": head.id,
        "source": head.source,
        "hash": bytes(head.hash).hex(),
        "edited_hash": content_hash(body).hex(),
    }
    yield from audit(admin, actor, "keys replace", f"key {shown(key)} of {consumer}", detail)
    return f"{head.id} has its new body, due now"


def advance(admin: AdminSteps, consumer: str, key: bytes, version: int, actor: AuditActor, *, topic: str | None) -> Steps[int]:
    """Marks an entity's versions up to ``version`` as handled. Returns the version that it had reached before."""
    row = yield from consumer_row(admin, consumer)
    sequences = EntityVersionSteps(admin)
    topics = [name for name in row.topics if topic in (None, name)]
    if len(topics) != 1:
        raise OperatorCommandRefused(
            f"{consumer} reads {', '.join(row.topics) or 'no topic'}; choose one of its topics with --topic"
        )
    entity = VersionedEntityKey(topics[0], queue_key(key).decode(errors="replace"))
    before = (yield from sequences.lock(row.id, [entity]))[entity]
    if version <= before:
        raise OperatorCommandRefused(f"key {shown(key)} has already reached version {before}; choose a higher version")
    yield from sequences.advance(row.id, {entity: version})
    detail = {"topic": entity.topic, "from": before, "to": version}
    yield from audit(admin, actor, "keys advance", f"key {shown(key)} of {consumer}", detail)
    return before
