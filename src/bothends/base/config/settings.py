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


def _setting(kind: type, default: Any, doc: str, **rest: Any) -> Any:
    return field(default=default, metadata={"kind": kind, "doc": doc, **rest})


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
        "The database, with the service's own tables and those of bothends: `postgresql://...` or `sqlite:///path`. "
        "`postgres://` and `postgresql+driver://` are understood, and several hosts as libpq takes them: "
        "`postgresql://a:5432,b:5432/name?target_session_attrs=read-write`.",
        secret=True,
        high=4096,
        from_code="database",
        verbatim=True,
    )
    broker_url: str | None = _setting(
        str,
        None,
        "The broker: `kafka://host:port[,host:port]`, `amqp://user:password@host:port`, `redis://host:port`, "
        "`postgresql://user@host/name`, `sqs://`, `pubsub://`, `servicebus://`, `mqtt://host:port`, `embedded:///path`, "
        "`memory://` or `memqueue://`. "
        "Each broker's guide has its options. Kafka's query parameters are passed to the client: with "
        "`kafka://host:9092?linger.ms=20`, a busy relay waits up to 20 ms for fuller batches (default: 5 ms; a relay with "
        "few events does not wait).",
        secret=True,
        high=4096,
        from_code="broker",
        verbatim=True,
    )
    registry_url: str | None = _setting(
        str, None, "The schema registry, for events with `codec=`: `https://user:password@host:port`.", secret=True, high=4096
    )
    group_prefix: str = _setting(
        str,
        "",
        "Put before the names of consumer groups and their inboxes, so that two environments, each with a "
        "database of its own, can share a broker. Workers do not start if the database knows the consumer under another "
        'prefix: set the old prefix again, or give the consumer its old full name, `aliases=["eu-orders.billing"]`, to '
        "keep its position and inbox.",
        high=20,
        verbatim=True,
    )
    partitions: int = _setting(
        int, 8, "Number of partitions of topics that `topics create` and `--create-topics` create.", low=1, high=10_000
    )
    create_topics: bool = _setting(bool, False, "Create missing topics at start (for development).")
    stop_timeout_s: float = _seconds(
        20.0,
        "How long running handlers may take at a stop. The others are then rolled back, and the process ends within 3 s.",
        low=0,
        high=86_400,
    )
    parked_max: int = _setting(
        int,
        100_000,
        "How many messages of a consumer may be parked (stored while their key waits for a retry). At this "
        "limit the consumer pauses its partitions; it goes on by itself when a tenth of the limit is free. Messages that wait "
        "for a [limit](../how-to/rate-limits.md) do not count; ten times as many of them may wait.",
        low=1,
        high=100_000_000,
    )
    parked_max_mb: int = _setting(int, 1000, "The same limit for their total size.", unit="megabytes", low=1, high=10_000_000)
    connections: int | None = _setting(
        int,
        None,
        "Most connections that the handlers of one process use at once. Unset: they share 8, and get more for a consumer's "
        "`concurrency` or if one would starve, as far as the role's limit leaves room.",
        low=1,
        high=10_000,
    )
    spares: int = _setting(
        int,
        0,
        "Number of standby processes: each has imported the application, and replaces one that dies at once, also on a "
        "busy machine. Each takes about 60 MB of memory.",
        low=0,
        high=8,
    )
    replace_after_runs: int = _setting(
        int,
        0,
        "A worker process is [replaced](../how-to/deployment.md#replace-worker-processes) after about this many runs of "
        "handlers or tasks, and finishes those that have begun; 0: never.",
        low=0,
        high=1_000_000_000,
    )
    replace_at_mb: int = _setting(
        int, 0, "The same, when its resident memory has reached this size; 0: never.", unit="megabytes", low=0, high=10_000_000
    )
    lease_s: float = _seconds(
        4.0,
        "How long a process that no longer responds keeps its share of the keys, before others take it over.",
        low=1,
        high=60,
    )
    transaction_s: float = _seconds(
        0.05,
        "How long a transaction with several messages of a consumer may take. A worker measures its handlers "
        "and gives a transaction as many messages as fit, at most `batch_max`; a message that takes longer has a "
        "transaction of its own. Shorter: locks are held for less time. Longer: fewer commits. On PostgreSQL, a saga's "
        "own transactions get at least 0.2 seconds.",
        low=0.001,
        high=60,
    )
    member: int | None = _setting(
        int,
        None,
        "Number of this worker process among those on its host, from 0. Kafka recognises a restarted process "
        "by it (static membership). Unset: the lowest free number.",
        low=0,
        high=9999,
    )
    relay_source: str = _setting(
        str,
        "auto",
        "From where relays read events. `poll`: from the outbox table. `wal`: from PostgreSQL's write-ahead "
        "log, which has each new row of that table. `message`: `add` writes events into the log alone, and no table "
        "stores them; all processes that add events must have the same setting. `auto`: `wal` if the server allows it, "
        "else `poll`.",
        choices=("auto", "poll", "wal", "message"),
        from_code="relay_source",
        flag="--source",
    )
    wal_budget_mb: int = _setting(
        int,
        1024,
        "How much of the write-ahead log a relay's slot may hold back before the relay lets go of it.",
        unit="megabytes",
        low=16,
        high=1_000_000,
    )
    relay_batch_max: int = _setting(
        int, 2000, "Largest number of events that the relay takes from the outbox at once.", low=1, high=10_000
    )
    poll_busy_s: float = _seconds(
        0.003, "How long the relay waits between two reads of the outbox while events come.", low=0.001, high=10
    )
    poll_idle_s: float = _seconds(0.05, "The same, after a second without events.", low=0.001, high=60)
    purge_interval_s: float = _seconds(
        60.0,
        "How often a worker removes rows that are older than their retention; 0: only `bothends purge` does.",
        low=0,
        high=86_400,
    )
    purge_grace_s: float = _seconds(
        300.0,
        "How long after its start a worker waits before it purges. Messages that the broker delivers again "
        "after a pause are compared with the inbox first.",
        low=0,
        high=86_400,
    )
    history_keep_days: int = _setting(
        int, 90, "How long closed dead letters, settled effects and audit rows are kept.", unit="days", low=1, high=36_500
    )
    given_id_keep_days: int = _setting(
        int,
        7,
        "How long an id that the caller gave (`add(id=...)`) is remembered: adding it again within this time "
        "raises `DuplicateEventId`, whether its event was published or not.",
        unit="days",
        low=1,
        high=36_500,
    )
    web_tokens: str | None = _setting(
        str,
        None,
        "Who may use the dashboard and its API: `NAME:operator:SECRET` or "
        "`NAME:viewer:SECRET`, separated by commas or line breaks. Only the first service's value is used.",
        secret=True,
        high=4096,
    )
    alert_webhook_url: str | None = _setting(
        str, None, "The address to which `bothends metrics --port` posts alerts.", secret=True, high=4096
    )
    alert_after_s: float = _seconds(
        60.0,
        "How long a problem must last before its alert begins, and be gone before it ends. Dead letters alert at once.",
        low=0,
        high=86_400,
    )
    alert_dead_age_s: float = _seconds(
        3600.0, "The age at which an open dead letter raises a second alert.", low=0, high=604_800
    )
    alert_drain_s: float = _seconds(
        900.0, "How long a backlog may take to clear before it raises an alert.", low=1, high=604_800
    )
    runtime_dir: str | None = _setting(
        str,
        None,
        "Directory of lock files and wake-up sockets. Unset: `$XDG_RUNTIME_DIR/bothends`, else `/tmp/bothends-<uid>`.",
        high=80,
    )
    metrics_port: int | None = _setting(
        int,
        None,
        "The port on which `relay`, `work` and `run` serve `/metrics`, `/livez` and `/readyz`; 0: any free one. "
        "Unset: no port, and nothing is counted for it.",
        low=0,
        high=65535,
    )
    metrics_host: str = _setting(
        str,
        "127.0.0.1",
        "Where `metrics_port` and `bothends metrics` listen. In a container, use `0.0.0.0`. The port has no login.",
        high=255,
    )
    stuck_s: float = _seconds(
        60.0,
        "How long a loop may be stuck, while database and broker answer, before `/livez` fails. For `/readyz` "
        "they are asked six times in this period.",
        low=1,
        high=3600,
    )
    log_format: str = _setting(
        str,
        "auto",
        "Log lines: `json`, `text` (key=value), or `auto`: text on a terminal, else json.",
        choices=("auto", "json", "text"),
    )
    log_level: str = _setting(str, "info", "The lowest level that is logged.", choices=("debug", "info", "warning", "error"))
    log_counts_s: float = _seconds(
        60.0,
        "How often a process logs its counts (processed, duplicates, published ...); 0: only at its end.",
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


def reference() -> str:
    """Makes the text of docs/reference/settings.md from the table."""
    lines = [
        "# Settings",
        "",
        "<!-- made by `python -m bothends.base.config.settings`; a test compares -->",
        "",
        "The first of these that is set wins: the command's flag, the variable of the service "
        "(`BOTHENDS_<SERVICE>_X`, upper case, `_` for `-`), the general variable (`BOTHENDS_X`), the argument in code "
        "(`Service(...)`), `[tool.bothends.<service>]`, then `[tool.bothends]` in `pyproject.toml`; a `bothends.toml` "
        "has the same tables without `tool.bothends` and wins over `pyproject.toml`. Each variable can also be given "
        "by file: `BOTHENDS_DATABASE_URL_FILE=/run/secrets/url`. `bothends config` shows each value and where it came "
        "from, secrets masked. URLs are read at the first I/O, never at import.",
        "",
        "Files are UTF-8, with or without a byte order mark. White space around a value is dropped, except around "
        "`group_prefix`. Choices such as `log_level` may be written in any case.",
        "",
        "A table that matches no service may be another application's, so `relay`, `work` and `run` only warn of it, as do "
        "`config` and `doctor`. It is refused if a service would lose its `group_prefix` by it: `[Orders]` for the service "
        "`orders`, or `[tool.bothends]` in `bothends.toml`.",
        "",
        f"A duration is a number with `ms`, `s`, `m` or `min`, `h` or `d`: {EXAMPLES}. Each setting of seconds or days takes "
        "one, as do the commands' options. A number alone counts in the unit of the setting; `--outage`, `--within` and "
        "`--until` have none.",
        "",
        "| Setting | Variable | Accepts | Default | Meaning |",
        "| --- | --- | --- | --- | --- |",
    ]
    for setting in DECLARED.values():
        default = "none" if setting.default is None else f"`{setting.default}`" if setting.default != "" else "empty"
        variable = f"BOTHENDS_{setting.name.upper()}"
        lines.append(f"| `{setting.name}` | `{variable}` | {setting.wants()} | {default} | {setting.doc} |")
    lines += [
        "",
        "Two more are read before any service is known: `BOTHENDS_APP` (or `[tool.bothends] app`), the "
        "module that declares the services, and `NO_COLOR`, which turns colours off.",
        "",
    ]
    return "\n".join(lines)


if __name__ == "__main__":
    print(reference(), end="")
