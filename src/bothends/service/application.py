"""Loads an application: imports a module by its name and finds the services that it declares."""

import importlib
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from types import ModuleType
from typing import cast

from bothends.base.config.resolving import need_database, need_source, resolve_all, unused_tables
from bothends.base.config.settings import Settings, Source
from bothends.base.hidden_fields import hidden_field_names
from bothends.base.system.lazy_imports import resolve_lazy_imports
from bothends.core.redaction import Redactor
from bothends.errors import ConfigError
from bothends.service import Consumer, Service, check_receivers
from bothends.service.modules import stored_classes
from bothends.service.requests.caller import DbRequestReplyClient
from bothends.telemetry import logs

_log = logs.get("app")


@dataclass(frozen=True, slots=True)
class OutboxWithServices:
    """One outbox (a schema in one database), with the services that write to it."""

    url: str
    schema: str
    services: tuple[Service, ...]
    settings: Settings
    source: Source
    """Where its relays read events: the table or the write-ahead log."""

    @property
    def name(self) -> str:
        return "+".join(service.name for service in self.services)


@dataclass(frozen=True)
class LoadedApplication:
    """A loaded application: its services, and the settings of each."""

    name: str
    services: tuple[Service, ...]
    settings: Mapping[str, Settings]

    @cached_property
    def redactor(self) -> Redactor:
        """The ``redact`` rules of all services together, since one service's events can be another's dead letters, and the
        names of the fields that their classes hide."""
        rules = {id(rule): rule for service in self.services for rule in service.redact}.values()
        return Redactor([*rules, *hidden_field_names(cls for service in self.services for cls in stored_classes(service))])

    def chosen(self, service: str | None) -> tuple[Service, ...]:
        """Returns the service named ``service``, or all services if it is None. Raises ConfigError for an unknown name."""
        services = tuple(candidate for candidate in self.services if service in (None, candidate.name))
        if not services:
            names = ", ".join(other.name for other in self.services)
            raise ConfigError(f"{self.name} has no service {service!r}; it has {names}")
        return services

    def preload(self) -> None:
        """Imports the code that only workers need, before a later deployment can replace it. Raises ConfigError."""
        for preload in dict.fromkeys(consumer.preload for consumer in self.declared() if consumer.preload is not None):
            preload()

    def full_name(self, consumer: Consumer) -> str:
        """Returns the consumer's name with the group prefix of the environment."""
        return self.settings[consumer.service.name].group_prefix + consumer.name

    def declared(self, service: str | None = None) -> list[Consumer]:
        """Returns the consumers that the code declares for ``service``, or for all."""
        return [consumer for owner in self.chosen(service) for consumer in owner.consumers.values()]

    def outboxes(self, service: str | None = None) -> list[OutboxWithServices]:
        """Returns each distinct outbox, in the order of declaration.

        Raises ConfigError if services share an outbox but differ in ``relay_source`` (one relay serves them all), and if
        the database does not support the ``relay_source``.
        """
        grouped: dict[tuple[str, str], list[Service]] = {}
        for writer in self.chosen(service):
            grouped.setdefault((need_database(self.settings[writer.name]), writer.schema), []).append(writer)
        outboxes = []
        for (url, schema), services in grouped.items():
            sources = {need_source(self.settings[writer.name], writer.relay_source) for writer in services}
            if len(sources) > 1:
                names = ", ".join(writer.name for writer in services)
                raise ConfigError(
                    f"the services {names} share one outbox but differ in relay_source ({', '.join(sorted(sources))}); give "
                    "them the same value"
                )
            outboxes.append(OutboxWithServices(url, schema, tuple(services), self.settings[services[0].name], sources.pop()))
        return outboxes

    def consumers(self, service: str | None = None, names: Sequence[str] = ()) -> list[Consumer]:
        """Returns the consumers of ``service``, or of all services if it is None.

        ``names`` selects some of them: ``stock``, ``inventory.stock``, or the full name with the group prefix, as commands
        print it. Raises ConfigError for an unknown name, for a consumer without a handler, and if no consumer is left.
        """
        check_receivers(self.services)
        declared = self.declared(service)
        if unknown := [n for n in names if not any(n in self._names_of(c) for c in declared)]:
            available = ", ".join(c.name for c in declared) or "none"
            raise ConfigError(f"{self.name} has no consumer {unknown[0]!r}; its consumers are: {available}")
        selected = [c for c in declared if not names or not self._names_of(c).isdisjoint(names)]
        if not selected:
            raise ConfigError(
                f"{self.name} has no consumer: a worker would have nothing to do. Declare one with "
                f"service.consumer(...), and name the modules that register handlers in Service(..., include=[...])"
            )
        for consumer in selected:
            consumer.check_versions()
            if not consumer.handlers:
                raise ConfigError(
                    f"consumer {consumer.name} has no handler; is the module that registers it in include= of its service?"
                )
        return selected

    def check(self, *, service: str | None, relays: bool, workers: bool, consumers: Sequence[str]) -> bool:
        """Validates the application before relays or workers start, and returns whether workers have something to do. Raises
        ConfigError if either cannot run."""
        for table in unused_tables(self.services):
            _log.warning(
                "settings_unused",
                table=table,
                effect="its settings do not apply to this application",
                do=f"unless the table belongs to another application, rename it to one of: {', '.join(self.settings)}",
            )
        if relays:
            self.outboxes(service)
        if not workers or (relays and not consumers and not self.declared(service)):
            return False
        self.consumers(service, consumers)
        return True

    def _names_of(self, consumer: Consumer) -> set[str]:
        return {consumer.short_name, consumer.name, self.full_name(consumer)}


def warn_without_handlers(name: str) -> None:
    """Logs a warning that an application runs workers but has no consumer. That is right if it only produces events."""
    _log.warning(
        "no_handlers",
        app=name,
        effect="the application's events are published, but no events are handled",
        do="if it has handlers, name their modules in Service(..., include=[...]); if it only produces, start "
        "`bothends relay`, or running(workers=False)",
    )


def load(name: str, flags: Mapping[str, object] | None = None) -> LoadedApplication:
    """Imports an application and the modules that its services name in ``include``.

    ``module`` loads all Service objects of that module, ``module:name`` only that one. The working directory is importable.
    Raises ConfigError if the module does not exist or declares no service. Errors that the module itself raises pass
    through.
    """
    directory = str(Path.cwd())
    if directory not in sys.path:
        sys.path.insert(0, directory)
    module_name, _, attribute = name.partition(":")
    module = imported(module_name, f"APP {name!r}")
    if attribute:
        named = getattr(module, attribute, None)
        if not isinstance(named, Service):
            raise ConfigError(f"{module_name} has no Service named {attribute!r}; {_describe_services(module)}")
        services = [named]
    else:
        for lazy_name, error in resolve_lazy_imports(module).items():
            raise ConfigError(
                f"{module_name}: the lazy import of {lazy_name!r} fails ({type(error).__name__}: {error}), so a Service may be "
                f"missing; correct the import, or to load only one service write {module_name}:NAME"
            ) from error
        services = list(dict.fromkeys(v for v in vars(module).values() if isinstance(v, Service)))
        if not services:
            raise ConfigError(
                f"{module_name} declares no Service; write orders = Service('orders') in it, import yours into it, or "
                "name another module"
            )
    names = [service.name for service in services]
    if twice := {n for n in names if names.count(n) > 1}:
        raise ConfigError(f"{name} has two services named {sorted(twice)[0]!r}; give each a unique name")
    for service in services:
        for included in service.include:
            imported(included, f"include of service {service.name}")
    return _apply_settings(LoadedApplication(name, tuple(services), resolve_all(services, flags)))


def of(service: Service) -> LoadedApplication:
    """Makes an App of one Service object, for running inside another application's process."""
    return _apply_settings(observed(service))


def observed(*services: Service) -> LoadedApplication:
    """Makes an App of these services without applying this process's settings to them, since they may be in use."""
    for service in services:
        for included in service.include:
            imported(included, f"include of service {service.name}")
    return LoadedApplication(", ".join(service.name for service in services), services, resolve_all(services))


def _apply_settings(app: LoadedApplication) -> LoadedApplication:
    """Gives each service the settings of this process, command-line flags included, for handlers that add events or ask."""
    for service in app.services:
        settings = app.settings[service.name]
        if service.check_database is not None and settings.database_url is not None:
            service.check_database(settings.database_url, settings.origins["database_url"])
        service.redactor = app.redactor
        service.outbox.tell(cast("Source", app.settings[service.name].relay_source), app.settings[service.name].broker_url)
        if isinstance(service.caller, DbRequestReplyClient):  # else a test has replaced it
            service.caller = DbRequestReplyClient(service, service.schema, app.settings[service.name])
        for consumer in service.consumers.values():
            if consumer.makes_bands and not app.settings[service.name].origins["broker_url"].startswith("Service("):
                # The broker was set outside the code, as with ``--broker``, so an operator manages its topics. Read only the
                # middle band.
                consumer.declared_topics, consumer.makes_bands = consumer.bands[1:2], False
    return app


def imported(name: str, what: str) -> ModuleType:
    """Imports the user's module ``name``. ``what`` says where it was named, for error messages. Raises ConfigError if there is
    no such module."""
    if not name or not all(part.isidentifier() for part in name.split(".")):
        raise ConfigError(f"{what}: {name!r} is not a valid module name; write package.module or package.module:service")
    try:
        return importlib.import_module(name)
    except SystemExit as error:
        raise ConfigError(
            f"{what}: the module {name!r} ends the process when it is imported, by sys.exit({error.code!r}); move that call "
            "under if __name__ == '__main__'"
        ) from error
    except ModuleNotFoundError as error:
        missing = error.name or ""
        if name != missing and not name.startswith(f"{missing}."):
            raise  # the module exists; one of its own imports is missing
        where = f"looked in {Path.cwd()} and the installed packages"
        advice = f"; write {name.removesuffix('.py')}, without .py" if name.endswith(".py") else ""
        raise ConfigError(f"{what}: there is no module {name!r} ({where}){advice}") from error


def _describe_services(module: ModuleType) -> str:
    names = [name for name, value in vars(module).items() if isinstance(value, Service)]
    return f"it has {', '.join(names)}" if names else "it has none"
