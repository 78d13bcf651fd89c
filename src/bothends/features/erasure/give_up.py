"""Discards the unhandled messages of a key before it is erased.

Received messages first become discarded dead letters that keep their content. If the command is killed at that point, a second
one can still find their ids by the key. Messages that a relay or worker has already taken are left alone.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Sequence
from functools import partial

from bothends.admin.console import AdminDatabase
from bothends.admin.keys import ConsumerReplyOutboxPair, answer, receiver_of
from bothends.base.codecs import erased
from bothends.engine.repairs.dead_letters import letter_of, mark_discarded, release_held_key
from bothends.features.erasure.result import UnhandledMessageToErase
from bothends.features.erasure.search import ErasureKeySearch, is_gone
from bothends.features.erasure.survey import (
    DecodedEventToErase,
    ErasableMessageRow,
    ErasureConsumerAndDatabase,
    ErasureSearchResult,
    chunks,
    grouped,
)
from bothends.stores import Store
from bothends.stores.celery_calls.discarding import erase_calls
from bothends.stores.common.parked_messages import Name
from bothends.stores.contract import AdminSteps
from bothends.stores.erasure import erased_rows, key_search
from bothends.stores.erasure.key_search import EventTable
from bothends.stores.faults import DatabaseErrorKind, fault_of
from bothends.stores.operations import dead_letter_rows, dropped_rows, inbox_rows, key_rows
from bothends.stores.operations.inbox_rows import InboxKey
from bothends.stores.operations.key_rows import ConsumerOrderingKey
from bothends.stores.outages import outage_rows
from bothends.stores.steps import Steps

_LOCK_S, _SILENT_S = 0.25, key_search.DUE_SOON_S / 2
_MESSAGES_AT_ONCE = 100
_RELAYED_TABLES: tuple[EventTable, ...] = ("outbox", "delayed", "held")


def give_up(search: ErasureKeySearch, survey: ErasureSearchResult) -> list[UnhandledMessageToErase]:
    """Discards the unhandled messages that ``survey`` lists, and returns those that were discarded. The others were handled or
    published meanwhile, or the next search finds them again."""
    done: set[tuple[str | None, str]] = set()
    unsettled = grouped((row for row in survey.rows if not row.is_settled), lambda row: row.database)
    not_begun: set[Name] = set()
    for database, rows in unsettled.items():
        done.update(_give_up_received(search, database, rows, not_begun))
    for reader, arrivals in grouped(survey.expected, lambda arrival: arrival.reader).items():
        for batch in chunks(arrivals):
            done.update((reader.row.name, id) for id in _try(search, reader.database, partial(_discard_unread, reader, batch)))
    for database, rows in unsettled.items():
        done.update((None, id) for id in _withdraw_events(search, database, rows))
    awaited: set[str] = set()
    for database in search.databases:
        for name_batch in chunks(survey.awaited):
            awaited.update(_try(search, database, partial(_fail_requests, database.store.admin, name_batch, not_begun)))
        for row in unsettled.get(database, ()):
            if row.table == "tasks":
                awaited.update(_try(search, database, partial(_cancel_task, database.store, row.name)))
    return [
        message
        for message in survey.unhandled
        if (message.consumer, message.id) in done or (message.state == "awaited" and message.id in awaited)
    ]


def _try[T](search: ErasureKeySearch, database: AdminDatabase, make: Callable[[], Steps[list[T]]]) -> list[T]:
    """Runs the steps in a transaction with a short lock timeout. Returns an empty list if a handler or a relay holds the locks
    for longer; the messages then stay unhandled, and are reported."""

    def steps() -> Steps[list[T]]:
        yield from database.store.admin.give_way(_LOCK_S, _SILENT_S)
        return (yield from make())

    search.advance()
    try:
        return database.transact(steps)
    except Exception as error:
        if fault_of(error) is not DatabaseErrorKind.CONTENTION:
            raise
        return []


def _fail_requests(admin: AdminSteps, names: Sequence[Name], not_begun: Container[Name] = ()) -> Steps[list[str]]:
    yield from erased_rows.fail_not_begun(admin, [name for name in names if name in not_begun])
    yield from erased_rows.erase_results(admin, [], names)
    return [id for _, id in names]


def _cancel_task(store: Store, name: Name) -> Steps[list[str]]:
    yield from erased_rows.erase_task(store, *name)
    return [name[1]]


# At consumers


def _give_up_received(
    search: ErasureKeySearch, database: AdminDatabase, rows: Sequence[ErasableMessageRow], not_begun: set[Name]
) -> Iterator[tuple[str | None, str]]:
    """Discards parked messages and dead letters, and yields the consumer and the id of each. Adds the messages that never began
    to run to ``not_begun``. Discards the last parked messages of a key first, so that a worker that runs between two
    transactions finds no gap."""
    admin = database.store.admin
    parked = grouped((row for row in rows if row.table == "parked"), lambda row: row.ref[:-1])
    for (consumer, topic, key, keyed), messages in parked.items():
        known = search.consumers[database].get(consumer)
        receiver = None if known is None else receiver_of(search.console, known.name)
        queue = ConsumerOrderingKey(consumer, topic, bool(keyed), key)
        for batch in chunks(messages[::-1], _MESSAGES_AT_ONCE):
            discard = partial(_discard_parked, database.store, queue, batch, receiver, frees=batch[-1] is messages[0])
            discarded = _try(search, database, discard)
            not_begun.update(name for name, has_begun in discarded if not has_begun)
            yield from ((known and known.name, id) for (_, id), _ in discarded)
    for batch in chunks([row for row in rows if row.table == "dead_letters"], _MESSAGES_AT_ONCE):
        for consumer, id in _try(search, database, partial(_discard_dead_letters, admin, batch)):
            known = search.consumers[database].get(consumer)
            yield known and known.name, id


def _discard_parked(
    store: Store,
    queue: ConsumerOrderingKey,
    messages: Sequence[ErasableMessageRow],
    receiver: ConsumerReplyOutboxPair | None,
    *,
    frees: bool,
) -> Steps[list[tuple[Name, bool]]]:
    """Turns parked messages of one key into discarded dead letters. Returns the source and id of each, and whether it had begun
    to run."""
    admin = store.admin
    discarded: list[tuple[Name, bool]] = []
    if not (yield from erased_rows.lock_unless_leased(admin, queue)):
        return discarded
    parked = [(message.name[1], message.ref[-1]) for message in messages]
    not_begun = yield from dropped_rows.not_begun(store, queue.consumer, parked)
    for message in messages:
        position = message.ref[-1]
        if (locked := (yield from erased_rows.lock_parked(admin, queue, position))) is None:
            continue
        letter = locked[0] or (yield from dead_letter_rows.add_skipped(admin, queue, position))
        yield from mark_discarded(admin, (yield from letter_of(admin, letter)))
        yield from key_rows.delete_parked(admin, queue, position)
        source, id = message.name
        yield from inbox_rows.mark_dead(admin, InboxKey(queue.consumer, id, source))
        yield from inbox_rows.mark_discarded(admin, InboxKey(queue.consumer, id, source))
        yield from answer(admin, letter, receiver, erased.NOT_BEGUN_REPLY if position in not_begun else erased.REPLY)
        discarded.append((message.name, position not in not_begun))
    yield from key_rows.end_lease(admin, queue)
    if frees:
        yield from key_rows.resume_key(admin, queue)
        yield from outage_rows.delete_unused_values(admin, queue.consumer)
    return discarded


def _discard_dead_letters(admin: AdminSteps, rows: Sequence[ErasableMessageRow]) -> Steps[list[tuple[int, str]]]:
    discarded = []
    for row in rows:
        yield from dead_letter_rows.lock(admin, *row.ref)
        letter = yield from dead_letter_rows.find(admin, *row.ref)
        if letter is None or letter.state != "open":
            continue
        if letter.reason != "conflict":  # else the inbox row belongs to another message
            yield from inbox_rows.mark_discarded(admin, letter.inbox)
        yield from release_held_key(admin, letter)
        yield from mark_discarded(admin, letter)
        discarded.append((letter.consumer_id, letter.message_id))
    return discarded


def _discard_unread(reader: ErasureConsumerAndDatabase, arrivals: Sequence[DecodedEventToErase]) -> Steps[list[str]]:
    """Adds "discarded" inbox rows for events that a consumer has not received, and returns their ids. Unpublished events get
    such rows too: a relay may have sent one, and died before it recorded that."""
    names = {arrival.name for arrival in arrivals if arrival.name[1] and reader.declared.inbox}
    ids = yield from erased_rows.add_discarded(reader.database.store.admin, reader.row.id, names)
    yield from mark_versions_handled(reader, arrivals)
    return ids


def mark_versions_handled(reader: ErasureConsumerAndDatabase, arrivals: Sequence[DecodedEventToErase]) -> Steps[None]:
    """Marks the entity versions up to those of these events as handled, since later versions would otherwise wait for them."""
    highest = dict(sorted(arrival.sequence for arrival in arrivals if arrival.sequence is not None))
    if highest:
        sequences = reader.database.store.sequences
        reached = yield from sequences.lock(reader.row.id, highest)
        yield from sequences.advance(reader.row.id, {entity: n for entity, n in highest.items() if n > reached[entity]})


# At the producer


def _withdraw_events(search: ErasureKeySearch, database: AdminDatabase, rows: Sequence[ErasableMessageRow]) -> Iterator[str]:
    admin = database.store.admin
    for batch in chunks([row for row in rows if row.table == "timers"]):
        yield from _try(search, database, partial(_cancel_timers, admin, batch))
    for ids in chunks([row.name[1] for row in rows if row.table == "celery_calls"]):
        yield from _try(search, database, partial(erase_calls, admin, ids, ("waiting", "held")))
    if waiting := [row for row in rows if row.table in _RELAYED_TABLES]:
        owners = database.ask(key_search.lane_owners(admin))
        for relay in {relay for _, relay, process, lasts in owners if is_gone(process, lasts, admin.dialect.has_server)}:
            database.ask(database.store.relay.leases.leave(relay))
        yield from _try(search, database, partial(_delete_unpublished, database.store, waiting))


def _cancel_timers(admin: AdminSteps, rows: Sequence[ErasableMessageRow]) -> Steps[list[str]]:
    ids = []
    for row in rows:
        if (yield from erased_rows.delete_timer(admin, *row.ref)):
            ids.append(row.name[1])
    return ids


def _delete_unpublished(store: Store, rows: Sequence[ErasableMessageRow]) -> Steps[list[str]]:
    """Deletes unpublished events, and returns their ids. Deletes all or none: if only a key's first event were deleted, a relay
    would publish those that wait behind it."""
    admin = store.admin
    by_table = {table: {row.ref[0]: row.lane for row in rows if row.table == table} for table in _RELAYED_TABLES}
    lanes = {table: lane_by_seq for table, lane_by_seq in by_table.items() if lane_by_seq}
    if not (yield from erased_rows.is_beyond_relays(store, lanes)):
        return []
    for table, seqs in lanes.items():
        yield from erased_rows.delete_events(admin, table, seqs)
    for names in chunks([row.name for row in rows]):
        yield from _fail_requests(admin, names)
    return [row.name[1] for row in rows]
