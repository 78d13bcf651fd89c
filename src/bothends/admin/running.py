"""Lists the runs of handlers, tasks and jobs that are going on now."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Any

from bothends.admin.console import Console, Database
from bothends.admin.status_types import ConsumerStatus, Run
from bothends.core.capped_counts import at_least, capped_names
from bothends.core.display import amount, shown
from bothends.core.start_markers import LONG_S, goes_on
from bothends.service import Consumer
from bothends.stores.common.running import MARKERS_MAX, Begun
from bothends.stores.consumers import Recorded, by_name

__all__ = ["add_to_status", "longest_first", "runs", "traced", "which"]

_LONGEST_SHOWN, _AMONG_MAX = 5, 100
_UNDECLARED_S = 3_600.0
"""Stands for the timeout of a consumer that has left the code."""


def runs(console: Console, database: Database, consumer: str | None = None, service: str | None = None) -> list[Run]:
    """Returns the runs of the consumer with this full name, or of all that the application or ``service`` has here."""
    own = {row: declared for row, owner, declared in console.owned(database) if owner in console.app.chosen(service)}
    if consumer is not None:
        row = by_name(list(own), consumer)
        own = {} if row is None else {row: own[row]}
    return _read(console, database, own)[0]


def add_to_status(
    console: Console, database: Database, own: dict[Recorded, Consumer | None], rows: list[ConsumerStatus]
) -> None:
    """Adds to the status of each consumer how many runs it has, and the longest of its long ones."""
    found, is_cut = _read(console, database, own)
    for row in rows:
        mine = [one for one in found if one["consumer"] == row["consumer"]]
        row["running"] = at_least(len(mine), is_cut)
        row["long_runs"] = [one for one in mine[:_LONGEST_SHOWN] if one["age_s"] >= LONG_S]
        row["capped"] = capped_names(row)


def traced(console: Console, database: Database, event_id: str) -> list[dict[str, Any]]:
    """Returns the long runs of one event, as entries of its trace."""
    return [
        {
            "where": "running",
            "at": one["began_at"],
            "consumer": one["consumer"],
            "source": one["source"],
            "attempt": one["attempt"],
            "worker": one["worker"],
        }
        for one in runs(console, database)
        if one["message_id"] == event_id and one["age_s"] >= LONG_S and one["worker_alive"]
    ]


def longest_first(found: Sequence[Run]) -> list[Run]:
    return sorted(found, key=lambda one: -one["age_s"])


def which(run: Run) -> str:
    """Says for people which message runs."""
    if run["message_id"] is None:
        return f"one of {amount(run['messages'], 'message')}"
    return str(run["message_id"]) + (f" and {run['messages'] - 1} more" if run["messages"] > 1 else "")


def _read(console: Console, database: Database, own: dict[Recorded, Consumer | None]) -> tuple[list[Run], bool]:
    """Returns the runs, and whether there may be more."""
    markers = database.ask(database.store.running.begun([row.id for row in own])) if own else []
    rows = {row.id: row for row in own}
    found = []
    # A worker never runs a message twice at once, so of two such markers the older one is left over.
    for marker in {(one.consumer, one.worker, one.names): one for one in reversed(markers)}.values():
        declared = own[row := rows[marker.consumer]]
        if goes_on(
            worker_lives=marker.worker_lives,
            names_call=marker.call is not None or len(marker.names) == 1,
            handled=marker.handled if declared is None or declared.inbox else None,
            age_s=marker.age_s,
            longest_s=_longest_s(console, declared),
        ):
            found.append(_run(row.name, marker))
    return longest_first(found), len(markers) >= MARKERS_MAX


def _longest_s(console: Console, declared: Consumer | None) -> float:
    return _UNDECLARED_S if declared is None else 2 * (declared.timeout_s + console.app.settings[declared.service.name].lease_s)


def _run(consumer: str, marker: Begun) -> Run:
    """A marker without a call tells only the ids of its messages."""
    call = marker.call
    names = marker.names
    source, id = (call.source, call.id) if call else names[0] if len(names) == 1 else (None, None)
    after_s = call.after_s if call else 0.0
    return {
        "consumer": consumer,
        "name": call.name if call else None,
        "key": shown(call.key) if call else None,
        "source": source,
        "message_id": id,
        "messages": call.messages if call else len(names),
        "one_of": [one for _, one in names[:_AMONG_MAX]] if id is None else [],
        "attempt": call.attempt if call else None,
        "began_at": f"{datetime.fromisoformat(marker.opened_at) + timedelta(seconds=after_s):%Y-%m-%dT%H:%M:%S.%fZ}",
        "age_s": round(max(0.0, marker.age_s - after_s), 1),
        "worker": marker.worker,
        "worker_alive": marker.worker_lives,
    }
