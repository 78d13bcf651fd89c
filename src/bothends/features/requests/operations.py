"""Shows the requests that services have sent, and finds commands that no consumer receives."""

from collections.abc import Collection
from typing import Any

from bothends.admin.console import AdminSession
from bothends.admin.hooks import StatusHooks
from bothends.admin.topics import known_events
from bothends.base.codecs.requests import FAILED
from bothends.base.codecs.stored_values import split_mark
from bothends.core.display import amount, at_least
from bothends.stores.contract import AdminSteps
from bothends.stores.operations.queries import COUNT_MAX
from bothends.stores.requests.request_rows import RequestReplyRow, count_unanswered, latest_requests
from bothends.stores.steps import Steps
from bothends.stores.troubles import HealthProblem

_OVERDUE_S, _RECENT_S = 60.0, 3_600.0


def requests(admin: AdminSteps, source: str, *, id: str | None = None, limit: int = 1) -> Steps[list[dict[str, Any]]]:
    """Returns the request ``id`` of ``source``, or its latest requests."""
    return [
        {
            "id": row.id,
            "source": source,
            "type": row.type,
            "state": _describe_state(row),
            "asked_at": row.asked_at,
            "deadline": row.deadline,
            "replied_at": row.replied_at,
            "late": bool(row.past_deadline and row.replies),
            "duplicates": max(0, row.replies - 1),
            "reply_type": row.reply_type,
            "reply": None if row.reply is None else split_mark(row.reply)[0].decode(errors="backslashreplace"),
        }
        for row in (yield from latest_requests(admin, source, id=id, limit=limit))
    ]


def _describe_state(row: RequestReplyRow) -> str:
    if row.reply_type is None:
        return "unanswered" if row.past_deadline else "waiting"
    return "failed" if row.reply_type == FAILED else "answered"


class RequestStatusHooks(StatusHooks):
    def command_problems(self, console: AdminSession, service: str | None, unreachable: Collection[str]) -> list[HealthProblem]:
        """Finds commands without a receiver in the application, and requests of the last hour that got no reply at all. Skips
        the databases of the services in ``unreachable``."""
        app = console.app
        received = {type for consumer in app.declared() for type in consumer.handlers}
        known = {event.type: event for chosen in app.chosen(service) for event in known_events(chosen) if event.command}
        findings = [
            HealthProblem(
                "other",
                "no consumer receives it, so it is never carried out",
                "register a handler; if another application has one, name its service in @command(..., receiver=...)",
                where=f"command {type}",
            )
            for type, event in known.items()
            if type not in received and (event.receiver is None or event.receiver in app.settings)
        ]
        for chosen in app.chosen(service):
            if chosen.replies is not None and chosen.name not in unreachable:
                database = console.database(chosen)
                findings += database.ask(_unanswered(database.store.admin, chosen.source))
        return findings


def _unanswered(admin: AdminSteps, source: str) -> Steps[list[HealthProblem]]:
    counts = yield from count_unanswered(admin, source, recent_s=_RECENT_S, overdue_s=_OVERDUE_S)
    stopped = sum(counts.values()) >= COUNT_MAX
    return [
        HealthProblem(
            "other",
            f"{amount(at_least(count, stopped), 'request')} of {source} got no reply in the last hour",
            "make sure that its receiver has a handler, a worker and a relay; `bothends requests list` shows the latest",
            where=f"command {type}",
        )
        for type, count in counts.items()
    ]
