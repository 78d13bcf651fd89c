"""Fetches the schemas that Avro and Protobuf messages were written with, before their transaction begins."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache

from msgspec.structs import replace

from bothends.base.codecs.confluent import SCHEMA, SchemaNeeded
from bothends.base.registry import ConfluentRegistryClient
from bothends.engine.handling.transactions.commands import Commands, ControlCommand, SleepCommand
from bothends.engine.handling.transactions.delivery import DecodeStatus, Delivery, with_body
from bothends.errors import Undecodable
from bothends.message import Record
from bothends.telemetry import logs

_POLL_S = 0.01
_log = logs.get("worker")


def without_schema(record: Record) -> Record:
    """Returns the record without a schema header that came from the broker. Only schemas from the registry are trusted: with a
    schema of the sender's choice, a few bytes can decode to a list that fills the memory."""
    return replace(record, headers=[header for header in record.headers if header[0] != SCHEMA])


def fetch_schemas(registry: ConfluentRegistryClient | None, deliveries: Sequence[Delivery]) -> Commands[None]:
    """Fetches the missing writer schemas from the registry, and decodes the messages that lacked them. The schema is added to
    the record as a header, so a parked message or dead letter no longer needs the registry. Raises RegistryError in an outage,
    after which the slot tries again."""
    for delivery in deliveries:
        needed = delivery.problem
        message = delivery.message
        if not isinstance(needed, SchemaNeeded) or message is None:
            continue
        if registry is not None:
            try:
                while (text := registry.schema(needed.id, needed.fingerprint)) is None:
                    yield SleepCommand(_POLL_S)
                    yield ControlCommand.FENCE
            except Undecodable as error:
                delivery.problem = error
                continue
            delivery.record = replace(delivery.record, headers=[*delivery.record.headers, (SCHEMA, text)])
        elif needed.optional:
            text = b""
            _warn_unchecked_protobuf(message.type, needed.id)
        else:
            continue
        delivery.message = replace(message, headers=[*message.headers, (SCHEMA, text)])
        delivery.decoded = DecodeStatus.RUN
        delivery.problem = None
        with_body(delivery)


@lru_cache(maxsize=1000)
def _warn_unchecked_protobuf(type: str, schema: object) -> None:
    _log.warning(
        "protobuf_unchecked",
        type=type,
        schema=str(schema),
        effect="a message type at a different position in the producer's .proto file is read as this type",
        do="set registry_url, so that its name is checked",
    )
