"""Shows rate and concurrency limits in the dashboard and its API, and lets operators change them."""

from typing import Annotated, TypedDict

from msgspec import Meta

from bothends.admin.status_types import LimitStatus
from bothends.core.limits import RUNNING_MAX, RateAndConcurrencyBounds
from bothends.features.limits import operations
from bothends.web import inputs
from bothends.web.acts import OperatorActionResult
from bothends.web.backend import DashboardRequestContext


class Limits(TypedDict):
    limits: list[LimitStatus]
    away: list[str]


class LimitAct(inputs.Input):
    name: inputs.Name
    service: Annotated[inputs.Name, Meta(description="Changes the limit only in this service's database.")] | None = None
    reason: inputs.Reason = ""


class NewLimit(LimitAct):
    rate: Annotated[inputs.Name, Meta(description="A rate such as 100/s, 5/10s or 1000/h.")] | None = None
    running: Annotated[int, Meta(ge=1, le=RUNNING_MAX, description="The maximum number of concurrent calls.")] | None = None


def limits(visit: DashboardRequestContext, _: inputs.Input) -> Limits:
    """The rate and concurrency limits, with their current values and the keys that are waiting for them."""
    rows = [row for database in visit.databases() for row in operations.list_limits(visit.console, database)]
    return {"limits": rows, "away": visit.away()}


def set_limit(visit: DashboardRequestContext, asked: NewLimit) -> OperatorActionResult:
    """Overrides a limit's `rate`, `running` or both on every worker. The override survives deployments until it is reset."""
    return _change(visit, asked, RateAndConcurrencyBounds(asked.rate, asked.running))


def reset_limit(visit: DashboardRequestContext, asked: LimitAct) -> OperatorActionResult:
    """Restores the values that the code declares for a limit."""
    return _change(visit, asked, None)


def _change(visit: DashboardRequestContext, asked: LimitAct, bounds: RateAndConcurrencyBounds | None) -> OperatorActionResult:
    databases = operations.find_databases(visit.console, asked.service, asked.name, bounds)
    changed = operations.change_everywhere(databases, asked.name, bounds, visit.actor(asked.reason))
    wanted = "its declared values" if bounds is None else bounds.describe()
    return OperatorActionResult(f"The limit {asked.name} is set to {wanted}.", "/limits", changed)
