"""Lists the URL schemes of stores and brokers, each with its adapter and what must be known before the adapter is imported."""

from __future__ import annotations

from typing import NamedTuple


class DatabaseUrlScheme(NamedTuple):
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
    "postgresql": DatabaseUrlScheme(
        "PostgresqlStore", "postgresql://...", "postgresql+psycopg://", "postgresql+psycopg://", aliases=("postgres",)
    ),
    "sqlite": DatabaseUrlScheme("SqliteStore", "sqlite:///path", "sqlite://", "sqlite+aiosqlite://"),
}
"""The store schemes, by ``Dialect.name``."""


class BrokerSizeLimit(NamedTuple):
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


class BrokerUrlScheme(NamedTuple):
    """Describes the broker adapter for one broker URL scheme."""

    module: str
    """The adapter's module in ``bothends.brokers``."""
    broker: str
    client: str = ""
    """The module that the adapter needs; ``extra`` is the extra of bothends that installs it. Empty: none."""
    extra: str = ""
    port: int | None = None
    """The default port for a URL that names none. If None, the demo cannot put its proxy in front of such a URL."""
    size: BrokerSizeLimit | None = None


_MQTT = BrokerSizeLimit("MQTT", 1_048_576, head_bytes=65_535)

SCHEMES = {
    "kafka": BrokerUrlScheme("kafka", "KafkaBroker", "confluent_kafka", "kafka", 9092),
    "amqp": BrokerUrlScheme("rabbitmq", "RabbitBroker", "pika", "rabbitmq", 5672),
    "amqps": BrokerUrlScheme("rabbitmq", "RabbitBroker", "pika", "rabbitmq"),
    "redis": BrokerUrlScheme("redis", "RedisBroker", "redis", "redis", 6379),
    "rediss": BrokerUrlScheme("redis", "RedisBroker", "redis", "redis"),
    "sqs": BrokerUrlScheme("sqs", "SqsBroker", "boto3", "sqs", 443, BrokerSizeLimit("Amazon SNS", 262_144, text_only=True)),
    "pubsub": BrokerUrlScheme(
        "pubsub",
        "PubSubBroker",
        "google.cloud.pubsub_v1",
        "pubsub",
        443,
        BrokerSizeLimit("Pub/Sub", 9_900_000, head_bytes=48_000),
    ),
    "servicebus": BrokerUrlScheme(
        "servicebus",
        "ServiceBusBroker",
        "azure.servicebus",
        "servicebus",
        5671,
        BrokerSizeLimit("Azure Service Bus", 256_000, head_bytes=30_000, option="message_bytes"),
    ),
    "mqtt": BrokerUrlScheme("mqtt", "MqttBroker", "paho.mqtt", "mqtt", 1883, _MQTT),
    "mqtts": BrokerUrlScheme("mqtt", "MqttBroker", "paho.mqtt", "mqtt", size=_MQTT),
    "postgresql": BrokerUrlScheme("database", "DatabaseBroker", "psycopg", "postgresql", 5432),
    "embedded": BrokerUrlScheme("embedded", "EmbeddedBroker"),
    "memory": BrokerUrlScheme("memory", "MemoryBroker"),
    "memqueue": BrokerUrlScheme("queue.memory", "MemoryQueueBroker"),
}
