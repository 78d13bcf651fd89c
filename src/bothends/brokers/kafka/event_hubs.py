"""Handles the differences between Azure Event Hubs and Kafka, following Microsoft's documentation of its Kafka endpoint."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Mapping
from typing import Any

from confluent_kafka import KafkaError, KafkaException

from bothends.base.config.urls import addresses, mask
from bothends.brokers.contract import DatabaseId
from bothends.brokers.kafka.client import error_of
from bothends.core.risks import ConfigurationRisk
from bothends.errors import Blame, ConfigError, PublishError

_HOSTS = (".servicebus.windows.net", ".servicebus.chinacloudapi.cn", ".servicebus.usgovcloudapi.net")
_REQUEST_BYTES_MAX = 1_046_528
_SESSION_MS, _REQUEST_MS, _IDLE_MS = 30_000, 60_000, 180_000
_GROUP_MAX = 256
_HUBS_MAX = 10
"""The most event hubs in a namespace of the Standard tier. The Kafka endpoint does not report the tier."""
_PLACE_BYTES_MAX = 700
"""Bytes for the database's address, out of the 1,024 bytes of metadata in an offset commit. The rest is for ids."""
COMMIT_EVERY_S = 0.5
"""The minimum seconds between two synchronous commits of a member. Event Hubs allows four a second for each partition."""
DEFAULTS: dict[str, Any] = {
    "session.timeout.ms": _SESSION_MS,
    "heartbeat.interval.ms": 3_000,
    "request.timeout.ms": _REQUEST_MS,
    "message.max.bytes": 1_000_000,
    # Azure drops a connection that is idle for 240 s.
    "connections.max.idle.ms": _IDLE_MS,
    "metadata.max.age.ms": _IDLE_MS,
    "topic.metadata.refresh.interval.ms": 10_000,
}
RETENTION = ConfigurationRisk(
    "warning",
    "hidden-retention",
    "Event Hubs does not show how long it keeps events, so inbox rows stay forever unless a consumer declares inbox_keep=",
    "look the retention up in Azure, and give each consumer a longer inbox_keep=; then --ignore this rule",
)
_REFUSALS = frozenset(
    {
        KafkaError.POLICY_VIOLATION,
        KafkaError.INVALID_REQUEST,
        KafkaError.UNSUPPORTED_VERSION,
        KafkaError._UNSUPPORTED_FEATURE,
        KafkaError.INVALID_PARTITIONS,
        KafkaError.INVALID_REPLICATION_FACTOR,
        KafkaError.TOPIC_AUTHORIZATION_FAILED,
        KafkaError.GROUP_AUTHORIZATION_FAILED,
        KafkaError.CLUSTER_AUTHORIZATION_FAILED,
    }
)


def is_event_hubs(url: str, hosts: str, declared: object) -> bool:
    """Returns whether the broker is Event Hubs: as ``event_hubs=`` declares, or else by its host's name."""
    if declared is None:
        return any(host.rstrip(".").endswith(_HOSTS) for host, _ in addresses(hosts))
    if str(declared).lower() not in ("true", "false"):
        raise ConfigError(f"{mask(url)!r} sets event_hubs={declared}; write event_hubs=true or event_hubs=false")
    return str(declared).lower() == "true"


def check_group(group: str) -> None:
    if len(group) > _GROUP_MAX:
        raise ConfigError(
            f"the group {group!r} has {len(group)} characters, but Event Hubs allows at most {_GROUP_MAX}; shorten the group "
            "prefix, or the name of the service or the consumer"
        )


def truncate_database_name(database: DatabaseId) -> DatabaseId:
    """Shortens a database's address, which is only for display, so that it fits into the metadata of an offset commit."""
    name = database.name[:_PLACE_BYTES_MAX]
    while len(json.dumps(name)) > _PLACE_BYTES_MAX:
        name = name[:-1]
    return database._replace(name=name)


def throttled(topic: str) -> PublishError:
    """Returns the error for a record that Event Hubs refused with POLICY_VIOLATION, which means that it waited too long for the
    namespace's quota."""
    return PublishError(
        f"topic {topic!r}: Event Hubs throttles this namespace (POLICY_VIOLATION), and events wait in the outbox; if this "
        "persists, add throughput units or switch on auto-inflate",
        blame=Blame.BROKER,
        reason="throttled",
    )


def refusal(failure: KafkaException, what: str, instead: str) -> ConfigError | None:
    """Returns the error for an admin request that Event Hubs refuses, or None if it failed for another reason."""
    error = error_of(failure)
    return ConfigError(f"Event Hubs refuses to {what} ({error.name()}); {instead}") if error.code() in _REFUSALS else None


def count_risks(there: Collection[str], needed: Collection[str]) -> list[ConfigurationRisk]:
    """Returns a warning if the ``needed`` topics, together with the existing event hubs in ``there``, exceed the Standard
    tier's limit."""
    count = len({*there, *needed})
    if not len(there) <= _HUBS_MAX < count:  # A namespace that already exceeds the limit must be in a higher tier.
        return []
    return [
        ConfigurationRisk(
            "warning",
            "hub-count",
            f"the namespace needs {count} event hubs, and the Standard tier allows {_HUBS_MAX} (outbox_keep= needs a second "
            "event hub for each topic)",
            "let events share topics, or use a Premium namespace",
        )
    ]


def risks(settings: Mapping[str, Any]) -> Iterator[ConfigurationRisk]:
    """Yields the risks of URL settings that override the Event Hubs ``DEFAULTS``. The Kafka client has already accepted
    them."""

    def number(name: str) -> int:
        text = str(settings[name]).strip()
        return int(text) if text.isdecimal() else int(DEFAULTS[name])

    if number("message.max.bytes") > _REQUEST_BYTES_MAX:
        yield ConfigurationRisk(
            "error",
            "message-size",
            f"message.max.bytes is above {_REQUEST_BYTES_MAX:,}, and Event Hubs closes the connection on a request of that "
            "size, so the relay would retry the request forever",
            "remove the setting",
        )
    for name in ("session.timeout.ms", "request.timeout.ms"):
        if number(name) < DEFAULTS[name]:
            yield ConfigurationRisk(
                "warning",
                "short-timeout",
                f"{name} is below {DEFAULTS[name]}, so Event Hubs may rebalance a consumer group repeatedly",
                "remove the setting",
            )
    if {str(settings.get(name, "none")).lower() for name in ("compression.type", "compression.codec")} - {"none", "gzip"}:
        yield ConfigurationRisk("error", "compression", "Event Hubs refuses every compression but gzip", "remove the setting")
