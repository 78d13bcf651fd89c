"""Makes the digests by which ``bothends erase`` finds content that outlives its message (ADR 74). They are stored, so their
form never changes."""

from __future__ import annotations

from hashlib import sha256

_KEY_BYTES, _TOPIC_BYTES = 16, 8


def key_digest(key: bytes | None, topic: str | None, *, id: str = "") -> bytes:
    """Returns the digest of a message key, followed by the digest of its topic if one is given. For a message without a key,
    its ``id`` is used. Digests may be concatenated, so a search asks whether the stored value contains the wanted digest."""
    digest = sha256(id.encode(errors="replace") if key is None else key).digest()[:_KEY_BYTES]
    return digest if topic is None else digest + sha256(topic.encode(errors="replace")).digest()[:_TOPIC_BYTES]
