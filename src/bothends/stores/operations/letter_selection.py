"""Describes a selection of dead letters, and writes it as conditions for the other files of this folder."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from bothends.stores.dialect import AdminSteps
from bothends.stores.message_names import is_named
from bothends.stores.operations.queries import listed

_STATES = ("open", "redriven", "done", "discarded")
_FINGERPRINT_DIGITS = 16


class DeadLetterCutoff(NamedTuple):
    """The highest dead letter id at some moment, and that time as RFC 3339 text. It limits a selection to dead letters that
    existed then and have not changed since."""

    last_id: int
    at: str


class DeadLetterSelection(NamedTuple):
    """The conditions that select dead letters; all given ones must match. It is a ``DeadLetterFilter`` of
    ``engine/repairs/dead_letters.py``, which explains the fields, with its consumer looked up and its mark parsed."""

    ids: Sequence[int] = ()
    consumer: int | None = None
    fingerprint: str | None = None
    reason: str | None = None
    older_than_s: float | None = None
    states: Sequence[str] = ("open",)
    prefixes: Sequence[str] = ()
    seen: DeadLetterCutoff | None = None
    name: str | None = None

    def of_any_cause(self) -> DeadLetterSelection:
        """Returns the selection without its conditions on consumers and fingerprints."""
        return self._replace(consumer=None, fingerprint=None, prefixes=())


def conditions(admin: AdminSteps, wanted: DeadLetterSelection) -> tuple[str, dict[str, Any]]:
    """Returns the conditions of a query on ``dead_letters d`` and ``consumers c``, with their parameters."""
    params: dict[str, Any] = {"fingerprint": wanted.fingerprint, "reason": wanted.reason, "older": wanted.older_than_s}
    if wanted.consumer is not None:
        params["consumer"] = wanted.consumer
    if wanted.seen is not None:
        params["seen_id"], params["seen_at"] = wanted.seen
    params["ids"] = admin.values(wanted.ids)
    name_condition, name_params = is_named(admin, wanted.name or "", "headers", "d")
    params |= name_params
    prefixes = zip(wanted.prefixes, listed(params, "prefix", wanted.prefixes).split(", "), strict=False)
    names = [_begins("c.name", name) if prefix.endswith(".") else f"c.name = {name}" for prefix, name in prefixes]
    # States are written as literals, and a complete fingerprint is compared with ``=``. Otherwise the indexes are not used.
    states = " or ".join(f"d.state = '{state}'" for state in _STATES if state in wanted.states) or "false"
    whole = len(wanted.fingerprint or "") == _FINGERPRINT_DIGITS
    clauses = (
        (f"({states})", wanted.states),
        ("d.id {any:ids}", wanted.ids),
        ("d.consumer = :consumer", wanted.consumer is not None),
        ("d.reason = :reason", wanted.reason),
        (name_condition, wanted.name is not None),
        ("d.at < {ago:older}", wanted.older_than_s),
        ("d.fingerprint = :fingerprint" if whole else _begins("d.fingerprint", ":fingerprint"), wanted.fingerprint),
        (f"({' or '.join(names)})", wanted.prefixes),
        # A time in the future is from before the clock was set back.
        ("d.id + 0 <= :seen_id and ({at:d.changed_at} <= :seen_at or d.changed_at > {now})", wanted.seen is not None),
    )
    return " and ".join(text for text, applies in clauses if applies) or "true", params


def _begins(column: str, parameter: str) -> str:
    return f"substr({column}, 1, length(cast({parameter} as {{type:text}}))) = {parameter}"
