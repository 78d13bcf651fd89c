"""``dead``: list, show, redrive, edit and discard dead letters, and put their causes on hold."""

from __future__ import annotations

import shlex
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer

from bothends.admin import causes, open_calls, outbox, redrive_preview
from bothends.admin.console import AdminDatabase, AdminSession, actor, console
from bothends.admin.dead_letters import LIST_MAX, letters, record_of, show
from bothends.admin.diffs import diff
from bothends.admin.keys import later_versions
from bothends.cli.bodies import check_readable, in_editor, read_body
from bothends.cli.dead_redrive import MORE_MATCH, redrive_letters
from bothends.cli.dead_screen import print_groups, print_letter, print_letters
from bothends.cli.options import AppOption, By, Json, Reason, ServiceOption, Yes, duration_option
from bothends.cli.output import (
    CliUsageError,
    app_options,
    as_json,
    ask,
    columns_for_rows,
    copyable,
    echo,
    note,
    note_cut,
    note_open_calls,
    say,
    table,
)
from bothends.core.display import amount, describe_dead_letters, duration
from bothends.engine.repairs import redrive_jobs
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.dead_letters import DeadLetterFilter, discard, edit
from bothends.engine.repairs.errors import OperatorTargetNotFound
from bothends.engine.repairs.redrive import Outcome, decision, redrive
from bothends.errors import ConfigError
from bothends.stores.steps import Steps, run

app = typer.Typer(no_args_is_help=True)

ConsumerOption = Annotated[str | None, typer.Option("--consumer", help="Select this consumer, named as service.consumer.")]
OutboxOption = Annotated[
    bool, typer.Option("--outbox", help="Select outbox events that the broker rejected, instead of a consumer's messages.")
]
Ids = Annotated[list[int] | None, typer.Argument(metavar="[ID]...", help="IDs from `bothends dead list`.")]
Fingerprint = Annotated[
    str | None,
    typer.Option("--fingerprint", help="The fingerprint that identifies dead letters with the same cause. A prefix is enough."),
]
Why = Annotated[str | None, typer.Option("--dead-reason", help="Select dead letters with this reason, such as handler_error.")]
Name = Annotated[
    str | None, typer.Option("--name", metavar="NAME", help="Select dead letters with this event type or task name.")
]
Older = Annotated[float | None, duration_option("--older-than", "Select dead letters that are older than this")]
Limit = Annotated[int, typer.Option("--limit", min=1, max=LIST_MAX, help="The maximum number of entries.")]
Cause = Annotated[
    str,
    typer.Argument(
        metavar="FINGERPRINT", help="The fingerprint that identifies dead letters with the same cause. A prefix is enough."
    ),
]
_CAUSES_SHOWN = 5
"""Largest number of a database's causes that are offered when a fingerprint matches several."""


@app.command("list")
def list_(
    group: Annotated[
        str | None,
        typer.Option(
            "--group", help="With `--group fingerprint`, show one entry for each group of dead letters with the same cause."
        ),
    ] = None,
    consumer: ConsumerOption = None,
    outbox_: OutboxOption = False,
    fingerprint: Fingerprint = None,
    why: Why = None,
    older: Older = None,
    called: Name = None,
    limit: Limit = 100,
    app_: AppOption = None,
    service: ServiceOption = None,
    json: Json = False,
) -> None:
    """List open dead letters.

    A dead letter is a message that is no longer retried. The list is in the order in which the messages first failed.
    """
    if group not in (None, "fingerprint"):
        raise CliUsageError("--group accepts only the value fingerprint")
    lists: list[list[dict[str, Any]]] = []
    with console(app_) as app_console:
        for database, name in app_console.places_of_letters(consumer, service):
            admin = database.store.admin
            wanted = DeadLetterFilter(fingerprint=fingerprint, reason=why, older_than_s=older, name=called)
            if outbox_:
                lists.append([{"service": database.name, **row} for row in _dead_events(database, wanted, limit)])
                continue
            wanted = replace(wanted, consumer=name, prefixes=() if name else app_console.prefixes(database, service))
            if group:
                lists.append(database.ask_list(causes.causes(admin, wanted, limit)))
            else:
                listed = database.ask_list(letters(admin, wanted, limit=limit))
                lists.append([{**letter.as_json(), "service": database.name} for letter in listed])
    rows = [row for database_rows in lists for row in database_rows]
    note_cut(lists, limit)
    if json:
        as_json(rows)
    elif outbox_:
        columns = columns_for_rows(rows, "seq", "service", "topic", "key", "name", "reason", "attempts", "request")
        table(columns, rows, empty="no dead events in the outbox")
    elif rows and sys.stdout.isatty():
        (print_groups if group else print_letters)(rows, app_options(app_))
    elif group:
        table(
            columns_for_rows(
                rows, "count", "consumer", "fingerprint", "reason", "owner", "oldest", "example", "error", "hold", "name"
            ),
            [
                {**row, "error": row["error"][:200], "hold": row["hold"] and "until {until}: {note}".format(**row["hold"])}
                for row in rows
            ],
            empty="no dead letters",
        )
    else:
        columns = columns_for_rows(rows, "id", "consumer", "reason", "fingerprint", "key", "name", "attempts", "age", "error")
        lines = [{**row, "age": duration(row["age_s"]), "error": row["error"][:80]} for row in rows]
        table(columns, lines, empty="no dead letters")


def _dead_events(
    database: AdminDatabase, wanted: DeadLetterFilter, limit: int, *, discarded: bool = True, overtaken: bool | None = None
) -> list[dict[str, Any]]:
    if wanted.fingerprint is not None:
        raise CliUsageError(
            "events in the outbox have no fingerprint; select them with their numbers, --name, --dead-reason or --older-than"
        )
    return database.ask(
        outbox.dead(
            database.store.admin,
            seqs=wanted.ids,
            limit=limit,
            reason=wanted.reason,
            older_than_s=wanted.older_than_s,
            name=wanted.name,
            discarded=discarded,
            overtaken=overtaken,
        )
    )


@app.command("show")
def show_(
    id_: Annotated[int, typer.Argument(metavar="ID", help="An ID from `bothends dead list`.")],
    consumer: ConsumerOption = None,
    app_: AppOption = None,
    service: ServiceOption = None,
    json: Json = False,
) -> None:
    """Show the details of one dead letter.

    The output includes the body, headers, failed attempts, external calls and audit trail.
    """
    with console(app_) as app_console:
        database, shown = _find_dead_letter([database for database, _ in app_console.places_of_letters(consumer, service)], id_)
        declared, foreign = app_console.declared(shown["consumer"]), not app_console.declares(database, shown["consumer"])
    if json:
        as_json(shown)
    else:
        runbook = declared.runbook if declared is not None else None
        print_letter(shown, runbook, undeclared_in=app_console.app.name if foreign else None, options=app_options(app_))


def _find_dead_letter(databases: list[AdminDatabase], id_: int) -> tuple[AdminDatabase, dict[str, Any]]:
    """Returns the dead letter with that number, and the database that has it. Raises ConfigError if several do."""
    shown: list[tuple[AdminDatabase, dict[str, Any]]] = []
    missing: OperatorTargetNotFound | None = None
    for database in databases:
        try:
            shown.append((database, database.ask(show(database.store.admin, id_))))
        except OperatorTargetNotFound as error:
            missing = error
    if not shown and missing is not None:
        raise missing
    if len(shown) > 1:
        names = ", ".join(database.name for database, _ in shown)
        raise ConfigError(f"{len(shown)} databases have a dead letter {id_}; add --service ({names})")
    return shown[0]


@app.command("redrive")
def redrive_(
    ids: Ids = None,
    consumer: ConsumerOption = None,
    fingerprint: Fingerprint = None,
    why: Why = None,
    older: Older = None,
    called: Name = None,
    outbox_: OutboxOption = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show how many dead letters are ready, overtaken or refused, and change nothing.")
    ] = False,
    include_overtaken: Annotated[
        bool | None,
        typer.Option(
            "--include-overtaken/--skip-overtaken",
            help="Whether to redrive dead letters whose key has, or may have, continued with newer events, so that they run "
            "out of order. By default, only those that you select by ID are redriven.",
        ),
    ] = None,
    rate: Annotated[
        float | None,
        typer.Option("--rate", min=0.001, max=10_000, help="The maximum number of dead letters to redrive per second."),
    ] = None,
    stop_after_failures: Annotated[
        int | None,
        typer.Option("--stop-after-failures", min=1, help="Stop after this many messages have become dead letters again."),
    ] = None,
    wait: Annotated[
        bool, typer.Option("--wait", help="Wait until each message has been handled or has become a dead letter again.")
    ] = False,
    wait_timeout: Annotated[float, duration_option("--wait-timeout", "The time limit for --wait", 1, 86_400)] = 3600,
    detach: Annotated[bool, typer.Option("--detach", help="Start the redrive job and exit. The workers run the job.")] = False,
    effect: Annotated[
        list[str] | None,
        typer.Option(
            "--effect",
            help="Resolve the external call NAME, whose outcome is unknown. NAME=not-done: the call did not take effect. "
            "NAME=done:JSON: it took effect and returned this value. NAME=repeat: it is safe to repeat. Can be repeated.",
        ),
    ] = None,
    limit: Limit = LIST_MAX,
    app_: AppOption = None,
    service: ServiceOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Run dead letters through their handlers again.

    Each redriven message runs before any waiting messages with the same key.

    If you select dead letters with a filter, the command leaves out those that could do harm, and says how many: dead letters
    that newer events with the same key have overtaken, and those that may have been handled already.
    """
    if wait and detach:
        raise CliUsageError("--wait and --detach cannot be combined; use only one of them")
    if outbox_ and (consumer or wait or rate or effect or stop_after_failures):
        raise CliUsageError(
            "--consumer, --wait, --rate, --effect and --stop-after-failures apply only to dead letters; "
            "omit them when you use --outbox"
        )
    wanted = DeadLetterFilter(
        ids=ids or (),
        fingerprint=fingerprint,
        reason=why,
        older_than_s=older,
        name=called,
        states=("open", "discarded") if ids else ("open",),
    )
    if consumer is None and not wanted.narrow() and not outbox_:
        raise CliUsageError(
            "no dead letters are selected; pass their IDs, or use --consumer, --fingerprint, --name, --dead-reason, "
            "--older-than or --outbox"
        )
    with console(app_) as app_console:
        if outbox_:
            database, _ = app_console.place(None, service, "--outbox")
            who = actor(by, reason)
            _redrive_outbox(
                database, wanted, limit, who, include_overtaken=include_overtaken, yes=yes, json=json, dry_run=dry_run
            )
            return
        if ids:
            database, _ = app_console.letters(ids, consumer, service)
        else:
            database, name = app_console.place(consumer, service, "a filter")
            # Without a consumer's name, select only this application's consumers: another application may use the same
            # database.
            wanted = replace(wanted, consumer=name, prefixes=() if name else app_console.prefixes(database, service))
        decisions = {parsed.name: parsed for parsed in map(decision, effect or ())}
        who = actor(by, reason)
        start = partial(
            redrive_jobs.start,
            database.store.admin,
            actor=who,
            include_overtaken=bool(include_overtaken),
            rate=rate,
            stop_after_failures=stop_after_failures,
            decisions=decisions,
        )
        redrive_letters(
            app_console,
            database,
            start,
            wanted,
            decisions,
            who,
            limit=limit,
            include_overtaken=include_overtaken,
            dry_run=dry_run,
            detach=detach,
            wait_s=wait_timeout if wait else None,
            yes=yes,
            json=json,
            app=app_,
        )


@app.command("jobs")
def jobs_(app_: AppOption = None, service: ServiceOption = None, json: Json = False) -> None:
    """List the latest redrive jobs with their progress."""
    with console(app_) as app_console:
        rows = [
            {**row, "service": database.name}
            for database in app_console.databases(service)
            for row in database.ask(redrive_jobs.jobs(database.store.admin, prefixes=app_console.prefixes(database, service)))
        ]
    if json:
        as_json(rows)
        return
    table(
        ("id", "consumer", "state", "total", "left", "waiting", "done", "failed again", "skipped", "refused", "by"),
        [{**row, "consumer": ", ".join(row["consumers"])} for row in rows],
        empty="no redrive jobs",
    )
    if any(row["unattended"] for row in rows):
        say(copyable("no worker is running the unfinished redrive jobs; start `bothends work`", app_))


@app.command("cancel")
def cancel_(
    job: Annotated[int, typer.Argument(metavar="JOB", min=1, max=2**62, help="An ID from `bothends dead jobs`.")],
    app_: AppOption = None,
    service: ServiceOption = None,
    by: By = None,
    reason: Reason = "",
    json: Json = False,
) -> None:
    """Cancel a redrive job.

    The dead letters that the job has not redriven yet stay open.
    """
    with console(app_) as app_console:
        database, _ = app_console.place(None, service, "the number of a redrive job")
        database.transact(partial(redrive_jobs.cancel, database.store.admin, job, actor(by, reason)))
        row = database.ask(redrive_jobs.job(database.store.admin, job))
    if json:
        as_json(row)
    else:
        say(f"job {job} is {row['state']}: {row['redriven']} of {row['total']} were redriven")


@app.command("hold")
def hold_(
    fingerprint: Cause,
    until: Annotated[
        str, typer.Option("--until", help="When the hold ends: a duration such as 30m, 12h or 3d, or a date or time in UTC.")
    ],
    reason: Annotated[
        str, typer.Option("--reason", help="Why these dead letters can wait. The note is shown next to the group.")
    ],
    consumer: ConsumerOption = None,
    app_: AppOption = None,
    service: ServiceOption = None,
    by: By = None,
    json: Json = False,
) -> None:
    """Mute the alerts for dead letters with the same cause.

    While the fingerprint is on hold, its dead letters are still counted, but `bothends health` and alerts ignore them.
    """
    end = causes.until_of(until)
    with console(app_) as app_console:
        database, name, full_fingerprint = _find_cause(app_console, fingerprint, consumer, service)
        database.transact(partial(causes.hold, database.store.admin, name, full_fingerprint, end, actor(by, reason)))
    if json:
        as_json({"consumer": name, "fingerprint": full_fingerprint, "until": end.isoformat()})
    else:
        say(f"fingerprint {full_fingerprint} of {name} is on hold until {end:%Y-%m-%d %H:%M %Z}")


@app.command("release")
def release_(
    fingerprint: Cause,
    consumer: ConsumerOption = None,
    app_: AppOption = None,
    service: ServiceOption = None,
    by: By = None,
    reason: Reason = "",
    json: Json = False,
) -> None:
    """End a hold early, so that its dead letters raise alerts again."""
    with console(app_) as app_console:
        database, name, full_fingerprint = _find_cause(app_console, fingerprint, consumer, service)
        ended = database.transact(partial(causes.release, database.store.admin, name, full_fingerprint, actor(by, reason)))
    if json:
        as_json({"consumer": name, "fingerprint": full_fingerprint, "released": ended})
    else:
        say(f"fingerprint {full_fingerprint} of {name} {'is no longer' if ended else 'was not'} on hold")


def _find_cause(
    console: AdminSession, fingerprint: str, consumer: str | None, service: str | None
) -> tuple[AdminDatabase, str, str]:
    """Returns the database, consumer and full fingerprint of the failure cause that a fingerprint prefix selects. Raises
    OperatorTargetNotFound if none matches, and CliUsageError if several do."""
    matches: list[tuple[AdminDatabase, str, str]] = []
    for database, name in console.places(consumer, service):
        prefixes = () if name else console.prefixes(database, service)
        wanted = DeadLetterFilter(consumer=name, fingerprint=fingerprint, prefixes=prefixes)
        rows = database.ask_list(causes.causes(database.store.admin, wanted, _CAUSES_SHOWN))
        matches += [(database, row["consumer"], row["fingerprint"]) for row in rows]
    if not matches:
        raise OperatorTargetNotFound(
            f"no dead letter has the fingerprint {fingerprint}; `bothends dead list --group fingerprint` lists the fingerprints"
        )
    if len(matches) > 1:
        choices = ", ".join(f"{whole} --consumer {name}" for _, name, whole in matches)
        raise CliUsageError(f"several groups of dead letters match; use one of: {choices}")
    return matches[0]


@app.command("edit")
def edit_(
    id_: Annotated[int, typer.Argument(metavar="ID", help="An ID from `bothends dead list`.")],
    body: Annotated[
        Path | None,
        typer.Option("--body", help="A file with the new body, or - for stdin. Without this option, $EDITOR opens."),
    ] = None,
    then_redrive: Annotated[bool, typer.Option("--redrive", help="Redrive the dead letter after editing it.")] = False,
    consumer: ConsumerOption = None,
    app_: AppOption = None,
    service: ServiceOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Change the body of one dead letter.

    The message keeps its ID, and the hashes of the old and the new body are stored.
    """
    with console(app_) as app_console:
        database, _ = app_console.letters([id_], consumer, service)
        admin = database.store.admin
        consumer_name, record = database.ask(record_of(admin, id_))
        old = record.value or b""
        editable = database.redactor.editable(old)
        typed = read_body(body) if body is not None else in_editor(editable)
        new = database.redactor.restored(old, typed)
        changed = new != old and typed != editable
        lines = diff(editable, typed) if changed else []
        stored = new if changed else record.value  # an unchanged tombstone keeps its body of None
        if not json:
            echo("\n".join(lines) or ("only the line endings differ" if changed else "no difference"))
        if changed or then_redrive:
            check_readable(app_console.declared(consumer_name), record, stored)
        chosen = (
            database.ask_list(letters(admin, DeadLetterFilter(ids=[id_], states=("open", "discarded")))) if then_redrive else []
        )
        overtaken = id_ in run(redrive_preview.overtaken(app_console, admin, chosen), database.connection)
        if overtaken and not json:
            say("overtaken: newer events with the same key may have been handled, so this message will run out of order")
        if changed or then_redrive:
            actions = ["save the new body"] if changed else []
            if then_redrive:
                actions.append("run its message again")
            does = " and ".join(actions)
            ask(f"Dead letter {id_} of {consumer_name}: {does}?", yes)

        def both() -> Steps[Outcome | None]:
            yield from edit(admin, id_, stored, actor(by, reason))
            return (yield from redrive(admin, id_, actor(by, reason))) if then_redrive else None

        outcome = database.transact(both)
    if json:
        as_json({"id": id_, "changed": changed, "diff": lines, "problem": None, "redrive": outcome, "overtaken": overtaken})
    elif changed and not outcome:
        options = ("" if consumer is None else f" --consumer {shlex.quote(consumer)}") + app_options(app_)
        command = f"bothends dead redrive {id_}{options}"
        say(f"dead letter {id_} of {consumer_name} now has the new body; `{command}` runs its message again")
    elif outcome:
        command = f"bothends dead show {id_}{app_options(app_)}"
        say(f"dead letter {id_} of {consumer_name}: {outcome.replace('_', ' ')}; `{command}` shows the outcome")


@app.command("discard")
def discard_(
    ids: Annotated[list[int], typer.Argument(metavar="ID...", help="IDs from `bothends dead list`.")],
    consumer: ConsumerOption = None,
    outbox_: OutboxOption = False,
    app_: AppOption = None,
    service: ServiceOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Close dead letters without handling their messages.

    You can still redrive a discarded dead letter by its ID.
    """
    with console(app_) as app_console:
        names: list[str] = []
        if outbox_:
            database, _ = app_console.place(consumer, service, "the number of an event")
        else:
            database, names = app_console.letters(ids, consumer, service)
        admin, who = database.store.admin, actor(by, reason)

        def counted(count: int) -> str:
            return amount(count, "dead event") if outbox_ else describe_dead_letters(count, names)

        chosen = [] if outbox_ else database.ask_list(letters(admin, DeadLetterFilter(ids=ids), limit=len(ids)))
        note_open_calls(database.ask(open_calls.of_letters(admin, chosen)))
        ask(f"Discard {counted(len(ids))}?", yes)

        def all_or_none() -> Steps[int]:
            count = 0
            for id_ in ids:
                count += yield from outbox.request(admin, id_, "discard", who) if outbox_ else discard(admin, id_, who)
            return count

        done = database.transact(all_or_none)
        for name in names:
            if later := later_versions(app_console.declared(name)):
                note(copyable(f"{name}: if a message has a version, {later}", app_))
    if json:
        as_json({"asked": len(ids), "discarded": done})
    else:
        summary = f"a relay will discard {counted(done)}" if outbox_ else f"{counted(done)} discarded"
        say(summary + (f", {len(ids) - done} already discarded" if done < len(ids) else ""))


def _redrive_outbox(
    database: AdminDatabase,
    wanted: DeadLetterFilter,
    limit: int,
    who: AuditActor,
    *,
    include_overtaken: bool | None,
    yes: bool,
    json: bool,
    dry_run: bool,
) -> None:
    """Asks the relays to publish dead outbox events again: those that ``wanted`` selects, or all. A discarded event is included
    only if it is selected by its number, and one that no longer holds its key also with ``include_overtaken``."""
    select = partial(_dead_events, database, wanted, discarded=bool(wanted.ids))
    takes_all = redrive_preview.takes_overtaken(wanted, include_overtaken)
    sequence_numbers = [row["seq"] for row in select(limit + 1, overtaken=None if takes_all else False)]
    left_out = 0 if takes_all else len(select(LIST_MAX, overtaken=True))
    chosen = sequence_numbers[:limit]
    more = len(sequence_numbers) > limit
    result: dict[str, object] = {"dry_run": True}
    line = amount(len(chosen), "dead event")
    if not dry_run:
        if chosen:
            ask(f"Publish {line} again?", yes)
        asked = sum(database.transact(partial(outbox.request, database.store.admin, seq, "retry", who)) for seq in chosen)
        result = {"requested": asked}
        line = f"a relay will publish {amount(asked, 'dead event')} again"
    if json:
        as_json({"total": len(chosen), "more": more, "left_out": left_out, **result})
        return
    say(line + (MORE_MATCH if more else ""))
    if left_out:
        say(
            f"left out: {amount(left_out, 'dead event')}, since newer events with the same key may have been published. To "
            "publish one out of order, pass its number; to publish all, add --include-overtaken"
        )
