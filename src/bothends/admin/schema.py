"""Creates, changes and removes the tables in an application's databases, and the replication slots that belong to them."""

from collections.abc import Sequence
from contextlib import closing
from typing import Any, NamedTuple

from bothends.base.config.resolving import need_database
from bothends.base.config.urls import mask
from bothends.core.display import amount, size
from bothends.service.application import LoadedApplication
from bothends.stores import Store, open_store, schema
from bothends.stores.contract import AdminSteps
from bothends.stores.schema import RowKind, count_lost_contents
from bothends.stores.steps import Steps, run

_NOUNS: dict[RowKind, tuple[str, str | None]] = {
    "unpublished": ("unpublished event", None),
    "held": ("held event", None),
    "dead": ("dead event", None),
    "delayed": ("delayed event", None),
    "timers": ("timer", None),
    "celery_calls": ("unfinished Celery call", None),
    "parked": ("parked message", None),
    "dead_letters": ("open dead letter", None),
    "inbox": ("inbox row", None),
    "effects": ("external call record", "external call records"),
    "audit": ("audit row", None),
    "kept": ("page of retained events", "pages of retained events"),
}
"""The singular and, if it is irregular, the plural for each kind of row."""
_LATER = "the tables and columns of the later versions, with their contents"


class SchemaMigrationTarget(NamedTuple):
    """The bothends tables in one database schema, as the target of schema commands."""

    service: str
    """The name of one of the services that use these tables."""
    store: Store
    by_message: bool
    """Whether ``relay_source`` is ``message``."""


def tables_of(app: LoadedApplication, service: str | None) -> list[SchemaMigrationTarget]:
    """Returns each outbox of the application, or of one service, once."""
    tables: dict[tuple[str, str], SchemaMigrationTarget] = {}
    for chosen in app.chosen(service):
        key = (need_database(app.settings[chosen.name]), chosen.schema)
        if key not in tables:
            by_message = app.settings[chosen.name].relay_source == "message"
            tables[key] = SchemaMigrationTarget(chosen.name, open_store(*key), by_message)
    return list(tables.values())


def not_rolling(stores: Sequence[Store], to: int | None) -> list[str]:
    """Returns a notice for each database whose workers and relays must be stopped before it is migrated to version ``to``.
    Raises ConfigError if any database cannot be migrated to that version, so that none is changed."""
    return [
        f"{mask(store.url)} does not allow a rolling upgrade: {schema.NOT_ROLLING}"
        for store in stores
        if not schema.plan(store, schema.shape(store), to).rolling
    ]


def apply(tables: SchemaMigrationTarget, to: int | None) -> dict[str, Any]:
    """Migrates the tables to version ``to``, or to the newest.

    If ``relay_source`` is ``message``, also creates the replication slot, so that messages added before the first relay runs
    are kept. Migrating to version 0 drops the slots, which would otherwise retain the write-ahead log for ever.
    """
    store = tables.store
    slot = None
    shape = schema.shape(store)
    if to == 0 and store.dialect.has_log and schema.plan(store, shape, to).steps:
        with closing(store.connect(name="bothends schema")) as connection:
            for messages in (False, True):
                run(store.relay.log(messages=messages).slots.remove(), connection)
    applied = schema.apply(store, to)
    if tables.by_message and not schema.status(store).pending:
        with closing(store.connect(name="bothends schema")) as connection:
            slot = run(store.relay.log(messages=True).slots.prepare(), connection)
    return {
        "service": tables.service,
        "database": mask(store.url),
        "applied": applied,
        "slot": slot,
        "newer": shape.version > shape.latest,
    }


def losses(stores: Sequence[Store], to: int) -> list[str]:
    """Describes for each database what a downgrade to version ``to`` would lose: ``["shop.db goes from version 1 down to 0
    and loses 3 unpublished events, 1 open dead letter."]``. Databases that are not downgraded are left out."""
    lost = []
    for store in stores:
        with closing(store.connect(name="bothends schema")) as connection:
            shape = schema.shape(store, connection=connection)
            if shape.start > to:
                rows = run(_describe_contents(store.admin, shape.start, to), connection)
                lost.append(
                    f"{mask(store.url)} goes from version {shape.version} down to {to} and loses "
                    f"{', '.join(rows) or 'only empty tables'}."
                )
    return lost


def _describe_contents(admin: AdminSteps, version: int, to: int) -> Steps[list[str]]:
    counts = yield from count_lost_contents(admin, version, to)
    descriptions = [amount(count, *_NOUNS[kind]) for kind, count in counts.items() if count]
    if to:
        return [*descriptions, _LATER]
    slots = yield from admin.slots()
    descriptions += [f"the slot {row[0]} with {size(int(row[5] or 0))} of WAL" for row in slots.rows if row[4] is not None]
    return descriptions
