"""Describes what the imported bothends declares: commands, settings, URL schemes, extras, routes, metrics and formats."""

import hashlib
import importlib
import tomllib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Literal, get_args, get_origin, get_type_hints

import msgspec
import typer.main

import bothends
from bothends.brokers import open_broker
from tests.releases.surface.lines import Surface

_PACKAGE = Path(bothends.__file__).parent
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


def declared(tree: Path) -> Surface:
    project = tomllib.loads((tree / "pyproject.toml").read_text())["project"]
    installed = [
        *(f"extra {name}" for name in project["optional-dependencies"] if name not in ("test", "docs", "dev")),
        *(f"script {name}" for name in project["scripts"]),
    ]
    version = project.get("version") or bothends.__version__
    return {name: set() for name in installed} | commands() | _settings() | routes() | _metrics() | _formats(version)


def _module(*names: str):
    """Returns the first of these modules that this release has, or None."""
    there = [name for name in names if (_PACKAGE / f"{name.replace('.', '/')}.py").exists()]
    return importlib.import_module(f"bothends.{there[0]}") if there else None


def _formats(version: str) -> Surface:
    """Returns what a line of ``releases.toml`` says, and each migration's checksum. Two formats have no number in the code."""
    migrations = _PACKAGE / "stores" / "migrations"
    embedded = _module("brokers.embedded_formats", "brokers.embedded.file", "brokers.embedded")
    formats = {
        "version": version,
        "tables": len(_module("stores.schema").migrations("postgresql")),
        "embedded_log": getattr(embedded, "FORMAT", None) or embedded._FORMAT,
        "groups_file": (migrations / "sqlite" / "groups.sql").exists(),
        "contract_files": bool(_module("admin.contracts")),
    }
    files = [*migrations.glob("postgresql/*.sql"), *migrations.glob("sqlite/*.sql")]
    named = {f"{file.parent.name}/{file.name}": file for file in files}
    named |= {f"django/{file.name}": file for file in _PACKAGE.glob("django/migrations/[0-9]*.py")}
    named |= {f"broker/{file.name}": file for file in _PACKAGE.glob("stores/postgresql/log_tables*.sql")}
    return {f"format {name}": {str(value)} for name, value in formats.items()} | {
        f"migration {name}": {f"sha256={hashlib.sha256(file.read_bytes()).hexdigest()[:16]}"} for name, file in named.items()
    }


def commands() -> Surface:
    from bothends.cli.commands import build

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
    for name, row in _module("base.config.settings", "config.settings", "settings").DECLARED.items():
        limits = {f"{limit}={value}" for limit, value in [("min", row.low), ("max", row.high)] if value is not None}
        kinds = {row.kind.__name__, *(["int"] if row.kind is float else [])}
        surface[f"setting {name}"] = kinds | limits | {f"takes={choice}" for choice in row.choices}
    urls = _module("base.config.urls", "config.urls", "urls")
    return (
        surface
        | {f"scheme {name}": set() for name in (*urls.DATABASES, *urls.BROKERS)}
        | {f"scheme {name}": set(_options(name)) for name in _URLS if name in urls.BROKERS}
    )


def _options(scheme: str) -> Iterator[str]:
    """Yields the options of bothends that a broker accepts in its URL. Opening a broker does no I/O."""
    url = _URLS[scheme]
    for option in _OPTIONS:
        with suppress(bothends.ConfigError):
            open_broker(f"{url}{'&' if '?' in url else '?'}{option}").close()
            yield option


def _metrics() -> Surface:
    metrics = _module("telemetry.metrics")
    return {
        f"metric bothends_{name}": {metric.kind, *(f"label={label}" for label in metric.labels.split())}
        for name, metric in (metrics.OF_PROCESSES | metrics.OF_DATABASES if metrics else {}).items()
    }


def routes() -> Surface:
    surface: Surface = {}
    for route in getattr(_module("web.routes"), "ROUTES", ()):
        name = f"route {route.method} {route.path}"
        surface[name] = {"call", route.format}
        takes = msgspec.json.schema(route.takes)["$defs"][route.takes.__name__]
        for field, schema in takes["properties"].items():
            choices = {f"takes={choice}" for one in schema.get("anyOf", [schema]) for choice in one.get("enum", ())}
            surface[f"{name}({field})"] = choices | (set() if field in takes["required"] else {"optional"})
        if route.format == "json":
            schema = msgspec.json.schema(route.answer)
            surface |= {f"{name} {path}": set() for path in _fields(schema, schema.get("$defs", {}), "")}
    if surface:
        dashboard = _module("web.dashboard").Dashboard(None, None)
        for route in dashboard.router.routes[:-1]:  # the last one answers that there is no such page
            for method in route.methods - {"HEAD"}:
                surface.setdefault(f"route {method} {route.path}", set())
        # A forecast needs a trend of ten seconds, so no story shows one.
        forecasting = _module("admin.forecasting")
        forecast = forecasting.TimeToLimitForecast if forecasting else _module("admin.outlook").Forecast
        surface |= {f"route GET /api/status .forecasts[].{name}": set() for name in forecast._fields}
    return surface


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
