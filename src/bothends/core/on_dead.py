"""Decides whether a dead letter gets its call of ``on_dead``, and describes that call in the dead letter's history.

The function tells others that a message has failed, so it is called only where that is known: the handler has run and failed,
and nothing says that an effect of the message may have happened.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Literal, NamedTuple, NotRequired, TypedDict

from bothends.core.effect_states import EffectState

__all__ = [
    "RETRIED_REASONS",
    "OnDeadReport",
    "Precedents",
    "find_doubt",
    "has_committed",
    "history_with_report",
    "last_report",
]

DOUBTFUL_REASONS = ("maybe_handled", "outcome_unknown")
"""A handler that gives one of these reasons itself is taken at its word."""
RETRIED_REASONS = ("handler_error", "handler_timeout", "swallowed_error", "transient", "unavailable", "worker_lost")
"""The reasons of a message that has run out of attempts. With any other, its handler has called the failure permanent."""
_WITHOUT_EFFECT = (EffectState.NOT_SENT.value, EffectState.REFUSED.value)


class OnDeadReport(TypedDict):
    """What became of the call. It is stored as ``on_dead`` in the history's entry of the run that made the dead letter."""

    state: Literal["done", "done_before", "skipped", "failed"]
    error: NotRequired[str]
    """Why it was skipped, or how it failed."""
    traceback: NotRequired[str]


class Precedents(NamedTuple):
    """What the database knows of a message's past."""

    calls: Mapping[str, str]
    """The state of each of its ``ctx.once`` calls, by name."""
    was_maybe_handled: bool
    """Whether it has been a dead letter as an old copy that may have been handled, or for an ended transaction."""


def find_doubt(reason: str, calls: Mapping[str, str]) -> str | None:
    """Returns why an effect may have happened, by the dead letter's reason and the states of its outside calls."""
    for name, state in calls.items():
        if state not in _WITHOUT_EFFECT:
            return f"the outside call {name!r} {'has' if state == EffectState.COMPLETED.value else 'may have'} happened"
    return f"the reason {reason} says that its effect may have happened" if reason in DOUBTFUL_REASONS else None


def has_committed(history: str) -> bool:
    """Returns whether the history tells of a call that was committed."""
    return any(report["state"] in ("done", "done_before") for report in _find_reports(json.loads(history)))


def last_report(entries: Sequence[Mapping[str, OnDeadReport]]) -> OnDeadReport | None:
    """Returns the report in the last of a history's entries, if it has one."""
    return next(iter(_find_reports(entries[-1:])), None)


def _find_reports(entries: Iterable[Mapping[str, OnDeadReport]]) -> list[OnDeadReport]:
    return [entry["on_dead"] for entry in entries if "on_dead" in entry]


def history_with_report(history: str, report: OnDeadReport) -> str:
    """Adds the report to the last entry. An entry of its own would be taken for the cause of the dead letter."""
    *earlier, last = json.loads(history)
    return json.dumps([*earlier, last | {"on_dead": report}], ensure_ascii=False)
