"""Lists the URL schemes of stores and brokers, each with its adapter and what must be known before the adapter is imported."""

from __future__ import annotations

from typing import NamedTuple

__all__ = ["SCHEMES", "STORES", "Scheme", "SizeLimit", "StoreScheme"]


class StoreScheme(NamedTuple):
    """Describes the store adapter for one database URL scheme."""

    store: str
    """The name of the store's class, in the package of ``bothends.stores`` that is named after the scheme."""
    example: str
    """An example URL for error messages."""
    sqlalchemy: str
    """The URL of an SQLAlchemy engine with the store's driver."""
    sqlalchemy_async: str
    aliases: tuple[str, ...] = ()
    """Other schemes that mean the same."""


STORES = {
    "postgresql": StoreScheme(
        "PostgresqlStore", "postgresql://...", "postgresql+psycopg://", "postgresql+psycopg://", aliases=("postgres",)
    ),
    "sqlite": StoreScheme("SqliteStore", "sqlite:///path", "sqlite://", "sqlite+aiosqlite://"),
}
"""The store schemes, by ``Dialect.name``."""


class SizeLimit(NamedTuple):
    """A broker's size limits for one event, where they are lower than what ``add`` allows for every broker."""

    name: str
    """The broker's name in error messages."""
    bytes: int
    """Body, key and headers together."""
    head_bytes: int | None = None
    """Key and headers alone."""
    text_only: bool = False
    """Whether a body that is not text travels as base64, and the headers as JSON, whose escapes can double their size."""
    option: str = ""
    """The option of the URL that replaces ``bytes``."""


class Scheme(NamedTuple):
    """Describes the broker adapter for one broker URL scheme."""

    module: str
    """The adapter's module in ``bothends.brokers``."""
    broker: str
    client: str = ""
    """The module that the adapter needs; ``extra`` is the extra of bothends that installs it. Empty: none."""
    extra: str = ""
    port: int | None = None
    """The default port for a URL that names none. If None, the demo cannot put its proxy in front of such a URL."""
    size: SizeLimit | None = None


_MQTT = SizeLimit("MQTT", 1_048_576, head_bytes=65_535)

SCHEMES = {
    "kafka": Scheme("kafka", "KafkaBroker", "confluent_kafka", "kafka", 9092),
    "amqp": Scheme("rabbitmq", "RabbitBroker", "pika", "rabbitmq", 5672),
    "amqps": Scheme("rabbitmq", "RabbitBroker", "pika", "rabbitmq"),
    "redis": Scheme("redis", "RedisBroker", "redis", "redis", 6379),
    "rediss": Scheme("redis", "RedisBroker", "redis", "redis"),
    "sqs": Scheme("sqs", "SqsBroker", "boto3", "sqs", 443, SizeLimit("Amazon SNS", 262_144, text_only=True)),
    "pubsub": Scheme(
        "pubsub", "PubSubBroker", "google.cloud.pubsub_v1", "pubsub", 443, SizeLimit("Pub/Sub", 9_900_000, head_bytes=48_000)
    ),
    "servicebus": Scheme(
        "servicebus",
        "ServiceBusBroker",
        "azure.servicebus",
        "servicebus",
        5671,
        SizeLimit("Azure Service Bus", 256_000, head_bytes=30_000, option="message_bytes"),
    ),
    "mqtt": Scheme("mqtt", "MqttBroker", "paho.mqtt", "mqtt", 1883, _MQTT),
    "mqtts": Scheme("mqtt", "MqttBroker", "paho.mqtt", "mqtt", size=_MQTT),
    "postgresql": Scheme("database", "DatabaseBroker", "psycopg", "postgresql", 5432),
    "embedded": Scheme("embedded", "EmbeddedBroker"),
    "memory": Scheme("memory", "MemoryBroker"),
    "memqueue": Scheme("queue.memory", "MemoryQueueBroker"),
}
