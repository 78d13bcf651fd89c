"""Adds the deprecated name of a field next to its current name, in the JSON that commands print."""

from __future__ import annotations

from typing import Any

Fields = dict[str, Any]


def of_status(status: Fields) -> Fields:
    def of_outbox(outbox: Fields) -> Fields:
        return outbox | {"topics": [_with_old_name(t, "unavailable", "place_away") for t in outbox["topics"]]}

    return status | {"outboxes": [of_outbox(outbox) if "topics" in outbox else outbox for outbox in status["outboxes"]]}


def of_dead_letter(letter: Fields) -> Fields:
    return _with_old_name(letter, "audit", "acts")


def of_trace(entries: list[Fields]) -> list[Fields]:
    return [_with_old_name(entry, "where", "place") for entry in entries]


def _with_old_name(fields: Fields, name: str, old: str) -> Fields:
    return fields | {old: fields[name]} if name in fields else fields
