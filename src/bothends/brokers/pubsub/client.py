"""Reads the URL, names topics and subscriptions, and makes single requests with Google's generated clients.

The URL is ``pubsub://HOST:PORT/PROJECT``; without a host it means Google's global endpoint. Its options are ``lease_s``,
``wait_s``, and ``emulator=true``, which switches TLS and credentials off.
"""

from __future__ import annotations

import hashlib
import math
import re
from collections.abc import Mapping
from functools import cached_property
from typing import Any
from urllib.parse import parse_qsl

import google.auth
import grpc
from google.api_core import exceptions
from google.auth.exceptions import GoogleAuthError, TransportError
from google.pubsub_v1 import PublisherClient, SubscriberClient
from google.pubsub_v1.services.publisher.transports import PublisherGrpcTransport
from google.pubsub_v1.services.subscriber.transports import SubscriberGrpcTransport

from bothends.base.config.urls import mask, parts_of
from bothends.base.events import queue_of
from bothends.brokers.queue.contract import ConsumerQueueId
from bothends.brokers.time_limit import time_left
from bothends.errors import Blame, ConfigError, PublishError

GLOBAL = "pubsub.googleapis.com"
CALL_S = 5.0
_PROJECT = r"[a-z0-9][a-z0-9.:-]{0,99}"
_SUBSCRIPTION = re.compile(rf"(projects/{_PROJECT}/subscriptions/)?[A-Za-z][A-Za-z0-9._~+%-]{{2,254}}")
_PLAIN = re.compile(r"(?!(?i:goog))[A-Za-z][A-Za-z0-9._-]{2,}")
_CHANNEL = (
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    ("grpc.max_metadata_size", 4 * 2**20),
    ("grpc.use_local_subchannel_pool", 1),  # or a new channel would share the connection that has just failed
)


class PubSubSettings:
    """The validated settings of a ``pubsub://`` URL. It also builds the resource paths of topics and subscriptions."""

    def __init__(self, url: str, options: Mapping[str, Any]) -> None:
        user, host, path, query = parts_of(url)
        self.shown, self.project = mask(url), path.strip("/")
        if user or not re.fullmatch(_PROJECT, self.project) or not re.fullmatch(r"(([\w.-]+|\[[\w:]+\])(:\d{1,5})?)?", host):
            raise ConfigError(f"{self.shown}: write pubsub://HOST/PROJECT, or pubsub:///PROJECT for the global endpoint")
        self.endpoint = host if re.search(r":\d+$", host) else f"{host or GLOBAL}:443"
        settings = dict(parse_qsl(query, keep_blank_values=True)) | dict(options)
        self.lease_s = math.ceil(self._seconds(settings, "lease_s", 15, 1, 600))
        self.wait_s = self._seconds(settings, "wait_s", 20, 0.1, 90)
        emulator = str(settings.pop("emulator", "false")).lower()
        self.emulator = emulator == "true"
        if emulator not in ("true", "false") or (self.emulator and not host):
            raise ConfigError(f"{self.shown}: emulator must be true or false, and true needs the emulator's host and port")
        if settings:
            raise ConfigError(f"{self.shown}: unknown option {min(settings)!r}; the options are emulator, lease_s and wait_s")

    def _seconds(self, given: dict[str, Any], name: str, default: float, least: float, most: float) -> float:
        try:
            seconds = float(given.pop(name, default))
        except TypeError, ValueError:
            seconds = math.nan
        if not least <= seconds <= most:
            raise ConfigError(f"{self.shown}: {name} must be a number of seconds from {least:g} to {most:g}")
        return seconds

    @cached_property
    def credentials(self) -> Any:
        return google.auth.default(scopes=PublisherGrpcTransport.AUTH_SCOPES)[0]

    def topic(self, name: str) -> str:
        return f"projects/{self.project}/topics/{_legal(name, 255)}"

    def subscriptions(self, group: str) -> str:
        """Returns the path prefix that all subscriptions of this consumer group share, and no other group's."""
        return f"projects/{self.project}/subscriptions/{_legal(group, 120)}~"

    def subscription(self, place: ConsumerQueueId) -> str:
        if (name := queue_of(place.topic)) is None:
            return self.subscriptions(place.group) + _legal(place.topic, 134)
        if (match := _SUBSCRIPTION.fullmatch(name)) is None:
            raise ConfigError(
                f"{place.topic!r} is not a valid subscription name; write queue:ID or queue:projects/PROJECT/subscriptions/ID"
            )
        return name if match[1] else f"projects/{self.project}/subscriptions/{name}"


def _legal(name: str, most: int) -> str:
    """Returns ``name`` if Pub/Sub allows it, or else a sanitized form of at most ``most`` characters that ends in ``+`` and a
    hash. No unchanged name has a ``+``, so the two kinds cannot collide."""
    if len(name) <= most and _PLAIN.fullmatch(name):
        return name
    digest = hashlib.sha256(name.encode(errors="surrogatepass")).hexdigest()[:32]
    return f"x{re.sub(r'[^A-Za-z0-9._-]', '-', name)[: most - 34]}+{digest}"


class PubSubClient:
    """One gRPC connection to Pub/Sub, opened at the first request and again after a failure. The SDK's retries are off."""

    def __init__(self, target: PubSubSettings) -> None:
        self.target = target
        self._channel: grpc.Channel | None = None
        self._clients: tuple[Any, ...] = ()

    def call(self, method: str, path: str, request: Any, timeout_s: float = CALL_S) -> Any:
        """Makes one request about the resource ``path``. Raises PublishError, whose cause is the SDK's error."""
        try:
            client = next(candidate for candidate in self._clients or self._connect() if hasattr(candidate, method))
            return getattr(client, method)(request=request, retry=None, timeout=time_left(timeout_s))
        except GoogleAuthError as error:
            raise PublishError(
                f"{self.target.shown}: no credentials: {error}",
                blame=Blame.BROKER,
                reason="unavailable" if isinstance(error, TransportError) else "denied",
            ) from error
        except exceptions.GoogleAPICallError as error:
            refusal = self._refusal(error, method, path)
            if refusal.reason == "unavailable" or (refusal.reason == "timeout" and method != "pull"):
                self.close()
            raise refusal from error

    def _connect(self) -> tuple[Any, ...]:
        target = self.target
        self._channel = channel = (
            grpc.insecure_channel(target.endpoint, _CHANNEL)
            if target.emulator
            else PublisherGrpcTransport.create_channel(target.endpoint, credentials=target.credentials, options=_CHANNEL)
        )
        self._clients = (
            PublisherClient(transport=PublisherGrpcTransport(channel=channel)),
            SubscriberClient(transport=SubscriberGrpcTransport(channel=channel)),
        )
        return self._clients

    def _refusal(self, error: exceptions.GoogleAPICallError, method: str, path: str) -> PublishError:
        detail = f"{method} on {path}: {error.message}"
        match error:
            case exceptions.NotFound():
                return PublishError(f"{detail}; run: bothends topics create", blame=Blame.TOPIC, reason="unknown_topic")
            case exceptions.PermissionDenied() | exceptions.FailedPrecondition():  # such as a disabled encryption key
                return PublishError(f"access denied: {detail}", blame=Blame.TOPIC, reason="denied")
            case exceptions.AlreadyExists():
                return PublishError(detail, blame=Blame.TOPIC, reason="exists")
            case exceptions.InvalidArgument():
                return PublishError(detail, blame=Blame.MESSAGE if method == "publish" else Blame.TOPIC, reason="invalid")
            case exceptions.Unauthenticated():
                reason = "denied"
            case exceptions.DeadlineExceeded():
                reason = "timeout"
            case exceptions.ResourceExhausted():
                reason = "throttled"
            case _:
                reason = "unavailable"
        return PublishError(f"{self.target.shown}: {detail}", blame=Blame.BROKER, reason=reason)

    def close(self) -> None:
        channel, self._channel, self._clients = self._channel, None, ()
        if channel is not None:
            channel.close()
