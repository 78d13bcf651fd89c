"""The headers of one record, written plainly: what relays must send (``engine/relay/records.py`` makes the same, faster)."""

from bothends.base.codecs.cloudevents import is_text, unpack_attributes, unpack_headers


def to_headers(
    id: str,
    source: str,
    type: str,
    time: str,
    version: int,
    key: bytes | None,
    content_type: str | None,
    attributes: str | None,
    headers: bytes | None,
) -> list[tuple[str, bytes]]:
    """From the columns of a row in the outbox. The event's own headers come last, in their order."""
    found = [
        ("ce_specversion", b"1.0"),
        ("ce_id", id.encode()),
        ("ce_source", source.encode()),
        ("ce_type", type.encode()),
        ("ce_time", time.encode()),
        ("ce_dataversion", str(version).encode()),
    ]
    if content_type is not None:
        found.append(("content-type", content_type.encode()))
    if key and is_text(key.decode(errors="surrogateescape")):
        found.append(("ce_partitionkey", key))
    found += [(f"ce_{name}", value.encode()) for name, value in unpack_attributes(attributes).items()]
    return found + unpack_headers(headers)
