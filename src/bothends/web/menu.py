"""Finds the dashboard pages that an application does not use, so that the menu can leave them out.

A page is unused only if the code does not declare its feature and the databases have nothing for it to show. In case of doubt,
the page stays in the menu. Most answers come from the status. The other queries have a row limit, or read the list of
consumers, so their cost does not grow with the number of messages.
"""

from collections.abc import Sequence

from bothends.admin.console import AdminDatabase, AdminSession
from bothends.admin.status_types import OutboxStatus
from bothends.service.limits import declared_limits
from bothends.stores.consumers import recorded
from bothends.stores.limits.counter_rows import read_overrides
from bothends.stores.operations.outbox_counts import recent_progress
from bothends.stores.timers import scheduled_rows
from bothends.telemetry import logs
from bothends.web.answers import StatusWithTrends

_log = logs.get("web")
_CONSUMER_PAGES = ("/running", "/causes", "/keys", "/consumers")


def find_unused_pages(console: AdminSession, status: StatusWithTrends) -> frozenset[str]:
    """Returns the paths that the menu leaves out.

    Returns no path if a database cannot be read. The same applies if consumers have run but the loaded code declares none: the
    dashboard was then probably started without the application's modules.
    """
    outboxes = [outbox for outbox in status["outboxes"] if "error" not in outbox]
    if len(outboxes) < len(status["outboxes"]) or (status["consumers"] and not console.app.declared()):
        return frozenset()
    try:
        databases = console.databases()
        used = {
            **dict.fromkeys(_CONSUMER_PAGES, _has_consumers(console, status, databases)),
            "/scheduled": _has_scheduled_events(console, outboxes, databases),
            "/sagas": _has_sagas(console, status),
            "/missing": _retains_events(console) or any(consumer["verified"] for consumer in status["consumers"]),
            "/limits": _has_limits(console, status, databases),
            "/outbox": _publishes(console, outboxes, databases),
        }
    except Exception as error:  # only the page that shows the unreadable data should fail
        _log.debug("menu_not_read", error=error)
        return frozenset()
    return frozenset(path for path, is_used in used.items() if not is_used)


def _has_consumers(console: AdminSession, status: StatusWithTrends, databases: Sequence[AdminDatabase]) -> bool:
    if status["consumers"] or status["loops"] or status["abandoned"]:
        return True
    # The dead letter page selects by prefix, so it also covers consumers that the status does not list.
    return any(
        consumer.name.startswith(console.prefixes(database))
        for database in databases
        for consumer in database.ask(recorded(database.store.admin.table))
    )


def _has_scheduled_events(console: AdminSession, outboxes: Sequence[OutboxStatus], databases: Sequence[AdminDatabase]) -> bool:
    """Returns whether a timer or a delayed event may be pending. The code does not declare these, so only the tables can show
    them. A backlog that is too large to count (``at_least``) may contain delayed events, and is not searched."""
    if any(outbox["delayed"] or outbox["timers"] or outbox["at_least"] for outbox in outboxes):
        return True
    # The status does not count a delayed event until a relay has read it.
    for database in databases:
        criteria = scheduled_rows.ScheduledEventCriteria(console.sources(database))
        if database.ask(scheduled_rows.page(database.store.admin, "delayed", criteria, 1, None)):
            return True
    return False


def _has_sagas(console: AdminSession, status: StatusWithTrends) -> bool:
    is_declared = any(consumer.saga is not None for consumer in console.app.declared())
    return is_declared or any("saga" in consumer for consumer in status["consumers"])


def _retains_events(console: AdminSession) -> bool:
    return any(service.outbox_keep is not None for service in console.app.services)


def _has_limits(console: AdminSession, status: StatusWithTrends, databases: Sequence[AdminDatabase]) -> bool:
    return (
        any(map(declared_limits, console.app.declared()))
        or any(consumer["limits"] for consumer in status["consumers"])
        or any(database.ask(read_overrides(database.store.admin)) for database in databases)
    )


def _publishes(console: AdminSession, outboxes: Sequence[OutboxStatus], databases: Sequence[AdminDatabase]) -> bool:
    """Returns False only for an application that has consumers, and whose outboxes show no sign of an event or a relay."""
    return (
        not console.app.declared()
        or _retains_events(console)
        or any(map(_is_active, outboxes))
        or any(database.ask(recent_progress(database.store.admin, 1)) for database in databases)
    )


def _is_active(outbox: OutboxStatus) -> bool:
    events = (outbox["topics"], outbox["waiting"], outbox["delayed"], outbox["timers"], outbox["in_per_s"])
    publishers = (outbox["relays"], outbox["debezium"], outbox["slots"], outbox["slots_lost"], outbox["troubles"])
    return any(events) or any(publishers)
