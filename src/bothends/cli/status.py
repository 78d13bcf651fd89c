"""``status``, ``running``, ``health`` and ``config``: print numbers, the handlers that are running now, problems and
settings."""

import shlex
from collections import Counter
from collections.abc import Sequence
from datetime import datetime

import typer

from bothends.admin.console import console
from bothends.admin.problem_kinds import kind_of_warning
from bothends.admin.problems import ProblemList, ProblemWatch
from bothends.admin.running import longest_first, runs, which
from bothends.admin.status import read
from bothends.admin.status_types import AppStatus, ConsumerStatus, JobStatus, OutboxStatus, Run
from bothends.admin.symptoms import failing
from bothends.admin.troubles import as_finding
from bothends.base.config.resolving import app_name, shown, unknown_variables
from bothends.cli.celery_status import print_celery
from bothends.cli.dead import ConsumerOption, Limit
from bothends.cli.limits import describe_wait
from bothends.cli.options import AppArgument, AppOption, Json, ServiceOption
from bothends.cli.output import app_options, as_json, copyable, echo, note, say, table
from bothends.core import consequences
from bothends.core.display import amount, duration, size
from bothends.core.sources import POLLING_IS_NORMAL, is_normal_reason, shown_reason
from bothends.features.outages.status_hooks import describe_outage
from bothends.features.wiring import status_hooks
from bothends.service.application import load
from bothends.stores.troubles import HealthProblem

_NAMES_SHOWN = 5
_IGNORING_SHOWN = 3


def status(app: AppArgument = None, app_option: AppOption = None, service: ServiceOption = None, json: Json = False) -> None:
    """Show the backlog of each outbox and consumer.

    For each outbox, the output shows how many events are waiting to be published, and their age. For each consumer, it shows
    the unread messages at the broker (lag), the messages that are stored for a later retry (parked), the keys that a dead
    letter blocks (held), the dead letters, and the estimated time to drain the backlog. Long-running handlers are listed too.

    Consumers for which `bothends health` reports a problem come first. Those with messages that wait for a limit or an outage
    follow, with the number of those messages in the `drained` column.

    With Celery, the output also shows the waiting, running and failed calls by task and queue, and the live Celery workers.
    """
    with console(app or app_option) as app_console:
        numbers = read(app_console, service, status_hooks())
        keeps = any(declared.outbox_keep is not None for declared in app_console.app.services)
    found = ProblemWatch(app_console.app, status_hooks(), service).look(numbers)
    if json:
        as_json({**numbers, "warnings": list(map(as_finding, found.warnings)), "muted": found.muted})
        return
    for outbox in numbers["outboxes"]:
        if "error" in outbox:
            say(f"outbox {outbox['name']}: {outbox['error']}")
        else:
            _print_outbox(outbox)
    say()
    delays = [warning for warning in found.warnings if kind_of_warning(warning.kind).alert != "never"]
    _print_consumers(numbers, found.findings + delays, app or app_option)
    for consumer in numbers["consumers"]:
        _print_details(consumer)
    for outbox in numbers["outboxes"]:
        if "error" not in outbox and (celery := outbox["celery"]):
            print_celery(celery)
    _print_ignored_types(numbers["consumers"])
    print_long_runs(numbers["consumers"], app or app_option)
    _print_verified(numbers["consumers"], keeps=keeps)
    already_printed = {f"{outbox['name']}: {outbox['error']}" for outbox in numbers["outboxes"] if "error" in outbox}
    for problem in numbers["problems"]:
        if problem not in already_printed:
            say(problem)
    _note_warnings_and_mutes(found, app or app_option)


def _print_outbox(outbox: OutboxStatus) -> None:
    where = " for a relay" if outbox["debezium"] else "" if outbox["in_log_bytes"] is None else " in the table"
    timers = f", {amount(outbox['timers'], 'timer')}" if outbox["timers"] else ""
    say(
        f"outbox {outbox['name']}: {outbox['waiting']} waiting{where}, {outbox['held']} held, {outbox['dead']} dead, "
        f"{outbox['delayed']} delayed{timers}; in {outbox['in_per_s']}/s, out {outbox['out_per_s']}/s, "
        f"{_outbox_drained(outbox)}; {amount(len(outbox['relays']), 'relay')}"
    )
    _print_sources(outbox)
    for relay in outbox["relays"]:
        if relay["state"] != "ok":
            say(f"  relay {relay['name']} is {relay['state']}: {relay['detail']}")
    for trouble in outbox["troubles"]:
        say(f"  {trouble['what']}")
    table(
        ("topic", "waiting", "oldest", "held", "dead"),
        [[t["topic"], t["waiting"], duration(t["oldest_age_s"]), t["held"], t["dead"]] for t in outbox["topics"]],
        empty=f"  nothing waits{where or ' in the outbox'}",
    )


def _print_consumers(numbers: AppStatus, problems: Sequence[HealthProblem], app: str | None) -> None:
    """Prints the table of consumers, and names those that need attention or that no worker of this application serves. The
    table begins with the consumers that have problems, and then with those that have the most waiting messages."""
    kinds: dict[str, dict[str, None]] = {consumer["consumer"]: {} for consumer in numbers["consumers"]}
    for problem in problems:
        kinds.get(problem.where, {})[problem.kind] = None
    if troubled := [f"{name} ({', '.join(found)})" for name, found in kinds.items() if found]:
        say(f"needs attention: {_first_names(troubled)}; {copyable('`bothends health`', app)} shows what to do")
    table(
        ("consumer", "lag", "handled/s", "drained", "parked keys", "parked", "held", "dead", "oldest dead", "owner"),
        [
            [
                c["consumer"],
                c["lag"],
                c["processed_per_s"],
                _consumer_drained(c),
                c["parked_keys"],
                c["parked"],
                c["held_keys"],
                c["dead"],
                duration(c["oldest_dead_age_s"]),
                c["owner"],
            ]
            for c in sorted(numbers["consumers"], key=lambda consumer: (not kinds[consumer["consumer"]], -consumer["waiting"]))
        ],
        empty="consumers: not known" if any("error" in o for o in numbers["outboxes"]) else "no consumers are declared",
    )
    for loop in numbers["loops"]:
        say(f"{loop['consumer']} uses the inbox without a worker: {loop['processed_per_s']} handled/s")
    idle = [consumer for consumer in numbers["consumers"] if not consumer["worker_alive"]]
    for state, never in (("no worker is alive", False), ("never started", True)):
        if names := [consumer["consumer"] for consumer in idle if (consumer["worker_seen_age_s"] is None) is never]:
            say(f"{state}: {', '.join(names)}")
    _print_undeclared(numbers, app)
    for left in numbers["left_behind"]:
        say(f"{left['where']}: {left['what']}")


def _print_undeclared(numbers: AppStatus, app: str | None) -> None:
    """Names the consumers and consumer groups that the application does not declare, and says how to remove them."""
    for group, records in numbers["abandoned"].items():
        say(f"group {group} has no live worker, so the broker keeps {amount(records, 'record')} that it has not read")
    undeclared = [consumer for consumer in numbers["consumers"] if not consumer["declared"]]
    if names := [consumer["consumer"] for consumer in undeclared]:
        say(f"not declared in this application: {', '.join(names)}")
    names += numbers["abandoned"].keys() - {consumer["group"] for consumer in undeclared}
    if names:
        name = shlex.quote(names[0]) if len(names) == 1 else "NAME"
        say(
            f"  if a consumer was removed permanently, run: bothends consumers forget {name}{app_options(app)}\n"
            f"  {consequences.FORGET}"
        )


def _print_details(consumer: ConsumerStatus) -> None:
    """Prints the details of a consumer's status that have no column in the table: its job, problems and waits."""
    if job := consumer.get("job"):
        unfinished = f"; open: {_run_time(job, job['open'])} {job['error']}".rstrip() if job["open"] else ""
        say(
            f"job {consumer['consumer']} ({job['schedule']}): last success {_run_time(job, job['last_success'] or 'none')}, "
            f"next {job['next']}{unfinished}"
        )
    for problem in failing(consumer):
        say(f"{consumer['consumer']}: {problem.what}; the error is {consumer['failing'][0]['error'][:200]}")
    for trouble in consumer["troubles"]:
        say(f"{consumer['consumer']}: {trouble['what']}")
    if consumer["waiting"]:
        say(
            f"{consumer['consumer']}: {amount(consumer['waiting'], 'message is', 'messages are')} waiting in the database "
            "without using a retry"
        )
    for wait in consumer["limits"]:
        say(describe_wait(wait))
    for outage in consumer["outages"]:
        say(f"{consumer['consumer']}: {describe_outage(outage, with_values=True)}")
    if consumer["parked_full"]:
        say(f"{consumer['consumer']} has stopped fetching new messages: it has reached the limit of parked messages")
    for run in consumer["exclusive"]:
        say(
            f"{consumer['consumer']} runs message {run['id']!r} exclusively, for {duration(run['age_s'])} so far: the process "
            "crashed repeatedly while handling this message, so its other handlers wait until the message is finished"
        )


def _print_ignored_types(consumers: Sequence[ConsumerStatus]) -> None:
    """Sums up the ignored event types in one line, since consumers of a shared topic ignore most types on purpose. A few
    consumers get a line of their own if a handler has received nothing, because its type may be wrong."""
    ignoring = [consumer for consumer in consumers if consumer["ignored_types"]]
    named = [c for c in ignoring if c["never_received_types"] or not c["received_types"]][:_IGNORING_SHOWN]
    for consumer in named:
        ignored = [f"{entry['type']} ({duration(entry['age_s'])} ago)" for entry in consumer["ignored_types"]]
        missing = consumer["never_received_types"]
        never_received = f"; never received: {_first_names(missing, ' (see --json)')}" if missing else ""
        say(f"{consumer['consumer']} ignored types without a handler: {_first_names(ignored, ' (see --json)')}{never_received}")
    if others := [consumer for consumer in ignoring if consumer not in named]:
        types = sorted({entry["type"] for consumer in others for entry in consumer["ignored_types"]})
        count = amount(len(others), "other consumer" if named else "consumer")
        say(f"{count} ignored types without a handler (see --json): {_first_names(types)}")


def _run_time(job: JobStatus, run_id: str) -> str:
    """Returns a run's planned time, which is its id in UTC, with the same UTC offset as the job's next time. Returns any other
    text unchanged."""
    try:
        return datetime.fromisoformat(run_id).astimezone(datetime.fromisoformat(job["next"]).tzinfo).isoformat()
    except ValueError:
        return run_id


def _print_verified(consumers: list[ConsumerStatus], *, keeps: bool) -> None:
    """Prints how far each consumer has verified, by manifests, that no event was lost. Prints nothing if the application
    neither ``keeps`` published events nor receives manifests."""
    if not keeps and not any(consumer["verified"] for consumer in consumers):
        return
    say()
    table(
        ("consumer", "topic", "source", "verified from", "verified until", "missing", "missing manifests", "not verified"),
        [
            [
                consumer["consumer"],
                verified["topic"],
                verified["source"],
                verified["since"],
                f"{verified['until']} ({duration(verified['age_s'])} ago{', the last' if verified['ended'] else ''})",
                verified["missing"],
                verified["manifests_missing"],
                verified["unverified"],
            ]
            for consumer in consumers
            for verified in consumer["verified"]
        ],
        empty="nothing is verified yet",
    )
    for consumer in consumers:
        for why in consumer["not_verified"]:
            echo(f"{consumer['consumer']} does not verify {why}")


def _note_warnings_and_mutes(found: ProblemList, app: str | None) -> None:
    for warning in found.warnings:
        note(f"{warning.where}: {warning.what}; {copyable(warning.fix, app)}")
    for mute in found.muted:
        hidden = "; ".join(problem["what"] for problem in mute["problems"]) or "it hides nothing at present"
        note(f"{mute['where']}: {mute['kind']} is muted until {mute['until']} by {mute['by']} ({mute['note']}): {hidden}")


def _first_names(names: list[str], if_more: str = "") -> str:
    more = len(names) - _NAMES_SHOWN
    return ", ".join(names[:_NAMES_SHOWN]) + (f" and {more} more{if_more}" if more > 0 else "")


def _print_sources(outbox: OutboxStatus) -> None:
    """Prints from where the relays read, with the reason if it is not the table, and how much log their slots retain."""
    reading = Counter((relay["source"], relay["reason"], relay["wants"] == "auto") for relay in outbox["relays"])
    for (source, stored, is_auto), count in sorted(reading.items()):
        reason = shown_reason(stored)
        if source == "poll" and is_auto and reason and is_normal_reason(stored):
            say(f"  {amount(count, 'relay polls', 'relays poll')} the outbox table, {POLLING_IS_NORMAL} ({reason})")
        elif source != "poll" or reason:
            what = {"poll": "polls", "standby": "stands by"}.get(source, f"reads the write-ahead log ({source})")
            several = {"poll": "poll", "standby": "stand by"}.get(source, f"read the write-ahead log ({source})")
            say(f"  {amount(count, f'relay {what}', f'relays {several}')}" + (f": {reason}" if reason else ""))
    for slot in outbox["slots"]:
        held = "" if slot["retained_bytes"] is None else f", retains {size(slot['retained_bytes'])} of WAL"
        read = "" if slot["active"] or slot["wal_status"] == "missing" else ", no relay reads it"
        carries = slot["carries"] + (", temporary" if slot["temporary"] else "")
        say(f"  slot {slot['slot']} for {carries}: {slot['wal_status']}{held}{read}")


def _outbox_drained(outbox: OutboxStatus) -> str:
    if outbox["debezium"]:
        if (count := outbox["debezium"]["unconfirmed"]) is None:
            return "Debezium's backlog is unknown (this role cannot read debezium_outbox)"
        return f"Debezium has not confirmed {count}"
    in_log = outbox["in_log_bytes"]
    if in_log is None:
        return _drained(outbox["drain_s"], outbox["held"])
    return f"events in the write-ahead log are not counted (the slot retains {size(in_log)})"


def _consumer_drained(consumer: ConsumerStatus) -> str:
    """Returns the consumer's cell in the ``drained`` column. The cell also shows the messages that wait for a limit or an
    outage, which no other column counts. A column of their own would move the columns that scripts read."""
    if consumer["waiting"]:
        return f"no: {consumer['waiting']} waiting"
    if consumer["lag"] is None:
        return "not known"
    if consumer["lag"] and "celery_workers" in consumer:
        return f"no: {consumer['lag']} waiting"
    return _drained(consumer["drain_s"], consumer["parked"] or consumer["held_keys"])


def _drained(left: float | None, set_aside: int) -> str:
    """Describes when a backlog will be drained, given the estimated seconds ``left``. ``set_aside`` counts held and parked
    messages, which the estimate leaves out, since their time is unknown."""
    if left is None:
        return "not draining"
    if left == 0 and set_aside:
        return "not drained"
    return "drained" if left == 0 else f"drained in {duration(left)}"


def health(app: AppArgument = None, app_option: AppOption = None, service: ServiceOption = None, json: Json = False) -> None:
    """Show the problems that need attention now.

    Each problem is shown with its fix. Exits with status 1 if there are any problems that are not muted.
    """
    with console(app or app_option) as app_console:
        numbers = read(app_console, service, status_hooks())
        found = ProblemWatch(app_console.app, status_hooks(), service).look(numbers)
        sources = {declared.source for declared in app_console.app.chosen(None)}
    problems = [finding._replace(fix=copyable(finding.fix, app or app_option, sources)) for finding in found.findings]
    warnings = list(map(as_finding, found.warnings))
    if json:
        as_json({"ok": not problems, "findings": list(map(as_finding, problems)), "warnings": warnings, "muted": found.muted})
    else:
        for problem in problems:
            since = "" if problem.since_s is None else f"problem began {duration(problem.since_s)} ago"
            about = ", ".join(filter(None, [since, problem.owner and f"owner: {problem.owner}"]))
            say(
                f"{problem.where}: {problem.what}{about and f' ({about})'}\n  do: {problem.fix}"
                + (f", and see the runbook: {problem.runbook}" if problem.runbook else "")
            )
        if not problems:
            say("healthy")
        _note_warnings_and_mutes(found, app or app_option)
    raise typer.Exit(1 if problems else 0)


def config(app: AppArgument = None, app_option: AppOption = None, service: ServiceOption = None, json: Json = False) -> None:
    """Show each setting's value and where it came from.

    Secrets are masked.
    """
    loaded = load(app_name(app or app_option))
    chosen = loaded.chosen(service)
    unknown = unknown_variables(loaded.services)
    if json:
        as_json(
            {
                "app": loaded.name,
                "unknown_variables": unknown,
                "services": {
                    s.name: {name: {"value": value, "from": origin} for name, value, origin in shown(loaded.settings[s.name])}
                    for s in chosen
                },
            }
        )
        return
    for declared in chosen:
        say(f"service {declared.name}")
        table(("setting", "value", "from"), shown(loaded.settings[declared.name]))
    for name in unknown:
        say(f"{name} is ignored: no setting has this name")


def running(
    app: AppArgument = None,
    app_option: AppOption = None,
    consumer: ConsumerOption = None,
    limit: Limit = 100,
    service: ServiceOption = None,
    json: Json = False,
) -> None:
    """List the handlers, tasks and jobs that are running now.

    The longest-running calls come first.
    """
    with console(app or app_option) as app_console:
        places = app_console.places(consumer, service)
        rows = longest_first([row for database, name in places for row in runs(app_console, database, name, service)])
    if len(rows) > limit:
        note(f"these are the {limit} longest of {len(rows)} running calls; raise --limit to see more")
    if json:
        as_json(rows[:limit])
    else:
        _print(rows[:limit])


def print_long_runs(consumers: Sequence[ConsumerStatus], app: str | None) -> None:
    """Prints the table of long-running handlers for the ``status`` command, or nothing if there are none."""
    if rows := longest_first([row for consumer in consumers for row in consumer["long_runs"]]):
        say()
        _print(rows)
        if (count := sum(consumer["running"] for consumer in consumers)) > len(rows):
            say(f"to list all {count} running calls: bothends running{app_options(app)}")


def _print(rows: Sequence[Run]) -> None:
    table(
        ("running for", "consumer", "name", "key", "attempt", "message", "worker"),
        [
            [
                duration(row["age_s"]),
                row["consumer"],
                "not known" if row["name"] is None else row["name"],
                row["key"],
                row["attempt"],
                which(row),
                row["worker"] + ("" if row["worker_alive"] else " (may have died)"),
            ]
            for row in rows
        ],
        empty="nothing runs",
    )
