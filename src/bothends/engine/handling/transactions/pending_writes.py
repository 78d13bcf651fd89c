"""Collects and writes what a transaction stores besides its handlers' own rows: parked messages, dead letters, versions,
emitted events and replies."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import groupby
from operator import itemgetter

import msgspec

from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.core.consuming import DeliveryOutcome, KeyBlockReason
from bothends.engine.handling.transactions.commands import Commands, ControlCommand
from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
from bothends.engine.handling.transactions.dead_letter_topic import build_dead_letter_copy
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.engine.handling.transactions.sequences import OutOfSequenceDecision, record_versions
from bothends.errors import DuplicateEventId
from bothends.stores.coverage import note_dropped
from bothends.stores.rows import BlockedKey, ParkedOrDeadMessage
from bothends.stores.steps import Steps
from bothends.telemetry import logs

_log = logs.get("worker")


@dataclass(slots=True)
class PendingOutcomeWrites:
    """Collects what the worker writes at the end of a handler transaction: parked messages, dead letters, blocked keys and
    emitted events."""

    outcomes: list[tuple[Delivery, DeliveryOutcome]] = field(default_factory=list)
    blocks: list[tuple[Delivery, BlockedKey]] = field(default_factory=list)
    stored: list[tuple[Delivery, bool, ParkedOrDeadMessage]] = field(default_factory=list)
    """Messages to park or dead-letter; the bool is True for dead letters. They must be in the order of their messages,
    which becomes the order of their positions: a dead letter that is redriven goes before messages that were parked
    behind it."""
    rows_added: list[OutboxRow] = field(default_factory=list)
    lines: list[tuple[Delivery, str]] = field(default_factory=list)
    """The parked messages whose keys join a wait queue, each with the name of that queue."""
    given_back: Sequence[Delivery] = ()
    """Messages that are left for a later transaction. What this one has written for them in the inbox is undone."""

    def set_aside(self, delivery: Delivery, misplaced: OutOfSequenceDecision) -> None:
        """Ignores, parks or dead-letters a message whose version is out of sequence."""
        self.outcomes.append((delivery, misplaced.outcome))
        if misplaced.stored is not None:
            self.stored.append((delivery, misplaced.outcome is DeliveryOutcome.DEAD, misplaced.stored))
            if misplaced.outcome is DeliveryOutcome.PARKED:
                self.blocks.append((delivery, BlockedKey(misplaced.stored.queue, KeyBlockReason.GAP.value, misplaced.wait_s)))

    def check_outcomes(self, part: Sequence[Delivery]) -> None:
        """Raises AssertionError unless each message has exactly one outcome, or is given back. Otherwise COMMIT would store the
        inbox row of a message that was not handled, and it would count as done."""
        accounted = dict(self.outcomes)
        if len(self.outcomes) + len(self.given_back) != len(part) or set(part).difference(accounted, self.given_back):
            raise AssertionError("not every message of a transaction has exactly one outcome, so it is not committed")

    def write(self, config: ConsumerRuntime) -> Commands[None]:
        inbox = config.store.inbox
        consumer = config.consumer
        has_added_events = bool(self.rows_added)
        if self.blocks:
            yield from inbox.park(config.number, (), [block for _, block in self.blocks])
        for dead, group in groupby(self.stored, key=itemgetter(1)):
            messages = [stored for _, _, stored in group]
            if dead:
                yield from inbox.dead_letter(config.number, consumer.owner or "", messages)
                if consumer.dead_letter_topic is not None:
                    yield from config.outbox.add([build_dead_letter_copy(config, stored) for stored in messages])
                    has_added_events = True
            else:
                yield from inbox.park(config.number, messages, ())
        if self.lines:
            yield from inbox.join_lines(config.number, {delivery.queue: line for delivery, line in self.lines}, consumer.bands)
        if consumer.inbox and (dropped := [delivery.name for delivery, _ in self.outcomes if delivery.dropped]):
            yield from note_dropped(config.store.admin, config.number, dropped)
        if consumer.sequenced:
            yield from record_versions(config, self.outcomes)
        if self.rows_added:
            yield from add_emitted(config, self.rows_added)
        for hook in config.hooks:
            letters = {delivery: stored for delivery, dead, stored in self.stored if dead}
            has_added_events |= yield from hook.after_writes(config, self.outcomes, letters, self.rows_added)
        if has_added_events:
            yield ControlCommand.WAKE_AFTER_COMMIT


def add_emitted(config: ConsumerRuntime, rows_added: Sequence[OutboxRow]) -> Steps[None]:
    """Adds the events that handlers have emitted to the outbox. A message that is handled again emits them again with the same
    ids, and events that already exist stay as they are. Without an inbox, messages are often handled again, so the ids are then
    remembered for longer than the rows."""
    consumer = config.consumer
    outbox = config.outbox
    for hook in config.hooks:
        if not (rows_added := (yield from hook.filter_emitted(config, rows_added))):
            return
    if config.by_message:
        yield from outbox.add(rows_added)
        return
    if consumer.inbox and not any(row.given_id for row in rows_added):
        yield from outbox.add(rows_added, again=True)
        return
    for row in rows_added:
        marked = msgspec.structs.replace(row, given_id=row.given_id or not consumer.inbox)
        try:
            yield from outbox.add([marked], again=True)
        except DuplicateEventId:
            if row.given_id:
                _log.info("event_known", id=row.id, type=row.type, effect="it was added before, and is not added again")
