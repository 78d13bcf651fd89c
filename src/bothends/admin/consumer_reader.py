"""Lets a command decode a consumer's records exactly as its worker does, so that both give a message the same id.

This matters for a consumer that was carried over from the first release, which named some messages differently.
"""

from dataclasses import dataclass

from bothends.engine.handling.transactions.delivery import Delivery, parse_message, read_envelope
from bothends.message import Message, Record
from bothends.service import Consumer
from bothends.service.first_release import as_carried
from bothends.stores.carried_over import MigratedConsumerState, carried
from bothends.stores.consumers import StoredConsumer
from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Steps


@dataclass(frozen=True, slots=True)
class ConsumerReader:
    """Decodes records from the broker for one consumer."""

    consumer: Consumer
    """The declared consumer, with the format that its worker reads with."""
    _note: MigratedConsumerState | None

    def envelope(self, record: Record) -> Delivery:
        """Decodes all of a record but its event. Never raises."""
        return read_envelope(self.consumer, self._adapted(record))

    def message(self, record: Record) -> Message:
        """Raises Undecodable."""
        return parse_message(self.consumer, self._adapted(record))

    def _adapted(self, record: Record) -> Record:
        return record if self._note is None else self._note.as_then(record)


def reader_of(texts: SqlBuilder, declared: Consumer, row: StoredConsumer | None) -> Steps[ConsumerReader]:
    """``row`` is None if the consumer has never run. Raises ConfigError if its carried-over state is unreadable."""
    note = None if row is None else (yield from carried(texts, row))
    return ConsumerReader(as_carried(declared, note), note)
