"""Describes what bothends declares: commands, settings, URL schemes, extras, routes, metrics and formats."""

import tomllib
from collections.abc import Iterator
from contextlib import suppress
from typing import Literal, get_args, get_origin, get_type_hints

import msgspec
import typer.main

import bothends
from bothends.admin.forecasting import TimeToLimitForecast
from bothends.base.config import urls
from bothends.base.config.settings import DECLARED
from bothends.brokers import open_broker
from bothends.brokers.embedded_formats import FORMAT
from bothends.cli.commands import build
from bothends.stores.schema import migrations
from bothends.telemetry import metrics
from bothends.web.dashboard import Dashboard
from bothends.web.routes import ROUTES
from tests.releases.listed import ROOT
from tests.releases.surface.lines import Surface

_URLS = {
    "embedded": "embedded:///events.db",
    "redis": "redis://broker.invalid",
    "amqp": "amqp://broker.invalid/",
    "mqtt": "mqtt://127.0.0.1:1",
    "mqtts": "mqtts://127.0.0.1:1",
    "sqs": "sqs://dummy:dummy@127.0.0.1:1",
    "pubsub": "pubsub://127.0.0.1:1/depot?emulator=true",
    "servicebus": "servicebus://dummy:dummy@127.0.0.1:1?tls=false",
}
_OPTIONS = [
    "retention_days=1",
    "persistence=unchecked",
    "segment_mb=1",
    "lease_s=15",
    "wait_s=1",
    "probe=0",
    "cafile=ca",
    "certfile=cert",
    "keyfile=key",
    "region=eu-west-1",
    "account=000000000000",
    "tls=false",
    "emulator=true",
    "sessions=1",
    "message_bytes=262144",
]
"""Those that bothends reads itself. Kafka and PostgreSQL are not asked: they hand any other option to their client, later."""


def declared() -> Surface:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    installed = [
        *(f"extra {name}" for name in project["optional-dependencies"] if name not in ("test", "docs", "dev")),
        *(f"script {name}" for name in project["scripts"]),
    ]
    return {name: set() for name in installed} | commands() | _settings() | routes() | _metrics() | _formats()


def _formats() -> Surface:
    """Returns what a line of ``releases.toml`` says. Two formats have no number in the code, and are left out."""
    formats = {"version": bothends.__version__, "tables": len(migrations("postgresql")), "embedded_log": FORMAT}
    return {f"format {name}": {str(value)} for name, value in formats.items()}


def commands() -> Surface:
    return dict(_command("command bothends", typer.main.get_command(build())))


def _command(name: str, command) -> Iterator[tuple[str, set[str]]]:
    yield name, {"call"}
    position, kinds = 0, get_type_hints(command.callback) if command.callback else {}
    for one in command.params:
        parts = (kinds.get(one.name), *get_args(kinds.get(one.name)))
        facts = {f"takes={choice}" for part in parts if get_origin(part) is Literal for choice in get_args(part)}
        facts |= {f"{limit}={value}" for limit in ("min", "max") if (value := getattr(one, limit)) is not None}
        facts |= {fact for fact, holds in [("optional", not one.required), ("many", one.multiple or one.nargs < 0)] if holds}
        facts |= {f"variable={one.envvar}"} if one.envvar else set()
        if one.param_type_name == "argument":
            position += 1
            yield f"{name}({position})", facts
        else:
            spellings = [*one.opts, *one.secondary_opts]
            yield from ((f"{name}({flag})", facts | {"flag" if one.is_flag else "value"}) for flag in spellings)
    for verb, below in getattr(command, "commands", {}).items():
        yield from _command(f"{name} {verb}", below)


def _settings() -> Surface:
    """Each setting is also a key of TOML and a variable, under a name that follows from its own."""
    surface: Surface = {}
    for name, row in DECLARED.items():
        limits = {f"{limit}={value}" for limit, value in [("min", row.low), ("max", row.high)] if value is not None}
        kinds = {row.kind.__name__, *(["int"] if row.kind is float else [])}
        surface[f"setting {name}"] = kinds | limits | {f"takes={choice}" for choice in row.choices}
    return (
        surface
        | {f"scheme {name}": set() for name in (*urls.DATABASES, *urls.BROKERS)}
        | {f"scheme {name}": set(_options(name)) for name in _URLS}
    )


def _options(scheme: str) -> Iterator[str]:
    """Yields the options of bothends that a broker accepts in its URL. Opening a broker does no I/O."""
    url = _URLS[scheme]
    for option in _OPTIONS:
        with suppress(bothends.ConfigError):
            open_broker(f"{url}{'&' if '?' in url else '?'}{option}").close()
            yield option


def _metrics() -> Surface:
    return {
        f"metric bothends_{name}": {metric.kind, *(f"label={label}" for label in metric.labels.split())}
        for name, metric in (metrics.OF_PROCESSES | metrics.OF_DATABASES).items()
    }


def routes() -> Surface:
    surface: Surface = {}
    for route in ROUTES:
        name = f"route {route.method} {route.path}"
        surface[name] = {"call", route.format}
        takes = msgspec.json.schema(route.takes)["$defs"][route.takes.__name__]
        for field, schema in takes["properties"].items():
            choices = {f"takes={choice}" for one in schema.get("anyOf", [schema]) for choice in one.get("enum", ())}
            surface[f"{name}({field})"] = choices | (set() if field in takes["required"] else {"optional"})
        if route.format == "json":
            schema = msgspec.json.schema(route.answer)
            surface |= {f"{name} {path}": set() for path in _fields(schema, schema.get("$defs", {}), "")}
    for route in Dashboard(None, None).router.routes[:-1]:  # the last one answers that there is no such page
        for method in route.methods - {"HEAD"}:
            surface.setdefault(f"route {method} {route.path}", set())
    # A forecast needs a trend of ten seconds, so no story shows one.
    return surface | {f"route GET /api/status .forecasts[].{name}": set() for name in TimeToLimitForecast._fields}


def _fields(schema: dict, definitions: dict, path: str) -> Iterator[str]:
    if "$ref" in schema:
        yield from _fields(definitions[schema["$ref"].rpartition("/")[2]], definitions, path)
    for one in schema.get("anyOf", ()):
        yield from _fields(one, definitions, path)
    for key, step in [("items", "[]"), ("additionalProperties", ".*")]:
        if isinstance(schema.get(key), dict):
            yield from _fields(schema[key], definitions, path + step)
    for name, one in schema.get("properties", {}).items():
        yield f"{path}.{name}"
        yield from _fields(one, definitions, f"{path}.{name}")
