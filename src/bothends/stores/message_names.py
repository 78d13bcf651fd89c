"""Reads and compares the names of stored messages (``core/message_names.py``), and fixes the rows of a message id that has
arrived with several different bodies.

No column holds a name. A task's is among the ``headers`` of a parked call or a dead letter, and among the ``attributes`` of an
event in the outbox, whichever release has written the row.

``name`` is (source, id). The step functions run in the caller's transaction.
"""

from typing import Any, Literal

import msgspec

from bothends.base.codecs.cloudevents import unpack_attributes
from bothends.core.message_names import TASK_TYPES, name_from, task_from
from bothends.stores.dialect import AdminSteps, SqlBuilder
from bothends.stores.rows import unpack_headers
from bothends.stores.steps import Steps

Column = Literal["headers", "attributes"]
_HEADER = "ce_subject"
_LETTERS = "select 1 from {s}.dead_letters where consumer = :consumer and message_id = :id and source = :source"
_REOPEN = f"""update {{s}}.inbox set state = 'k' where consumer = :consumer and id = :id and source = :source
                    and state in ('d', 'x') and exists ({_LETTERS} and hash <> :hash and reason <> 'conflict')
                    and not exists ({_LETTERS} and hash = :hash and state in ('open', 'discarded'))"""


def of_task(column: Column, table: str = "") -> str:
    """Returns an SQL expression for the ``stored`` argument of ``name_in``: ``column`` for rows of task calls, and null for
    other rows."""
    at = f"{table}." if table else ""
    return f"case when {at}type in {TASK_TYPES} then {at}{column} end"


def name_in(type: str, stored: str | bytes | memoryview | None) -> str:
    """Returns a message's display name: the task's name from its ``stored`` attributes (text) or headers (bytes), or else its
    event type. A damaged row is also named by its type."""
    if not stored:
        return type
    try:
        if isinstance(stored, str):
            return name_from(type, unpack_attributes(stored).get("subject"))
        return name_from(type, dict(unpack_headers(bytes(stored))).get(_HEADER, b"").decode())
    except msgspec.DecodeError, UnicodeError:
        return type


def is_named(admin: AdminSteps, name: str, column: Column, table: str = "", *, suffix: str = "") -> tuple[str, dict[str, Any]]:
    """Returns an SQL condition for messages with this task name or event type, and its parameters, whose names end with
    ``suffix``."""
    at = f"{table}." if table else ""
    types = ", ".join(f"'{type}'" for type in TASK_TYPES if task_from(type, name) == name)
    if not types:
        return f"{at}type = :name{suffix}", {f"name{suffix}": name}
    # Both forms end with the name, or begin with its length, so no longer name matches.
    attribute = f'"subject":{msgspec.json.encode(name).decode()}'
    packed = msgspec.msgpack.encode((_HEADER, name.encode())) if column == "headers" else attribute
    called = f"{at}type in ({types}) and {admin.contains(f'{at}{column}', f'packed_name{suffix}')}"
    return f"({at}type = :name{suffix} or {called})", {f"name{suffix}": name, f"packed_name{suffix}": packed}


def is_parked(texts: SqlBuilder, consumer: int, name: tuple[str, str], hash: bytes) -> Steps[bool]:
    """Returns whether a message with this (source, id) and body hash is parked."""
    query = "select 1 from {s}.parked where consumer = :consumer and id = :id and source = :source and hash = :hash limit 1"
    result = yield texts.sql(query, consumer=consumer, source=name[0], id=name[1], hash=hash)
    return bool(result.rows)


def reopen_inbox_row(texts: SqlBuilder, consumer: int, name: tuple[str, str], hash: bytes) -> Steps[None]:
    """Marks a dead or discarded inbox row as parked again, if its dead letter has another body than the one with this
    ``hash``."""
    yield texts.change(_REOPEN, consumer=consumer, source=name[0], id=name[1], hash=hash)
