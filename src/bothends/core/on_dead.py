"""Decides whether the ``on_dead`` callback is called for a dead letter, and records that call in the dead letter's history.

The callback reports to others that a message has failed, so it is called only where that is certain: the handler has run and
failed, and nothing suggests that an effect of the message may have happened.

There is one gap. Rows of release 0.3.0 or earlier may not show that a call whose outcome was unknown has been repeated. If
that repeat ended with ``NotSent`` or ``Permanent``, the call is taken for a call that has not happened.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Literal, NamedTuple, NotRequired, TypedDict

from bothends.core.effect_states import OutsideCallStatus

DOUBTFUL_REASONS = ("maybe_handled", "outcome_unknown")
"""Reasons which mean that the message's effect may have happened. They count even if the handler gave the reason itself."""
RETRIED_REASONS = ("handler_error", "handler_timeout", "swallowed_error", "transient", "unavailable", "worker_lost")
"""The reasons of a message that has run out of attempts. With any other reason, its handler declared the failure permanent."""
_WITHOUT_EFFECT = (OutsideCallStatus.NOT_SENT.value, OutsideCallStatus.REFUSED.value)


class OnDeadReport(TypedDict):
    """The outcome of an ``on_dead`` callback. It is stored as ``on_dead`` in the history entry of the run that made the dead
    letter."""

    state: Literal["done", "done_before", "skipped", "failed"]
    error: NotRequired[str]
    """Why the callback was skipped, or how it failed."""
    traceback: NotRequired[str]


class DeadLetterPriorEffects(NamedTuple):
    """What the database records about a message's earlier effects. It decides whether ``on_dead`` may be called."""

    calls: Mapping[str, str]
    """The state of each of the message's ``ctx.once`` calls, by name."""
    was_maybe_handled: bool
    """Whether the message was a dead letter before, as an old copy that may have been handled or because its handler ended the
    transaction."""


def find_doubt(reason: str, calls: Mapping[str, str]) -> str | None:
    """Explains why a dead letter's effect may have happened, from its reason and the states of its outside calls. Returns None
    if nothing suggests that it has."""
    for name, state in calls.items():
        if state not in _WITHOUT_EFFECT:
            return f"the external call {name!r} {'has' if state == OutsideCallStatus.COMPLETED.value else 'may have'} happened"
    return (
        (f"the reason {reason} indicates that the handler's effect may have happened") if reason in DOUBTFUL_REASONS else None
    )


def has_committed(history: str) -> bool:
    """Returns whether a dead letter's history records an ``on_dead`` call that was committed."""
    return any(report["state"] in ("done", "done_before") for report in _find_reports(json.loads(history)))


def last_report(entries: Sequence[Mapping[str, OnDeadReport]]) -> OnDeadReport | None:
    """Returns the ``on_dead`` report in the last entry of a dead letter's history, or None if that entry has none."""
    return next(iter(_find_reports(entries[-1:])), None)


def _find_reports(entries: Iterable[Mapping[str, OnDeadReport]]) -> list[OnDeadReport]:
    return [entry["on_dead"] for entry in entries if "on_dead" in entry]


def history_with_report(history: str, report: OnDeadReport) -> str:
    """Returns the history with the ``on_dead`` report added to its last entry. A separate entry would be mistaken for the cause
    of the dead letter."""
    *earlier, last = json.loads(history)
    return json.dumps([*earlier, last | {"on_dead": report}], ensure_ascii=False)
