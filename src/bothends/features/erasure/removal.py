"""Erases the content of keys. Rows that link message ids to a key are erased last, so that a second command finds everything
that a killed one has left."""

import uuid
from collections.abc import Sequence
from functools import partial
from hashlib import sha256
from typing import Any

from bothends.admin.console import AdminDatabase
from bothends.engine.repairs.audit import AuditActor, audit
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.features.erasure.give_up import give_up, mark_versions_handled
from bothends.features.erasure.search import ErasureKeySearch
from bothends.features.erasure.survey import ErasableMessageRow, ErasureSearchResult, UnhandledMessageToErase, chunks, grouped
from bothends.stores.celery_calls.discarding import erase_calls
from bothends.stores.contract import AdminSteps
from bothends.stores.erasure import erased_rows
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
    _erase_rows(search, [row for row in survey.rows if row.name in survey.linked])
    _erase_rows(search, [row for row in survey.rows if row.name not in survey.linked])
    return given_up, search.survey()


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
