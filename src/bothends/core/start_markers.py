"""Describes the call of a handler in its start marker, and decides which markers stand for a run that is going on."""

from __future__ import annotations

import enum
import json
from typing import NamedTuple

__all__ = ["LONG_S", "Call", "Handled", "goes_on"]

LONG_S = 1.0
"""Seconds from which a run counts as long."""


class Call(NamedTuple):
    """One call of a handler, by its first message."""

    source: str
    id: str
    name: str
    key: bytes | None
    attempt: int
    messages: int = 1
    """More than one for a batch handler."""
    after_s: float = 0.0
    """Seconds between its start marker and its beginning. So its age needs no clock but the database's."""

    def encoded(self) -> str:
        """Returns ASCII, whatever the message has."""
        return json.dumps([*self[:3], None if self.key is None else self.key.decode("latin-1"), *self[4:]])

    @classmethod
    def decoded(cls, text: str) -> Call | None:
        """Returns None for the empty text. Later releases may append fields."""
        if not text:
            return None
        source, id, name, key, attempt, messages, after_s, *_ = json.loads(text)
        return cls(source, id, name, None if key is None else key.encode("latin-1"), attempt, messages, after_s)


class Handled(enum.IntEnum):
    """What the inbox says of all messages of a start marker."""

    NO = 0
    BEFORE = 1
    """They were processed before the marker was written. Few of these run again, such as a redriven conflict."""
    SINCE = 2


def goes_on(*, worker_lives: bool | None, names_call: bool, handled: Handled | None, age_s: float, longest_s: float) -> bool:
    """Returns whether a start marker stands for a run. ``handled`` is None without an inbox, and ``longest_s`` is the time
    after which no worker waits for a run.

    A dead worker leaves its markers behind. So does a live one that has lost its connection before it learned a marker's
    number. What cannot be told from those counts until ``longest_s``. Any other run counts however long it takes."""
    if worker_lives is False or handled is Handled.SINCE:
        return False
    return age_s <= longest_s or (worker_lives is True and names_call and handled is Handled.NO)
