"""Erases the content of keys. Effects are erased before their causes, and the rows and records that have a key last, so that a
second command finds everything that a killed one has left."""

import uuid
from collections.abc import Sequence
from functools import partial
from hashlib import sha256
from typing import Any

from bothends.admin.console import AdminDatabase
from bothends.base.codecs import erased
from bothends.brokers.contract import Partition
from bothends.engine.repairs.audit import AuditActor, audit
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.features.erasure.give_up import give_up, mark_versions_handled
from bothends.features.erasure.result import UnhandledMessageToErase
from bothends.features.erasure.search import ErasureKeySearch
from bothends.features.erasure.survey import ErasableMessageRow, ErasableRecord, ErasureSearchResult, chunks, grouped
from bothends.features.erasure.topic_search import ErasureTopicSearch
from bothends.stores.celery_calls.discarding import erase_calls
from bothends.stores.contract import AdminSteps
from bothends.stores.erasure import erased_ids, erased_rows
from bothends.stores.lost_events.resends import release_lease, try_lease
from bothends.stores.steps import Steps


def erase(
    search: ErasureKeySearch, survey: ErasureSearchResult, actor: AuditActor
) -> tuple[list[UnhandledMessageToErase], ErasureSearchResult]:
    """Discards the keys' unhandled messages, and erases their content. Returns the discarded messages, and a new search result,
    which is empty unless a relay, a worker or the application has interfered. Raises OperatorCommandRefused while a resend
    runs."""
    for database in search.databases:
        database.ask(database.store.erasure.overwrite_deleted())
        _audit_erasure(search, database, survey, actor)
    given_up = []
    if survey.unhandled:
        given_up = give_up(search, survey)
        if (survey := search.survey()).unhandled:
            return given_up, survey
    for reader, arrivals in grouped(survey.abandoned, lambda arrival: arrival.reader).items():
        reader.database.transact(partial(mark_versions_handled, reader, arrivals))
    _erase_by_name(search, survey)
    _remember_ids(search, survey)
    depth = search.graph.depth
    rows = grouped(survey.rows, lambda row: (depth(row.name[1]), row.name in survey.linked))
    records = grouped(
        ((topic, record) for topic in search.topics.values() if topic.access.blanker for record in topic.matches.values()),
        lambda match: (max((depth(id) for _, id in match[1].names), default=0), False),
    )
    for stage in sorted({*rows, *records}, reverse=True):
        _erase_rows(search, rows.get(stage, ()))
        _blank(search, records.get(stage, ()))
    return given_up, search.survey()


def _remember_ids(search: ErasureKeySearch, survey: ErasureSearchResult) -> None:
    """Stores the ids of the records that stay at their brokers, and forgets those of earlier erasures that have expired."""
    for topic in (topic for topic in search.topics.values() if topic.is_log):
        for database in search.databases:
            forget = partial(erased_ids.forget_expired, database.store.admin, topic.topic, topic.topic_id, topic.first_offsets)
            database.transact(forget)
    for database, name, records in survey.to_remember:
        readers = [reader for topic in search.topics.values() if topic.topic == name for reader in topic.readers]
        consumers = {reader.row.id for reader in readers if reader.database is database and reader.declared.inbox}
        for batch in chunks(records):
            last_offsets = dict(sorted(record.position[1:] for record in batch))
            names = [name for record in batch for name in record.names]
            page = erased_ids.ErasedIdPage(batch[0].topic_id, list(last_offsets.items()), names)
            database.transact(partial(erased_ids.remember, database.store.admin, name, page, consumers))
            search.advance()


def _blank(search: ErasureKeySearch, matches: Sequence[tuple[ErasureTopicSearch, ErasableRecord]]) -> None:
    partitions = grouped(matches, lambda match: (match[0], match[1].topic_id, match[1].position.partition))
    for (topic, topic_id, number), of_partition in partitions.items():
        assert topic.access.blanker is not None
        for batch in chunks([record for _, record in of_partition]):
            headers = {record.position.offset: erased.blank_headers(*_name_to_keep(record)) for record in batch}
            topic.access.blanker.blank(Partition(topic.topic, number), topic_id, headers)
            for record in batch:
                del topic.matches[record.position]
            search.advance()


def _name_to_keep(record: ErasableRecord) -> tuple[str, str]:
    """A record without an id gets one, since a worker could not decode it otherwise."""
    return record.names[0] if record.names else ("bothends", ":".join(map(str, record.position)))


def _audit_erasure(search: ErasureKeySearch, database: AdminDatabase, survey: ErasureSearchResult, actor: AuditActor) -> None:
    """Writes an audit row for each key. The row has only the key's hash, since the key itself may be personal data such as an
    address; the hash proves the erasure to whoever knows the key. The counts are totals over all keys."""
    rows: dict[str, int] = {}
    for (service, table, _), count in survey.counts().items():
        if service == database.name:
            rows[table] = rows.get(table, 0) + count
    unhandled = sum(message.service == database.name for message in survey.unhandled)
    if rows or unhandled:
        detail = {"topic": search.target.topic, "rows": rows, "unhandled": unhandled, "keys": len(search.target.keys)}
        if search.target.kept:
            detail["kept"] = ", ".join(sorted(search.target.kept))
        for keys in chunks(list(search.target.keys)):
            database.transact(partial(_audit_keys, database.store.admin, actor, keys, detail))


def _audit_keys(admin: AdminSteps, actor: AuditActor, keys: Sequence[bytes], detail: dict[str, Any]) -> Steps[None]:
    for key in keys:
        yield from audit(admin, actor, "erase", f"key sha256:{sha256(key).hexdigest()}", detail)


def _erase_by_name(search: ErasureKeySearch, survey: ErasureSearchResult) -> None:
    for database in search.databases:
        for names in chunks(survey.names):
            consumers = list(search.consumers[database])
            database.transact(partial(erased_rows.erase_results, database.store.admin, consumers, names))
            search.advance()
    for database, mention in survey.mentions:
        database.transact(partial(erased_rows.erase_mention, database.store.admin, mention))


def _erase_rows(search: ErasureKeySearch, rows: Sequence[ErasableMessageRow]) -> None:
    for (database, table), table_rows in grouped(rows, lambda row: (row.database, row.table)).items():
        admin = database.store.admin
        if table == "kept":
            _erase_kept(search, database, table_rows)
            continue
        for batch in chunks(table_rows):
            refs = [row.ref[0] for row in batch]
            if table == "outbox":
                database.transact(partial(erased_rows.delete_events, admin, "outbox", refs))
            elif table == "delayed":
                database.transact(partial(erased_rows.delete_events, admin, "delayed", refs))
            elif table == "celery_calls":
                database.transact(partial(erase_calls, admin, refs, ("dead", "ended")))
            elif table == "dead_letters":
                database.transact(partial(erased_rows.erase_dead_letters, admin, refs))
            else:
                assert table == "tasks", "the rows of all other tables are unhandled"
                for row in batch:
                    database.transact(partial(erased_rows.erase_task, database.store, *row.name))
            search.advance()


def _erase_kept(search: ErasureKeySearch, database: AdminDatabase, rows: Sequence[ErasableMessageRow]) -> None:
    """Erases events from the pages that are kept for resending. Takes the resend lease, since a running resend holds pages in
    memory."""
    admin = database.store.admin
    lease = uuid.uuid4().hex[:16]
    try:
        for (page,), events in grouped(rows, lambda row: row.ref).items():
            database.transact(partial(_erase_from_page, admin, lease, page, {row.name[1] for row in events}))
            search.advance()
    finally:
        database.ask(release_lease(admin, lease))


def _erase_from_page(admin: AdminSteps, lease: str, page: int, ids: set[str]) -> Steps[None]:
    if not (yield from try_lease(admin, lease)):
        raise OperatorCommandRefused(
            "a resend is running, and the kept events are not erased; run this command again when it has ended"
        )
    yield from erased_rows.erase_kept(admin, page, ids)
