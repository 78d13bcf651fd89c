"""Plans and carries out a resend of kept events that is small enough for one HTTP request. For a larger resend it gives the
equivalent command."""

from __future__ import annotations

import math
import re
import shlex
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from functools import partial
from typing import Any, NamedTuple

from bothends.admin.console import AdminDatabase, limited
from bothends.base.config.settings import seconds_of
from bothends.core.display import parse, shown
from bothends.engine.repairs.errors import OperatorCommandRefused, TooSlow
from bothends.errors import ConfigError, hint
from bothends.features.lost_events import resend_request
from bothends.features.lost_events.resend import RATE, ResendDeliveryOptions, resend
from bothends.features.lost_events.resend_selection import SelectedResendEvents
from bothends.service.application import LoadedApplication
from bothends.stores.contract import AdminSteps
from bothends.stores.lost_events.resends import has_resend_after, latest_audit
from bothends.stores.steps import Steps, run
from bothends.web import inputs
from bothends.web.backend import DashboardRequestContext

SEARCHED_MAX, SENT_MAX = 50_000, 10_000
"""Largest number of kept events that one request searches, and of events and manifests that it sends."""
SENDING_S, CUT_OFF_S = 10.0, 20.0
"""The longest time that a resend may need at its rate, and the time after which a request stops sending. Servers and proxies
often end a request after 30 seconds."""
_COMMAND = "bothends outbox resend"
_FIELDS = {"--topic": "topic", "--manifests": "manifests", "--id": "event_ids", "--for": "consumers"}


class ResendTooLarge(OperatorCommandRefused):
    """Raised if a resend is too large for one HTTP request. ``command`` is the equivalent command line. It contains user input,
    so it is not part of the error message."""

    def __init__(self, why: str, command: str) -> None:
        super().__init__(f"{why}; run this command instead")
        self.why = why
        self.command = command


class _ResendDryRunCutoff(NamedTuple):
    """The moment of a resend's dry run: the id of the latest audit row, and the database's Unix time in milliseconds."""

    audit: int
    at_ms: int


def repair(app: LoadedApplication, source: str, command: str) -> dict[str, Any]:
    """Returns a resend command that ``health`` suggests, and under ``resend`` the same selection as fields of the dashboard's
    form. ``resend`` is None unless exactly one outbox of this application has the source."""
    arguments = command.removeprefix(_COMMAND)
    producers = [service for service in app.services if service.source == source]
    outboxes = {(app.settings[service.name].database_url, service.schema): service.name for service in producers}
    fields: dict[str, Any] = {"service": next(iter(outboxes.values()), None), "event_ids": [], "consumers": []}
    words = shlex.split(arguments)
    for option, value in zip(words[::2], words[1::2], strict=True):
        if name := _FIELDS.get(option):
            fields[name] = [*fields[name], value] if name in fields else value
    return {"command": hint(_COMMAND) + arguments, "resend": fields if len(outboxes) == 1 else None}


def plan(visit: DashboardRequestContext, asked: inputs.Resend) -> dict[str, Any]:
    """Returns the report of a resend's dry run. If the resend is too large for a request, ``refused`` has the reason, and the
    counts may be missing."""
    options = _parse_options(asked)
    database = _database(visit, asked)
    seen = database.ask(_now(database.store.admin))
    report: dict[str, Any] = {
        "events": None,
        "topics": [],
        "for": options.to,
        "not_kept": [],
        "notes": [],
        "command": _command(asked, options),
        "seen": f"{seen.audit}.{seen.at_ms}",
        "refused": None,
    }
    try:
        with _select_events(visit, asked, options, seen) as selection:
            report |= resend_request.report(visit.console, [selection], options)
            _check_size(report, options, report["command"])
    except ResendTooLarge as error:
        report["refused"] = error.why
    return report


def send(visit: DashboardRequestContext, asked: inputs.ResendAct) -> dict[str, Any] | None:
    """Resends the events that the dry run ``asked.seen`` has shown, and returns the report. Returns None, and sends nothing, if
    the service has had a resend since. Raises ResendTooLarge if the resend is too large for a request."""
    if not re.fullmatch(r"[0-9]{1,18}\.[0-9]{1,13}", asked.seen):
        raise ConfigError("seen does not identify a dry run; use the value from `GET /api/resend`")
    options = _parse_options(asked)
    database = _database(visit, asked)
    seen = _ResendDryRunCutoff(*map(int, asked.seen.split(".")))
    command = _command(asked, options)
    count = 0
    with _select_events(visit, asked, options, seen) as selection:
        report = resend_request.report(visit.console, [selection], options)
        _check_size(report, options, command)
        if database.ask(has_resend_after(database.store.admin, selection.criteria.source, seen.audit)):
            return None

        def sent(more: int) -> None:
            nonlocal count
            count += more

        work = partial(resend, database.store, database.connection, selection, options, visit.actor(asked.reason))
        try:
            _within(CUT_OFF_S, database, sent, work)
        except TooSlow as error:
            visit.backend.changed()
            why = f"the resend was stopped after {CUT_OFF_S:g} s, with {count:,} of {report['events']:,} events sent"
            raise ResendTooLarge(why, command) from error
    return report


def _parse_options(asked: inputs.Resend) -> ResendDeliveryOptions:
    if bool(asked.consumers) == asked.all_consumers:
        raise ConfigError("a resend is either for named consumers or for all; choose one of the two")
    return ResendDeliveryOptions(resend_request.addressees(asked.consumers, everyone=asked.all_consumers), asked.rate)


def _database(visit: DashboardRequestContext, asked: inputs.Resend) -> AdminDatabase:
    if asked.service is None and len(visit.console.app.services) > 1:
        raise ConfigError("the application has several services; specify the service that published the events")
    return visit.console.databases(asked.service)[0]


def _command(asked: inputs.Resend, options: ResendDeliveryOptions) -> str:
    option_values = [
        ("--service", asked.service),
        ("--topic", asked.topic),
        ("--since", asked.since),
        ("--until", asked.until),
        ("--manifests", asked.manifests),
        *(("--key", shown(parse(key))) for key in asked.keys),
        *(("--id", id_) for id_ in asked.event_ids),
        *(("--for", name) for name in options.to or ()),
        ("--rate", None if asked.rate == RATE else f"{asked.rate:.15g}"),
    ]
    words = [word for option, value in option_values if value is not None for word in (option, value)]
    if not all(map(str.isprintable, words)):  # a terminal would act on them when the command is pasted
        raise ConfigError("a value has a control character; remove it, or choose the event by its key or time")
    if options.to is None:
        words.append("--all-consumers")
    return f"{hint(_COMMAND)} {shlex.join(words)}"


@contextmanager
def _select_events(
    visit: DashboardRequestContext, asked: inputs.Resend, options: ResendDeliveryOptions, seen: _ResendDryRunCutoff
) -> Iterator[SelectedResendEvents]:
    """Yields the selection of kept events to resend. Durations count back from the dry run, and later events are left out, so
    that the dry run and the resend select the same events."""
    database = _database(visit, asked)
    command = _command(asked, options)
    count = 0

    def at(text: str | None) -> str | None:
        if text is None or (ago_s := seconds_of(text)) is None:
            return text
        return datetime.fromtimestamp(max(0.0, seen.at_ms / 1000 - ago_s), UTC).isoformat()

    def searched(more: int) -> None:
        nonlocal count
        if (count := count + more) > SEARCHED_MAX:
            raise ResendTooLarge(f"more than {SEARCHED_MAX:,} retained events would have to be searched", command)

    request = resend_request.OperatorResendInput(
        asked.service,
        topic=asked.topic,
        since=at(asked.since),
        until=at(asked.until or "0s"),
        keys=asked.keys,
        ids=asked.event_ids,
        manifests=asked.manifests,
    )
    try:
        [(_, selection)] = _within(database.limit_s, database, searched, partial(resend_request.find, visit.console, request))
    except TooSlow as error:
        raise ResendTooLarge(f"the search took more than {database.limit_s:g} s", command) from error
    with closing(selection):
        yield selection


def _check_size(report: dict[str, Any], options: ResendDeliveryOptions, command: str) -> None:
    count = report["events"] + sum(topic["manifests"] for topic in report["topics"])
    if count > SENT_MAX:
        raise ResendTooLarge(
            f"the selection has {count:,} events and manifests, and the dashboard sends at most {SENT_MAX:,}", command
        )
    if count / options.rate > SENDING_S:
        raise ResendTooLarge(
            f"at this rate the resend takes {math.ceil(count / options.rate)} s, "
            f"and the dashboard sends for at most {SENDING_S:g} s",
            command,
        )


def _within[T](
    limit_s: float, database: AdminDatabase, step: Callable[[int], None], work: Callable[[Callable[[int], None]], T]
) -> T:
    """Calls ``work`` with a time limit, and passes its progress reports on to ``step``. After ``limit_s`` it raises TooSlow,
    either at the next report or by cancelling the running SQL statement."""
    end = time.monotonic() + limit_s

    def timed(count: int) -> None:
        step(count)
        if time.monotonic() > end:
            raise TooSlow(f"the operation took more than {limit_s:g} s")

    def steps() -> Steps[T]:
        yield from ()
        return work(timed)

    return run(limited(steps(), database.connection, limit_s), database.connection)


def _now(admin: AdminSteps) -> Steps[_ResendDryRunCutoff]:
    audit, now_s = yield from latest_audit(admin)
    return _ResendDryRunCutoff(audit, math.ceil(now_s * 1000))
