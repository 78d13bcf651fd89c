"""Lists the topics that an application uses, and who adds and handles the events in them."""

import ast
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache, partial
from pathlib import Path
from typing import NamedTuple

from bothends.admin.console import AdminSession
from bothends.base.codecs import erased, manifests
from bothends.base.codecs.cloudevents import from_record
from bothends.base.events import EventType, default_topic_of, find_event_type, topic_of
from bothends.brokers.contract import Broker
from bothends.core.display import amount
from bothends.engine.repairs.audit import AuditActor, audit
from bothends.engine.repairs.topic_records import newest as newest_records
from bothends.errors import ConfigError, PublishError, Undecodable
from bothends.service import Service
from bothends.service.jobs import JobRun
from bothends.service.modules import modules_of
from bothends.stores.operations.outbox_counts import count_by_topic

_EVENTS_MAX, _FILES_MAX, _SIZE_MAX = 10_000, 2_000, 1_000_000
_OF_DJANGO = {("bothends.django", name) for name in ("", "outbox", "service")}


class TopicUsage(NamedTuple):
    """What uses a topic, and whether the topic must exist."""

    by: str
    needed: bool
    """False for a default topic that no event class and no waiting event uses."""
    may_be_missing: bool = False
    """True for a priority topic that the next worker start creates. The checks before an upgrade must not fail because it is
    missing."""


class EventCatalogEntry(NamedTuple):
    """One event type in one topic, with the sources that were found to publish it and the declared consumers that handle it."""

    event: str
    topic: str
    added_by: list[str]
    handled_by: list[str]


def in_use(
    console: AdminSession, service: str | None, note: Callable[[str], object]
) -> Iterator[tuple[Service, str, TopicUsage]]:
    """Yields each topic of each service, with its usage.

    If services share an outbox, a topic that only waiting events name is assigned to the first of them. If an outbox cannot be
    read, calls ``note`` and continues with the topics that the code declares.
    """
    app = console.app
    outbox_of = {candidate.name: (app.settings[candidate.name].database_url, candidate.schema) for candidate in app.services}
    listed: set[tuple[object, str]] = set()
    for chosen in app.chosen(service):
        outbox = outbox_of[chosen.name]
        counts = dict[str, int]()
        try:
            if outbox[0]:
                database = console.database(chosen)
                counts = database.ask(count_by_topic(database.store.admin))
        except Exception as error:
            note(f"could not check the topics of the events that are waiting in the outbox of {chosen.name}: {error}")
        others = [other for other in app.services if other is not chosen and outbox_of[other.name] == outbox]
        known = {*declared(chosen), default_topic_of(chosen.name)}
        for topic, use in uses(chosen, counts, others).items():
            if topic in known or (outbox, topic) not in listed:
                yield chosen, topic, use
            listed.add((outbox, topic))


def users_of(console: AdminSession, topics: Iterable[str], note: Callable[[str], object]) -> dict[str, Service]:
    """Returns these topics, each with a service that uses it. Raises ConfigError for one that the application does not use."""
    users = {name: service for service, name, _ in in_use(console, None, note)}
    if unknown := sorted(set(topics) - users.keys()):
        raise ConfigError(f"{console.app.name} has no topic {unknown[0]!r}; choose from: {', '.join(sorted(users))}")
    return {name: users[name] for name in topics}


def delete(console: AdminSession, users: Mapping[str, Service], actor: AuditActor) -> list[str]:
    """Deletes topics with their manifest topics, and the application's consumer groups that read no other topic. Returns the
    names of the deleted groups."""
    groups = []
    for consumer in console.app.declared():
        if consumer.topics and users.keys() >= set(consumer.topics):
            is_log = console.has_positions(consumer.service)
            groups.append(console.app.full_name(consumer) if is_log else console.group(consumer))
            console.answering_broker(consumer.service).forget(groups[-1])
            forget_manifests(console.answering_broker(consumer.service), groups[-1], consumer.topics)
    for name, service in sorted(users.items(), key=lambda user: user[0]):
        broker = console.answering_broker(service)
        broker.delete_topic(name)
        if manifests.topic_for(name) not in users and has_manifests(broker, name):
            broker.delete_topic(manifests.topic_for(name))
        database = console.database(service)
        database.transact(partial(audit, database.store.admin, actor, "topics delete", name, {}))
    return groups


def forget_manifests(broker: Broker, group: str, topics: Iterable[str]) -> None:
    """Removes the group in which the workers of ``group`` have read the manifests of these topics, if there are any."""
    if any(has_manifests(broker, topic) for topic in topics):
        broker.forget(manifests.group_for(group))


def has_manifests(broker: Broker, topic: str) -> bool:
    """Returns whether the broker has the manifest topic that belongs to ``topic``. Returns False if access is denied, since
    applications without manifests do not need that permission."""
    try:
        return manifests.has_manifests(topic) and broker.topic(manifests.topic_for(topic)).state == "ok"
    except PublishError as error:
        if error.reason != "denied":
            raise
        return False


def readable(console: AdminSession, service: Service) -> Iterator[tuple[Broker, str]]:
    """Yields the declared topics that the service's broker has. Raises PublishError if it does not answer."""
    broker = console.answering_broker(service)
    for topic in declared(service):
        if not topic.endswith(manifests.SUFFIX) and broker.topic(topic).state == "ok":
            yield broker, topic


def flows(console: AdminSession, service: str | None, newest: int) -> list[EventCatalogEntry]:
    """Returns the producers and consumers of each event type that has a handler or is among the ``newest`` records of a
    partition, sorted by topic."""
    added: dict[tuple[str, str], set[str]] = {}
    handled: dict[tuple[str, str], list[str]] = {}
    for chosen in console.app.chosen(service):
        for broker, topic in readable(console, chosen) if console.has_positions(chosen) else ():
            for record in (record for page in newest_records(broker, topic, newest) for record in page):
                try:
                    message = from_record(record)
                except Undecodable:
                    continue  # another format, which does not name the producer
                if message.type != erased.TYPE:
                    added.setdefault((topic, message.type), set()).add(message.source)
    for consumer in console.app.declared(service):
        for type_, handler in consumer.handlers.items():
            for topic in (
                consumer.topics
                if handler.event.topic is None and consumer.declared_topics is not None
                else [topic_of(handler.event, consumer.service.name)]
            ):
                handled.setdefault((topic, type_), []).append(consumer.name)
    return [
        EventCatalogEntry(type_, topic, sorted(added.get((topic, type_), ())), handled.get((topic, type_), []))
        for topic, type_ in sorted(added.keys() | handled.keys())
    ]


def uses(service: Service, waiting: Mapping[str, int], others: Sequence[Service] = ()) -> dict[str, TopicUsage]:
    """Returns a service's topics with their usage: those that the code declares, those of waiting events, and the default
    topic, in this order.

    ``others`` are services that share the outbox; events for their topics are left out.
    """
    bands = [topic for consumer in service.consumers.values() if consumer.makes_bands for topic in consumer.bands[::2]]
    bands += map(manifests.topic_for, list(bands))
    usages = {topic: TopicUsage(by, True, topic in bands) for topic, by in declared(service).items()}
    default = default_topic_of(service.name)
    # This scan of the source files is too slow to run at each start of a worker.
    for type_, named in find_events_in_source_files({}, getattr(service, "_apps", dict)()).items():
        usages.setdefault(named or default, TopicUsage(type_, True))
        usages |= {name: TopicUsage(by, True) for name, by in _manifests_of(service, named or default).items()}
    topics_of_others = {topic for other in others for topic in (default_topic_of(other.name), *declared(other))}
    second_brokers = [owner.second_broker for owner in (service, *others) if owner.second_broker is not None]
    for topic, count in sorted(waiting.items()):
        if topic not in usages and any(second.has_topic(topic) for second in second_brokers):
            continue
        if topic in usages or topic == default or topic not in topics_of_others:
            before = usages[topic].by if topic in usages else None
            usages[topic] = TopicUsage(_joined(before, amount(count, "waiting event")), True)
            usages |= {name: TopicUsage(by, True) for name, by in _manifests_of(service, topic).items()}
    usages.setdefault(default, TopicUsage("any events that do not specify a topic", False))
    return usages


def declared(service: Service) -> dict[str, str]:
    """Returns the topics that a service's code declares, each with a description of what uses it. These are the topics that its
    consumers read, and those of the event classes in its modules or in files that import them.

    A topic that is named only in a call of ``add`` is not found here.
    """
    users: dict[str, str] = {}
    for consumer in service.consumers.values():
        for topic in consumer.topics:
            users[topic] = _joined(users.get(topic), f"read by {consumer.name}")
            users |= _manifests_of(service, topic) if consumer.fed_by_service else {}
        if (dead := consumer.dead_letter_topic) is not None:
            users[dead] = _joined(users.get(dead), f"dead letters of {consumer.name}")
            users |= _manifests_of(service, dead)
    names = modules_of(service)
    files = {name: file for name in sorted(names) if (file := getattr(sys.modules.get(name), "__file__", None)) is not None}
    events = {event.type: event.topic for event in _events(names) if event.cls is not JobRun}
    # Imported event classes come first, and take precedence over parsed ones.
    events = events | find_events_in_source_files(files) | events
    for type_, event_topic in events.items():
        topic = event_topic or default_topic_of(service.name)
        users[topic] = _joined(users.get(topic), type_)
        users |= _manifests_of(service, topic)
    if not users and service.second_broker is not None and service.broker:
        # A database becomes a broker with its first topic. Until then the relay would wait, and with it all Celery calls.
        users[default_topic_of(service.name)] = "any events that do not specify a topic"
    return users


def _manifests_of(service: Service, topic: str) -> dict[str, str]:
    """Returns the topic of the manifests, with its use, if the service's relay sends some when it publishes to ``topic``."""
    if service.outbox_keep is None or not manifests.has_manifests(topic):
        return {}
    return {manifests.topic_for(topic): f"the manifests of {topic}"}


def partitions_of(topic: str, usual: int) -> int:
    """Returns the number of partitions for a new topic. Manifests need only one."""
    return 1 if topic.endswith(manifests.SUFFIX) else usual


def needs_broker(service: Service) -> bool:
    """Returns whether a service needs a broker. It does not if it only has jobs or Celery, and its code declares no event."""
    reads_nothing = bool(service.consumers) and not any(consumer.reads_broker for consumer in service.consumers.values())
    return not reads_nothing or bool(declared(service))


def known_events(service: Service) -> list[EventType]:
    """Returns the events and commands that the service's modules have declared or imported."""
    return _events(modules_of(service))


def _joined(before: str | None, more: str) -> str:
    return more if before is None else before if more in before else f"{before}, {more}"[:200]


def _events(names: Iterable[str]) -> list[EventType]:
    """Returns the event classes in these modules."""
    events: dict[str, EventType] = {}
    for name in sorted(names):
        for value in list(vars(sys.modules[name]).values())[:_EVENTS_MAX] if name in sys.modules else ():
            event = find_event_type(value) if isinstance(value, type) else None
            if event is not None:
                events[event.type] = event
    return list(events.values())


class _ParsedSourceFile(NamedTuple):
    """The event declarations and imports of a Python file, which is parsed but never run."""

    events: list[tuple[str, str | None, str]]
    """(type, topic if one is given, class) of each ``@event``."""
    imports: set[tuple[str, str]]
    """(module, name), the name empty for ``import module``."""
    makes_service: bool = False


def find_events_in_source_files(modules: Mapping[str, str], apps: Mapping[str, str] | None = None) -> dict[str, str | None]:
    """Scans source files for events that the service does not import, and returns their topics by event type. Finds events that
    are declared or imported in files which import one of ``modules`` (name to file).

    For example, a web module imports the service and the event's class, while a command imports only the service. Reads the
    files of a module's package, or the neighbours of a top-level module, without tests; at most ``_FILES_MAX``. A file belongs
    to another application if it creates a Service, or imports nothing but event classes from ``modules``.

    The packages of Django's ``apps`` are read too. There, a file counts if it imports the project's outbox or service.
    """
    paths: dict[str, Path] = {}
    for name, file in {**(apps or {}), **modules}.items():
        paths |= _files(name, Path(file))
    files = {name: _read(name, path) for name, path in list(paths.items())[:_FILES_MAX]}
    topics: dict[str, str | None] = {}
    classes = {event[2] for parsed in files.values() for event in parsed.events}
    for own_name, parsed in files.items():
        if parsed.makes_service and own_name not in modules:
            continue
        if (apps and parsed.imports & _OF_DJANGO) or any(
            (module in modules and name not in classes) or f"{module}.{name}" in modules for module, name in parsed.imports
        ):
            imported = (
                event
                for module, name in parsed.imports
                if module in files
                for event in files[module].events
                if name in ("", "*", event[2])
            )
            for type_, topic, _ in (*parsed.events, *imported):
                topics.setdefault(type_, topic)
    return topics


def _files(name: str, file: Path) -> dict[str, Path]:
    """Returns all modules beside this module or in its package, by name, with their files."""
    depth = name.count(".") + (file.name == "__init__.py")
    root = file.parents[depth]
    paths = {}
    for path in sorted(file.parents[depth - 1].rglob("*.py") if depth else root.glob("*.py")):
        parts = path.relative_to(root).with_suffix("").parts
        if not any(part == "tests" or part.startswith("test_") or part == "conftest" for part in parts):
            paths[".".join(parts[:-1] if parts[-1] == "__init__" else parts)] = path
    return paths


def _read(name: str, path: Path) -> _ParsedSourceFile:
    try:
        stat = path.stat()
    except OSError:
        return _ParsedSourceFile([], set())
    return _parsed(name, path, stat.st_size, stat.st_mtime_ns)


@lru_cache(maxsize=_FILES_MAX)
def _parsed(name: str, path: Path, size: int, changed_ns: int) -> _ParsedSourceFile:
    """Parses a Python file for its events and imports. ``size`` and ``changed_ns`` are part of the cache key, so an unchanged
    file is parsed only once."""
    try:
        tree = ast.parse(path.read_bytes() if size <= _SIZE_MAX else b"")
    except OSError, ValueError, SyntaxError, RecursionError:
        return _ParsedSourceFile([], set())  # a file that cannot be parsed cannot be imported either
    package = name.split(".") if path.name == "__init__.py" else name.split(".")[:-1]
    calls = (node for node in ast.walk(tree) if isinstance(node, ast.Call))
    called = {ast.unparse(call.func) for call in calls if isinstance(call.func, ast.Name | ast.Attribute)}
    imports = set(_imports(tree, package))
    makes_service = "bothends.Service" in called or ("Service" in called and ("bothends", "Service") in imports)
    return _ParsedSourceFile(list(_marked(tree)), imports, makes_service)


def _imports(tree: ast.Module, package: list[str]) -> Iterator[tuple[str, str]]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from ((alias.name, "") for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            above = package[: len(package) - node.level + 1] if node.level else []
            module = ".".join([*above, *([node.module] if node.module else [])])
            yield from ((module, alias.name) for alias in node.names)


def _marked(tree: ast.Module) -> Iterator[tuple[str, str | None, str]]:
    decorated = [(node.name, call) for node in ast.walk(tree) if isinstance(node, ast.ClassDef) for call in node.decorator_list]
    for cls, call in decorated:
        if isinstance(call, ast.Call) and (mark := ast.unparse(call.func).removeprefix("bothends.")) in ("event", "command"):
            type_ = next(_texts(call.args), None)
            topic_arguments = [keyword.value for keyword in call.keywords if keyword.arg == "topic"]
            topic = next(_texts(topic_arguments), None)
            if type_ is not None and (topic is not None or not topic_arguments):  # a topic that is computed is not known here
                yield type_, topic or (type_ if mark == "command" else None), cls


def _texts(nodes: Iterable[ast.expr]) -> Iterator[str]:
    return (node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str))
