"""Publishes copies of dead letters to a topic for other tools (``consumer(dead_letter_topic=...)``), and redrives a dead
letter when such a tool publishes its copy again.

A copy is the record as it was delivered, with headers of bothends added. The header ``bothends-redrive`` names the
consumer and numbers the redrive that it asks for. So other consumers of the topic treat the record as a duplicate, and so
does this one if it comes twice.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from bothends.base.codecs import resent
from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.base.ids import uuid7
from bothends.core.consuming import DeliveryOutcome, InboxMessageState
from bothends.core.content_hash import content_hash
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.dead_letters import edit
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.engine.repairs.redrive import redrive
from bothends.message import Record
from bothends.stores.common.parked_messages import lock_dead_letter, reopen_dead_letter, was_edited_to
from bothends.stores.inbox_types import InboxEntryState
from bothends.stores.rows import KEY_MAX, ParkedOrDeadMessage
from bothends.stores.steps import Steps
from bothends.telemetry import logs

if TYPE_CHECKING:
    from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime


REASON, ATTEMPTS, ERROR, ORIGIN, REDRIVE, KEY = HEADERS = (
    "bothends-reason",
    "bothends-attempts",
    "bothends-error",
    "bothends-origin",
    "bothends-redrive",
    "bothends-key",
)
_NUMBERED = re.compile(r"(\S+) ([0-9]{1,9})")
_ANY_REDRIVE = 1_000_000_000
_log = logs.get("worker")


def build_dead_letter_copy(config: ConsumerRuntime, stored: ParkedOrDeadMessage) -> OutboxRow:
    """Returns the outbox row for a dead letter's copy. It has no type, so that relays publish its headers unchanged."""
    topic = config.consumer.dead_letter_topic
    assert topic is not None
    record = stored.record()
    headers = [(_sanitize_header_name(name), value) for name, value in record.headers if name not in (*HEADERS, *resent.NAMES)]
    headers += [
        (REASON, stored.reason.encode()),
        (ATTEMPTS, str(stored.attempts).encode()),
        (ERROR, stored.error.encode(errors="replace")),
        (ORIGIN, ":".join(map(str, record.origin)).encode()),
    ]
    if stored.reason != "conflict":  # another event with a known id, which can never be handled
        headers.append((REDRIVE, f"{config.group} {stored.redrives + 1}".encode()))
    key = record.key
    if key is not None and len(key) > KEY_MAX:  # too long for a key in the outbox
        headers.append((KEY, key))
        key = None
    return OutboxRow(
        id=uuid7(),
        source=config.consumer.service.outbox.source,
        type="",
        topic=topic,
        key=key,
        body=record.value,
        content_type=None,
        time=config.now(),
        version=1,
        attributes={},
        headers=headers,
        deliver_at=None,
        delay_s=None,
        strict=False,
        given_id=False,
    )


def _sanitize_header_name(name: str) -> str:
    """Returns a header's name as UTF-8 without NUL. Kafka allows any bytes."""
    return name.encode("utf-8", "surrogateescape").decode("utf-8", "replace").replace("\0", "\ufffd")


def read_redrive_number(record: Record, group: str) -> int:
    """Returns the number of the redrive that ``record`` requests from the consumer ``group``, or 0 if it requests none. A
    header value in any other format, such as one that a person wrote, requests a redrive from every consumer that has the
    message as a dead letter."""
    for name, value in record.headers:
        if name == REDRIVE:
            numbered = _NUMBERED.fullmatch(value.decode(errors="replace"))
            if numbered is None:
                return _ANY_REDRIVE
            return int(numbered[2]) if numbered[1] == group else 0
    return 0


def redrive_republished(config: ConsumerRuntime, delivery: Delivery, known: InboxEntryState) -> Steps[DeliveryOutcome | None]:
    """Redrives the dead letter of a message that was published again, with its new body. Returns PARKED if it will run,
    in its place among the messages of its key, and DUPLICATE if this redrive has happened already. Returns None if the
    record asks for no redrive, or has another content than the message with this id."""
    number = read_redrive_number(delivery.record, config.group)
    if not number:
        return None
    admin = config.store.admin
    body = delivery.record.value
    if known.state not in (InboxMessageState.DEAD.value, InboxMessageState.DISCARDED.value):
        was_edited = yield from was_edited_to(admin, config.number, delivery.name, content_hash(body))
        return DeliveryOutcome.DUPLICATE if was_edited or known.hash == delivery.hash else None
    letter = yield from lock_dead_letter(admin, config.number, delivery.name, hash=delivery.hash, inbox_hash=known.hash)
    if letter is None or number <= letter.redrives:
        return DeliveryOutcome.DUPLICATE
    dead_letter = letter.id
    actor = AuditActor(REDRIVE, f"published again: {':'.join(map(str, delivery.record.origin))}")
    yield from reopen_dead_letter(admin, dead_letter)
    yield from edit(admin, dead_letter, body, actor)
    try:
        yield from redrive(admin, dead_letter, actor)
    except OperatorCommandRefused as error:
        _log.warning("redrive_refused", consumer=config.group, id=delivery.name[1], dead_letter=dead_letter, error=error)
        return DeliveryOutcome.DUPLICATE
    return DeliveryOutcome.PARKED
