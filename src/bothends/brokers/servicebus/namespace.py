"""Reads the URL, makes the SDK's clients with one shared token of Microsoft Entra, maps names, and translates the SDK's
errors."""

from __future__ import annotations

import hashlib
import math
import re
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, unquote

from azure.core.credentials import AccessToken, TokenCredential
from azure.core.exceptions import AzureError, ClientAuthenticationError, HttpResponseError, ResourceNotFoundError
from azure.core.pipeline.transport import RequestsTransport
from azure.identity import DefaultAzureCredential
from azure.servicebus import ServiceBusClient, exceptions
from azure.servicebus.management import ServiceBusAdministrationClient

from bothends.base.config.urls import addresses, mask, parts_of
from bothends.base.events import queue_of
from bothends.brokers.queue.contract import ConsumerQueueId
from bothends.brokers.servicebus.sdk import tls_context
from bothends.errors import Blame, ConfigError, PublishError

__all__ = ["ServiceBusEntityPath", "Namespace", "address_of", "topic_name", "translated"]

_MANAGEMENT_S = 2.5
"""Seconds for a request that a poll may make."""
_NUMBERS = {
    "lease_s": (15, 1, 300),
    "wait_s": (55, 0.1, 60),
    "sessions": (32, 1, 256),
    "message_bytes": (256_000, 1, 1_000_000),
}
"""Default, lowest and highest value of each option."""
_PLAIN_NAME = re.compile(r"[a-z0-9]([a-z0-9._-]*[a-z0-9])?")
_MAPPED_NAME = re.compile(r".*--[0-9a-f]{16}")
_WRONG_KEY = re.compile(r"InvalidSignature|invalid signature|InvalidIssuer|InvalidAudience|ExpiredToken|MalformedToken", re.I)
_BEFORE_S = 300.0
"""Seconds before a token's end from which a new one is asked for. Until then, credentials that keep one return the same."""
_AGAIN_S, _AFTER_FAILURE_S = 30.0, 5.0
"""Least seconds between two requests: after a token, and after a failure."""
_WAIT_S = 30.0
"""Seconds for which a connection without a token waits for the request of another one."""


class ServiceBusEntityPath(NamedTuple):
    name: str
    """The name of a queue, or of the subscription's topic."""
    subscription: str = ""

    def __str__(self) -> str:
        return f"{self.name}/subscriptions/{self.subscription}" if self.subscription else self.name


def _allowed(name: str, most: int) -> str:
    """Returns ``name`` if it is a valid Service Bus name of at most ``most`` characters, or else a sanitized form that ends in
    its hash. Service Bus ignores case, and requires a letter or digit at both ends."""
    if len(name) <= most and _PLAIN_NAME.fullmatch(name) and not _MAPPED_NAME.fullmatch(name):
        return name
    start = re.sub(r"[^a-z0-9._-]", "-", name.lower()).lstrip("._-")[: most - 18] or "x"
    return f"{start}--{hashlib.sha256(name.encode()).hexdigest()[:16]}"


def topic_name(topic: str) -> str:
    return _allowed(topic, 260)


def address_of(place: ConsumerQueueId) -> ServiceBusEntityPath:
    if (queue := queue_of(place.topic)) is None:
        return ServiceBusEntityPath(topic_name(place.topic), _allowed(place.group, 50))
    return ServiceBusEntityPath(*re.split("/subscriptions/", queue, maxsplit=1, flags=re.I))


@contextmanager
def translated(what: object) -> Iterator[None]:
    """Raises PublishError in place of the SDK's errors. ``what`` names the entity."""
    try:
        yield
    except (AzureError, OSError) as error:
        blame, reason = _blame(error)
        raise PublishError(f"Service Bus, {what}: {str(error)[:400]}", blame=blame, reason=reason) from error


def _blame(error: Exception) -> tuple[Blame, str]:
    status = error.status_code if isinstance(error, HttpResponseError) else None
    if isinstance(error, exceptions.MessagingEntityNotFoundError | ResourceNotFoundError) or status == 404:
        return Blame.TOPIC, "unknown_topic"
    if status in (401, 403) or isinstance(error, exceptions.ServiceBusAuthorizationError):
        return Blame.BROKER if _WRONG_KEY.search(str(error)) else Blame.TOPIC, "denied"
    if isinstance(error, exceptions.ServiceBusAuthenticationError | ClientAuthenticationError):
        # The SDK also says this if a token or an answer does not come in time, so it is tried again.
        return Blame.BROKER, "unavailable"
    if isinstance(error, exceptions.MessagingEntityDisabledError):
        return Blame.TOPIC, "denied"
    if isinstance(error, exceptions.ServiceBusQuotaExceededError):
        return Blame.TOPIC, "queue_full"
    if isinstance(error, exceptions.MessageSizeExceededError):
        return Blame.MESSAGE, "too_large"
    return Blame.BROKER, "unavailable"


class _PlainHttpTransport(RequestsTransport):  # type: ignore[misc, unused-ignore]
    """An HTTP transport that sends requests without TLS. The SDK's management client would use TLS even for an emulator."""

    def send(self, request: Any, **options: Any) -> Any:
        request.url = "http" + request.url.removeprefix("https").removeprefix("http")
        return super().send(request, **options)


class Namespace:
    """Creates the clients for a Service Bus namespace. Any thread may use this object, but each client belongs to one
    thread."""

    def __init__(self, url: str, **given: object) -> None:
        user, self._authority, path, query = parts_of(url)
        options, error_prefix = dict(parse_qsl(query, keep_blank_values=True)), f"{mask(url)}: "
        options |= {name: str(value).lower() for name, value in given.items()}
        if unknown := sorted(options.keys() - {"tls", *_NUMBERS}):
            raise ConfigError(f"{error_prefix}unknown option {unknown[0]!r}; the options are tls, {', '.join(_NUMBERS)}")
        if options.get("tls", "true") not in ("true", "false"):
            raise ConfigError(f"{error_prefix}tls must be true or false")
        self._tls = options.get("tls") != "false"
        self.lease_s, self.wait_s, sessions, size = (_number(error_prefix, name, options) for name in _NUMBERS)
        self.sessions, self.message_bytes = int(sessions), int(size)
        policy, _, key = map(unquote, user.partition(":"))
        if not re.fullmatch(r"[\w.-]+(:\d{1,5})?", self._authority) or path.strip("/") or (user and not (policy and key)):
            raise ConfigError(
                f"{error_prefix}write servicebus://NAME.servicebus.windows.net, or put POLICY:KEY@ before the host, "
                f"with %2F for each / of the key"
            )
        ((host, port),) = addresses(self._authority)
        self.host = host.lower()
        if ";" in policy + key:
            raise ConfigError(
                f"{error_prefix}POLICY and KEY must not contain ';'; take them from SharedAccessKeyName and SharedAccessKey"
            )
        if self._tls and port not in ("", "5671"):
            raise ConfigError(f"{error_prefix}the SDK supports only port 5671 with TLS; for an emulator, add tls=false")
        if not self._tls and not user:
            raise ConfigError(f"{error_prefix}tls=false is for emulators, and needs POLICY:KEY@ before the host")
        self._secret = user and (
            f"Endpoint=sb://{self.host if self._tls else self._authority};SharedAccessKeyName={policy};"
            f"SharedAccessKey={key};UseDevelopmentEmulator={str(not self._tls).lower()}"
        )
        self._credential: DefaultAzureCredential | None = None
        self._token: CachingTokenCredential | None = None
        self._making = threading.Lock()

    def _shared_token(self) -> CachingTokenCredential:
        with self._making:
            if self._token is None:
                self._credential = DefaultAzureCredential()
                self._token = CachingTokenCredential(self._credential)
            return self._token

    def client(self, opening_s: float) -> ServiceBusClient:
        """Creates a client for sending and receiving. ``opening_s`` limits the opening of each sender or receiver."""
        ssl_context = tls_context() if self._tls else None
        options: dict[str, Any] = {"retry_total": 0, "try_timeout": opening_s, "ssl_context": ssl_context}
        if self._secret:
            return ServiceBusClient.from_connection_string(self._secret, **options)
        return ServiceBusClient(self.host, self._shared_token(), **options)

    def management(self, answer_s: float | None = None) -> ServiceBusAdministrationClient:
        """``answer_s`` is for a client whose requests take longer than a poll may."""
        limits: dict[str, Any] = dict.fromkeys(("connection_timeout", "read_timeout"), answer_s or _MANAGEMENT_S)
        transport = RequestsTransport(**limits) if self._tls else _PlainHttpTransport(use_env_settings=False, **limits)
        if self._secret:
            return ServiceBusAdministrationClient.from_connection_string(self._secret, retry_total=0, transport=transport)
        return ServiceBusAdministrationClient(self.host, self._shared_token(), retry_total=0, transport=transport)

    def close(self) -> None:
        with self._making:
            credential = self._credential
            self._credential = self._token = None
        if credential is not None:
            credential.close()


def _number(error_prefix: str, name: str, options: dict[str, str]) -> float:
    default, low, high = _NUMBERS[name]
    text = options.get(name, str(default))
    if not re.fullmatch(r"[0-9]+(\.[0-9]+)?", text) or not low <= float(text) <= high:
        raise ConfigError(f"{error_prefix}{name} must be a number from {low} to {high}, not {text!r}")
    return float(text)


class CachingTokenCredential:
    """An Azure credential that caches one access token for all threads and connections. The SDK asks it for only one scope.

    The SDK asks for a token for each connection, and so for each key. Some credentials keep none: that of ``az login`` starts a
    process each time.
    """

    def __init__(self, credential: TokenCredential) -> None:
        self._credential = credential
        self._asking = threading.Lock()
        self._token: AccessToken | None = None
        self._failure = ""
        self._not_before_s = -math.inf

    def get_token(self, *scopes: str, **options: Any) -> AccessToken:
        """Returns the cached token, and renews it shortly before it expires. While it is valid, only the renewing thread waits.
        Raises ClientAuthenticationError if there is no token."""
        if options.get("claims"):  # the service has refused the token, and says what a new one needs
            self._token = self._credential.get_token(*scopes, **options)
            return self._token
        if self._asking.acquire(timeout=0 if self._lasts(0) else _WAIT_S):
            try:
                if not self._lasts(_BEFORE_S) and time.monotonic() >= self._not_before_s:
                    self._ask(scopes)
            finally:
                self._asking.release()
        if self._token is None or (self._failure and not self._lasts(0)):
            raise ClientAuthenticationError(self._failure or f"Microsoft Entra did not return a token within {_WAIT_S:g} s")
        return self._token

    def _lasts(self, seconds: float) -> bool:
        return self._token is not None and self._token.expires_on > time.time() + seconds

    def _ask(self, scopes: tuple[str, ...]) -> None:
        try:
            self._token = self._credential.get_token(*scopes)
            self._failure = ""
        except (AzureError, OSError) as error:
            self._failure = str(error) or type(error).__name__
        self._not_before_s = time.monotonic() + (_AFTER_FAILURE_S if self._failure else _AGAIN_S)
