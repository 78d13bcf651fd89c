"""Compares the events that an application declares with the contract files in its repository."""

import json
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from types import ModuleType
from typing import Literal
from urllib.parse import quote

from bothends.admin.console import AdminSession
from bothends.admin.left_behind import describe_owed, read_all
from bothends.admin.topics import find_events_in_source_files
from bothends.base.codecs.confluent import format_of, subject_of
from bothends.base.codecs.schemas import json_schema
from bothends.base.events import EventType, topic_of
from bothends.base.registry import ConfluentRegistryClient
from bothends.base.system.lazy_imports import resolve_lazy_imports
from bothends.base.versions import chain, check_upcasters
from bothends.core.compatibility import Schema, SchemaCompatibilityMode, breaks
from bothends.errors import ConfigError
from bothends.service import Service
from bothends.service.application import LoadedApplication
from bothends.service.jobs import JobRun
from bothends.service.modules import events_in, modules_of

_DIALECT = "https://json-schema.org/draft/2020-12/schema"


@dataclass(slots=True)
class ContractFileCheckResult:
    """The result of comparing one version of an event type with its contract file. ``text`` is what the file should contain."""

    path: Path
    state: Literal["unchanged", "new", "changed", "undeclared"]
    text: str = ""
    breaks: list[str] = field(default_factory=list)


def compare(app: LoadedApplication, folder: Path, compat: SchemaCompatibilityMode) -> list[ContractFileCheckResult]:
    """Returns a contract for each declared version and for each file in ``folder``, sorted by file name."""
    classes: dict[Path, dict[EventType, Service]] = {}
    for service in app.services:
        for event in _declared(service):
            classes.setdefault(_path(folder, event.type, event.version), {}).setdefault(event, service)
    if not classes:
        raise ConfigError(
            f"{app.name} does not import any @event class; list the modules with your events in Service(..., include=[...])"
        )
    contracts = [_compared(app, path, events, compat) for path, events in classes.items()]
    gone = "no class declares this version any more: keep its class, or delete the file if no such message is left"
    contracts += [
        ContractFileCheckResult(path, "undeclared", breaks=[gone]) for path in folder.glob("*.v*.json") if path not in classes
    ]
    return sorted(contracts, key=lambda contract: contract.path)


def find_owed_versions(console: AdminSession, folder: Path) -> Iterator[ContractFileCheckResult]:
    """Yields a broken contract for each event version that a handler no longer reads, although such events may still be
    delivered. The databases are opened only if a handler has dropped a version. Raises as ``AdminSession.database`` does."""
    read = [chain(handler.event, "up")[-1] for consumer in console.app.declared() for handler in consumer.handlers.values()]
    oldest = dict(sorted((event.type, event.version) for event in read if event.version > 1))
    declared = [event for service in console.app.services for event in _declared(service)]
    sent_with_newer = {(older.type, older.version) for event in declared for older in chain(event, "down")[1:]}
    for owed in read_all(console.databases()).values() if oldest else ():
        for event, count in owed.items():
            if event.version < oldest.get(event.type, 0) and (event.type, event.version) not in sent_with_newer:
                why = f"a handler no longer reads this version, but pending work still uses it: {describe_owed({event: count})}"
                yield ContractFileCheckResult(_path(folder, event.type, event.version), "undeclared", breaks=[why])


def _path(folder: Path, type: str, version: int) -> Path:
    return folder / f"{quote(type, safe='')}.v{version}.json"


def _compared(
    app: LoadedApplication, path: Path, events: dict[EventType, Service], compat: SchemaCompatibilityMode
) -> ContractFileCheckResult:
    """Compares the classes that declare one event version with its contract file. The class with the most fields defines the
    contract; a class with a key takes precedence, since only producers need a key. The other classes belong to consumers, and
    must be able to read it."""
    schemas = {event: _schema(event) for event in events}
    event, *readers = sorted(
        events, key=lambda candidate: (candidate.key is None, -len(schemas[candidate].get("properties", ())), _name(candidate))
    )
    schema = schemas[event]
    text = json.dumps({"$schema": _DIALECT, "title": event.type} | schema, indent=2, ensure_ascii=False) + "\n"
    contract = ContractFileCheckResult(path, "new", text)
    if path.exists():
        old = _read(path)
        contract.state = "unchanged" if old == schema else "changed"
        contract.breaks += breaks(old, schema, compat, event.version)
    if event.codec is not None:
        service = events[event].name
        _ask(ConfluentRegistryClient(app.settings[service].registry_url), contract, event, topic_of(event, service))
    for reader in readers:
        found = breaks(json_schema(event.cls), json_schema(reader.cls), SchemaCompatibilityMode.BACKWARD, event.version)
        contract.breaks += [f"{_name(reader)} cannot read {_name(event)}: it {phrase}" for phrase in found]
    return contract


def _schema(event: EventType) -> Schema:
    return json_schema(event.cls) if event.codec is None else {"codec": format_of(event).kind} | format_of(event).contract


def _ask(registry: ConfluentRegistryClient, contract: ContractFileCheckResult, event: EventType, topic: str) -> None:
    """Asks the schema registry whether it would accept the event's schema, and adds the answer to ``contract.breaks``.
    Registries differ in their rules, so this cannot be decided locally."""
    format = format_of(event)
    subject = subject_of(event, topic)
    accepted, mode = registry.verdict(subject, format.kind, format.text)
    if not accepted:
        contract.breaks.append(
            f"the registry rejects the schema: the subject {subject} is in mode {mode}"
            + ("" if contract.breaks or mode.startswith("BACKWARD") else ", and optional fields may need BACKWARD")
        )
    elif contract.breaks:
        contract.breaks.append(
            f"the registry, in mode {mode}, would accept the schema: its rules are less strict than this --compat setting"
        )


def _name(event: EventType) -> str:
    return f"{event.cls.__module__}.{event.cls.__qualname__}"


def _read(path: Path) -> Schema:
    try:
        document = dict(json.loads(path.read_bytes()))
    except (ValueError, TypeError) as error:
        raise ConfigError(f"{path} is not a JSON object ({error}); restore it from version control") from error
    return {word: value for word, value in document.items() if word not in ("$schema", "title")}


def _declared(service: Service) -> list[EventType]:
    """Returns the event types that the service's modules declare or import, with their older versions. Raises ConfigError if a
    handler lacks an upcaster, or if an event is declared only in a file that is not imported, since it would go unchecked."""
    modules = [sys.modules[name] for name in sorted(modules_of(service)) if name in sys.modules]
    for module in modules:
        resolve_lazy_imports(module)  # an event behind an import that fails is reported below
    imported = [value for module in modules for value in vars(module).values() if isinstance(value, ModuleType)]
    events = [
        handler.event
        for consumer in service.consumers.values()
        if not consumer.built_in
        for handler in consumer.handlers.values()
        if consumer.saga is None or handler.event.type in consumer.saga.messages
    ]
    for event in events + [consumer.saga.state for consumer in service.consumers.values() if consumer.saga is not None]:
        check_upcasters(event)
    events += [event for module in modules + imported for event in events_in(module)]
    files = {module.__name__: file for module in modules if (file := getattr(module, "__file__", None))}
    if missing := find_events_in_source_files(files).keys() - {event.type for event in events}:
        events += [event for module in list(sys.modules.values()) for event in events_in(module) if event.type in missing]
    if missing := missing - {event.type for event in events}:
        raise ConfigError(
            f"service {service.name} does not import the class of {', '.join(sorted(missing))}; list its module in "
            "Service(..., include=[...])"
        )
    return [version for event in events if event.cls is not JobRun for version in chain(event, "up") + chain(event, "down")]
