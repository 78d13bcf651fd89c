"""Computes the content hash that the inbox stores with each message. Two bodies have the same content if their hashes are
equal.

The hash is the SHA-256 of canonical JSON: names sorted by code point, no white space, strings in their shortest form,
number tokens as written (1.0 and 1.00 differ). A body that is not JSON, or has a name twice in one object, is hashed
unchanged.

``bothends erase`` finds content that outlives its message by a hash of the key, the *key digest* (ADR 74). Digests are stored,
so their form never changes.
"""

import json
import math
import re
from hashlib import sha256
from itertools import accumulate
from typing import Any

import msgspec

HASH_OF_NONE = bytes(32)
"""The hash of a message without a body (a tombstone). No body is known to have it."""

_DEPTH_MAX = 200
"""JSON that is nested deeper than this is hashed unchanged, so that the hash does not depend on how much stack is left."""
_KEY_BYTES, _TOPIC_BYTES = 16, 8


def content_hash(body: bytes | None) -> bytes:
    """Returns the 32-byte hash of a message body, which is the same for bodies with equal content. Headers are not part of
    it."""
    if body is None:
        return HASH_OF_NONE
    return sha256(canonical(body)).digest()


def canonical(body: bytes) -> bytes:
    """Returns ``body`` as canonical JSON (sorted names, no white space), or unchanged if it has no canonical form."""
    if len(body) > _DEPTH_MAX and body.count(b"[") + body.count(b"{") > _DEPTH_MAX and _depth(body) > _DEPTH_MAX:
        return body
    try:
        fast = _encode(_decode(body))
    except msgspec.DecodeError, UnicodeError:
        return _canonical_slow_path(body)
    # Re-encoding never lengthens valid JSON. So equal length proves that nothing was lost: no name stood twice, and
    # there was no white space, longer escape or "-0" either. Any other body takes the slow, exact way.
    return fast if len(fast) == len(body) else _canonical_slow_path(body)


def _raw_number(token: str) -> msgspec.Raw:
    return msgspec.Raw(token.encode())


def _unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    members = dict(pairs)
    if len(members) != len(pairs):
        raise ValueError("a name stands twice")
    return members


def _no_constant(token: str) -> Any:
    raise ValueError(f"{token} is not JSON")


_decode = msgspec.json.Decoder(float_hook=_raw_number).decode
_encode = msgspec.json.Encoder(order="sorted").encode
_exact = json.JSONDecoder(
    parse_float=_raw_number,
    parse_int=_raw_number,
    parse_constant=_no_constant,
    object_pairs_hook=_unique,
)


def _canonical_slow_path(body: bytes) -> bytes:
    try:
        value = _exact.decode(body.decode())
    except ValueError:
        return body
    try:
        return _encode(value)
    except UnicodeEncodeError:
        # The body has an escaped lone surrogate, which UTF-8 cannot encode. In this fallback, each number is written as a pair
        # that begins with NaN. Valid JSON has no NaN, so the pair cannot be confused with real content.
        return json.dumps(value, sort_keys=True, default=lambda number: [math.nan, bytes(number).decode()]).encode()


_NO_BRACKETS = re.compile(rb'"(?:[^"\\]|\\.)*+"?|[^][{}"]+', re.DOTALL)


def _depth(body: bytes) -> int:
    brackets = _NO_BRACKETS.sub(b"", body)
    return max(accumulate(1 if bracket in b"[{" else -1 for bracket in brackets), default=0)


def key_digest(key: bytes | None, topic: str | None, *, id: str = "") -> bytes:
    """Returns the digest of a message key, followed by the digest of its topic if one is given. For a message without a key,
    its ``id`` is used. Digests may be concatenated, so a search asks whether the stored value contains the wanted digest."""
    digest = sha256(id.encode(errors="replace") if key is None else key).digest()[:_KEY_BYTES]
    return digest if topic is None else digest + sha256(topic.encode(errors="replace")).digest()[:_TOPIC_BYTES]
