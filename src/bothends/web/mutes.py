"""Lets operators mute problems in the dashboard and its API."""

from typing import Annotated

from msgspec import Meta

from bothends.admin import mutes, status
from bothends.admin.problems import ProblemWatch
from bothends.features.wiring import status_hooks
from bothends.web import inputs
from bothends.web.acts import OperatorActionResult
from bothends.web.backend import DashboardRequestContext


class MuteName(inputs.Input):
    kind: Annotated[inputs.Name, Meta(description="The `kind` of a finding, a warning or an alert.")]
    where: Annotated[inputs.Name, Meta(description="Its `where`, such as the name of a consumer.")]


class NewMute(MuteName):
    until: Annotated[inputs.Name, Meta(description="A date, a time with its zone, or a duration such as 3d.")]
    reason: inputs.Reason


class MuteAct(MuteName):
    reason: inputs.Reason = ""


def mute(visit: DashboardRequestContext, asked: NewMute) -> OperatorActionResult:
    """Mutes the problems of one kind and place. Before `until`, they raise no alert, and are listed only in `muted`."""
    target = _target(visit, asked)
    until = mutes.until_of(target, asked.until)
    changed = mutes.mute(target, until, visit.actor(asked.reason))
    return _result(target, f"is muted until {until:%Y-%m-%d %H:%M %Z}", changed=changed)


def unmute(visit: DashboardRequestContext, asked: MuteAct) -> OperatorActionResult:
    """Ends a mute early."""
    target = _target(visit, asked)
    return _result(target, "is no longer muted", changed=mutes.unmute(target, visit.actor(asked.reason)))


def _target(visit: DashboardRequestContext, asked: MuteName) -> mutes.MuteTarget:
    numbers = status.read(visit.console, None, status_hooks())
    problems = ProblemWatch(visit.console.app, status_hooks()).of_one_reading(numbers)
    return mutes.target(visit.console, numbers, problems, asked.kind, asked.where)


def _result(target: mutes.MuteTarget, state: str, *, changed: bool) -> OperatorActionResult:
    away = f" Note that {target.describe_away()}." if target.away else ""
    return OperatorActionResult(f"The problem {target.kind} of {target.where} {state}.{away}", "/", changed)
