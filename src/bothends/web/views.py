"""Reads the data that the dashboard's pages show. The API returns the same dicts, and its documentation is made from these
docstrings."""

import json
import zlib
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from bothends.admin import causes as admin_causes
from bothends.admin import dead_letters, open_calls
from bothends.admin import keys as admin_keys
from bothends.admin import outbox as admin_outbox
from bothends.admin.console import AdminDatabase
from bothends.admin.consumers import workers
from bothends.admin.redrive_preview import QUICK_READ_MAX, expired_requests, overtaken, plan
from bothends.admin.running import longest_first, runs
from bothends.admin.status_types import Comparison, ConsumerStatus
from bothends.base.config.resolving import shown, unknown_variables
from bothends.core.display import parse
from bothends.core.open_calls import needs_decision
from bothends.engine.repairs import redrive_jobs
from bothends.engine.repairs.dead_letters import DeadLetterFilter
from bothends.engine.repairs.errors import OperatorTargetNotFound
from bothends.errors import ConfigError, hint
from bothends.features.lost_events import missing_events
from bothends.stores.operations.audit_log import audit_rows, latest_detail
from bothends.web import answers, inputs, lost_events, story
from bothends.web.backend import DashboardRequestContext, count_missing
from bothends.web.bodies import body_of, cut_headers, editable

Data = dict[str, Any]


def status(visit: DashboardRequestContext, _: inputs.Input) -> Data:
    """The numbers of `bothends status`, the findings of `bothends health`, the causes of dead letters, and trends."""
    return {**visit.status(), **causes(visit, inputs.DashboardListInput())}


def health(visit: DashboardRequestContext, _: inputs.Input) -> answers.Health:
    """The problems that need attention now, each with its fix."""
    numbers = visit.status()
    return {
        "ok": not numbers["findings"],
        "findings": numbers["findings"],
        "warnings": numbers["warnings"],
        "muted": numbers["muted"],
    }


def causes(visit: DashboardRequestContext, asked: inputs.DashboardListInput) -> Data:
    """Open dead letters grouped by cause, largest group first, and the latest redrive jobs."""
    rows = list[Data]()
    jobs = list[Data]()
    for database, name in _places(visit, asked.consumer):
        admin = database.store.admin
        prefixes = visit.console.prefixes(database)
        rows += _causes(visit, database, DeadLetterFilter(consumer=name, prefixes=() if name else prefixes), asked.limit)
        jobs += [{"service": database.name, **row} for row in database.ask(redrive_jobs.jobs(admin, 10, prefixes))]
    return {
        "causes": sorted(rows, key=lambda row: -row["count"]),
        "away": visit.away(),
        "jobs": sorted(jobs, key=lambda row: row["at"], reverse=True),
    }


def _places(visit: DashboardRequestContext, consumer: str | None) -> Sequence[tuple[AdminDatabase, str | None]]:
    return [visit.consumer(consumer)] if consumer else [(database, None) for database in visit.databases()]


def _causes(visit: DashboardRequestContext, database: AdminDatabase, wanted: DeadLetterFilter, limit: int) -> list[Data]:
    return [
        {"service": database.name, "runbook": _runbook(visit, row["consumer"]), **row}
        for row in database.ask_list(admin_causes.causes(database.store.admin, wanted, limit))
    ]


def _runbook(visit: DashboardRequestContext, consumer: str) -> str | None:
    declared = visit.console.declared(consumer)
    return None if declared is None else declared.runbook


def _cause(visit: DashboardRequestContext, asked: inputs.Cause) -> tuple[AdminDatabase, str, Data | None]:
    database, name = visit.consumer(asked.consumer)
    rows = _causes(visit, database, DeadLetterFilter(consumer=name, fingerprint=asked.fingerprint), 100)
    return database, name, next((row for row in rows if row["fingerprint"] == asked.fingerprint), None)


def letters(visit: DashboardRequestContext, asked: inputs.DeadLetterListQuery) -> Data:
    """One page of the open dead letters with the same cause, oldest first. `cause` is null if no dead letter is left."""
    database, name, cause = _cause(visit, asked)
    wanted = DeadLetterFilter(consumer=name, fingerprint=asked.fingerprint)
    admin = database.store.admin
    rows = database.ask(dead_letters.letters(admin, wanted, limit=asked.limit + 1, after=asked.after)) if cause else []
    return {
        "cause": cause,
        "dead_letters": [row.as_json() for row in rows[: asked.limit]],
        "next": rows[-2].cursor if len(rows) > asked.limit else None,
        "open_calls": database.ask(open_calls.of_letters(admin, rows[: asked.limit])),
        "needs_decision": bool(rows) and all(needs_decision(row.reason, row.error) for row in rows),
    }


def export(visit: DashboardRequestContext, asked: inputs.Cause) -> Data:
    """The 10,000 oldest open dead letters with one cause, as CSV, without bodies."""
    return letters(visit, inputs.DeadLetterListQuery(asked.consumer, asked.fingerprint, limit=dead_letters.LIST_MAX))


def redrive_plan(visit: DashboardRequestContext, asked: inputs.Selection) -> Data:
    """A preview of redriving the dead letters with one cause. Pass `seen` and `count` to `POST /api/jobs`.

    The oldest 500 dead letters are checked. `ready` lists those that would run in order. `overtaken` counts those that would
    run after newer events with the same key, and `unsure` is how many of these cases are uncertain. `maybe_handled` lists those
    that could take effect twice. The others would not run: they are `refused`, `needless` (already handled or waiting), or
    requests that have `expired`.
    """
    database, _ = visit.consumer(asked.consumer)
    admin = database.store.admin
    seen = database.ask(dead_letters.seen_now(admin))
    _, name, cause = _cause(visit, asked)
    wanted = DeadLetterFilter(ids=asked.ids, consumer=name, fingerprint=asked.fingerprint, seen=seen)
    planned = plan(visit.console, database, wanted, {}, limit=inputs.IDS_MAX, is_quick=True)
    count = cause["count"] if cause and planned.more else len(planned.letters)
    return {
        "cause": cause,
        "seen": seen,
        "count": min(count, redrive_jobs.JOB_MAX),
        "ready": planned.ids("ready"),
        "overtaken": len(planned.ids("overtaken", "unsure")),
        "maybe_handled": planned.ids("maybe_handled"),
        **{verdict: len(planned.ids(verdict)) for verdict in ("unsure", "refused", "needless", "expired")},
    }


def job(visit: DashboardRequestContext, asked: inputs.DashboardItemIdInput) -> Data:
    """The progress of one redrive job. `left_out` counts the dead letters that it did not take, because they could do harm."""
    database = visit.database(asked.service)
    details = database.ask(redrive_jobs.job(database.store.admin, asked.id))
    if not all(visit.owns(database, name) for name in details["consumers"]):
        raise OperatorTargetNotFound("this redrive job belongs to another application; open that application's dashboard")
    start = database.ask(latest_detail(database.store.admin, "dead redrive", f"redrive job {asked.id}"))
    return {"service": asked.service, **details, "left_out": start.get("left_out", 0)}


def letter(visit: DashboardRequestContext, asked: inputs.DashboardItemIdInput) -> Data:
    """Everything about one dead letter: body, headers, failed attempts, external calls, and the history of its message."""
    database = visit.letters(asked.service, [asked.id])
    redactor = visit.console.app.redactor
    admin = database.store.admin
    details = database.ask(dead_letters.show(admin, asked.id))
    body = database.ask(dead_letters.record_of(admin, asked.id))[1].value
    waiting = database.ask(dead_letters.letters(admin, DeadLetterFilter(ids=[asked.id], states=("open", "discarded"))))
    found = database.ask(overtaken(visit.console, admin, waiting, QUICK_READ_MAX))
    cause = DeadLetterFilter(consumer=details["consumer"], fingerprint=details["fingerprint"])
    others = [other.id for other in database.ask(dead_letters.letters(admin, cause, limit=2)) if other.id != asked.id]
    return details | {
        "next_of_cause": next(iter(others), None),
        "service": asked.service,
        "runbook": _runbook(visit, details["consumer"]),
        "version": letter_version(details),
        "body": body_of(body and redactor.body(body)),
        "editable": editable(redactor, body),
        "headers": cut_headers(details["headers"]),
        "overtaken": asked.id in found,
        "unsure": asked.id in found.unsure,
        "expired": bool(database.ask(expired_requests(visit.console, admin, waiting))),
        **story.of_dead_letter(visit, details["message_id"]),
    }


def letter_version(letter: Data) -> str:
    return f"{letter['state']}.{letter['redrives']}.{letter['edited_hash'] or ''}"


def running(visit: DashboardRequestContext, asked: inputs.DashboardListInput) -> answers.Running:
    """The handlers, tasks and jobs that are running now, longest running first. `count` is the total, regardless of `limit`."""
    places = _places(visit, asked.consumer)
    rows = longest_first([run for database, name in places for run in runs(visit.console, database, name)])
    return {"runs": rows[: asked.limit], "count": len(rows), "away": visit.away()}


def key(visit: DashboardRequestContext, asked: inputs.OrderingKeyInput) -> Data:
    """One key: the dead letter that holds it, and its first 100 waiting messages."""
    database, name = visit.consumer(asked.consumer)
    admin = database.store.admin
    details = database.ask(admin_keys.show(admin, name, parse(asked.key), topic=asked.topic))
    ids = details["dead_letters"]
    holding = database.ask(dead_letters.letters(admin, DeadLetterFilter(ids=ids))) if ids else []
    return details | {"service": database.name, "version": key_version(details), "held_by": [row.as_json() for row in holding]}


def key_body(visit: DashboardRequestContext, asked: inputs.OrderingKeyInput) -> Data:
    """One key, with the body of its first message for `POST /api/key/replace`."""
    database, name = visit.consumer(asked.consumer)
    record = database.ask(admin_keys.record_of_head(database.store.admin, name, parse(asked.key), topic=asked.topic))
    return key(visit, asked) | {"editable": None if record is None else editable(visit.console.app.redactor, record.value)}


def key_version(key: Data) -> str:
    """Returns a token that identifies the message that blocks a key. Actions compare it, so that a second press of Skip does
    not give up the next message."""
    return next((f"d{id_}" for id_ in key["dead_letters"]), "") or next((f"p{row['position']}" for row in key["waiting"]), "-")


def consumers(visit: DashboardRequestContext, _: inputs.Input) -> answers.Consumers:
    """The consumers with their statistics. `loops` lists the consumers that use the inbox without a worker."""
    numbers = visit.status()
    return {
        "consumers": numbers["consumers"],
        "loops": numbers["loops"],
        "abandoned": numbers["abandoned"],
        "away": visit.away(),
    }


def consumer(visit: DashboardRequestContext, asked: inputs.OneConsumer) -> Data:
    """One consumer with its workers, and its offset in each partition (null if the broker is unreachable or has no offsets)."""
    service, name = visit.console.consumer(asked.consumer)
    row = next((row for row in visit.status()["consumers"] if row["consumer"] == name), None)
    if row is None:
        raise OperatorTargetNotFound(f"no worker has run {name}; start one with `bothends work`")
    broker = None if row["lag"] is None else visit.console.broker_or_none(service)
    positions = not row["topics"] or visit.console.has_positions(service)
    lags = None if broker is None or not positions else [lag.as_json() for lag in broker.lag(row["group"], row["topics"])]
    database = visit.console.database(service)
    worker_rows = database.ask_list(workers(database.store.admin, name))
    return {**row, "partitions": lags, "has_positions": positions, "workers": worker_rows}


def outbox(visit: DashboardRequestContext, _: inputs.Input) -> Data:
    """The outboxes with their topics and relays, and the first events that the broker has rejected."""
    refused: list[Data] = []
    for database in visit.databases():
        holding = {row["seq"]: row for row in database.ask(admin_outbox.keys(database.store.admin))}
        rows = holding | {row["seq"]: row for row in database.ask(admin_outbox.dead(database.store.admin))}
        refused += [{"service": database.name, "holds_key": seq in holding, **row} for seq, row in sorted(rows.items())]
    return {"outboxes": visit.status()["outboxes"], "refused": refused}


def missing(visit: DashboardRequestContext, asked: inputs.DashboardListInput) -> Data:
    """The events that never reached each consumer, the commands that resend them, and the periods that are verified.

    `limit` applies to each consumer. `missing` is null if nothing is verified, or if a database is not responding. `keeping`
    lists the services with `outbox_keep`. A source's `fix.resend` contains the parameters for `GET /api/resend`, or is null if
    this dashboard cannot resend the events.
    """
    name = asked.consumer and visit.consumer(asked.consumer)[1]
    away = visit.away()
    rows = [row for row in visit.status()["consumers"] if name in (None, row["consumer"]) and row["topics"]]
    return {
        "consumers": [_missing_at(visit, row, asked.limit) for row in rows],
        "keeping": _keeping(visit),
        "away": away,
        "missing": None if away else count_missing(rows),
        "manifests_missing": None if away else count_missing(rows, "manifests_missing"),
    }


def _missing_at(visit: DashboardRequestContext, row: ConsumerStatus, limit: int) -> Data:
    events: list[missing_events.MissingEvent] = []
    if count := count_missing([row]):
        database, name = visit.consumer(row["consumer"])
        events = database.ask(missing_events.events(database.store.admin, name, limit))
    verified = [
        {**source, "fix": source["repair"] and lost_events.repair(visit.console.app, source["source"], source["repair"])}
        for source in row["verified"]
    ]
    return {
        "consumer": row["consumer"],
        "owner": row["owner"],
        "runbook": row["runbook"],
        "has_effects": row["has_effects"],
        "not_verified": row["not_verified"],
        "missing": count,
        "events": events,
        "verified": verified,
        "version": missing_version(row["verified"]),
        "findings": [
            {"what": problem.what, "fix": problem.fix, "kind": problem.kind} for problem in missing_events.problems(row)
        ],
    }


def missing_version(verified: Sequence[Comparison]) -> str:
    """Returns a checksum of what a consumer is missing. A dismissal compares it, so that it does not give up events that were
    found missing after the page was read."""
    return f"{zlib.crc32(repr([(row['missing'], row['manifests_missing'], row['repair']) for row in verified]).encode()):08x}"


def _keeping(visit: DashboardRequestContext) -> list[str]:
    return [service.name for service in visit.console.app.services if service.outbox_keep is not None]


def resend_plan(visit: DashboardRequestContext, asked: inputs.Resend) -> Data:
    """A dry run of resending retained events. Pass the same values and `seen` to `POST /api/resend`.

    Set either `consumers` or `all_consumers`. If the resend is too large for a request, `refused` contains the reason. In that
    case, run `command` instead.
    """
    return lost_events.plan(visit, asked)


def resend_form(visit: DashboardRequestContext, asked: inputs.ResendForm) -> Data:
    """Returns the data of the resend page, with the dry run's report if one is requested. An invalid value is reported beside
    the form, which keeps what was typed."""
    data: Data = {"services": [service.name for service in visit.console.app.services], "keeping": _keeping(visit)}
    try:
        chosen = asked.dry_run or asked.consumers or asked.all_consumers
        return data | {"plan": lost_events.plan(visit, asked) if chosen else None, "problem": None}
    except (ConfigError, OperatorTargetNotFound) as error:
        return data | {"plan": None, "problem": hint(str(error))}


def audit(visit: DashboardRequestContext, asked: inputs.AuditLogQueryInput) -> Data:
    """The audit log, newest first. For each service with older entries, `next` contains the value to pass as `before`."""
    entries = list[Data]()
    more = dict[str, int]()
    for database in [visit.database(asked.service)] if asked.service else visit.databases():
        rows = database.ask(audit_rows(database.store.admin, asked.limit + 1, before=asked.before))
        entries += [{"service": database.name, **row} for row in rows[: asked.limit]]
        if len(rows) > asked.limit:
            more[database.name] = rows[-2]["id"]
    for row in entries:
        with suppress(ValueError):  # long details were truncated when written, and stay text
            row["detail"] = json.loads(row["detail"])
    return {"audit": sorted(entries, key=lambda row: row["at"], reverse=True), "next": more, "away": visit.away()}


def settings(visit: DashboardRequestContext, _: inputs.Input) -> Data:
    """The settings of this process, and where each came from. Secrets are masked."""
    app = visit.console.app
    return {
        "unknown_variables": unknown_variables(app.services),
        "services": {
            service: {name: {"value": value, "from": origin} for name, value, origin in shown(values)}
            for service, values in app.settings.items()
        },
    }


def metrics(visit: DashboardRequestContext, _: inputs.Input) -> Data:
    """The database and broker metrics in Prometheus format, as `bothends metrics` serves them."""
    return {"text": visit.backend.metrics().text(with_alerts=True)}
