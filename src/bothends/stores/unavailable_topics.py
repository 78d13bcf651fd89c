"""Stores in the table ``meta`` why each relay cannot publish to some topics, so that ``health`` can name the reasons."""

import json
from collections.abc import Mapping

from bothends.stores import meta
from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Steps

_ROW_OF_RELAY = f"'{meta.UNAVAILABLE}' || cast(r.id as {{type:text}})"
OF_RELAY = f"(select value from {{s}}.meta where name = {_ROW_OF_RELAY})"
"""A subquery for the stored reasons of the relay ``r``. Pass its result to ``parsed``."""


def save(texts: SqlBuilder, relay: int, reasons: Mapping[str, str]) -> Steps[None]:
    """Replaces the reasons, by topic, of the registration ``relay``. Also deletes those of registrations that have ended."""
    name = f"{meta.UNAVAILABLE}{relay}"
    if reasons:
        insert = "insert into {s}.meta (name, value) values (:name, :value)"
        yield from texts.upsert(insert, unique="name", update="value = excluded.value", name=name, value=json.dumps(reasons))
    else:
        yield texts.change("delete from {s}.meta where name = :name", name=name)
    yield texts.change(
        f"delete from {{s}}.meta where {meta.BEGINS} and name not in (select {_ROW_OF_RELAY} from {{s}}.relays r)",
        **meta.beginning(meta.UNAVAILABLE),
    )


def parsed(value: str | None) -> dict[str, str]:
    """Returns the reasons by topic. There are none if the row is missing or damaged."""
    return (meta.parsed(value, dict[str, str]) if value else None) or {}
