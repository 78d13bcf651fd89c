"""Checks the signature and the age of an incoming webhook, and returns its id for ``inbox.add``."""

from __future__ import annotations

import base64
import hmac
import re
import time
from codecs import BOM_UTF8
from collections.abc import Callable, Mapping, Sequence

import msgspec

from bothends.errors import ConfigError, InvalidWebhook

__all__ = ["StandardWebhooks", "StripeWebhooks"]

_TIMESTAMP = re.compile(r"[0-9]{1,12}")
_SIGNATURE = re.compile(r"(?<![^\s,])v1,([^\s,]+)")  # a proxy joins repeated headers with commas
_ID = re.compile(r"[!-~]{1,255}")


class _WebhookVerifier:
    """The base of the webhook verifiers: checks a webhook's HMAC signature and the age of its timestamp."""

    def __init__(self, *secrets: str, tolerance_s: float = 300, clock: Callable[[], float] = time.time) -> None:
        if any(secret and not isinstance(secret, str) for secret in secrets):
            raise ConfigError(f"give each webhook secret as a str; for a list, write {type(self).__name__}(*secrets)")
        secrets = tuple((secret or "").removeprefix("\ufeff").strip() for secret in secrets)
        if not secrets or not all(secret.removeprefix("whsec_").strip("=") for secret in secrets):
            raise ConfigError("a webhook secret is missing or empty: copy it from the sender's settings for this endpoint")
        if not hasattr(tolerance_s, "__float__"):
            raise ConfigError(f"tolerance_s={tolerance_s!r} is not a number: give seconds, such as 300")
        if not tolerance_s > 0:
            raise ConfigError(f"tolerance_s={tolerance_s} would refuse every webhook: give seconds above 0")
        self._keys = [self._key(secret) for secret in secrets]
        self._tolerance_s = tolerance_s
        self._clock = clock

    def _key(self, secret: str) -> bytes:
        return secret.encode()

    def _check(
        self, prefix: str, timestamp: str, body: bytes, signatures: Sequence[str], encode: Callable[[bytes], str]
    ) -> None:
        if not signatures or not _TIMESTAMP.fullmatch(timestamp):
            raise InvalidWebhook("the headers have no v1 signature, or no timestamp in seconds")
        signed = f"{prefix}{timestamp}.".encode() + body
        expected = [encode(hmac.digest(key, signed, "sha256")) for key in self._keys]
        if not any(
            hmac.compare_digest(signature, right) for signature in signatures if signature.isascii() for right in expected
        ):
            raise InvalidWebhook("no signature matches: check the secret, and verify the body exactly as it was received")
        if abs(self._clock() - int(timestamp)) > self._tolerance_s:
            raise InvalidWebhook(f"the timestamp is more than {self._tolerance_s:g} s from now: a replay, or a wrong clock")


class StandardWebhooks(_WebhookVerifier):
    """Verifies symmetric (``v1``) signatures of the Standard Webhooks specification.

    Args:
        secrets: One or more, as the sender shows them (``whsec_...``). Give the old and the new one during a rotation.
        tolerance_s: How far a webhook's timestamp may be in the past or in the future.
        clock: Returns the Unix time.

    Raises:
        ConfigError: For a missing or malformed secret, and for a tolerance that is not above 0.
    """

    def _key(self, secret: str) -> bytes:
        text = secret.removeprefix("whsec_")
        try:
            return base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
        except ValueError as error:
            raise ConfigError("a Standard Webhooks secret is whsec_ followed by base64: copy it again") from error

    def verify(self, body: bytes, headers: Mapping[str, str]) -> str:
        """Returns the id of the webhook with this raw ``body`` and these ``headers``, or raises InvalidWebhook."""
        _check_raw(body)
        id = _checked(_header(headers, "webhook-id"))
        if "." in id:  # dots separate the signed parts, so such an id could hide the beginning of a signed body
            raise InvalidWebhook("the webhook's id has a dot, which makes its signature ambiguous: send ids without dots")
        signatures = _SIGNATURE.findall(_header(headers, "webhook-signature", joined_by=" "))
        timestamp = _header(headers, "webhook-timestamp")
        self._check(f"{id}.", timestamp, body, signatures, lambda mac: base64.b64encode(mac).decode())
        return id


class _StripeEvent(msgspec.Struct):
    id: str


class StripeWebhooks(_WebhookVerifier):
    """Verifies the ``Stripe-Signature`` header. Create it with the parameters of ``StandardWebhooks``. It raises
    ConfigError for a missing secret, and for a tolerance that is not above 0."""

    def verify(self, body: bytes, headers: Mapping[str, str]) -> str:
        """Returns the id of the event with this raw ``body`` and these ``headers``, or raises InvalidWebhook."""
        _check_raw(body)
        parts = [part.strip() for part in _header(headers, "stripe-signature").split(",")]
        self._check("", ",".join(_values("t=", parts)), body, _values("v1=", parts), bytes.hex)
        try:
            return _checked(msgspec.json.decode(bytes(body).removeprefix(BOM_UTF8), type=_StripeEvent).id)
        except (msgspec.DecodeError, UnicodeError) as error:
            raise InvalidWebhook("the body is signed, but is not a JSON object with an id") from error
        except RecursionError:
            raise InvalidWebhook("the body is signed, but its JSON is nested too deeply to be read") from None


def _check_raw(body: object) -> None:
    if not isinstance(body, bytes | bytearray | memoryview):
        raise TypeError(f"verify needs the raw bytes, not a {type(body).__name__}: pass `await request.body()`")


def _header(headers: Mapping[str, str], wanted: str, joined_by: str | None = None) -> str:
    """Returns the first value of the header ``wanted``, or all its values joined by ``joined_by``. Raises InvalidWebhook if the
    header is missing or empty."""
    if not hasattr(headers, "items"):
        raise TypeError("verify needs all headers, not the signature alone: pass `request.headers`")
    values = [_text(value).strip() for name, value in headers.items() if _text(name).lower() == wanted and value]
    if not values:
        raise InvalidWebhook(f"the header {wanted} is missing or empty: check the sender's scheme, and what proxies pass on")
    return values[0] if joined_by is None else joined_by.join(values)


def _text(value: object) -> str:
    """Converts a header name or value to text. ASGI passes headers as bytes."""
    return value.decode("latin-1") if isinstance(value, bytes) else str(value)


def _values(prefix: str, parts: Sequence[str]) -> list[str]:
    return [part.removeprefix(prefix) for part in parts if part.startswith(prefix)]


def _checked(id: str) -> str:
    if not _ID.fullmatch(id):
        raise InvalidWebhook("the webhook has no id of 1 to 255 ASCII characters")
    return id
