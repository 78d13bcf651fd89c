"""Prints the groups of ``keys list --group``, and carries out ``keys retry --all``."""

from collections.abc import Iterator, Sequence

from bothends.admin import retries
from bothends.admin.console import AdminDatabase, AdminSession
from bothends.admin.retries import RetryingGroup
from bothends.cli.output import as_json, ask, note, note_cut, say, table
from bothends.core.display import amount, at_least, duration
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.errors import OperatorTargetNotFound
from bothends.stores.operations.retry_rows import RetryingKeySelection

_NONE = "no message is retrying; `bothends keys list` also shows the keys that wait for another reason"
_ERRORS_SHOWN = 5


def chosen_consumers(console: AdminSession, consumer: str | None, service: str | None) -> Iterator[tuple[AdminDatabase, str]]:
    """Yields the database and full name of ``consumer``, or of each consumer that has run in the application or service."""
    for database, name in console.places(consumer, service):
        owned = [row.name for row, owner, _ in console.owned(database) if owner in console.app.chosen(service)]
        yield from ((database, full_name) for full_name in ([name] if name else owned))


def _groups(database: AdminDatabase, name: str, selection: RetryingKeySelection, by: str) -> list[RetryingGroup]:
    try:
        groups = database.ask(retries.groups(database.store.admin, name, selection))
    except OperatorTargetNotFound:  # the consumer has never started
        return []
    return groups.by_value if by == "value" else groups.by_fingerprint


def list_groups(
    consumers: Iterator[tuple[AdminDatabase, str]], selection: RetryingKeySelection, by: str, limit: int, json: bool
) -> None:
    """Prints the consumers' retrying messages, grouped ``by`` fingerprint or value."""
    groups = [group for database, name in consumers for group in _groups(database, name, selection, by)]
    groups = sorted(groups, key=lambda group: -group["count"])[:limit]
    note_cut([groups], limit)
    if json:
        as_json(groups)
        return
    columns = ["count", "consumer", "fingerprint", "name", "attempts", "oldest", "next", "error"]
    if by == "value":
        columns.insert(2, "value")
    elif any(group["values"] for group in groups):
        columns.append("values")
    table(columns, map(_line, groups), empty=_NONE)


def _line(group: RetryingGroup) -> dict[str, object]:
    values = [f"{entry['value']} ({entry['count']})" for entry in group["values"]]
    others = group["value_count"] - len(values)
    return {
        **group,
        "value": next((entry["value"] for entry in group["values"]), None),
        "values": ", ".join(values) + (f" and {others} more" if others else ""),
        "oldest": duration(group["oldest_age_s"]),
        "next": group["next_at"],
        "error": group["error"][:200],
    }


def retry_all(
    console: AdminSession,
    consumers: Iterator[tuple[AdminDatabase, str]],
    selection: RetryingKeySelection,
    actor: AuditActor,
    *,
    yes: bool,
    json: bool,
) -> None:
    """Shows the errors of the selected retrying messages, asks for confirmation, and makes the messages due."""
    found = {place: groups for place in consumers if (groups := _groups(*place, selection, "fingerprint"))}
    if found:
        _confirm([group for groups in found.values() for group in groups], yes)
    counts = {name: retries.retry_all(console, database, name, selection, actor) or 0 for database, name in found}
    if json:
        as_json({"retried": sum(counts.values()), "consumers": counts})
        return
    for name, count in counts.items():
        say(f"{name}: {amount(count, 'message')} due now" if count else f"{name}: the messages are already due or running")
    if not counts:
        say(_NONE if selection == RetryingKeySelection() else "no retrying message matches; `bothends keys list` shows them")


def _confirm(groups: Sequence[RetryingGroup], yes: bool) -> None:
    for group in sorted(groups, key=lambda group: -group["count"])[:_ERRORS_SHOWN]:
        note(f"{amount(group['count'], 'message')} of {group['consumer']} failed with {group['error'][:200]}")
    if len(groups) > _ERRORS_SHOWN:
        note(f"`bothends keys list --group fingerprint` shows all {len(groups)} errors")
    note("a message that fails again uses an attempt, and becomes a dead letter if that was its last attempt")
    total = at_least(sum(group["count"] for group in groups), any(group["capped"] for group in groups))
    ask(f"Retry {amount(total, 'message')} now?", yes)
