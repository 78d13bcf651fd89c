"""Reads the data of the dashboard's pages for timers and delayed events, and cancels or publishes such events on request."""

from collections.abc import Callable
from typing import Any

from bothends.admin.console import AdminDatabase
from bothends.core.display import as_text, parse, shown
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.errors import OperatorTargetNotFound
from bothends.errors import ConfigError, hint
from bothends.features.timers import scheduled as admin_scheduled
from bothends.features.timers import scheduled_actions
from bothends.features.timers.scheduled import ScheduledEventFilter, ScheduledEventMatch
from bothends.stores.timers.scheduled_rows import ScheduledEventRow
from bothends.web import inputs
from bothends.web.acts import OperatorActionResult
from bothends.web.backend import DashboardRequestContext
from bothends.web.bodies import body_of, cut_headers

_NAME_MAX = 60


def scheduled(visit: DashboardRequestContext, asked: inputs.ScheduledPage) -> dict[str, Any]:
    """Timers and delayed events, ordered by due time.

    One request searches about 100,000 entries, so even a short or empty page can have a `next`. Continue until `next` is null.
    """
    search = ScheduledEventFilter(asked.since, asked.until, parse(asked.key) if asked.key else None, asked.name)
    where = admin_scheduled.places(visit.console, visit.databases())
    return {**admin_scheduled.page(where, search, asked.limit, asked.after), "away": visit.away()}


def scheduled_form(visit: DashboardRequestContext, asked: inputs.ScheduledPage) -> dict[str, Any]:
    """Returns the data of the page that searches scheduled events. An invalid value is reported beside the form, which keeps
    what was typed."""
    try:
        return scheduled(visit, asked) | {"problem": None}
    except ConfigError as error:
        return {"problem": hint(str(error))}


def scheduled_event(visit: DashboardRequestContext, asked: inputs.ScheduledEventIdInput) -> dict[str, Any]:
    """One timer or delayed event, with its headers and body."""
    if (event := _find(visit, asked)) is None:
        raise OperatorTargetNotFound(
            "this event is not scheduled: it may have been published or cancelled; search for its id to see which"
        )
    [row] = admin_scheduled.described([event])
    body, headers = admin_scheduled.content_of(event)
    pairs = [[name, as_text(value) or shown(value) or ""] for name, value in headers]
    return {**row, "body": body_of(body), "headers": cut_headers(pairs)}


def cancel_scheduled(visit: DashboardRequestContext, asked: inputs.ScheduledAct) -> OperatorActionResult:
    """Cancels a timer or delayed event. `changed` is true only if it will never be published. Otherwise, see `said`."""
    return _steer(visit, asked, scheduled_actions.cancel if asked.version else scheduled_actions.cancel_all)


def run_scheduled(visit: DashboardRequestContext, asked: inputs.ScheduledAct) -> OperatorActionResult:
    """Publishes a timer's event or a delayed event now instead of at its scheduled time."""
    return _steer(visit, asked, scheduled_actions.run_now)


def _find(visit: DashboardRequestContext, asked: inputs.ScheduledEventIdInput) -> ScheduledEventMatch | None:
    database = visit.database(asked.service)
    sources = [source for source in visit.console.sources(database) if asked.source in (None, source)]
    return admin_scheduled.find({database: sources}, asked.event_id, asked.timer, asked.version)


def _steer(
    visit: DashboardRequestContext,
    asked: inputs.ScheduledAct,
    act: Callable[[AdminDatabase, ScheduledEventRow, AuditActor], scheduled_actions.ScheduledEventActionResult],
) -> OperatorActionResult:
    if (event := _find(visit, asked)) is None:
        outcome = scheduled_actions.NOT_SCHEDULED
    elif asked.version not in ("", admin_scheduled.version_of(event.entry)) or asked.event_id not in (None, event.entry.id):
        outcome = scheduled_actions.CHANGED
    else:
        outcome = act(event.database, event.entry, visit.actor(asked.reason))
    name = f"Event {asked.event_id}" if asked.timer is None else f"Timer {asked.timer}"
    shown_name = f"{name[:_NAME_MAX]}…" if len(name) > _NAME_MAX else name
    return OperatorActionResult(f"{shown_name} {outcome.said}.", "/scheduled", outcome.is_done)
