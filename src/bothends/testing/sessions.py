"""Reloads the objects in a test's SQLAlchemy session after handlers have run, so that no assertion passes on an old value.

Expiring the objects would not do: reading an expired attribute raises an error in an AsyncSession, and in a closed session.
"""

from typing import Any

from sqlalchemy import inspect
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.orm import PassiveFlag, Session
from sqlalchemy.orm.attributes import get_history, set_committed_value


def reload_objects(session: Session) -> None:
    """Reads the loaded attributes of the session's objects again, and removes the objects whose rows were deleted. Objects with
    unflushed changes stay as they are. On SQLite, the session must not have flushed uncommitted changes."""
    if not session.is_active:
        return
    was_in_transaction = session.in_transaction()
    if was_in_transaction:
        _renew_snapshot(session)
    changed = session.dirty | session.deleted
    objects = [instance for instance in session.identity_map.values() if instance not in changed]
    with session.no_autoflush:
        for reload in (_reload_columns, _reload_relationships):  # relationships depend on foreign keys and deleted rows
            for instance in objects:
                if instance in session:
                    reload(session, instance)
    if session.in_transaction() and not was_in_transaction:  # the test may call ``session.begin()`` next
        expires, session.expire_on_commit = session.expire_on_commit, False
        try:
            session.commit()
        finally:
            session.expire_on_commit = expires


def _renew_snapshot(session: Session) -> None:
    """Restarts a read transaction on SQLite, which would keep seeing a database file as it was at the first read."""
    if session.get_bind().dialect.name == "sqlite" and not session.in_nested_transaction():
        connection = session.connection()
        if getattr(connection.connection.driver_connection, "in_transaction", False):
            connection.exec_driver_sql("COMMIT")
            connection.exec_driver_sql("BEGIN")


def _reload_columns(session: Session, instance: Any) -> None:
    state = inspect(instance)
    loaded = {column.key: state.dict[column.key] for column in state.mapper.column_attrs if column.key in state.dict}
    if not loaded:
        return
    try:
        session.refresh(instance, list(loaded))
    except InvalidRequestError:  # the row was deleted; the test may still read the object's id
        for name, value in loaded.items():
            set_committed_value(instance, name, value)
        session.expunge(instance)


def _reload_relationships(session: Session, instance: Any) -> None:
    state = inspect(instance)
    for relationship in state.mapper.relationships:
        if relationship.key in state.dict:
            # ``refresh`` could expire attributes of the related objects. ``get_history`` loads even with lazy="raise".
            session.expire(instance, [relationship.key])
            get_history(instance, relationship.key, PassiveFlag.PASSIVE_OFF | PassiveFlag.NO_RAISE)
