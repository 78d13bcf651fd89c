"""Declares every setting that an operator can change, in one table: type, default, unit, range and meaning.

`bothends config`, the environment variables and docs/reference/settings.md come from this table. No value is read here;
``config.resolving`` finds the values and remembers where each came from.

Settings, options and forms all read durations with the one grammar that is defined here.
"""

import re
from contextlib import suppress
from dataclasses import dataclass, field, fields
from decimal import Decimal
from typing import Any, Literal

import msgspec

from bothends.core.stop_times import STOP_TIMEOUT_S
from bothends.errors import ConfigError

EXAMPLES = "90s, 30m, 1.5h or 2d"
_UNITS: dict[str, Decimal | int] = {"ms": Decimal("0.001"), "s": 1, "m": 60, "min": 60, "h": 3_600, "d": 86_400}
_DURATION = re.compile(rf"(\d{{1,9}}(?:\.\d{{1,9}})?|\.\d{{1,9}}) ?({'|'.join(_UNITS)})")
Source = Literal["auto", "poll", "wal", "message"]
"""Where relays read events from: the outbox table or the write-ahead log."""

_WORDS = {"yes": True, "on": True, "no": False, "off": False}
"""Words that a boolean setting accepts besides 1, true, 0 and false."""
_UNIT_S = {"seconds": 1, "days": 86_400}
"""The units of settings that are durations."""


def seconds_of(text: str) -> float | None:
    """Converts a duration such as ``90s`` or ``1.5h`` to seconds. Returns None for any other text.

    A number without a unit is left to the caller, since it is valid only where a setting or an option has a default unit.
    """
    match = _DURATION.fullmatch(text.strip())
    return None if match is None else float(Decimal(match[1]) * _UNITS[match[2]])


@dataclass(frozen=True, slots=True)
class SettingDeclaration:
    """The declaration of one setting: its name, type, default and allowed values. ``low`` and ``high`` are inclusive, and for
    text they limit the length."""

    name: str
    kind: type
    default: Any
    doc: str
    unit: str = ""
    low: float | None = None
    high: float | None = None
    choices: tuple[str, ...] = ()
    secret: bool = False
    from_code: str | None = None
    """The attribute of ``Service`` that sets this setting in code."""
    flag: str = ""
    """The command's option, if its name differs from the setting's."""
    verbatim: bool = False
    """Whether white space around the value is kept. ``config.urls`` removes it from URLs."""

    @property
    def option(self) -> str:
        """The name of the command-line option for this setting."""
        return self.flag or f"--{self.name.replace('_', '-').removesuffix('-s').removesuffix('-url')}"

    def parse(self, raw: object, where: str) -> Any:
        """Converts text from a variable, or a TOML value, to the setting's type. Raises ConfigError, which names ``where``."""
        text = raw.strip() if isinstance(raw, str) and not self.verbatim else raw
        if isinstance(text, str) and self.choices:
            text = text.lower()
        if isinstance(text, str) and self.unit in _UNIT_S and (seconds := seconds_of(text)) is not None:
            text = seconds / _UNIT_S[self.unit]
        if isinstance(text, str) and self.kind in (int, float):
            with suppress(ValueError):  # Python reads 01, .5 and 1_000; msgspec reads 1e3 as a whole number
                text = self.kind(text)
        try:
            known = _WORDS.get(str(text).lower(), text) if self.kind is bool else text
            value: Any = msgspec.convert(known, self.kind, strict=False)
        except msgspec.ValidationError:
            value = None
        if value is None or not self._in_range(value):
            shown = "***" if self.secret else repr(raw)
            raise ConfigError(f"{where}: {self.name} must be {self.wants()}, not {shown}")
        return value

    def _in_range(self, value: Any) -> bool:
        if self.choices:
            return value in self.choices
        if isinstance(value, str) and "\0" in value:
            return False
        size = len(value) if isinstance(value, str) else value
        return (self.low is None or size >= self.low) and (self.high is None or size <= self.high)

    def wants(self) -> str:
        """Describes the accepted values in words, for error messages and the reference."""
        if self.choices:
            return "one of " + ", ".join(self.choices)
        if self.kind is bool:
            return "true or false"
        if self.kind is str:
            return f"text of at most {self.high:.0f} characters" if self.high is not None else "text"
        noun = "a whole number" if self.kind is int else "a number"
        unit = f" of {self.unit}" if self.unit else ""
        return f"{noun}{unit} from {self.low:g} to {self.high:g}"


def _setting(kind: type, default: Any, doc: str, *, secret: bool = False, **rest: Any) -> Any:
    return field(default=default, repr=not secret, metadata={"kind": kind, "doc": doc, "secret": secret, **rest})


def _seconds(default: float, doc: str, *, low: float, high: float) -> Any:
    return _setting(float, default, doc, unit="seconds", low=low, high=high)


@dataclass(frozen=True, slots=True)
class Settings:
    """The values of all settings for one service. ``origins`` says where each came from (``default`` if it was not set).

    ``database_url`` and ``broker_url`` are None if they are not set; ``need_database`` and ``need_broker`` raise an error
    for that at the first I/O.
    """

    service: str = ""
    database_url: str | None = _setting(
        str,
        None,
        "The URL of the database that holds both your service's tables and the bothends tables: `postgresql://...` or "
        "`sqlite:///path`. The schemes `postgres://` and `postgresql+driver://` are also accepted. You can list several hosts "
        "in libpq's format: `postgresql://a:5432,b:5432/name?target_session_attrs=read-write`.",
        secret=True,
        high=4096,
        from_code="database",
        verbatim=True,
    )
    broker_url: str | None = _setting(
        str,
        None,
        "The URL of the message broker: `kafka://host:port[,host:port]`, `amqp://user:password@host:port`, "
        "`redis://host:port`, `postgresql://user@host/name`, `sqs://`, `pubsub://`, `servicebus://`, `mqtt://host:port`, "
        "`embedded:///path`, `memory://` or `memqueue://`. Each broker's reference page lists its URL options. The query "
        "parameters of a Kafka URL are passed to the Kafka client. For example, with `kafka://host:9092?linger.ms=20`, a busy "
        "relay waits up to 20 ms to fill a batch, instead of the default 5 ms. A relay that has few events to publish does "
        "not wait.",
        secret=True,
        high=4096,
        from_code="broker",
        verbatim=True,
    )
    registry_url: str | None = _setting(
        str,
        None,
        "The URL of the [schema registry](schema-registry.md), such as `https://user:password@host:port`. It is needed only "
        "for events that are declared with `codec=` (Avro, Protobuf or JSON Schema).",
        secret=True,
        high=4096,
    )
    group_prefix: str = _setting(
        str,
        "",
        "A prefix for the names of consumer groups and their inboxes. It lets two environments, each with its own database, "
        "share one broker. If a consumer has already run on this database with a different prefix, workers refuse to start. "
        "In that case, either restore the old prefix, or add the consumer's old full name as an alias, such as "
        '`aliases=["eu-orders.billing"]`, so that the consumer keeps its offsets and its inbox.',
        high=20,
        verbatim=True,
    )
    partitions: int = _setting(
        int,
        8,
        "The number of partitions for each new topic that `bothends topics create` or the `--create-topics` option creates.",
        low=1,
        high=10_000,
    )
    create_topics: bool = _setting(
        bool, False, "Whether relays and workers create missing topics when they start. This setting is meant for development."
    )
    stop_timeout_s: float = _seconds(
        STOP_TIMEOUT_S,
        "How long running handlers get to finish when a process is asked to stop. Handlers that are still running after this "
        "time are rolled back, and the process exits within another 3 seconds. Let your process manager wait 10 seconds "
        "longer than this.",
        low=0,
        high=86_400,
    )
    parked_max: int = _setting(
        int,
        100_000,
        "The maximum number of parked messages for each consumer. A message is parked (stored in the database) while it, or "
        "an earlier message with the same key, waits for a retry. When a consumer reaches this maximum, it stops reading from "
        "the broker, and it resumes automatically when the number has dropped by a tenth. Messages that wait for a [rate "
        "limit](../how-to/rate-limits.md) are counted separately, and their maximum is ten times as high.",
        low=1,
        high=100_000_000,
    )
    parked_max_mb: int = _setting(
        int,
        1000,
        "The maximum total size of each consumer's parked messages, which are the messages stored in the database to be "
        "retried later. When a consumer reaches this size, it stops reading from the broker until the size has dropped by a "
        "tenth.",
        unit="megabytes",
        low=1,
        high=10_000_000,
    )
    connections: int | None = _setting(
        int,
        None,
        "The maximum number of database connections that the handlers of one process use at the same time. If this setting is "
        "not set, the handlers share 8 connections. More are then opened for a consumer that sets `concurrency`, or for a "
        "consumer that would otherwise get no connection, as far as the database role's connection limit allows.",
        low=1,
        high=10_000,
    )
    spares: int = _setting(
        int,
        0,
        "The number of standby processes to keep running. A standby process has already imported your application, so it can "
        "immediately replace a process that dies, even on a busy machine. Each standby process uses about 60 MB of memory.",
        low=0,
        high=8,
    )
    replace_after_runs: int = _setting(
        int,
        0,
        "The approximate number of handler or task calls after which a worker process is [replaced with a new "
        "process](processes.md). The old process finishes the calls that it has started. With 0, the number of calls never "
        "causes a replacement.",
        low=0,
        high=1_000_000_000,
    )
    replace_at_mb: int = _setting(
        int,
        0,
        "The resident memory size at which a worker process is [replaced with a new process](processes.md). The old process "
        "finishes the handler calls that it has started. With 0, memory use never causes a replacement.",
        unit="megabytes",
        low=0,
        high=10_000_000,
    )
    lease_s: float = _seconds(
        4.0,
        "How long a relay or worker process can be unresponsive before other processes take over its share of the work.",
        low=1,
        high=60,
    )
    transaction_s: float = _seconds(
        0.05,
        "The target duration of a transaction in which a worker handles several messages. The worker measures how long your "
        "handlers take, and puts as many messages into one transaction as fit into this time, up to the consumer's "
        "`batch_max`. A message that takes longer gets its own transaction. A lower value holds locks for less time, and a "
        "higher value needs fewer commits. On PostgreSQL, sagas use at least 0.2 seconds. If a round trip to the database "
        "takes more than a twentieth of this time, the worker extends the target by up to 80 %.",
        low=0.001,
        high=60,
    )
    member: int | None = _setting(
        int,
        None,
        "The number that identifies a worker process among the workers on its host, counted from 0. Kafka uses the number to "
        "recognise a restarted process (static membership). If this setting is not set, a process takes the number of a "
        "worker that has just died, or else the lowest free number.",
        low=0,
        high=9999,
    )
    relay_source: str = _setting(
        str,
        "auto",
        "Where relays read new events from. With `poll`, relays query the outbox table. With `wal`, relays read the new "
        "outbox rows from PostgreSQL's write-ahead log (WAL). With `message`, `outbox.add` writes events only to the WAL and "
        "not to a table; every process that adds events must then use this value too. With `auto`, relays use `wal` if the "
        "server allows it, and `poll` otherwise.",
        choices=("auto", "poll", "wal", "message"),
        from_code="relay_source",
        flag="--source",
    )
    wal_budget_mb: int = _setting(
        int,
        1024,
        "The maximum amount of PostgreSQL's write-ahead log (WAL) that a relay's replication slot may retain. Above this "
        "amount, the relay drops the slot and polls the outbox table instead. With `relay_source` set to `message`, the slot "
        "is never dropped; once half of this amount is used, events that cannot be published are moved into the outbox table.",
        unit="megabytes",
        low=16,
        high=1_000_000,
    )
    relay_batch_max: int = _setting(
        int, 2000, "The maximum number of events that a relay reads from the outbox in one batch.", low=1, high=10_000
    )
    poll_busy_s: float = _seconds(
        0.003,
        "The shortest interval at which a relay polls the outbox table for new events while events keep arriving.",
        low=0.001,
        high=10,
    )
    poll_idle_s: float = _seconds(
        0.05,
        "The interval at which an idle relay polls the outbox table. After one second without new events, the relay gradually "
        "slows down to this interval.",
        low=0.001,
        high=60,
    )
    purge_interval_s: float = _seconds(
        60.0,
        "How often a worker deletes rows from the bothends tables whose retention period has passed, such as old inbox rows. "
        "With 0, workers do not purge, so you must run `bothends purge` yourself.",
        low=0,
        high=86_400,
    )
    purge_grace_s: float = _seconds(
        300.0,
        "How long a worker waits after starting before it deletes old rows. The delay lets the worker check messages that the "
        "broker redelivers after downtime against the inbox, before the matching inbox rows are deleted.",
        low=0,
        high=86_400,
    )
    history_keep_days: int = _setting(
        int,
        90,
        "How long the database retains resolved dead letters and audit log entries. The records of finished external calls "
        "(`ctx.once`) are retained at least this long, and for as long as their message can come again.",
        unit="days",
        low=1,
        high=36_500,
    )
    given_id_keep_days: int = _setting(
        int,
        7,
        "How long the outbox remembers an event id that you passed to `outbox.add(id=...)`. Adding an event with the same id "
        "within this time raises `DuplicateEventId`, whether or not the first event has been published.",
        unit="days",
        low=1,
        high=36_500,
    )
    web_tokens: str | None = _setting(
        str,
        None,
        "The access tokens for the dashboard and its API, separated by commas or line breaks. Each token has the form "
        "`NAME:operator:SECRET`, or `NAME:viewer:SECRET` for read-only access. If an application has several services, only "
        "the first service's value is used.",
        secret=True,
        high=4096,
    )
    alert_webhook_url: str | None = _setting(
        str, None, "The webhook URL to which `bothends metrics --port` posts alerts.", secret=True, high=4096
    )
    alert_after_s: float = _seconds(
        60.0,
        "How long a problem must last before `bothends metrics --port` fires an alert, and how long the problem must be gone "
        "before the alert is resolved. Alerts for dead letters and missing events fire immediately.",
        low=0,
        high=86_400,
    )
    alert_dead_age_s: float = _seconds(
        3600.0, "The age at which an unresolved dead letter triggers a second alert, as a reminder.", low=0, high=604_800
    )
    alert_drain_s: float = _seconds(
        900.0,
        "The longest acceptable time for clearing a backlog of events. An alert fires if a backlog would take longer to clear "
        "at the current rate, or is not shrinking. This is also the default of each consumer's `alert_late_s`.",
        low=1,
        high=604_800,
    )
    runtime_dir: str | None = _setting(
        str,
        None,
        "The directory for lock files, and for the sockets through which processes on one host wake up a relay. If this "
        "setting is not set, bothends uses `$XDG_RUNTIME_DIR/bothends`, or `/tmp/bothends-<uid>` if that variable is not set "
        "either.",
        high=80,
    )
    metrics_port: int | None = _setting(
        int,
        None,
        "The port on which `bothends relay`, `bothends work` and `bothends run` serve `/metrics`, `/livez` and `/readyz`. "
        "With 0, any free port is used. If this setting is not set, these commands open no port and collect no Prometheus "
        "metrics.",
        low=0,
        high=65535,
    )
    metrics_host: str = _setting(
        str,
        "127.0.0.1",
        "The address on which the metrics server listens, both for `metrics_port` and for `bothends metrics`. In a container, "
        "use `0.0.0.0`. The metrics server has no authentication.",
        high=255,
    )
    stuck_s: float = _seconds(
        60.0,
        "How long the main loop of a relay or worker may make no progress before the liveness probe `/livez` fails. Time "
        "during which the database or the broker is not responding does not count. The process checks both servers six times "
        "within this period, and the readiness probe `/readyz` reports the result.",
        low=1,
        high=3600,
    )
    log_format: str = _setting(
        str,
        "auto",
        "The format of log lines: `json`, or `text` for key=value pairs. With `auto`, the format is `text` on a terminal and "
        "`json` otherwise.",
        choices=("auto", "json", "text"),
    )
    log_level: str = _setting(
        str, "info", "The lowest severity of messages that are logged.", choices=("debug", "info", "warning", "error")
    )
    log_counts_s: float = _seconds(
        60.0,
        "How often a process logs its counters, such as the numbers of processed, duplicate and published messages. With 0, "
        "the counters are logged only when the process exits.",
        low=0,
        high=86_400,
    )
    origins: dict[str, str] = field(default_factory=dict)


def _declared() -> dict[str, SettingDeclaration]:
    rows = {}
    for f in fields(Settings):
        if "doc" in f.metadata:
            rows[f.name] = SettingDeclaration(name=f.name, default=f.default, **f.metadata)
    return rows


DECLARED: dict[str, SettingDeclaration] = _declared()


_INTRODUCTION = f"""\
# Settings

<!-- made by `python -m bothends.base.config.settings`; a test compares -->

This page lists the settings that you can change without changing your code, and explains where to set them. To see the value
of each setting and where the value came from, run `bothends config`. The command [masks secrets](secrets.md).

## Where to set a value

bothends looks for each setting in the following places, and uses the first value that it finds. The examples show the
setting `database_url` for a service named `orders`.

1. A command-line option, such as `--database`.
2. The environment variable for one service, such as `BOTHENDS_ORDERS_DATABASE_URL`. Write the service's name in upper case,
   with `_` in place of `-`.
3. The environment variable for all services, such as `BOTHENDS_DATABASE_URL`.
4. An argument in your code, such as `Service("orders", database=...)`. Only `database_url`, `broker_url` and `relay_source`
   have such an argument.
5. The table for one service in `pyproject.toml`, which is `[tool.bothends.<service>]`.
6. The table for all services in `pyproject.toml`, which is `[tool.bothends]`.

You can use a file named `bothends.toml` instead of `pyproject.toml`. In `bothends.toml`, put the settings for all services at
the top level, and the settings for one service in a table such as `[orders]`. Both files are read from the working directory.
If `bothends.toml` contains any settings, `pyproject.toml` is not read.

To read an environment variable's value from a file, append `_FILE` to the variable's name:
`BOTHENDS_DATABASE_URL_FILE=/run/secrets/url`.

The database and broker URLs are read when they are first needed, and never when your application is imported.

## How to write values

Files that contain settings must be encoded as UTF-8, with or without a byte order mark. White space around a setting's value
is removed, except for `group_prefix`. Settings with a fixed list of choices, such as `log_level`, are case-insensitive.

Settings that are measured in seconds or days, and command-line options that take a duration, accept a number followed by a
unit: `ms`, `s`, `m` or `min`, `h` or `d`. Examples are {EXAMPLES}. If you give a setting a number without a unit, the
unit in its description applies. The options `--outage`, `--within` and `--until` have no default unit, so a duration for these
options must include one.

## Misnamed TOML tables

If a TOML table's name matches none of your services, `bothends relay`, `work`, `run`, `config` and `doctor` only warn about
the table, because it may belong to another application.

A misnamed TOML table is an error if it is clearly meant for one of your services, and the service would lose its
`group_prefix` because of the mistake. Examples are `[Orders]` for the service `orders`, and `[tool.bothends]` in
`bothends.toml`.

## All settings
"""
_OTHER_VARIABLES = """
## Other environment variables

`BOTHENDS_APP` names the module that declares your services. You can instead set `app` under `[tool.bothends]` in
`pyproject.toml`. `NO_COLOR` turns off coloured output. Neither variable has a per-service form, because both are read before
any service is loaded.
"""


def reference() -> str:
    """Makes the text of docs/reference/settings.md from the table."""
    sections = []
    for setting in DECLARED.values():
        default = "none" if setting.default is None else f"`{setting.default}`" if setting.default != "" else "empty"
        variable = f"BOTHENDS_{setting.name.upper()}"
        facts = f"`{variable}` accepts {setting.wants()}. Default: {default}."
        sections.append(f"\n### `{setting.name}`\n\n{setting.doc}\n\n{facts}\n")
    return _INTRODUCTION + "".join(sections) + _OTHER_VARIABLES


if __name__ == "__main__":
    print(reference(), end="")
