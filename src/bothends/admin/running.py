"""Lists the handlers, tasks and jobs that are running now.

On PostgreSQL, a worker's host is known by its name and boot id. Machines that were resumed from one memory snapshot share a
boot id, so they are told apart only if their host names differ.
"""

from collections.abc import Collection, Sequence
from datetime import datetime, timedelta
from typing import Any

from bothends.admin.console import AdminDatabase, AdminSession
from bothends.admin.status_types import ConsumerStatus, Run
from bothends.core.display import amount, at_least, capped_names, shown
from bothends.core.start_markers import LONG_S, is_run_in_progress
from bothends.service import Consumer
from bothends.stores.common.running import MARKERS_MAX, ActiveHandlerRun
from bothends.stores.consumers import StoredConsumer, by_name

_LONGEST_SHOWN, _AMONG_MAX = 5, 100
_UNDECLARED_S = 3_600.0
"""The timeout that is assumed for a consumer that was removed from the code."""


def runs(console: AdminSession, database: AdminDatabase, consumer: str | None = None, service: str | None = None) -> list[Run]:
    """Returns the handler runs in progress for the consumer with this full name, or for all consumers of the application or
    ``service`` in this database."""
    consumers = {row: declared for row, owner, declared in console.owned(database) if owner in console.app.chosen(service)}
    if consumer is not None:
        row = by_name(list(consumers), consumer)
        consumers = {} if row is None else {row: consumers[row]}
    return _read(console, database, consumers)[0]


def add_to_status(
    console: AdminSession, database: AdminDatabase, own: dict[StoredConsumer, Consumer | None], rows: list[ConsumerStatus]
) -> None:
    """Adds to each consumer's status the number of handler runs in progress, and the longest of those that have lasted at least
    ``LONG_S``."""
    all_runs, is_cut = _read(console, database, own)
    for row in rows:
        consumer_runs = [run for run in all_runs if run["consumer"] == row["consumer"]]
        row["running"] = at_least(len(consumer_runs), is_cut)
        row["long_runs"] = [run for run in consumer_runs[:_LONGEST_SHOWN] if run["age_s"] >= LONG_S]
        row["capped"] = capped_names(row)


def traced(console: AdminSession, database: AdminDatabase, event_ids: Collection[str]) -> list[tuple[str, dict[str, Any]]]:
    """Returns the long-running handler calls for these events, as pairs of an event's id and an entry of its trace."""
    return [
        (
            run["message_id"],
            {
                "where": "running",
                "at": run["began_at"],
                "consumer": run["consumer"],
                "source": run["source"],
                "attempt": run["attempt"],
                "worker": run["worker"],
            },
        )
        for run in runs(console, database)
        if run["message_id"] is not None and run["message_id"] in event_ids and run["age_s"] >= LONG_S and run["worker_alive"]
    ]


def longest_first(all_runs: Sequence[Run]) -> list[Run]:
    return sorted(all_runs, key=lambda run: -run["age_s"])


def which(run: Run) -> str:
    """Describes, for display, which message or messages a run is handling."""
    if run["message_id"] is None:
        return f"one of {amount(run['messages'], 'message')}"
    return str(run["message_id"]) + (f" and {run['messages'] - 1} more" if run["messages"] > 1 else "")


def _read(
    console: AdminSession, database: AdminDatabase, consumers: dict[StoredConsumer, Consumer | None]
) -> tuple[list[Run], bool]:
    """Returns the runs in progress according to the start markers, and whether there may be more."""
    markers = database.ask(database.store.running.begun([row.id for row in consumers])) if consumers else []
    rows = {row.id: row for row in consumers}
    active = []
    # A worker never runs a message twice at once. So if two markers name the same worker and messages, the older one is stale.
    for marker in {(begun.consumer, begun.worker, begun.names): begun for begun in reversed(markers)}.values():
        declared = consumers[row := rows[marker.consumer]]
        if is_run_in_progress(
            worker_lives=marker.worker_lives,
            names_call=marker.call is not None or len(marker.names) == 1,
            handled=marker.handled if declared is None or declared.inbox else None,
            age_s=marker.age_s,
            longest_s=_longest_s(console, declared),
        ):
            active.append(_run(row.name, marker))
    return longest_first(active), len(markers) >= MARKERS_MAX


def _longest_s(console: AdminSession, declared: Consumer | None) -> float:
    return _UNDECLARED_S if declared is None else 2 * (declared.timeout_s + console.app.settings[declared.service.name].lease_s)


def _run(consumer: str, marker: ActiveHandlerRun) -> Run:
    """Converts a start marker to the status entry of a run. A marker without call details gives only the ids of its
    messages."""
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
        "one_of": [message_id for _, message_id in names[:_AMONG_MAX]] if id is None else [],
        "attempt": call.attempt if call else None,
        "began_at": f"{datetime.fromisoformat(marker.opened_at) + timedelta(seconds=after_s):%Y-%m-%dT%H:%M:%S.%fZ}",
        "age_s": round(max(0.0, marker.age_s - after_s), 1),
        "worker": marker.worker,
        "worker_alive": marker.worker_lives,
    }
