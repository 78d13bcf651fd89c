"""Finds the modules of a service, and the event classes in them."""

import sys
from collections.abc import Iterator
from types import ModuleType

from bothends.base.events import EventType, find_event_type
from bothends.base.versions import chain
from bothends.service import Service


def modules_of(service: Service) -> set[str]:
    """Returns the modules that hold the service, those that it includes, and those of its handlers."""
    names = set(service.include)
    names.update(h.function.__module__ for c in service.consumers.values() if not c.built_in for h in c.handlers.values())
    names.update(h.function.__module__ for c in service.consumers.values() for h in c.on_dead_handlers.values())
    names.update(
        name
        for name, module in list(sys.modules.items())
        if any(value is service for value in list(getattr(module, "__dict__", {}).values()))
    )
    # Django's app holds the service too. With it, each start of a worker would search all of bothends for events.
    return {name for name in names if not name.startswith(("bothends.django.", "bothends.celery."))}


def events_in(module: ModuleType) -> Iterator[EventType]:
    """Yields the events that a module declares or imports."""
    for value in list(getattr(module, "__dict__", {}).values()):
        # ``isinstance`` would evaluate lazy proxies.
        if issubclass(type(value), type) and (event := find_event_type(value)) is not None:
            yield event


def stored_classes(service: Service) -> set[type]:
    """Returns the classes of the service's saga states, and of the events that it handles or that its modules import, with
    their older versions."""
    modules = [sys.modules[name] for name in modules_of(service) if name in sys.modules]
    modules += {value for module in modules for value in list(vars(module).values()) if issubclass(type(value), ModuleType)}
    events = [event for module in modules for event in events_in(module)]
    for consumer in service.consumers.values():
        events += [handler.event for handler in consumer.handlers.values()]
        events += [] if consumer.saga is None else [consumer.saga.state]
    return {version.cls for event in events for version in chain(event, "up") + chain(event, "down")}
