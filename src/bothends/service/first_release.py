"""Lets a migrated consumer decode its records as the legacy release ``deacb9c`` did."""

from dataclasses import replace

from bothends.base.codecs.foreign import for_every_record
from bothends.service import Consumer
from bothends.stores.carried_over import MigratedConsumerState


def as_carried(consumer: Consumer, note: MigratedConsumerState | None) -> Consumer:
    """Returns the consumer with its ``format`` applied to every record, as in the legacy release, if the migration ``note``
    says that it had a format then. Otherwise returns the consumer unchanged."""
    if note is None or not note.foreign or consumer.format is None:
        return consumer
    return replace(consumer, format=for_every_record(consumer.format))
