"""Shows the requests that services have sent, and finds commands that no consumer receives."""

from __future__ import annotations

from typing import Any

from bothends.admin.console import Console
from bothends.admin.health import HealthFinding
from bothends.admin.topics import known_events
from bothends.codecs.requests import FAILED
from bothends.core.capped_counts import at_least
from bothends.core.display import amount
from bothends.stores.contract import AdminSteps
from bothends.stores.operations.queries import COUNT_MAX
from bothends.stores.steps import Steps

__all__ = ["command_findings", "requests"]

_OVERDUE_S, _RECENT_S = 60.0, 3_600.0


def requests(admin: AdminSteps, source: str, *, id: str | None = None, limit: int = 1) -> Steps[list[dict[str, Any]]]:
    """Returns the request ``id`` of ``source``, or its latest requests."""
    found = yield admin.sql(
        "select id, type, {at:asked_at}, {at:deadline}, {at:replied_at}, coalesce(replied_at, {now}) > deadline, replies, "
        f"reply_type, {'null' if id is None else 'reply'} from {{s}}.requests r where source = :source "
        f"{'' if id is None else 'and id = :id'} order by r.deadline desc limit :limit",
        source=source,
        id=id,
        limit=limit,
    )
    return [
        {
            "id": id,
            "source": source,
            "type": type,
            "state": ("unanswered" if over else "waiting") if kind is None else "failed" if kind == FAILED else "answered",
            "asked_at": asked_at,
            "deadline": deadline,
            "replied_at": replied_at,
            "late": bool(over and replies),
            "duplicates": max(0, replies - 1),
            "reply_type": kind,
            "reply": None if body is None else bytes(body).decode(errors="backslashreplace"),
        }
        for id, type, asked_at, deadline, replied_at, over, replies, kind, body in found.rows
    ]


def command_findings(console: Console, service: str | None, unreachable: set[str]) -> list[HealthFinding]:
    """Finds commands without a receiver in the application, and requests of the last hour that got no reply at all. The
    databases of the services in ``unreachable`` are not asked."""
    app = console.app
    received = {type for consumer in app.declared() for type in consumer.handlers}
    known = {event.type: event for one in app.chosen(service) for event in known_events(one) if event.command}
    found = [
        HealthFinding(
            f"command {type}",
            "no consumer receives it, so it is never carried out",
            "register a handler; if another application has one, name its service in @command(..., receiver=...)",
        )
        for type, event in known.items()
        if type not in received and (event.receiver is None or event.receiver in app.settings)
    ]
    for one in app.chosen(service):
        if one.replies is not None and one.name not in unreachable:
            database = console.database(one)
            found += database.ask(_unanswered(database.store.admin, one.source))
    return found


def _unanswered(admin: AdminSteps, source: str) -> Steps[list[HealthFinding]]:
    found = yield admin.sql(
        "select type, count(*) from (select type from {s}.requests where source = :source and replied_at is null "
        "and deadline between {ago:recent_s} and {ago:overdue_s} limit :cap) counted group by type order by type",
        source=source,
        recent_s=_RECENT_S,
        overdue_s=_OVERDUE_S,
        cap=COUNT_MAX,
    )
    stopped = sum(count for _, count in found.rows) >= COUNT_MAX
    return [
        HealthFinding(
            f"command {type}",
            f"{amount(at_least(count, stopped), 'request')} of {source} got no reply in the last hour",
            "see that its receiver has a handler, a worker and a relay; `bothends requests list` shows the latest",
        )
        for type, count in found.rows
    ]
