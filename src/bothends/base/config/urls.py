"""Lists the URL schemes of stores and brokers, and checks, normalises and masks their URLs.

Each scheme names its adapter, and what must be known before the adapter is imported.
"""

import os
import re
from typing import NamedTuple
from urllib.parse import parse_qsl, unquote, urlencode, urlsplit

from bothends.core.credentials import MASK
from bothends.core.harmless_options import is_harmless
from bothends.errors import ConfigError

_SCHEME = re.compile(r"([a-z][a-z0-9]*)(?:\+[a-z0-9_]+)?://", re.IGNORECASE)
_ADDRESS = re.compile(r" *(?:[\w.%-]*|\[[\w:.%]+\])(?::\d*)? *")
_OPTION = re.compile(r"[\w.-]+=.*|", re.DOTALL)
_WORD = re.compile(r"\w+")
_FILES = ("sqlite", "embedded")
_NAMES = ("memory", "memqueue")
"""The schemes that any name may follow."""
_READ_BY_URLSPLIT = ("kafka", "amqp", "amqps", "redis", "rediss")
_RENAMED = {"ssl": "sslmode", "timeout": "connect_timeout", "database": "dbname"}
_OF_THE_CLIENT = frozenset(
    {
        "prepared_statement_cache_size",
        "statement_cache_size",
        "max_cached_statement_lifetime",
        "max_cacheable_statement_size",
        "command_timeout",
        "async_fallback",
        "prepare_threshold",
        "pgbouncer",
        "connection_limit",
        "pool_timeout",
    }
)
"""Parameters of asyncpg, SQLAlchemy, psycopg and Prisma that only tune the application's own client."""
_SSL_MODES = {"true": "require", "false": "disable", "verify_ca": "verify-ca", "verify_full": "verify-full"}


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

DATABASES = tuple(STORES)
BROKERS = tuple(SCHEMES)
_ALIASES = {alias: name for name, store in STORES.items() for alias in store.aliases}


def _split(url: str, known: tuple[str, ...], what: str, example: str) -> tuple[str, str]:
    url = url.lstrip()
    match = _SCHEME.match(url)
    scheme = match[1].lower() if match else ""
    scheme = _ALIASES.get(scheme, scheme)
    if match is None or scheme not in known:
        names = " or ".join(f"{name}://" for name in known)
        begins = f"begins with {match[0]} instead of" if match else "does not begin with"
        raise ConfigError(f"{what} {begins} {names}; write it like {example}")
    rest = url[match.end() :]
    if scheme in _FILES:
        return scheme, _file(rest, what)
    if scheme not in _NAMES and not _is_unambiguous(scheme, f"{scheme}://{rest.rstrip()}"):
        raise ConfigError(
            f"{what} cannot be parsed; give each port as a number and each option as name=value, and percent-encode special "
            "characters in passwords and names: @ as %40, / as %2F, ? as %3F, # as %23, & as %26, = as %3D"
        )
    return scheme, rest.rstrip()


def _is_unambiguous(scheme: str, url: str) -> bool:
    """Returns whether the client library splits ``url`` as ``mask`` does. Otherwise it would take a part of the password for an
    address, and quote it in its errors."""
    user = parts_of(url)[0]
    if not _can_be_parsed(url):
        return False
    if scheme in _READ_BY_URLSPLIT:
        try:
            return urlsplit(f"//{user}@host").netloc == f"{user}@host"
        except ValueError:
            return False
    return scheme != "postgresql" or not ("@" in user or "/" in user)


def _can_be_parsed(url: str) -> bool:
    """Returns whether each part of ``url`` has the form of that part, so that none of them holds a misplaced secret."""
    if (match := _SCHEME.match(url)) is None:
        return False
    user, hosts, path, query = parts_of(url)
    return (
        not ("?" in (name := user.partition(":")[0]) and "=" in name)
        and all(_ADDRESS.fullmatch(address) for address in hosts.split(","))
        and (match[1].lower() in _FILES or not ("@" in path or "=" in path))
        and all(_OPTION.fullmatch(option) for option in query.split("&"))
    )


def _file(rest: str, what: str) -> str:
    """Strips trailing white space from the file path of a URL, unless a file with exactly that name exists, since it may hold
    events. Raises ConfigError if both files exist."""
    path = rest.removeprefix("/")
    if path == path.rstrip() or not os.path.isfile(path):
        return rest.rstrip()
    if os.path.exists(path.rstrip()):
        raise ConfigError(
            f"{what} ends with white space, and both {path!r} and {path.rstrip()!r} exist; find out which file has your data, "
            f"name it {path.rstrip()!r}, and move the other file elsewhere"
        )
    return rest


def normal_database(url: str) -> str:
    """Returns ``url`` with a plain scheme: ``postgres://`` and ``postgresql+asyncpg://`` become ``postgresql://``, and the
    parameters of other drivers get libpq's names.

    Raises ConfigError for other schemes, with any password masked.
    """
    scheme, rest = _split(url, DATABASES, "the database URL", "postgresql://user@host/name or sqlite:///shop.db")
    url = f"{scheme}://{rest}"
    query = parts_of(url)[3] if scheme == "postgresql" else ""
    return (url.removesuffix(query) + for_libpq(query)).removesuffix("?") if query else url


def normal_broker(url: str) -> str:
    """Returns ``url`` with its scheme in lower case. Raises ConfigError if no broker has that scheme."""
    scheme, rest = _split(url, BROKERS, "the broker URL", "kafka://localhost:9092 or embedded:///events.db")
    return f"{scheme}://{rest}"


def normal_registry(url: str) -> str:
    """Returns ``url`` with its scheme in lower case. Raises ConfigError unless that is http or https."""
    scheme, rest = _split(url, ("http", "https"), "the registry URL", "http://localhost:8081")
    if "?" in url:
        raise ConfigError("the registry URL takes no options; write ? as %3F in its password")
    return f"{scheme}://{rest}"


def parts_of(url: str) -> tuple[str, str, str, str]:
    """Splits ``url`` into user with password, hosts with ports, path, and query, by the rules of libpq.

    User and password may contain any character except a slash; ``#`` has no special meaning. If the ``@`` only comes after
    a slash, the text before it still counts as the password, so that it is masked.
    """
    rest = url.partition("://")[2]
    before = rest.partition("/")[0]
    if not url.startswith("postgres"):
        before = before.partition("?")[0]
    within = before if "@" in before or ":" not in before else rest.partition("?")[0]
    user, at, _ = within.rpartition("@")
    place, _, query = rest[len(user + at) :].partition("?")
    hosts, slash, path = place.partition("/")
    return user, hosts, slash + path, query


def addresses(hosts: str) -> list[tuple[str, str]]:
    """Returns host and port of each address in ``a:5432,b,[::1]:5433``. The port is empty if there is none."""
    pairs = []
    for address in hosts.split(","):
        bracket, closing, rest = address.partition("]")
        host, port = (bracket.removeprefix("["), rest.removeprefix(":")) if closing else address.partition(":")[::2]
        pairs.append((unquote(host).lower(), port))
    return pairs


def address_of(url: str) -> str:
    """Returns ``url`` without user, password and parameters, so that it can be sent to other systems."""
    _, hosts, path, _ = parts_of(url)
    return f"{url.partition('://')[0].lower()}://{hosts}{path}"


def mask(url: str) -> str:
    """Returns ``url`` for pages, commands, logs and errors, with ``***`` in place of everything that is not known to be
    harmless: the password, the values of most options, and all of a URL that cannot be parsed."""
    if not _can_be_parsed(url):
        return url and MASK
    scheme = url.partition("://")[0].lower()
    user, hosts, path, query = parts_of(url)
    name, _, password = user.partition(":")
    if password:
        user = f"{name}:{MASK}"
    elif name and not scheme.startswith("postgres"):  # some servers take a token in place of the name
        user = MASK
    options = [(name, value if is_harmless(name, value) else MASK) for name, value in parse_qsl(query, keep_blank_values=True)]
    return f"{scheme}://{user}{'@' if user else ''}{hosts}{path}{'?' if options else ''}{urlencode(options, safe='*/:,')}"


def mask_quoted(text: str, url: str) -> str:
    """Returns the text of a client library's error without the words that ``mask`` hides of ``url``. It works word by word,
    because a library may quote a part of a value, or quote the value in another notation."""
    user, _, _, query = parts_of(url)
    values = [unquote(user), *(value for _, value in parse_qsl(query))]
    hidden = set(_WORD.findall(" ".join([url, *values]))) - set(_WORD.findall(f"{mask(url)} {unquote(mask(url))}"))
    return _WORD.sub(lambda word: MASK if word[0] in hidden else word[0], text)


def identify_database(url: str) -> tuple[str, str]:
    """Returns what all URLs of one database have in common, whichever host, user and options they name."""
    if url.startswith("sqlite"):
        return "sqlite", os.path.realpath(url.partition(":///")[2].partition("?")[0])
    return "server", unquote(parts_of(url)[2])


def mask_and_locate(url: str) -> str:
    """Returns a masked database URL, followed by the file's full path if the URL has a relative one."""
    scheme, _, rest = url.partition(":///")
    path = rest.partition("?")[0]
    is_relative = scheme == "sqlite" and path != "" and not path.startswith(":memory:") and not os.path.isabs(path)
    return f"{mask(url)} ({os.path.abspath(path)})" if is_relative else mask(url)


def for_libpq(query: str) -> str:
    """Returns the query of a URL with libpq's names, and without the parameters that mean nothing to other connections. Leaves
    a parameter as it is if it is unknown, or if libpq's name for it is given too.

    Other drivers have other parameters in a PostgreSQL URL. Rewriting them lets an application and bothends share one URL.
    """
    pairs = [pair.partition("=") for pair in query.split("&")]
    names = {name for name, _, _ in pairs}
    kept = []
    for name, equals, value in pairs:
        if name in _RENAMED and _RENAMED[name] not in names:
            kept.append(f"{_RENAMED[name]}={_SSL_MODES.get(value.lower(), value) if name == 'ssl' else value}")
        elif name not in _OF_THE_CLIENT:
            kept.append(name + equals + value)
    return "&".join(kept)
