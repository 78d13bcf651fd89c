"""Finds everything that the application's databases store about the keys to erase, and which of their messages are unhandled.
Changes nothing.

Tables and topics are read in the order in which events pass through them, so an event that moves during the search is found at
least once.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial

from bothends.admin.console import AdminDatabase, AdminSession
from bothends.admin.consumer_reader import reader_of
from bothends.admin.running import runs
from bothends.admin.topics import needs_broker, uses
from bothends.base.celery_topics import celery_topic
from bothends.base.codecs import erased, manifests
from bothends.base.codecs.cloudevents import is_name
from bothends.base.codecs.requests import REPLY_TO, REQUEST_ID, REQUEST_SOURCE
from bothends.base.system.processes import lives
from bothends.core import consequences
from bothends.core.display import shown
from bothends.core.lanes import LANES, lane
from bothends.core.message_names import CELERY_CALL_HEADER, CELERY_TOPICS
from bothends.engine.relay.records import BODY, HEADERS, ID, KEY, SOURCE, TOPIC, added_at, rows_to_records
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.errors import ConfigError
from bothends.features.erasure.broker_access import BrokerBlankingAccess, blanking_access
from bothends.features.erasure.calls import KeyTextSearch
from bothends.features.erasure.causes import CausationGraph, CausedEventFilter
from bothends.features.erasure.result import State, TaskCallMentioningKey, UnhandledMessageToErase
from bothends.features.erasure.survey import (
    DecodedEventToErase,
    ErasableMessageRow,
    ErasableTopicRecords,
    ErasureConsumerAndDatabase,
    ErasureSearchResult,
    KeysToErase,
    call_of,
    chunks,
    grouped,
    name_of,
)
from bothends.features.erasure.topic_search import ErasureTopicSearch
from bothends.message import Record, RecordPosition
from bothends.service import Service
from bothends.stores.celery_calls.discarding import erasable_calls
from bothends.stores.common import tasks
from bothends.stores.common.parked_messages import Name
from bothends.stores.consumers import StoredConsumer, recorded
from bothends.stores.coverage import answered
from bothends.stores.erasure import erased_ids, erased_rows, key_search
from bothends.stores.erasure.key_search import (
    CAUSE,
    CausalLink,
    DigestTable,
    ErasableEventRow,
    ErasureCriteria,
    ErasureTableScan,
    EventTable,
    ParkedOrDeadMessageRow,
    ReceivedTable,
    Ref,
    RowMentioningKey,
)
from bothends.stores.sagas import operations
from bothends.stores.sagas.instance import instance_of
from bothends.stores.steps import Steps

ROWS_MAX = 1_000_000
_EVENT_TABLES: tuple[EventTable, ...] = ("timers", "outbox", "delayed", "held")
_RECEIVED_TABLES: tuple[ReceivedTable, ...] = ("parked", "dead_letters")
_ATTRIBUTES = HEADERS - 1
_STATES: dict[str, State] = {"unpublished": "unpublished", "scheduled": "scheduled", "dead": "dead"}

_RELAY = "a relay may be sending it; wait until it is published, or stop the relays"
_SLOT = "a replication slot has it too; let a relay publish it"
_DEBEZIUM = "Debezium may be sending it; wait until Debezium has confirmed it"
_RUNNING = "its handler may still store something; wait until it has ended"
_NO_INBOX = "an inbox row cannot prevent it from being handled; let the consumer read it"
_SAGA = (
    "its saga may have to undo steps; let it close, or run `bothends sagas abort` or `bothends sagas resolve` first "
    f"({consequences.ABORT})"
)
_AT_CELERY = "Celery's broker or one of its workers has the call; wait until it has ended, or revoke its task"
_FOREIGN = "its consumer belongs to another application; name its topic with --topic"

_CELERY_RESULTS = f"{CELERY_TOPICS}results"
"""Stands for the topic of a Celery call of which only the return value is left."""

_Belongs = Callable[[Record, str], bool]


def is_gone(process: str, lease_lasts: bool, has_server: bool) -> bool:
    """Returns whether a relay is dead. A relay whose process is alive on this host is not, even if it is frozen and its lease
    has expired."""
    is_alive = lives(process, has_server)
    return not lease_lasts if is_alive is None else not is_alive


class ErasureKeySearch:
    """Searches databases and topics for all keys to erase in one pass. It remembers the message ids that it has found, since
    erasing removes their link to the keys. ``advance`` is called after each part of a table and each page of a topic."""

    def __init__(
        self,
        console: AdminSession,
        target: KeysToErase,
        newest: int | None,
        advance: Callable[[], object] = lambda: None,
        *,
        shared: bool = False,
    ) -> None:
        self.console = console
        self.target = target
        self.advance = advance
        self.databases = console.databases()
        self.consumers: dict[AdminDatabase, dict[int, StoredConsumer]] = {}
        self.topics: dict[tuple[str, str], ErasureTopicSearch] = {}
        """The search of each topic, by the broker's URL and the topic's name."""
        self.topics_of_rows: set[str] = set()
        """The topics that the key's rows and their replies belong to."""
        self.seen: set[bytes] = set()
        """The keys that were found in a row, a digest or a record. The others may be misspelt."""
        self.graph = CausationGraph()
        self._newest = newest
        self._shared = shared
        self._access: dict[str, BrokerBlankingAccess] = {}
        self._used_topics: dict[Service, list[str]] = {}
        self._added: set[tuple[AdminDatabase, str, Ref, Name]] = set()
        self._calls = KeyTextSearch(target.keys)
        self._caused = CausedEventFilter(target, self.graph, self._calls)
        self._keys_by_id: dict[str, bytes] = {}
        self._names: dict[Name, None] = {}
        self._requests: set[Name] = set()
        self._failed_calls: dict[bytes, None] = {}
        """The ids of the Celery calls whose dead letters were found."""
        self._readers: list[ErasureConsumerAndDatabase] = []
        self._own: set[tuple[AdminDatabase, int]] = set()
        self._survey = ErasureSearchResult()
        self._published: list[tuple[str, float, DecodedEventToErase]] = []
        """The published events in ``kept`` and in the outbox, each with its table and its time."""

    def _add_consumers(self, database: AdminDatabase) -> None:
        """Loads the database's consumers. Called for each search, since a consumer may start for the first time between two
        searches."""
        self.consumers[database] = {row.id: row for row in database.ask(recorded(database.store.admin.table))}
        for row, owner, declared in self.console.owned(database):
            if (database, row.id) in self._own:
                continue
            if owner is not None:
                self._own.add((database, row.id))
            if declared is not None and not declared.built_in:
                decoder = database.ask(reader_of(database.store.admin, declared, row))
                self._readers.append(ErasureConsumerAndDatabase(database, row, decoder.consumer, decoder.envelope))

    def survey(self) -> ErasureSearchResult:
        """Searches all tables and topics, and returns what they hold of the keys. Raises OperatorCommandRefused for more than
        ``ROWS_MAX`` rows, and ConfigError if a topic to keep is unknown."""
        survey = self._search_once()
        while self._add_topics():  # a caused event or a reply has led to a further topic
            survey = self._search_once()
        return survey

    def _search_once(self) -> ErasureSearchResult:
        self._survey = survey = ErasureSearchResult()
        self._published = []
        self._added = set()
        wanted = ErasureCriteria(self.target.keys, _marker_of(self.target))
        for database in self.databases:
            self._add_consumers(database)
        for database in self.databases:
            self._search_events(database, wanted, self.target.has)
            self._search_debezium(database)
        self._add_topics()
        self._check_kept_topics()
        for search in self.topics.values():
            search.read(self.target, self._calls, self.graph, self._newest, self._note_message, self.advance)
        self._add_unread_events()
        for database in self.databases:
            self._search_received(database, wanted, self.target.has)
            self._search_digests(database)
        self._search_caused()
        for database in self.databases:
            self._search_tasks(database, wanted)
            self._search_celery_calls(database)
            self._search_celery_content(database, wanted)
        if self._requests:
            self._search_replies()
        survey.names = list(self._names)
        for database in self.databases:
            self._search_running(database)
            self._search_sagas(database, wanted)
            self._search_by_name(database)
            self._search_mentions(database)
        distinct = dict.fromkeys(survey.unhandled)
        survey.unhandled = [message._replace(key=shown(self._keys_by_id.get(message.id))) for message in distinct]
        survey.calls = {
            id: call
            for id, call in survey.calls.items()
            if id not in self.target.caused and id.encode() not in self._failed_calls
        }
        survey.caused = [event for name, event in self._caused.with_own_key.items() if name not in self._names]
        survey.doubtful = {id for _, id in self._caused.doubtful.difference(self._names)}
        self._add_records()
        return survey

    def _scan(self, database: AdminDatabase, scan: ErasureTableScan) -> Iterator[Sequence[Ref]]:
        """Yields the primary keys of the selected rows, a few at a time."""
        after: Ref | None = None
        while True:
            refs, after = database.ask(key_search.candidates(database.store.admin, scan, after))
            yield from chunks(refs, scan.rows_at_once)
            self.advance()
            if after is None:
                return

    def _rows[T](
        self, database: AdminDatabase, scan: ErasureTableScan, read: Callable[[Sequence[Ref]], Steps[list[T]]]
    ) -> Iterator[T]:
        for refs in self._scan(database, scan):
            yield from database.ask(read(refs))

    def _note_key(self, key: bytes | None, id: str) -> None:
        if key is not None:
            self.seen.add(key)
            self._keys_by_id[id] = key

    def _note_call(self, call: TaskCallMentioningKey | None) -> None:
        if call is not None and self.target.covers(call.topic) and call.id.encode() not in self.target.keys:
            self._survey.calls[call.id] = call
            self._check_size()

    def _note_message(self, record: Record, names: Iterable[Name], key: bytes | None = None) -> None:
        """Remembers the sources and ids of a matching record. ``key`` is given if a consumer's format has derived the key."""
        names = list(names)
        for _, id in names:
            self._note_key(self.target.key_of(record, id) if key is None else key, id)
        names = [name for name in names if is_name(name[0]) and is_name(name[1])]
        self._names.update(dict.fromkeys(names))
        if (reply_to := dict(record.headers).get(REPLY_TO)) is not None:
            self._requests.update(names)
            self.topics_of_rows.add(reply_to.decode(errors="replace"))
        self._check_size()

    def _check_size(self) -> None:
        if max(len(self._names), len(self._survey.rows), len(self._survey.calls), len(self._caused.with_own_key)) > ROWS_MAX:
            raise OperatorCommandRefused(
                f"more than {ROWS_MAX} events match; erase fewer keys, or one topic at a time with --topic"
            )

    def _add_row(self, row: ErasableMessageRow, record: Record) -> None:
        if (place := (row.database, row.table, row.ref, row.name)) not in self._added:  # a reply is found in two ways
            self._added.add(place)
            self._survey.rows.append(row)
        self.topics_of_rows.add(row.topic)
        self._note_message(record, [row.name])

    def _arrivals(self, record: Record) -> list[DecodedEventToErase]:
        readers = [reader for reader in self._readers if record.origin.topic in reader.declared.topics]
        return [arrival for reader in readers if (arrival := reader.arrival(record)) is not None]

    # The producer's tables

    def _search_events(self, database: AdminDatabase, wanted: ErasureCriteria, belongs: _Belongs) -> None:
        admin = database.store.admin
        owners = database.ask(key_search.lane_owners(admin))
        relayed = {number for number, _, process, lasts in owners if not is_gone(process, lasts, admin.dialect.has_server)}
        slots = database.ask(admin.slots()).rows
        has_slot = any(status and not is_of_messages for _, is_of_messages, _, _, status, *_ in slots)
        for table in _EVENT_TABLES:
            scan = key_search.event_scan(admin, table, wanted)
            for event in self._rows(database, scan, partial(key_search.event_rows, database.store, table)):
                if (row := self._add_event(database, table, event, wanted, belongs)) is not None and not row.is_settled:
                    stuck = _RELAY if row.lane in relayed and not event.at_rest else None
                    stuck = _SLOT if table == "outbox" and has_slot else stuck
                    state = _STATES[event.state]
                    message = UnhandledMessageToErase(database.name, state, row.topic, row.name[1], stuck=stuck)
                    self._survey.unhandled.append(message)
        for event in self._rows(database, key_search.kept_scan(admin, wanted), partial(key_search.kept_rows, admin)):
            self._add_event(database, "kept", event, wanted, belongs)

    def _add_event(
        self, database: AdminDatabase, table: str, event: ErasableEventRow, wanted: ErasureCriteria, belongs: _Belongs
    ) -> ErasableMessageRow | None:
        """Adds an event to the search result, and returns its row. Returns None if ``belongs`` rejects the event, or it is
        not ``wanted``."""
        key = event.row[KEY]
        if wanted.by_cause is None:
            if key is not None and key not in self.target.keys:
                return None
        elif table == "kept" and not wanted.by_cause(_link_of(event)):  # the other tables are filtered by their scans
            return None
        record = _record_of(event)
        name = (event.row[SOURCE], event.row[ID].decode(errors="replace"))
        if table != "kept" and all(original := name_of(record)):  # the row of a copy has an id of its own
            name = original
        if not belongs(record, name[1]):
            self._note_call(self._calls.in_record(record))
            return None
        event_lane = 0 if table == "timers" else event.ref[0] % LANES if key is None else lane(key)
        ref = (*event.ref, event.row[ID].decode()) if table == "timers" else event.ref
        row = ErasableMessageRow(database, table, ref, record.origin.topic, name, not event.state, event_lane)
        self._add_row(row, record)
        if event.state:
            self._survey.expected += self._arrivals(record)
        else:
            self._published += [(table, event.kept_s or added_at(event.row), arrival) for arrival in self._arrivals(record)]
        return row

    def _search_debezium(self, database: AdminDatabase) -> None:
        for topic, _, id in database.ask(key_search.waiting_for_debezium(database.store.admin, self.target.keys)):
            if self.target.covers(topic):
                self._survey.unhandled.append(UnhandledMessageToErase(database.name, "unpublished", topic, id, stuck=_DEBEZIUM))

    # Between producer and consumer

    def _add_topics(self) -> bool:
        """Adds a search for each topic that the application uses, and returns whether one was new. Any of them may have caused
        events, whatever the target's topic is."""
        app = self.console.app
        before = len(self.topics)
        for service in app.services:
            url = app.settings[service.name].broker_url
            if not url or not needs_broker(service):
                continue
            if url not in self._access:
                self._access[url] = blanking_access(self.console, service, shared=self._shared)
            if service not in self._used_topics:
                self._used_topics[service] = [*uses(service, {}), *self._access[url].topics]
            for topic in [self.target.topic, *self._used_topics[service], *sorted(self.topics_of_rows)]:
                is_wanted = topic not in self.target.kept and (url, topic) not in self.topics
                if topic and is_wanted and not topic.endswith(manifests.SUFFIX):
                    readers = [
                        reader
                        for reader in self._readers
                        if topic in reader.declared.topics and app.settings[reader.declared.service.name].broker_url == url
                    ]
                    self.topics[url, topic] = ErasureTopicSearch(self.console, service, topic, readers, self._access[url])
        return len(self.topics) > before

    def _check_kept_topics(self) -> None:
        """Refuses a topic to keep that does not exist, since its misspelt name would protect nothing."""
        for topic in sorted(self.target.kept.difference(*self._used_topics.values())):
            states = (self.console.answering_broker(service).topic(topic).state for service in self._used_topics)
            if not topic.startswith(CELERY_TOPICS) and all(state == "missing" for state in states):
                raise ConfigError(f"there is no topic {topic!r} to keep, so nothing was erased; see `bothends topics list`")

    def _add_unread_events(self) -> None:
        self._add_unread([*(arrival for search in self.topics.values() for arrival in search.unread()), *self._find_owed()])
        self._add_unread_calls()

    def _add_records(self) -> None:
        """Adds the records to blank, and the records whose ids a database must still remember."""
        for search in (search for search in self.topics.values() if search.matches):
            records = list(search.matches.values())
            if search.access.blanker is not None:
                self._survey.to_blank.append(ErasableTopicRecords(self.console.database(search.service), search.topic, records))
                records = [record for record in records if len(record.names) > 1]  # a replay looks for the other names too
            for database in self.databases if records else ():
                known = database.ask(erased_ids.names_in(database.store.admin, [search.topic]))
                if new := [record for record in records if not known.issuperset(record.names)]:
                    self._survey.to_remember.append(ErasableTopicRecords(database, search.topic, new))

    def _find_owed(self) -> list[DecodedEventToErase]:
        """Returns the published events that lie within a consumer's coverage, so that it must handle them. The broker may have
        lost them, or hold them in a queue. An outbox row that the relay has passed may also belong to a discarded event, so it
        counts only if the topic is not a searchable log."""
        logs = {search.topic for search in self.topics.values() if search.is_log}
        aside = {row.name for row in self._survey.rows if row.table in ("held", "delayed")}
        published = [
            (at_s, arrival)
            for table, at_s, arrival in self._published
            if table == "kept" or (arrival.topic not in logs and arrival.name not in aside)
        ]
        owed: list[DecodedEventToErase] = []
        for reader, events in grouped(published, lambda pair: pair[1].reader).items():
            record = reader.database.ask(answered(reader.database.store.admin, reader.row.id))
            if reader.declared.inbox:
                owed += [arrival for at_s, arrival in events if at_s > record.since(arrival.topic, arrival.type)]
        return owed

    def _add_unread(self, arrivals: list[DecodedEventToErase]) -> None:
        for (reader, source), group in grouped(arrivals, lambda arrival: (arrival.reader, arrival.name[0])).items():
            for batch in chunks(group):
                absent = reader.absent(source, [arrival.name[1] for arrival in batch])
                for arrival in (arrival for arrival in batch if arrival.name[1] in absent):
                    stuck = None if reader.declared.inbox and arrival.name[1] else _NO_INBOX
                    self._survey.expected.append(arrival)
                    service = reader.database.name
                    message = UnhandledMessageToErase(service, "unread", arrival.topic, arrival.name[1], reader.row.name, stuck)
                    self._survey.unhandled.append(message)

    def _add_unread_calls(self) -> None:
        """Adds the matching task calls that still wait at the broker, and so may be in no table. Skips calls with an inbox row,
        such as those that were erased by their id."""
        unread = [pair for search in self.topics.values() for pair in search.unread_calls]
        for (reader, source), group in grouped(unread, lambda pair: (pair[0].reader, pair[0].name[0])).items():
            for batch in chunks([call for _, call in group]):
                absent = reader.absent(source, [call.id for call in batch])
                for call in batch:
                    self._note_call(call if call.id in absent else None)

    # Caused events

    def _search_caused(self) -> None:
        """Finds the events that the keys' messages have caused. One pass over the tables collects the links, as the scan of the
        topics has done, and a second one reads the events that they lead to."""
        caused = self._caused
        if not self._names and not self.graph.has_erased_before:
            return
        linking = ErasureCriteria((), CAUSE.encode(), by_cause=caused.collect)
        for database in self.databases:
            self._search_events(database, linking, caused.is_to_erase)
            self._search_received(database, linking, caused.is_to_erase)
            self._scan_celery_causes(database, caused.collect)
            self._find_ambiguous_ids(database)
        self.graph.follow(id for _, id in self._names)
        wanted = linking._replace(by_cause=caused.may_be_caused)
        for database in self.databases:
            self._search_events(database, wanted, caused.is_to_erase)
        for search in self.topics.values():
            search.read_caused(self.graph, caused.is_to_erase, self._note_message, self.advance)
        if self.target.caused:
            self._add_unread_events()
        for database in self.databases:
            self._search_received(database, wanted, caused.is_to_erase)
            self._scan_celery_causes(database, caused.note_call)
        self._check_size()

    def _find_ambiguous_ids(self, database: AdminDatabase) -> None:
        """Finds the ids that another source has used too. An event that has caused others was handled, so it is in an inbox."""
        consumers = [row.id for row in self.consumers[database].values() if row.topics]
        for ids in chunks([id for _, id in self._names]):
            for name in database.ask(key_search.received_names(database.store.admin, consumers, ids)):
                if name not in self._names:
                    self.graph.note_ambiguous(name[1])
            self.advance()

    def _scan_celery_causes(self, database: AdminDatabase, visit: Callable[[CausalLink], bool]) -> None:
        def selects(id: str, queue: str, task: str, cause: str | None, _: bool) -> bool:
            return cause is not None and visit(CausalLink(id, celery_topic(queue, task), True, cause))

        list(self._scan(database, key_search.celery_call_scan(database.store.admin, b"", selects)))

    # The consumer's tables

    def _search_received(self, database: AdminDatabase, wanted: ErasureCriteria, belongs: _Belongs) -> None:
        admin = database.store.admin
        by_short = self.target.by_short if wanted.keys else {}
        for table in _RECEIVED_TABLES:
            scan = key_search.received_scan(admin, table, wanted, by_short)
            for received in self._rows(database, scan, partial(key_search.received_rows, admin, table)):
                if received.ordering_key in by_short and self.target.has_topic(received.record):
                    self._note_key(by_short[received.ordering_key], received.id)
                    self._add_received(database, table, received)
                elif belongs(received.record, received.id if received.ordering_key is None else ""):
                    self._add_received(database, table, received)
                else:
                    self._note_call(self._calls.in_record(received.record))

    def _add_received(self, database: AdminDatabase, table: str, received: ParkedOrDeadMessageRow) -> None:
        """Adds a parked message or a dead letter to the search result. A redriven dead letter does not count as unhandled,
        since its parked message does."""
        topic = received.record.origin.topic
        is_settled = received.state not in ("parked", "open")
        row = ErasableMessageRow(database, table, received.ref, topic, (received.source, received.id), is_settled)
        self._add_row(row, received.record)
        if (call := call_of(received.record)) is not None:
            self._failed_calls[call] = None
        if not is_settled:
            consumer: StoredConsumer | None = self.consumers[database].get(received.consumer)
            # Celery workers store dead letters for a consumer that no bothends worker may have run yet.
            is_own_loop = consumer is not None and consumer.loop and consumer.name.startswith(self.console.prefixes(database))
            stuck = None if (database, received.consumer) in self._own or is_own_loop or self.target.topic else _FOREIGN
            state: State = "parked" if received.state == "parked" else "dead"
            message = UnhandledMessageToErase(database.name, state, topic, received.id, consumer and consumer.name, stuck)
            self._survey.unhandled.append(message)
        if received.state != "done" and received.reason != "conflict":
            for reader in self._readers:
                is_its_reader = reader.database is database and reader.row.id == received.consumer
                if is_its_reader and reader.declared.sequenced and (arrival := reader.arrival(received.record)) is not None:
                    self._survey.abandoned.append(arrival)

    def _search_tasks(self, database: AdminDatabase, wanted: ErasureCriteria) -> None:
        admin = database.store.admin
        named = {message.id for message in self._survey.unhandled}
        scan = key_search.task_scan(admin, wanted._replace(keys={*wanted.keys, *map(str.encode, self.target.caused)}))
        for source, id, topic, call, outcome in self._rows(database, scan, partial(key_search.task_calls, admin)):
            content = json.loads(call) | {"value": json.loads(outcome or "{}").get("value")}
            if content.get("erased"):
                continue
            if not self.target.is_call_to_erase(id, topic):
                self._note_call(self._calls.in_content(id, topic, content))
            elif task := database.ask(tasks.read(database.store, source, id)):
                waits = task[1].status == "waiting"
                self._survey.rows.append(ErasableMessageRow(database, "tasks", (source, id), topic, (source, id), not waits))
                self._names[source, id] = None
                self._note_key(None if id in self.target.caused else id.encode(), id)
                if waits and id not in named:
                    self._survey.unhandled.append(UnhandledMessageToErase(database.name, "awaited", topic, id))

    def _search_celery_calls(self, database: AdminDatabase) -> None:
        """Finds the Celery calls whose ids are among the keys, and the calls and other dead letters of the dead letters that
        were found."""
        before = len(self._survey.rows)
        keys = self.target.keys if (self.target.topic or CELERY_TOPICS).startswith(CELERY_TOPICS) else {}
        if failed := {id: None for id in self._failed_calls if id not in keys}:
            self._search_events(database, ErasureCriteria(failed, b""), lambda _, id: id.encode() in failed)
            self._search_received(  # a call that has failed again after a redrive has several dead letters
                database,
                ErasureCriteria((), CELERY_CALL_HEADER.encode(), CELERY_CALL_HEADER),
                lambda record, id: call_of(record) in failed and not self.target.has(record, id),
            )
        ids = [id for key in keys | failed if is_name(id := key.decode(errors="replace"))]
        for batch in chunks(list(self.target.caused.union(ids))):
            for call in database.ask(erasable_calls(database.store.admin, batch)):
                topic = celery_topic(call.queue, call.task)
                if topic in self.target.kept:
                    continue
                is_settled = call.state in ("dead", "ended")  # a dead call is unhandled only through its dead letter
                self._survey.rows.append(
                    ErasableMessageRow(database, "celery_calls", (call.id,), topic, ("", call.id), is_settled)
                )
                self._note_key(call.id.encode() if call.id.encode() in keys else None, call.id)
                if call.state in ("waiting", "held"):
                    state: State = "scheduled" if call.is_scheduled else "unpublished"
                    self._survey.unhandled.append(UnhandledMessageToErase(database.name, state, topic, call.id))
                elif not is_settled:
                    state = "running" if call.state == "started" else "unread"
                    self._survey.unhandled.append(
                        UnhandledMessageToErase(database.name, state, topic, call.id, stuck=_AT_CELERY)
                    )
        self._survey.linked |= {row.name for row in self._survey.rows[before:]}

    def _search_celery_content(self, database: AdminDatabase, wanted: ErasureCriteria) -> None:
        """Finds the Celery calls that have a key in their message or in their stored return value, and the return values of
        the calls to erase."""
        admin = database.store.admin
        scan = key_search.celery_call_scan(admin, wanted.marker, lambda *columns: bool(columns[-1]))
        for id, queue, task, message in self._rows(database, scan, partial(key_search.celery_messages, admin)):
            self._note_call(self._calls.in_celery_call(id, celery_topic(queue, task), task, message))

        def is_to_erase(id: str, result: bytes) -> bool:
            if id in self.target.caused or id.encode() in self._failed_calls or id.encode() in self.target.keys:
                return True
            self._note_call(self._calls.in_celery_call(id, _CELERY_RESULTS, "", result))
            return False

        for row in self.consumers[database].values():
            if row.name.endswith(".celery") and (self.target.topic is None or self.target.caused):
                for refs in self._scan(database, key_search.result_scan(row.id, is_to_erase)):
                    self._names.update({(source, id): None for id, source in refs})

    def _search_digests(self, database: AdminDatabase) -> None:
        """Finds messages by the key digests in stored results, errors and replies, which outlive the messages. Inboxes are
        large, so those of consumers that are known to handle no commands are skipped."""

        def has_key(digests: bytes | None) -> bool:
            if (key := self.target.key_in_digest(digests)) is not None:
                self.seen.add(key)
            return key is not None

        owned = self.console.owned(database)
        without_commands = {row.id for row, _, declared in owned if declared is not None and not declared.commands}
        places: list[tuple[DigestTable, int | None]] = [("effects", None), ("requests", None)]
        places += [("inbox", consumer) for consumer in self.consumers[database] if consumer not in without_commands]
        for table, consumer in places:
            for refs in self._scan(database, key_search.digest_scan(table, consumer, has_key)):
                names = [(ref[2], ref[1]) if table == "effects" else (ref[1], ref[0]) for ref in refs]
                self._names.update(dict.fromkeys(names))
                if table != "effects":
                    self._requests.update(names)
                self._check_size()

    def _search_sagas(self, database: AdminDatabase, wanted: ErasureCriteria) -> None:
        """Finds the saga instances that mention the keys, and reports the open ones as unhandled. An open instance needs its
        commands and their replies, whatever their key and topic. An instance with another key may have stored a command or an
        undo for one of the keys, which no other row shows."""
        topic = self.target.topic
        admin = database.store.admin
        sagas = self.consumers[database]
        ids = {instance_of(id) for _, id in self._requests}
        refs: dict[str, Ref] = {}
        senders = {instance_of(key.decode(errors="replace")) for key in self.target.keys}
        senders.update(map(instance_of, self.target.caused))
        read = partial(key_search.saga_instances, admin, wanted, senders)
        for (number, key), row in self._rows(database, key_search.saga_scan(admin, wanted, senders), read):
            steps = {step.name: keys for step in row.record.instance.steps if (keys := self.target.keys_of_step(row.id, step))}
            self.seen.update(*steps.values())
            topics = set(sagas[number].topics if number in sagas else ())
            if key in self.target.keys and (topic is None or topic in topics) and topics.isdisjoint(self.target.kept):
                self._note_key(key, row.id)
                refs[row.id] = (number, key)
            elif steps:
                refs[row.id] = (number, key, *steps)
        self._survey.mentions += [(database, RowMentioningKey("sagas", ref)) for ref in refs.values()]
        for batch in chunks(sorted(ids.union(refs))):
            for number, id in database.ask(operations.find_open(admin, batch)):
                name = sagas[number].name if number in sagas else None
                self._survey.unhandled.append(UnhandledMessageToErase(database.name, "running", topic, id, name, _SAGA))

    def _search_mentions(self, database: AdminDatabase) -> None:
        admin, target = database.store.admin, self.target
        marked = database.ask(key_search.marked_calls(admin))
        mentions = [(target.by_short.get(key), mention) for key, mention in marked if key is not None]
        for refs in self._scan(database, key_search.resent_key_scan(target.by_short)):
            of_topic = [(topic, key) for *_, topic, key in refs if target.covers(topic)]
            mentions += [(target.by_short[key], RowMentioningKey("resent_keys", (topic, key))) for topic, key in of_topic]
        for id, verb, named, detail in self._rows(database, key_search.audit_scan(), partial(key_search.audit_rows, admin)):
            if verb.startswith("scheduled "):
                digest = bytes.fromhex(detail.get("key_digest") or "")
                mentions.append((target.key_in_digest(digest), RowMentioningKey("audit", (id, "scheduled"))))
            elif target.covers(detail.get("topic", target.topic)):
                mentions.append((target.key_in_audit(named), RowMentioningKey("audit", (id, "keys"))))
        for key, mention in dict.fromkeys(mentions):
            if key is not None:
                self.seen.add(key)
                self._survey.mentions.append((database, mention))

    def _search_replies(self) -> None:
        """Finds the replies to the keys' requests by request id, since replies have no key. Skips replies that only notify a
        caller of the erasure, which have no content."""

        def is_reply(record: Record, _: str) -> bool:
            headers = {name: value.decode(errors="replace") for name, value in record.headers}
            is_for_key = (headers.get(REQUEST_SOURCE), headers.get(REQUEST_ID)) in self._requests
            return is_for_key and record.key is None and not erased.is_notice(record) and not self.target.keeps(record)

        wanted = ErasureCriteria((), REQUEST_ID.encode(), REQUEST_ID)
        before = len(self._survey.rows)
        for database in self.databases:
            self._search_events(database, wanted, is_reply)
            self._search_received(database, wanted, is_reply)
        self._survey.linked |= {row.name for row in self._survey.rows[before:]}

    def _search_running(self, database: AdminDatabase) -> None:
        ids = {id for _, id in self._names}
        keys = {shown(short) for short in self.target.by_short}
        topic = self.target.topic
        readers = {row.name for row in self.consumers[database].values() if topic is None or topic in row.topics}
        for run in runs(self.console, database):
            among = [id for id in (run["message_id"], *run["one_of"]) if id in ids]
            if self.target.caused.intersection(among) or (run["consumer"] in readers and (among or run["key"] in keys)):
                id = among[0] if among else run["message_id"]
                message = UnhandledMessageToErase(database.name, "running", topic, id or "", run["consumer"], _RUNNING)
                self._survey.unhandled.append(message)

    def _search_by_name(self, database: AdminDatabase) -> None:
        admin = database.store.admin
        named = {message.id for message in self._survey.unhandled}
        for names in chunks(self._survey.names):
            counts = database.ask(erased_rows.count_results(admin, list(self.consumers[database]), names))
            self._survey.results.update({(database.name, table): count for table, count in counts.items()})
            for name in database.ask(erased_rows.waiting_requests(admin, names)):
                self._survey.awaited.append(name)
                if name[1] not in named:
                    self._survey.unhandled.append(UnhandledMessageToErase(database.name, "awaited", self.target.topic, name[1]))
            self.advance()


def _marker_of(target: KeysToErase) -> bytes:
    """Returns bytes that every matching row must contain, so that the database can skip most rows. That is the key, if there is
    only one and JSON does not escape it; otherwise the result is empty."""
    key, *others = target.keys
    text = key.decode(errors="replace")
    return b"" if others or json.dumps(text)[1:-1].encode() != key else key


def _link_of(event: ErasableEventRow) -> CausalLink:
    row = event.row
    return key_search.causal_link(row[ID].decode(errors="replace"), row[TOPIC], row[KEY] is None, row[_ATTRIBUTES], None)


def _record_of(event: ErasableEventRow) -> Record:
    """Returns the record that a relay would publish for the row. If the row is malformed, the record has no headers."""
    row = event.row
    try:
        headers = rows_to_records([row])[0].headers
    except ValueError:
        headers = []
    return Record(RecordPosition(row[TOPIC], 0, 0), row[KEY], row[BODY], headers, 0, "")
