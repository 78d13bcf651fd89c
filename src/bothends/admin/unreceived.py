"""Finds the consumers that have a handler for an event of a story, but no record of that event."""

from collections.abc import Callable, Iterable, Mapping, Sequence

from bothends.admin.console import AdminDatabase, AdminSession
from bothends.admin.trace import Entry, time_of
from bothends.service import Consumer, Service
from bothends.stores.consumers import WORKER_GONE_S, StoredConsumer
from bothends.stores.operations import trace as traces


def find_unreceived(
    console: AdminSession,
    database: AdminDatabase,
    services: Iterable[Service],
    events: Mapping[str, tuple[Entry, Sequence[Entry]]],
    note: Callable[[str], object],
) -> list[tuple[str, Entry]]:
    """Returns (id, entry) for each event that a consumer of these services has yet to receive. ``events`` has each event's
    entry from its outbox or the log, and all its entries. ``note`` is called for a consumer of which that cannot be known.

    A consumer without an inbox records nothing, and one with a ``format`` may know the event by another id. Both are left out.
    """
    due = {id: pair for id, pair in events.items() if not _stays_at_producer(pair[1])}
    found: list[tuple[str, Entry]] = []
    for service in services:
        for consumer, row in console.started(database, service.name).items():
            name = console.app.full_name(consumer) if row is None else row.name
            lacking = {
                id: added
                for id, (added, entries) in due.items()
                if _expects(consumer, added)
                and not any(entry.get("consumer") == name and entry["where"] != "effect" for entry in entries)
            }
            for id, reason in _explain(database, consumer, row, lacking, note).items() if lacking else ():
                about = {"consumer": name, "source": lacking[id]["source"], "reason": reason, "at": None}
                found.append((id, {"where": "not received", **about}))
    return found


def _stays_at_producer(entries: Sequence[Entry]) -> bool:
    """Returns whether an event is unpublished, held, scheduled for later, or cancelled, so that no consumer can have it."""
    return any(
        entry["where"] == "outbox (held)" or entry.get("state") in ("cancelled", "unpublished") for entry in entries
    ) or any(is_scheduled(entry, entries) for entry in entries)


def is_scheduled(entry: Entry, entries: Sequence[Entry]) -> bool:
    """Returns whether ``entry`` shows that its event, which has these ``entries``, waits for its due time. The outbox may still
    have the first due time of an event that an operator has cancelled or run early."""
    if entry["where"] == "outbox":
        return "due_at" in entry and not any(other["where"] in ("scheduled", "outbox (delayed)") for other in entries)
    return entry["where"] in ("outbox (delayed)", "timer")


def _expects(consumer: Consumer, added: Entry) -> bool:
    return (
        consumer.inbox and consumer.format is None and added["type"] in consumer.handlers and added["topic"] in consumer.topics
    )


def _explain(
    database: AdminDatabase,
    consumer: Consumer,
    row: StoredConsumer | None,
    lacking: dict[str, Entry],
    note: Callable[[str], object],
) -> dict[str, str]:
    """Returns the likely reason for each event that the consumer lacks. Leaves out events that it has skipped on purpose, and
    events that are so old that their inbox rows may have been purged."""
    admin = database.store.admin
    state = None if row is None else database.ask(traces.reading_state(admin, row.id))
    if row is None or state is None:
        return {} if consumer.start == "latest" else dict.fromkeys(lacking, "never_started")
    dropped = database.ask(traces.dropped_ids(admin, row.id, list(lacking)))
    reason = "paused" if state.paused else "no_worker" if state.seen_age_s > WORKER_GONE_S else "in_transit"
    if reason != "in_transit" and any(time_of(added) <= state.purged_until_s for added in lacking.values()):
        note(
            f"{row.name} is not reading, and its purged inbox cannot show whether it has received an old event; "
            "`bothends status` shows its lag"
        )
    return {id: reason for id, added in lacking.items() if id not in dropped and time_of(added) > state.knows_since_s}
