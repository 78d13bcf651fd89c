"""Translates stored consumer names to the names in the code, for the output of commands.

A consumer's row has the name that its most recently started worker used. During a rename or its rollback, that may be a worker
of the other release, and the name stays after that worker has gone.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from bothends.stores.consumers import StoredConsumer


def as_declared(value: Any, renamed: Mapping[str, str], field: object = "") -> Any:
    """Returns ``value`` with stored consumer names replaced according to ``renamed``: in a ``StoredConsumer``, and in the
    fields ``consumer`` and ``consumers`` of dicts and named tuples, at any depth."""
    if not renamed:
        return value
    if isinstance(value, str):
        return renamed.get(value, value) if field in ("consumer", "consumers") else value
    if isinstance(value, StoredConsumer):
        name = renamed.get(value.name, value.name)
        return value._replace(name=name, former=tuple(sorted(value.names - {name})))
    if hasattr(value, "_asdict"):
        return value._replace(**as_declared(value._asdict(), renamed))
    if type(value) is dict:
        return {name: as_declared(item, renamed, name) for name, item in value.items()}
    return type(value)(as_declared(item, renamed, field) for item in value) if type(value) in (list, tuple) else value
