"""Finds each setting's value and remembers where it came from.

flag > ``BOTHENDS_<SERVICE>_X`` > ``BOTHENDS_X`` > code > TOML > default; each variable also as ``X_FILE``. Reading
happens when ``resolve`` is called (the first I/O of a process), never at import.
"""

import difflib
import os
import tomllib
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Protocol, cast

from bothends.base.config.settings import DECLARED, SettingDeclaration, Settings, Source
from bothends.base.config.urls import mask, normal_broker, normal_database, normal_registry
from bothends.base.text import decode_file
from bothends.core.credentials import MASK
from bothends.errors import ConfigError

_FILE_MAX = 64 * 1024
_NORMAL = {"database_url": normal_database, "broker_url": normal_broker, "registry_url": normal_registry}


class DeclaredServiceSettings(Protocol):
    """The part of a ``Service`` that settings are resolved from: its name, and as attributes the settings given in code (see
    ``DECLARED``)."""

    @property
    def name(self) -> str: ...


def resolve(service: DeclaredServiceSettings, flags: Mapping[str, object] | None = None) -> Settings:
    """Finds the value of each setting of one service. ``flags`` holds the command-line options (None: not given).

    Raises ConfigError for a value out of range, a variable given twice (plain and ``_FILE``), a file that cannot be read, and
    an unknown name in TOML.
    """
    flags = flags or {}
    toml = read_toml()
    if unknown := set(flags) - set(DECLARED):
        raise ConfigError(f"there is no setting {sorted(unknown)[0]!r}")
    _check_toml(toml, service.name)
    values: dict[str, Any] = {}
    origins: dict[str, str] = {}
    for setting in DECLARED.values():
        in_code = getattr(service, setting.from_code) if setting.from_code is not None else None
        raw_and_origin = _find(setting, service.name, in_code, flags, toml)
        if raw_and_origin is None:
            origins[setting.name] = "default"
            continue
        raw, origins[setting.name] = raw_and_origin
        value = setting.parse(raw, origins[setting.name])
        values[setting.name] = _NORMAL[setting.name](value) if setting.name in _NORMAL else value
    if origins["group_prefix"] == "default":
        _check_lost_prefix(toml, service.name)
    return Settings(service=service.name, origins=origins, **values)


def resolve_all(services: Sequence[DeclaredServiceSettings], flags: Mapping[str, object] | None = None) -> dict[str, Settings]:
    """Finds the settings of all services of an application, by service name.

    Raises ConfigError if a general variable such as ``BOTHENDS_DATABASE_URL`` would replace URLs that differ between the
    services in code.
    """
    settings = {service.name: resolve(service, flags) for service in services}
    for setting in DECLARED.values():
        if setting.from_code is None or setting.name not in _NORMAL:
            continue
        general = f"BOTHENDS_{setting.name.upper()}"
        affected = [s for s in services if settings[s.name].origins[setting.name].removesuffix("_FILE") == general]
        in_code = {getattr(s, setting.from_code) for s in affected} - {None}
        if len(in_code) > 1:
            names = ", ".join(s.name for s in affected if getattr(s, setting.from_code))
            variables = " or ".join(_variable(s.name, setting.name) for s in affected[:2])
            raise ConfigError(
                f"{general} is set, but the services {names} declare different values of {setting.from_code}= in code; "
                f"set the variable of each service instead ({variables}), or remove {general}"
            )
    return settings


def relay_source(service: str, in_code: str | None) -> Source:
    """Resolves only the setting ``relay_source``, for a program that only adds events. Raises ConfigError for an invalid
    value."""
    setting = DECLARED["relay_source"]
    raw_and_origin = _find(setting, service, in_code, {}, read_toml())
    return cast("Source", setting.default if raw_and_origin is None else setting.parse(*raw_and_origin))


def broker_url(service: str, in_code: str | None) -> str | None:
    """Resolves only the setting ``broker_url``, or returns None if it is not set. Raises ConfigError for an invalid value."""
    setting = DECLARED["broker_url"]
    raw_and_origin = _find(setting, service, in_code, {}, read_toml())
    return None if raw_and_origin is None else normal_broker(setting.parse(*raw_and_origin))


def runtime_dir(service: str) -> str | None:
    """Resolves only the setting ``runtime_dir``, or returns None if it is not set. Raises ConfigError for an invalid value."""
    setting = DECLARED["runtime_dir"]
    raw_and_origin = _find(setting, service, None, {}, read_toml())
    return None if raw_and_origin is None else cast("str", setting.parse(*raw_and_origin))


def _find(
    setting: SettingDeclaration,
    service: str,
    in_code: object,
    flags: Mapping[str, object],
    toml: Mapping[str, Any],
) -> tuple[object, str] | None:
    if flags.get(setting.name) is not None:
        return flags[setting.name], setting.option
    for name in (_variable(service, setting.name), f"BOTHENDS_{setting.name.upper()}"):
        if (raw_and_origin := _from_environment(name)) is not None:
            return raw_and_origin
    if in_code is not None:
        return in_code, f"Service({service!r}, {setting.from_code}=)"
    service_table = toml.get(service)
    if isinstance(service_table, Mapping) and setting.name in service_table:
        return service_table[setting.name], f"{toml.get('', 'TOML')} [{service}]"
    if setting.name in toml:
        return toml[setting.name], str(toml.get("", "TOML"))
    return None


def _variable(service: str, name: str) -> str:
    return f"BOTHENDS_{service.upper().replace('-', '_')}_{name.upper()}"


def _from_environment(name: str) -> tuple[str, str] | None:
    plain = os.environ.get(name, "")
    path = os.environ.get(f"{name}_FILE", "").strip()
    if plain and path:
        raise ConfigError(f"{name} and {name}_FILE are both set; remove one")
    if plain:
        return plain, name
    if not path:
        return None
    try:
        with open(path, "rb") as file:
            content = file.read(_FILE_MAX + 1)
    except OSError as error:
        # The error quotes the variable's value, which may be the secret itself instead of a file's name.
        raise ConfigError(
            f"{name}_FILE: cannot be read ({error.strerror}); name a UTF-8 file that this user may read"
        ) from None
    if len(content) > _FILE_MAX:
        raise ConfigError(f"{name}_FILE: {path} is larger than 64 kB; it should hold one value")
    return decode_file(content, f"{name}_FILE: {path}").replace("\r\n", "\n").strip(), f"{name}_FILE"


def read_toml() -> dict[str, Any]:
    """Reads the settings' table of the working directory: ``bothends.toml``, else ``[tool.bothends]`` of
    ``pyproject.toml``.

    Returns an empty table if there is neither. The key ``""`` holds the name of the file.
    """
    for name, path in (("bothends.toml", ()), ("pyproject.toml", ("tool", "bothends"))):
        if not Path(name).is_file():
            continue
        try:
            table: Any = tomllib.loads(decode_file(Path(name).read_bytes(), name))
        except (OSError, tomllib.TOMLDecodeError) as error:
            raise ConfigError(f"{name} cannot be read: {error}") from error
        for key in path:
            table = table.get(key, {}) if isinstance(table, dict) else {}
        if isinstance(table, dict) and table:
            return {"": name, **table}
    return {}


def _check_toml(toml: Mapping[str, Any], service: str) -> None:
    """Raises ConfigError if the general TOML table, or the table of this service, has a name that is not a setting."""
    file = toml.get("", "TOML")
    for table, where in ((toml, ""), (_tables(toml).get(service, {}), f" [{service}]")):
        for name, value in table.items():
            if name not in ("", "app") and name not in DECLARED and not isinstance(value, Mapping):
                raise ConfigError(f"{file}{where}: there is no setting {name!r}{_suggest_setting(name)}")


def _check_lost_prefix(toml: Mapping[str, Any], service: str) -> None:
    """Raises ConfigError for a ``group_prefix`` in a misnamed TOML table that is clearly meant for this service. Without the
    prefix, its workers would consume another environment's events. Other unused tables are only reported."""
    for name, table in _tables(toml).items():
        meant = name.removeprefix("tool.bothends.").lower().replace("_", "-") in (service, "tool.bothends")
        if meant and table.get("group_prefix"):
            right = f"[{service}]" if toml[""] == "bothends.toml" else f"[tool.bothends.{service}]"
            raise ConfigError(
                f"{_heading(toml, name)} matches no service, so its group_prefix would be ignored; rename the table to "
                f"{right}, or remove group_prefix from it if the consumers have run without one"
            )


def _tables(toml: Mapping[str, Any]) -> dict[str, Mapping[str, Any]]:
    """Returns the tables at any depth by their dotted names, but not those that hold only other tables."""
    tables = {}
    for name, table in toml.items():
        if isinstance(table, Mapping):
            if not table or not all(isinstance(value, Mapping) for value in table.values()):
                tables[name] = table
            tables |= {f"{name}.{inner}": below for inner, below in _tables(table).items()}
    return tables


def _heading(toml: Mapping[str, Any], table: str) -> str:
    file = toml.get("", "TOML")
    return f"[{'tool.bothends.' if file == 'pyproject.toml' else ''}{table}] in {file}"


def unused_tables(services: Iterable[DeclaredServiceSettings]) -> list[str]:
    """Returns the TOML tables that match none of ``services``, such as ``[ordres] in bothends.toml``."""
    toml = read_toml()
    names = {service.name for service in services}
    return [_heading(toml, name) for name in _tables(toml) if name not in names]


def _suggest_setting(name: str) -> str:
    close = difflib.get_close_matches(name.lower(), DECLARED, n=1)
    return (f"; did you mean {close[0]!r}?") if close else ("; `bothends config` lists all settings")


def unknown_variables(services: Sequence[DeclaredServiceSettings]) -> list[str]:
    """Returns the environment variables that begin with ``BOTHENDS_`` but set nothing, and then the ``unused_tables``:
    usually misspelt names."""
    known = {"BOTHENDS_APP"} | {f"BOTHENDS_{name.upper()}" for name in DECLARED}
    known |= {_variable(service.name, name) for service in services for name in DECLARED}
    ours = [name for name in os.environ if name.startswith("BOTHENDS_") and not name.startswith("BOTHENDS_TEST_")]
    return sorted(name for name in ours if name.removesuffix("_FILE") not in known) + unused_tables(services)


def app_name(given: str | None = None) -> str:
    """Returns the application's module name: ``given``, else ``BOTHENDS_APP``, else ``app`` in TOML. Raises ConfigError if all
    are missing."""
    name = given or os.environ.get("BOTHENDS_APP", "").strip() or read_toml().get("app")
    if not isinstance(name, str) or not name:
        raise ConfigError(
            "no application was specified: give APP (module or module:name), set BOTHENDS_APP, or write [tool.bothends] app = "
            '"module" in pyproject.toml'
        )
    return name


def need_database(settings: Settings) -> str:
    """Returns the database's URL. If it is missing, raises ConfigError, which says how to set it."""
    return _need(settings, settings.database_url, "database_url", "postgresql://user@host/name")


def need_broker(settings: Settings) -> str:
    """Returns the broker's URL. If it is missing, raises ConfigError, which says how to set it."""
    return _need(settings, settings.broker_url, "broker_url", "kafka://localhost:9092")


def need_source(settings: Settings, in_code: str | None = None) -> Source:
    """Returns the ``relay_source`` with which relays of this service read the outbox.

    Raises ConfigError if the setting needs a write-ahead log and the database has none. Also raises it if the setting is
    ``message`` but a flag names another source: producers write no rows then, so the relay would find no events.
    """
    source = cast("Source", settings.relay_source)
    flag = DECLARED["relay_source"].option
    is_set_by_flag = source != "message" and settings.origins.get("relay_source") == flag
    if is_set_by_flag and relay_source(settings.service, in_code) == "message":
        raise ConfigError(
            f"service {settings.service}: {flag} is {source}, but relay_source is message: the producers do not store events "
            f"in a table, so this relay would not find any. Leave {flag} out, or first change the setting for the producers"
        )
    if need_database(settings).startswith("postgresql://"):
        return source
    if source in ("wal", "message"):
        raise ConfigError(
            f"service {settings.service}: relay_source is {source} ({settings.origins.get('relay_source', 'default')}), but "
            "only PostgreSQL has a write-ahead log that relays can read: set relay_source to auto or poll, or database_url to "
            "postgresql://..."
        )
    return "poll"


def _need(settings: Settings, value: str | None, name: str, example: str) -> str:
    if value is None:
        raise ConfigError(
            f"service {settings.service} has no {name}: set {_variable(settings.service, name)} or "
            f"BOTHENDS_{name.upper()} (for instance {example}), or give Service(..., {DECLARED[name].from_code}=)"
        )
    return value


def shown(settings: Settings) -> list[tuple[str, object, str]]:
    """Returns (name, value, origin) of every setting, with secrets masked: for people, logs and ``--json``."""
    rows: list[tuple[str, object, str]] = []
    for setting in DECLARED.values():
        value = getattr(settings, setting.name)
        if setting.secret and value is not None:
            value = mask(value) if setting.name in _NORMAL else MASK
        rows.append((setting.name, value, settings.origins.get(setting.name, "default")))
    return rows
