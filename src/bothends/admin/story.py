"""Builds the *story* of an event or a key: a tree of the events that followed from it, in all databases of the application.

No table stores this tree. An event is linked to its cause in three ways:

- A handler derives the ids of its events from the message's id, so the possible ids can be looked up.
- A saga instance stores its steps and the ids of the messages that it has received.
- Replies, Celery calls and events with a chosen id name their cause. The outboxes, the table of Celery calls and the broker's
  log are searched for it.

An event that a handler adds without its ``ctx``, a Celery call from a batch, and anything that a Celery task adds have no link.

The search goes through the tree level by level, and looks up all ids of a level together.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from typing import Any, NamedTuple

from bothends.admin import story_sagas, trace
from bothends.admin.console import AdminDatabase, AdminSession
from bothends.admin.running import traced
from bothends.admin.story_celery import find_entries_with_calls
from bothends.admin.trace import IN_OUTBOX, Entry, LogSearch, in_order, time_of
from bothends.admin.unreceived import find_unreceived
from bothends.base.config.urls import mask
from bothends.base.ids import derived_id, instance_id
from bothends.core.display import parse, shown
from bothends.core.message_names import CELERY_TASK_TYPE
from bothends.core.times import rfc3339
from bothends.errors import BothendsError
from bothends.service import Service
from bothends.stores.carried_over import carried_to_show, id_name
from bothends.stores.celery_calls.tracing import calls_caused_by
from bothends.stores.consumers import StoredConsumer, recorded
from bothends.stores.contract import AdminSteps
from bothends.stores.operations.trace import EventFoundByKey, causes_in_outbox, unpublished_ids
from bothends.stores.sagas.instance import instance_of
from bothends.stores.sagas.instance_rows import SagaRow
from bothends.stores.steps import Steps

EVENTS_MAX, DEPTH_MAX = 500, 30
"""Largest number of events in a story, and of events in a chain of causes."""
FOLLOWED_MAX = 100
"""Largest number of a key's events that are followed. The latest are chosen."""
_ORDINALS = 8
"""How many of a handler's possible event ids are looked up first. If one of them exists, twice as many follow, and so on."""
_IDS_PER_QUERY, _SOURCES_MAX, _CONSUMERS_MAX = 2_000, 10, 1_000


class _Link(NamedTuple):
    """Says that an event, if it exists, belongs below the event ``parent``."""

    parent: str
    service: str | None = None
    consumer: str | None = None
    where: str = "caused"
    """``received`` for a message that a saga instance has received, and that ``parent`` has not caused."""
    is_certain: bool = False
    """Whether the event is known to have existed, even if none of its rows is left."""
    more: Callable[[], None] | None = None
    """Proposes the handler's next ids. Called if this event exists."""


@dataclass(eq=False)
class _Event:
    id: str
    entries: list[Entry] = field(default_factory=list)
    link: _Link | None = None
    children: list[_Event] = field(default_factory=list)
    has_actions: bool = False
    """Whether operators' actions and long runs have been looked up."""

    def first(self, name: str) -> Any:
        """Returns the event's type, key, topic or a similar field from the first entry that has it, or None."""
        entries = [entry for entry in self.entries if entry["where"] not in ("effect", "saga")]  # they have keys of their own
        return next((entry[name] for entry in entries if entry.get(name) and (name != "key" or entry.get("keyed", True))), None)

    def height(self) -> int:
        """Returns the number of levels that this event and those below it take."""
        return 1 + max((child.height() for child in self.children), default=0)

    @property
    def added(self) -> Entry | None:
        """The entry from the event's producer or from the broker's log."""
        return next((entry for entry in self.entries if entry["where"] in (*IN_OUTBOX, "log")), None)


class StorySearch:
    """Follows events through an application's databases. Use one instance for one story.

    A database that fails is left out from then on, and ``notes`` says so. With ``for_page``, the search for a key reads no
    whole table, and consumers of other applications are left out.
    """

    def __init__(
        self, console: AdminSession, service: str | None = None, *, for_page: bool = False, away: Sequence[str] = ()
    ) -> None:
        self._console, self._for_page = console, for_page
        self.notes: list[str] = []
        """What the search could not read, and where it stopped. With any note, the story may lack unfinished work."""
        self.errors: list[BothendsError] = []
        """The errors of the databases that could not be searched."""
        self._services: dict[AdminDatabase, list[Service]] = {}
        self._consumers: dict[AdminDatabase, list[tuple[StoredConsumer, str]]] = {}
        """Each database's consumers, with the name from which they derive ids."""
        self._without_inbox = {name for c in console.app.declared() if not c.inbox for name in console.names(c)}
        self._events: dict[str, _Event] = {}
        self._proposed: dict[str, _Link] = {}
        """The links whose events are looked up next."""
        self._links: dict[str, _Link] = {}
        """All links that were proposed so far."""
        self._caused: dict[str, list[str]] = {}
        """The ids of the events that name a cause, by the id of that cause."""
        self._logged: dict[str, Entry] = {}
        self._instances: dict[str, SagaRow] = {}
        """The saga instances that were read, by id."""
        self._hidden_instances: set[tuple[AdminDatabase, str]] = set()
        """Those of them that are not in the tree yet."""
        self._remembered: dict[str, Entry] = {}
        """What saga instances store about their messages, by message id."""
        self._key: str | None = None
        for chosen in console.app.chosen(service):
            if chosen.name in away:
                self._note(f"the database of {chosen.name} was not searched, because it cannot be read")
            else:
                self._open(chosen)

    def _open(self, service: Service) -> None:
        try:
            database = self._console.database(service)
        except BothendsError as error:
            self._give_up(service.name, error)
            return
        self._services.setdefault(database, []).append(service)
        if database not in self._consumers:
            consumers = self._ask(database, read_consumers)
            self._consumers[database] = [pair for pair in consumers if self._shows(database, pair[0])]

    def _shows(self, database: AdminDatabase, consumer: StoredConsumer) -> bool:
        if not self._for_page or consumer.name.startswith(self._console.prefixes(database)):
            return True
        return any(consumer.names.intersection(self._console.names(declared)) for declared in self._console.app.declared())

    def _note(self, text: str) -> None:
        if text not in self.notes:
            self.notes.append(text)

    def _give_up(self, name: str, error: BothendsError) -> None:
        self.errors.append(error)
        advice = "; `bothends trace` has a longer timeout" if self._for_page else ""
        self._note(f"the database of {name} was not searched completely: {error}{advice}")

    def _ask[T](self, database: AdminDatabase, make: Callable[[AdminSteps], Steps[list[T]]]) -> list[T]:
        return self._try(database, lambda: database.ask(make(database.store.admin)))

    def _try[T](self, database: AdminDatabase, read: Callable[[], list[T]]) -> list[T]:
        """Returns what ``read`` finds, or nothing if the database fails or has failed before."""
        if database in self._services:
            try:
                return read()
            except BothendsError as error:
                self._give_up(", ".join(service.name for service in self._services.pop(database)), error)
        return []

    @property
    def searched(self) -> list[dict[str, Any]]:
        """The databases that have answered every query, each with its services and its URL without secrets."""
        return [
            {"services": [service.name for service in services], "database": mask(database.store.url)}
            for database, services in self._services.items()
        ]

    def _reachable(self) -> list[Service]:
        return [service for services in self._services.values() for service in services]

    def _sagas(self) -> Iterator[tuple[AdminDatabase, StoredConsumer, str]]:
        for database, consumers in self._consumers.items():
            yield from ((database, consumer, name) for consumer, name in consumers if story_sagas.may_be_saga(consumer))

    def find_key(self, key: bytes, log: LogSearch) -> list[EventFoundByKey]:
        """Returns each event with this key once, in order of time, and the first event of each saga instance with this key."""
        self._key = shown(key)
        events: dict[str, EventFoundByKey] = {}
        sources = [service.source for service in self._console.app.services]
        for database in list(self._services):
            prefixes = self._console.prefixes(database) if self._for_page else None
            for event in self._ask(database, partial(trace.key_in_tables, key=key, prefixes=prefixes, sources=sources)):
                events.setdefault(event.id, event)
        # An entry from the broker's log replaces one from a table, since it has the position.
        events |= {event.id: event for event in trace.key_in_log(self._console, self._reachable(), key, log, self._note)}
        for database, consumer, _ in self._sagas():
            for row in self._find_instances(database, consumer, keys=[key]):
                for first in (entry for entry in row.record.timeline[:1] if entry.message_id):
                    at = rfc3339(row.started_s + first.at_s)
                    events.setdefault(first.message_id, EventFoundByKey(first.message_id, first.what, at, "sagas"))
                    self._keep_instance(database, row)
        return sorted(events.values(), key=lambda event: event.at)

    def has_rows(self, event_id: str) -> bool:
        """Returns whether a database has an entry for this id, and if so, follows the event by its derived ids."""
        self._walk([event_id])
        self._add_actions()
        if not self._events[event_id].entries:
            del self._events[event_id]
        return event_id in self._events

    def follow(self, ids: Sequence[str], log: LogSearch | None) -> None:
        """Finds the last ``FOLLOWED_MAX`` of these events, and all that they caused. Without ``log``, it only looks up ids, and
        searches for no causation id in the outboxes or the broker."""
        if len(ids) > FOLLOWED_MAX:
            self._note(f"only the latest {FOLLOWED_MAX} of at least {len(ids)} events were searched for unfinished work")
        self._walk([id for id in ids[-FOLLOWED_MAX:] if id not in self._events])
        if log is not None and self._events:
            searched: set[str] = set()
            self._search_outboxes(searched)
            self._search_log(log)
            self._search_outboxes(searched)
        self._add_actions()
        self._mark_unpublished()
        self._add_unreceived()

    def _walk(self, roots: Sequence[str]) -> None:
        """Looks up the roots and the proposed events, and then whatever each level leads to."""
        level = [self._events.setdefault(id, _Event(id)) for id in roots]
        found = self._look_up(roots, may_scan=len(roots) == 1 and self._key is None)
        for event in level:
            # All messages that could not be decoded have the empty id, so only the key tells them apart.
            event.entries = [entry for entry in found.get(event.id, []) if event.id or entry.get("key") == self._key]
        # Each round but the last takes proposals of new events, or of a handler's next ids, and both are limited.
        while level or self._proposed:
            for event in level:
                self._add_logged(event)
            self._propose_for(level)
            level = self._take_proposed()

    def _look_up(self, ids: Sequence[str], *, may_scan: bool = False) -> dict[str, list[Entry]]:
        found: dict[str, list[Entry]] = {}
        for database, consumers in self._consumers.items():
            for start in range(0, len(ids), _IDS_PER_QUERY):
                some = ids[start : start + _IDS_PER_QUERY]
                stored = [consumer for consumer, _ in consumers]
                find = partial(find_entries_with_calls, consumers=stored, ids=some, note=self._note, may_scan=may_scan)
                for id, entry in self._ask(database, find):
                    found.setdefault(id, []).append({"service": database.name, **entry})
        return found

    def _add_actions(self) -> None:
        """Adds the entries that lead to no further events: operators' actions and long runs."""
        events = {id: event for id, event in self._events.items() if not event.has_actions}
        for database in self._consumers if events else ():
            names = {consumer.name for consumer, _ in self._consumers[database]}
            found = self._ask(database, partial(trace.find_scheduled_actions, ids=list(events)))
            found += self._try(database, partial(traced, self._console, database, events))
            for id, entry in found:
                if "consumer" not in entry or entry["consumer"] in names:
                    events[id].entries.append({"service": database.name, **entry})
        for event in events.values():
            event.has_actions = True

    def _add_logged(self, event: _Event) -> bool:
        """Adds the event's record from the log, unless its outbox row tells the same. Returns whether it did."""
        if event.added is not None or event.id not in self._logged:
            return False
        event.entries.append(self._logged[event.id])
        return True

    def _propose(self, id: str, link: _Link) -> None:
        self._proposed.setdefault(id, self._links.setdefault(id, link))

    def _propose_for(self, level: Sequence[_Event]) -> None:
        for database, consumer, name in self._sagas():
            self._propose_from_saga(level, database, consumer, name)
        for database in self._consumers if level else ():
            for id, cause in self._ask(database, partial(calls_caused_by, message_ids=[event.id for event in level])):
                self._propose(id, _Link(cause))
        for event in level:
            for database, consumers in self._consumers.items():
                for consumer, name in consumers:
                    self._propose_from_handler(event, database, consumer, name)
            self._propose_named(event)

    def _propose_named(self, event: _Event) -> None:
        for id in self._caused.get(event.id, ()):
            self._propose(id, _Link(event.id))

    def _propose_from_handler(self, event: _Event, database: AdminDatabase, consumer: StoredConsumer, name: str) -> None:
        """Proposes the ids that a consumer gives to the events that it emits for ``event``. A consumer without an inbox may
        have handled any event of its topics."""
        places = {entry["where"] for entry in _entries_at(event, database, consumer)}
        if places or (consumer.name in self._without_inbox and event.first("topic") in (None, *consumer.topics)):
            link = _Link(event.id, database.name, consumer.name)
            for source in _sources(event):
                self._propose_ordinals(link, source, name, range(_ORDINALS))
                if "dead letter" in places:  # the ordinals of an on_dead function count down from -1
                    self._propose_ordinals(link, source, name, range(-1, -1 - _ORDINALS, -1))

    def _propose_ordinals(self, link: _Link, source: str, name: str, ordinals: range) -> None:
        following = range(ordinals.stop, 3 * ordinals.stop - 2 * ordinals.start, ordinals.step)
        link = link._replace(more=cache(partial(self._propose_ordinals, link, source, name, following)))
        for ordinal in ordinals:
            if (id := derived_id(source, link.parent, name, ordinal)) not in self._links:
                self._propose(id, link)

    def _find_instances(
        self, database: AdminDatabase, consumer: StoredConsumer, *, ids: Iterable[str] = (), keys: Iterable[bytes] = ()
    ) -> list[SagaRow]:
        find = partial(story_sagas.find_instances, consumer=consumer.id, ids=ids, keys=keys)
        found = self._ask(database, find)
        for error in (text for text in found if isinstance(text, str)):
            self._note(f"an instance of {consumer.name} could not be read: {error}")
        return [row for row in found if isinstance(row, SagaRow)]

    def _propose_from_saga(self, level: Sequence[_Event], database: AdminDatabase, consumer: StoredConsumer, name: str) -> None:
        """Shows each saga instance once, below the earliest event of ``level`` that it has received."""
        handled = [event for event in level if _entries_at(event, database, consumer)]
        ids = {instance_id(source, event.id, name) for event in handled for source in _sources(event)}
        # The id of a command or a deadline begins with that of its instance, and a reply names its command.
        named = [id for event in level for id in (event.id, event.first("causation_id")) if id and id.count(".") >= 2]
        keys = {parse(key) for event in handled if (key := event.first("key"))}
        if ids or named:
            unread = ids.union(map(instance_of, named)).difference(self._instances)
            for row in self._find_instances(database, consumer, ids=sorted(unread), keys=sorted(keys)):
                self._keep_instance(database, row)
        level_ids = {event.id for event in level}
        for row in self._instances.values():
            timeline = row.record.timeline
            if row.consumer == consumer.id and (database, row.id) in self._hidden_instances:
                position = next((n for n, entry in enumerate(timeline) if entry.message_id in level_ids), None)
                if position is not None:
                    self._hidden_instances.remove((database, row.id))
                    self._show_instance(
                        database, row, position, _Link(timeline[position].message_id, database.name, consumer.name)
                    )

    def _keep_instance(self, database: AdminDatabase, row: SagaRow) -> None:
        if row.id not in self._instances:
            self._instances[row.id] = row
            self._hidden_instances.add((database, row.id))
            self._remembered |= story_sagas.remembered(row)
            for command, reply in story_sagas.messages_since(row, 0).replies:
                self._caused.setdefault(command, []).append(reply)

    def _show_instance(self, database: AdminDatabase, row: SagaRow, position: int, link: _Link) -> None:
        about = {"service": database.name, "consumer": link.consumer}
        self._events[link.parent].entries.append(about | story_sagas.describe(row))
        messages = story_sagas.messages_since(row, position)
        for id in messages.sent:
            self._propose(id, link._replace(is_certain=True))
        for id in messages.emitted:
            self._propose(id, link)
        others = messages.received + [reply for command, reply in messages.replies if command not in messages.sent]
        for id in others + self._ask(database, partial(story_sagas.find_stuck, row=row)):
            # Another event with the key stays a root, but a deadline belongs to its instance.
            if id not in self._events or instance_of(id) == row.id:
                self._propose(id, link._replace(where="received"))

    def _take_proposed(self) -> list[_Event]:
        """Looks up the proposed events, and adds those that exist to the tree. Returns the new ones."""
        proposed, self._proposed = self._proposed, {}
        found = self._look_up([id for id in proposed if id not in self._events])
        level = []
        for id, link in proposed.items():
            event = self._events.get(id)
            if event is None and not (id in found or id in self._logged or link.is_certain):
                continue
            ancestors = self._ancestors(link.parent)
            if event is None and (len(self._events) >= EVENTS_MAX or len(ancestors) >= DEPTH_MAX):
                self._note(
                    f"the story is incomplete, because the search stops at {EVENTS_MAX} events or {DEPTH_MAX} levels; "
                    "`bothends trace ID` continues from one of its events"
                )
                continue
            if event is None:
                event = self._events[id] = _Event(id, found.get(id, []))
                level.append(event)
            if event.link is None and id not in ancestors and len(ancestors) + event.height() <= DEPTH_MAX:
                event.link = link
                self._events[link.parent].children.append(event)
            if link.more is not None:
                link.more()
        return level

    def _ancestors(self, id: str) -> list[str]:
        """Returns this id, and those of the events above it in the tree."""
        ids = [id]
        while (link := self._events[ids[-1]].link) is not None:
            ids.append(link.parent)
        return ids

    def _search_outboxes(self, searched: set[str]) -> None:
        """Follows the events in the outboxes that name one of the story's events as their cause. Leaves out the
        causes in ``searched``, and adds the others to it."""
        while ids := [id for id in self._events if id not in searched]:  # each round goes at least one level deeper
            searched.update(ids)
            for database in self._consumers:
                for id, cause in self._ask(database, partial(causes_in_outbox, ids=ids, roots=self.roots())):
                    self._caused.setdefault(cause, []).append(id)
            for id in ids:
                self._propose_named(self._events[id])
            self._walk([])

    def _search_log(self, log: LogSearch) -> None:
        """Follows the events that only the broker may know, because no outbox has kept their rows."""
        # Celery calls never pass through the service's broker.
        events = [event for event in self._events.values() if event.first("type") != CELERY_TASK_TYPE]
        handling = {entry["service"] for event in events for entry in event.entries}
        is_deleted = any(
            database.name in handling and not database.store.dialect.keeps_published for database in self._services
        )
        if not is_deleted and all(event.added for event in events):
            return
        lacks_rows = is_deleted or any(event.entries and not event.added for event in events if event.link is None)
        ids = {*self._events, *(row.record.correlation_id for row in self._instances.values())}
        ids.update(event.first("correlation_id") for event in events)
        brokers = [service for service in self._reachable() if self._console.app.settings[service.name].broker_url]
        logs = list(filter(self._console.has_positions, brokers))
        entries, unread_until_s = trace.related_in_log(self._console, logs, set(filter(None, ids)), log, self._note)
        for entry in entries:
            self._logged.setdefault(entry["id"], {"service": logs[0].name, **entry})
            if entry["causation_id"]:
                self._caused.setdefault(entry["causation_id"], []).append(entry["id"])
        self._propose_for([event for event in events if self._add_logged(event)])
        for event in events:
            self._propose_named(event)
        self._walk([])
        began_s = min((time_of(entry) for event in events for entry in event.entries), default=math.inf)
        if lacks_rows and (logs != brokers or began_s <= unread_until_s):
            why = "a queue cannot be searched" if logs != brokers else "`bothends trace --newest N` reads further back"
            self._note(f"an event that still waits at the broker may be missing, because no outbox has kept it; {why}")

    def _mark_unpublished(self) -> None:
        """Marks the outbox entries of the events that no relay has published. A consumer's entry proves that one has."""
        for database in self._consumers:
            entries = {
                id: entry
                for id, event in self._events.items()
                if all(other["where"] == "outbox" for other in event.entries)
                for entry in event.entries
                if entry["service"] == database.name
            }
            for id in self._ask(database, partial(unpublished_ids, ids=list(entries))) if entries else ():
                entries[id]["state"] = "unpublished"

    def _add_unreceived(self) -> None:
        sent = {event.id: (event.added, event.entries) for event in self._events.values() if event.added}
        for database, services in list(self._services.items()):
            for id, entry in self._try(database, partial(find_unreceived, self._console, database, services, sent, self._note)):
                self._events[id].entries.append({"service": database.name, **entry})

    def roots(self) -> list[str]:
        """Returns the ids of the events that no other event of the story has caused."""
        return [event.id for event in self._events.values() if event.link is None]

    def tree(self, event_id: str) -> Entry:
        """Returns an event with its entries in ``trace``. Among these, each caused event is again such a tree."""
        event = self._events[event_id]
        own, remembered = in_order(event.entries), self._remembered.get(event.id, {})
        children = sorted(map(self._branch, event.children), key=time_of)
        return {
            "id": event.id,
            "type": event.first("type") or remembered.get("type"),
            **{name: event.first(name) for name in ("source", "topic", "key")},
            **({"name": name} if (name := event.first("name")) else {}),
            "at": (event.added or {}).get("at") or remembered.get("at") or next((entry["at"] for entry in own), None),
            "trace": in_order(own + children),
        }

    def _branch(self, event: _Event) -> Entry:
        link = event.link
        assert link is not None
        tree = self.tree(event.id)
        if link.consumer is None:
            link = link._replace(**self._sender(self._events[link.parent], event))
        service = link.service or event.first("service")
        return {"service": service, "where": link.where, "consumer": link.consumer, **tree}

    def _sender(self, cause: _Event, event: _Event) -> dict[str, Any]:
        """Returns the service and the name of the consumer that has sent an event, if only one can have. A Celery call has no
        service's source, but it is stored in its sender's database."""
        source = event.first("source")
        caller = event.first("service") if event.first("type") == CELERY_TASK_TYPE else None
        senders = {
            (entry["service"], entry["consumer"])
            for entry in cause.entries
            if (declared := self._console.declared(entry.get("consumer", "")))
            and (declared.service.source == source or entry["service"] == caller)
        }
        return dict(zip(("service", "consumer"), senders.pop(), strict=True)) if len(senders) == 1 else {}


def _entries_at(event: _Event, database: AdminDatabase, consumer: StoredConsumer) -> list[Entry]:
    return [entry for entry in event.entries if (entry["service"], entry.get("consumer")) == (database.name, consumer.name)]


def _sources(event: _Event) -> list[str]:
    return sorted({entry["source"] for entry in event.entries if entry.get("source")})[:_SOURCES_MAX]


def read_consumers(admin: AdminSteps) -> Steps[list[tuple[StoredConsumer, str]]]:
    """Returns a database's consumers, each with the name from which it derives ids."""
    consumers = sorted((yield from recorded(admin.table)), key=lambda record: record.name)[:_CONSUMERS_MAX]
    notes = yield from carried_to_show(admin, consumers)
    return [(consumer, id_name(notes.get(consumer.id), consumer.group)) for consumer in consumers]
