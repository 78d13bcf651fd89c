"""Records in a message's history whether its handler may have had an effect.

A message is *not begun* if its handler has never run, or if every run ended with ``NotSent`` or ``not_sent=True``. The last
entry of the history says so for all runs. Histories that earlier releases have stored lack that mark, and count as begun.
``stores/common/begun.py`` has the whole test, which also looks at outside calls and at runs in progress.
"""

import json
from typing import Any

from bothends.core.consuming import history_with

_UNDONE = "a run was rolled back or interrupted"
NOT_SENT_END = '"not_sent": true}]'
"""The last characters of a history that has the ``not_sent`` mark. A user's text cannot produce this ending, because JSON
escapes its quotation marks."""


def history_has_run(history: str) -> bool:
    """Returns whether a message's failure history (JSON) records a handler run that may have had an effect."""
    return history != "[]" and not history.endswith(NOT_SENT_END)


def failed_runs(history: str) -> list[dict[str, Any]]:
    """Returns the entries of a message's failure history, except the entry for a run that was rolled back without failing."""
    return [entry for entry in json.loads(history) if entry.get("at") or entry.get("error") != _UNDONE]


def history_with_not_sent(history: str) -> str:
    """Returns the failure history with ``not_sent`` set on its last entry, which says that no run so far has had an effect."""
    *earlier, last = json.loads(history)
    return json.dumps([*earlier, last | {"not_sent": True}], ensure_ascii=False)


def history_with_undone_run(history: str, *, attempt: int) -> str:
    """Returns the failure history with an entry for a run that began, but was rolled back or interrupted without failing. Adds
    nothing if the history already records a run that may have had an effect."""
    if history_has_run(history):
        return history
    return history_with(history, at="", attempt=attempt, error=_UNDONE, trace="")
