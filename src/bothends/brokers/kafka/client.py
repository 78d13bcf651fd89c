"""Holds the settings of all Kafka clients, logs them in, translates their errors, and frees the clients safely.

Short-lived tokens (SASL/OAUTHBEARER) come from the function that ``password_from`` in the URL names.
"""

from __future__ import annotations

import atexit
import math
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

from confluent_kafka import Consumer, KafkaError, KafkaException

from bothends.base.config import passwords
from bothends.base.config.urls import mask, mask_quoted
from bothends.brokers.time_limit import time_left
from bothends.core.thread_context import empty_context
from bothends.errors import Blame, ConfigError, PublishError
from bothends.telemetry import logs, outages

LOG = logs.get("brokers.kafka")

_KBYTES_MAX = 131_072
_QUEUED_ERRORS_MAX = 100
_ASK_AGAIN_S, _ANSWER_MIN_S = 0.1, 0.2
"""The pause before a request is repeated, and the least time that must be left for its answer."""

PRODUCER: dict[str, Any] = {
    "acks": "all",
    "enable.idempotence": True,
    "enable.gapless.guarantee": True,
    # Records never expire while they wait: later records of the same key would be appended without the expired one.
    "message.timeout.ms": 0,
    # Java's default. With librdkafka's own (CRC32), Java producers would put the same key into another partition.
    "partitioner": "murmur2_random",
    "allow.auto.create.topics": False,
}
"""Fixed settings, since the promises of ``contract.Publisher`` depend on them. A URL that sets one to another value is
refused."""

PRODUCER_DEFAULTS: dict[str, Any] = {
    "linger.ms": 5,
    "queue.buffering.max.messages": 100_000,
    "queue.buffering.max.kbytes": _KBYTES_MAX,
    # Records of an unknown topic fail after this time. The relay checks that a topic exists before it sends.
    "topic.metadata.propagation.max.ms": 5_000,
}

CONSUMER: dict[str, Any] = {
    "group.protocol": "classic",
    "partition.assignment.strategy": "cooperative-sticky",
    "enable.auto.commit": False,
    "enable.auto.offset.store": False,
    # If the log no longer has a position, records are lost. That must be reported, so the client may not move the position.
    "auto.offset.reset": "error",
    "isolation.level": "read_committed",
    "allow.auto.create.topics": False,
}

CONSUMER_DEFAULTS: dict[str, Any] = {
    "session.timeout.ms": 6_000,
    "heartbeat.interval.ms": 1_500,
    # A resumed partition waits until the fetch for the other partitions has returned. librdkafka's 500 ms would make an idle
    # consumer cheaper, but would cost one busy partition with events of 1 kB about 40 % of its rate.
    "fetch.wait.max.ms": 100,
    "fetch.queue.backoff.ms": 5,
    "queued.max.messages.kbytes": 32_768,
    # New partitions and topics are found within this time.
    "topic.metadata.refresh.interval.ms": 10_000,
}

_COMMON_DEFAULTS: dict[str, Any] = {
    "client.id": "bothends",
    "reconnect.backoff.ms": 50,
    "reconnect.backoff.max.ms": 1_000,
    "socket.keepalive.enable": True,
    # A client leaves a silent connection only when a request on it has taken this long, however short our own wait for the
    # answer was. This is Java's default. With librdkafka's, a broker that has moved stops relays and workers for a minute.
    "socket.timeout.ms": 30_000,
    "socket.nagle.disable": True,
    # The client would log each try to connect, dozens a second while a broker is away; telemetry.outages reports an outage
    # once. To debug, add ?log_level=7 to the URL: the client then writes to stderr.
    "log_level": 0,
}
_SHARED_S = 10.0
"""Seconds for which the clients of one broker share a token before the password function is called again."""
_LIFE_S, _AGAIN_S = 25.0, 5.0
"""The token lifetime that is reported to a client, for a new token and for an old one. The client asks again after 80 % of
it."""
_WAIT_S = 0.25
"""Seconds for which clients that have a token wait for a new one."""


def common_settings(url: str, options: dict[str, Any]) -> dict[str, Any]:
    """Returns client settings from ``kafka://[user:password@]host:port[,host:port][/]?name=value``; ``options`` override them.

    Raises ConfigError without a host, or if a setting contradicts one of ``PRODUCER`` or ``CONSUMER``.
    """
    parts = urlsplit(url)
    credentials, _, hosts = parts.netloc.rpartition("@")
    if not hosts or parts.path not in ("", "/"):
        raise ConfigError(f"the broker URL must be kafka://host:port[,host:port][/?name=value], not {mask(url)!r}")
    settings: dict[str, Any] = dict(parse_qsl(parts.query, keep_blank_values=True))
    if credentials:
        user, _, password = credentials.partition(":")
        settings |= {"sasl.username": unquote(user), "sasl.password": unquote(password)}
    settings |= options
    for fixed in (PRODUCER, CONSUMER):
        for name, value in fixed.items():
            if name in settings and str(settings[name]).lower() != str(value).lower():
                raise ConfigError(
                    f"{mask(url)!r} sets {name}, but bothends needs {name}={value}: remove the setting"
                    + (', and use consumer(start="latest") to skip old events' if name == "auto.offset.reset" else "")
                )
    return _COMMON_DEFAULTS | {"bootstrap.servers": hosts} | settings


def refuse_settings(url: str, error: KafkaException) -> ConfigError:
    """Returns the ConfigError for settings that the client refuses. Raise it from None, since ``error`` may quote a secret."""
    reason = error.args[0] if error.args else error
    text = reason.str() if isinstance(reason, KafkaError) else str(reason)
    return ConfigError(f"the Kafka client refuses the settings of {mask(url)!r}: {mask_quoted(text, url)}")


# Errors

_MESSAGE_ERRORS = {
    KafkaError.MSG_SIZE_TOO_LARGE: "too_large",
    KafkaError.RECORD_LIST_TOO_LARGE: "too_large",
    KafkaError.INVALID_MSG: "invalid",
    KafkaError.INVALID_MSG_SIZE: "invalid",
    KafkaError.INVALID_RECORD: "invalid",
    KafkaError.POLICY_VIOLATION: "policy",
    KafkaError._BAD_MSG: "invalid",
    KafkaError._INVALID_ARG: "invalid",
}
_TOPIC_ERRORS = {
    KafkaError.UNKNOWN_TOPIC_OR_PART: "unknown_topic",
    KafkaError.UNKNOWN_TOPIC_ID: "unknown_topic",
    KafkaError._UNKNOWN_TOPIC: "unknown_topic",
    KafkaError._UNKNOWN_PARTITION: "unknown_partition",
    KafkaError.TOPIC_EXCEPTION: "invalid_topic",
    KafkaError.TOPIC_AUTHORIZATION_FAILED: "denied",
    KafkaError.LEADER_NOT_AVAILABLE: "no_leader",
    KafkaError.NOT_LEADER_FOR_PARTITION: "no_leader",
    KafkaError.NOT_ENOUGH_REPLICAS: "not_enough_replicas",
    KafkaError.NOT_ENOUGH_REPLICAS_AFTER_APPEND: "not_enough_replicas",
    KafkaError.KAFKA_STORAGE_ERROR: "storage",
    KafkaError.INVALID_TIMESTAMP: "clock",  # the client stamps each record as it sends it
}
_DENIED = {
    KafkaError.TOPIC_AUTHORIZATION_FAILED: "grant this client {right} on the topic",
    KafkaError.GROUP_AUTHORIZATION_FAILED: "grant this client {right} on the group",
    KafkaError.CLUSTER_AUTHORIZATION_FAILED: "grant this client Write on the topic, and before Kafka 2.8 IdempotentWrite",
    **dict.fromkeys(
        (KafkaError._AUTHENTICATION, KafkaError.SASL_AUTHENTICATION_FAILED),
        "correct the user, the password and sasl.mechanism in the URL",
    ),
}
_ADVICE = {
    "too_large": "raise the topic's max.message.bytes, or make the event smaller",
    "unknown_topic": "create it with: bothends topics create",
    "unknown_partition": "its broker may be restarting; try again",
    "clock": "correct the clock of this machine, or set the topic's message.timestamp.type=LogAppendTime",
    "group_max_size_reached": "run fewer workers of this consumer, or raise the server's group.max.size",
    "not_enough_replicas": "bring the topic's replicas back to min.insync.replicas",
    **dict.fromkeys(
        ("not_coordinator", "coordinator_not_available", "coordinator_load_in_progress"),
        "the group has no coordinator yet, for example after a restart; try again, and if this persists, check that every "
        "partition of __consumer_offsets has a leader",
    ),
}

NO_LEADER = frozenset(
    {
        KafkaError.NOT_LEADER_FOR_PARTITION,
        KafkaError.LEADER_NOT_AVAILABLE,
        KafkaError.UNKNOWN_TOPIC_OR_PART,
        KafkaError.FENCED_LEADER_EPOCH,
        KafkaError.UNKNOWN_LEADER_EPOCH,
        KafkaError.OFFSET_NOT_AVAILABLE,
        KafkaError.REPLICA_NOT_AVAILABLE,
        KafkaError._UNKNOWN_PARTITION,
        KafkaError._DESTROY_BROKER,
    }
)
"""Error codes that Kafka returns briefly after a topic was created, or a partition has moved to another broker."""
NO_COORDINATOR = frozenset(
    {
        KafkaError.NOT_COORDINATOR,
        KafkaError.COORDINATOR_NOT_AVAILABLE,
        KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
        KafkaError._DESTROY_BROKER,
    }
)
"""Error codes that Kafka returns while it loads a group: at the first use of a cluster, and at each restart of a broker."""

COLLATERAL = frozenset({KafkaError._PURGE_QUEUE, KafkaError._PURGE_INFLIGHT, KafkaError._GAPLESS_GUARANTEE, KafkaError._FATAL})
"""Error codes that say nothing about the record itself. It failed together with another record, or with the client."""


def error_of(failure: KafkaException | KafkaError) -> KafkaError:
    if isinstance(failure, KafkaException):
        inner: KafkaError = failure.args[0]
        return inner
    return failure


def publish_error(failure: KafkaException | KafkaError, what: str, *, right: str = "Describe") -> PublishError:
    """Turns a Kafka error into a PublishError. ``what`` names the object of the request: ``topic 'orders.events'``,
    ``kafka://...``. ``right`` is the ACL operation that the request needs. For unknown codes the broker is to blame."""
    error = error_of(failure)
    code = error.code()
    if code in _DENIED:
        blame = Blame.TOPIC if code in _TOPIC_ERRORS else Blame.BROKER
        return PublishError(
            f"{what}: denied ({error.str()}); {_DENIED[code].format(right=right)}", blame=blame, reason="denied"
        )
    if code in _MESSAGE_ERRORS:
        blame, reason = Blame.MESSAGE, _MESSAGE_ERRORS[code]
    elif code in _TOPIC_ERRORS:
        blame, reason = Blame.TOPIC, _TOPIC_ERRORS[code]
    else:
        blame, reason = Blame.BROKER, "fatal" if error.fatal() else error.name().lower().lstrip("_")
    advice = _ADVICE.get(reason)
    return PublishError(f"{what}: {error.str()}" + (f"; {advice}" if advice else ""), blame=blame, reason=reason)


@contextmanager
def as_publish_errors(what: str, *, right: str = "Describe") -> Iterator[None]:
    """Raises the errors of Kafka in the block as PublishError. See ``publish_error``."""
    try:
        yield
    except KafkaException as error:
        raise publish_error(error, what, right=right) from error


@contextmanager
def refusals_of(client: Consumer) -> Iterator[None]:
    """If a request in the block fails because access was denied, raises that denial instead of the timeout that it causes. The
    client keeps looking for the coordinator, and reports the reason only in its message queue. ``client`` must not have joined
    its group."""
    try:
        yield
    except KafkaException as failure:
        for message in client.consume(_QUEUED_ERRORS_MAX, 0):
            if (error := message.error()) is not None and error.code() in _DENIED:
                raise KafkaException(error) from failure
        raise


def retry_on[T](codes: frozenset[int], request: Callable[[float], T], timeout_s: float) -> T:
    """Repeats ``request`` while it raises a KafkaException with one of ``codes``. The client does not retry these errors.

    ``request`` gets the seconds that are left of ``timeout_s``. Raises the last error when the time is up.
    """
    deadline = time.monotonic() + time_left(timeout_s)
    while True:
        try:
            return request(time_left(deadline - time.monotonic()))
        except KafkaException as error:
            if error_of(error).code() not in codes or deadline - time.monotonic() < _ASK_AGAIN_S + _ANSWER_MIN_S:
                raise
        time.sleep(_ASK_AGAIN_S)


# Freeing


open_owners: set[Any] = set()
"""Brokers whose admin client is not freed yet."""


def free(doomed: list[Any], timeout_s: float) -> None:
    """Frees the client in ``doomed``, to which there must be no other reference. Freeing may wait for a broker that does not
    answer; after ``timeout_s`` it goes on in a thread of its own.

    The garbage collector must never free a client. That ends the client's threads and waits for them, and one of them runs
    Python when an answer arrives. If it began a collection that freed the client, it would wait for itself, and librdkafka
    aborts the process. So ``open_owners`` keeps a reference to each open admin client.
    """
    freeing = threading.Thread(target=doomed.clear, name="bothends-kafka-free", daemon=True, **empty_context())
    freeing.start()
    freeing.join(max(0.0, timeout_s))


@atexit.register
def _free_all() -> None:
    """Closes all open Kafka brokers at exit, while threads can still run Python. A client that is freed later would wait for
    its threads for ever."""
    for owner in list(open_owners):
        owner.close()


class OAuthTokenProvider:
    """Fetches and caches the OAuth token for one broker's Kafka clients, and serves as their ``oauth_cb``. Any thread may use
    it.

    The client connects in threads of its own, with the token that it was last given. So it gets a new one every 20 seconds.
    """

    def __init__(self, url: str, function: str, extensions: dict[str, str]) -> None:
        self._url, self._function, self.extensions = url, function, extensions
        self._lock, self._starting = threading.Lock(), threading.Lock()
        self._ended_at = self._wait_until = -math.inf
        self._renewing: threading.Thread | None = None
        self.latest = ""
        self._failure = ""

    def failure(self) -> PublishError | None:
        """Returns the error of the latest call of the password function, or None if that call gave a token."""
        text = self._failure
        return PublishError(f"{mask(self._url)}: {text}", blame=Blame.BROKER, reason="no_password") if text else None

    def renew(self) -> None:
        """Fetches a new token from the password function, unless that has just answered. After a failure the previous token is
        kept, since it may still be valid. If there is none, raises PublishError, or ConfigError if the function does not
        exist."""
        began_at = time.monotonic()
        with self._lock:
            if self._ended_at <= began_at and (self._failure or began_at - self._ended_at >= _SHARED_S):
                self._ask()
            if (failure := self.failure()) is None:
                outages.back(self._url, passwords.PARAMETER)
            elif self.latest:
                outages.lost(self._url, passwords.PARAMETER, failure)
            else:
                raise failure

    def _ask(self) -> None:
        try:
            self.latest, self._failure = passwords.ask(self._function), ""
        except (passwords.NoPassword, ConfigError) as error:
            if isinstance(error, ConfigError) and not self.latest:
                raise
            self._failure = str(error)
        self._ended_at = time.monotonic()

    def renew_soon(self) -> bool:
        """Renews the token, and returns whether a fresh one is available. If there is a previous token, waits only briefly: an
        admin client delivers its answers on the thread that asks for tokens, and consumers deliver nothing without those
        answers."""
        if not self.latest:
            self.renew()
            return True
        with self._starting:
            if self._renewing is None or not self._renewing.is_alive():
                self._renewing = threading.Thread(
                    target=self.renew, name="bothends-kafka-token", daemon=True, **empty_context()
                )
                self._wait_until = time.monotonic() + _WAIT_S
                self._renewing.start()
            renewing, wait_s = self._renewing, self._wait_until - time.monotonic()
        renewing.join(max(0.0, wait_s))
        return not renewing.is_alive() and not self._failure

    def __call__(self, _config: str | None) -> tuple[str, float, str, dict[str, str]]:
        life_s = _LIFE_S if self.renew_soon() else _AGAIN_S
        return self.latest, time.time() + life_s, "", self.extensions


def with_token(url: str, settings: dict[str, Any]) -> dict[str, Any]:
    """Returns ``settings`` with ``password_from`` replaced by the Kafka client's OAuth settings. Raises ConfigError if other
    settings contradict it."""
    if passwords.PARAMETER not in settings:
        return settings
    settings = {"security.protocol": "SASL_SSL"} | settings
    function = passwords.checked(settings.pop(passwords.PARAMETER))
    mechanisms = {str(settings.pop(name, "OAUTHBEARER")).upper() for name in ("sasl.mechanism", "sasl.mechanisms")}
    if mechanisms != {"OAUTHBEARER"} or not str(settings["security.protocol"]).upper().startswith("SASL_"):
        raise ConfigError(
            f"{mask(url)!r} has {passwords.PARAMETER}=, which on Kafka needs sasl.mechanism=OAUTHBEARER and "
            "security.protocol=SASL_SSL or SASL_PLAINTEXT; remove both settings"
        )
    pairs = [pair.partition("=") for pair in str(settings.pop("sasl.oauthbearer.extensions", "")).split(",") if pair]
    if not all(
        name.isascii() and name.isalpha() and name != "auth" and value and value.isascii() and value.isprintable()
        for name, _, value in pairs
    ):
        raise ConfigError(f"{mask(url)!r}: write sasl.oauthbearer.extensions as name=value,name=value, with letters as names")
    token = OAuthTokenProvider(url, function, {name: value for name, _, value in pairs})
    return settings | {"sasl.mechanism": "OAUTHBEARER", "oauth_cb": token}


def token_of(settings: dict[str, Any]) -> OAuthTokenProvider | None:
    callback = settings.get("oauth_cb")
    return callback if isinstance(callback, OAuthTokenProvider) else None


def logged_in(settings: dict[str, Any]) -> dict[str, Any]:
    """Makes sure that an OAuth token is ready for a new client, if ``settings`` use one, and returns them. Otherwise the client
    would wait 10 s for a token, and not report why it got none. Raises the errors of ``OAuthTokenProvider.renew``."""
    if (token := token_of(settings)) is None:
        return settings
    if token.failure() is None:
        token.renew()  # the latest token may be hours old
    else:
        token.renew_soon()
    return settings
