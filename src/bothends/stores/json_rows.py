"""Checks the JSON in rows of ``meta``, which another program may have damaged."""

from __future__ import annotations

import json
from typing import Annotated, Any

import msgspec

from bothends.core.times import TIME_MAX
from bothends.errors import ConfigError

UNREADABLE_ROW_FIX = "find the program that wrote it; then take the row from a backup, or delete it"

_Seconds = Annotated[float, msgspec.Meta(ge=0, le=TIME_MAX)]


class EventRetentionFields(msgspec.Struct, array_like=True):
    """The leading fields of the JSON array in the ``meta`` row ``keep:SOURCE``, which says how long published events are
    kept."""

    seconds: _Seconds
    on: bool
    whole_since: _Seconds = 0.0
    declared_at: _Seconds = 0.0


class ServiceRetentionFields(msgspec.Struct, array_like=True):
    """The leading fields of the JSON array in the ``meta`` row ``retention:SERVICE``, which holds a service's retention
    periods."""

    service: str
    source: str
    history_s: _Seconds
    given_ids_s: _Seconds


def parsed(value: str, kind: Any) -> Any:
    """Decodes the JSON text ``value`` as the type ``kind``. Returns None if it is invalid or does not match."""
    try:
        return msgspec.convert(json.loads(value), kind)
    except (ValueError, msgspec.ValidationError, RecursionError):
        return None


def unreadable(name: str) -> ConfigError:
    return ConfigError(f"the row {name!r} of the table meta cannot be read; {UNREADABLE_ROW_FIX}")
