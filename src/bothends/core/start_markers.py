"""Describes a handler call in its start marker, and decides which markers stand for a run that is still in progress."""

from __future__ import annotations

import enum
import json
from typing import NamedTuple

NO_MESSAGES = "[]"
"""The messages of a start marker that only holds the concurrency slots of an abandoned thread, until that thread ends."""
LONG_S = 1.0
"""Seconds from which a run counts as long."""


class StartMarkerCallInfo(NamedTuple):
    """The description of a handler call that is stored in its start marker. A batch is identified by its first message."""

    source: str
    id: str
    name: str
    key: bytes | None
    attempt: int
    messages: int = 1
    """More than one for a batch handler."""
    after_s: float = 0.0
    """Seconds from writing the start marker until the call began. So the call's age can be computed from the database's clock
    alone."""

    def encoded(self) -> str:
        """Encodes the call as JSON that is pure ASCII, whatever characters the message has."""
        return json.dumps([*self[:3], None if self.key is None else self.key.decode("latin-1"), *self[4:]])

    @classmethod
    def decoded(cls, text: str) -> StartMarkerCallInfo | None:
        """Parses the result of ``encoded``, or returns None for an empty text. Ignores extra fields, which later releases may
        append."""
        if not text:
            return None
        source, id, name, key, attempt, messages, after_s, *_ = json.loads(text)
        return cls(source, id, name, None if key is None else key.encode("latin-1"), attempt, messages, after_s)


class ProcessedSinceRunStart(enum.IntEnum):
    """Whether the inbox shows all messages of a start marker as processed, and if so, whether before or after the marker was
    written."""

    NO = 0
    BEFORE = 1
    """The messages were processed before the marker was written. Few such messages run again, such as a redriven conflict."""
    SINCE = 2


def is_run_in_progress(
    *, worker_lives: bool | None, names_call: bool, handled: ProcessedSinceRunStart | None, age_s: float, longest_s: float
) -> bool:
    """Returns whether a start marker stands for a handler run that is still in progress. ``handled`` is None without an inbox,
    and ``longest_s`` is the time after which no worker waits for a run.

    A dead worker leaves its markers behind. So does a live worker that lost its connection before it learned a marker's number.
    A marker that might be such a leftover counts until ``longest_s``. Any other run counts however long it takes.
    """
    if worker_lives is False or handled is ProcessedSinceRunStart.SINCE:
        return False
    return age_s <= longest_s or (worker_lives is True and names_call and handled is ProcessedSinceRunStart.NO)
