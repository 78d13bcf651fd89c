"""``consumers``: list, pause, resume, reset, drop, detach, forget."""

from __future__ import annotations

from collections import Counter
from typing import Annotated, Any

import typer

from bothends.admin import consumers as operations
from bothends.admin import open_calls
from bothends.admin.console import actor, console
from bothends.admin.consumers import of_worker
from bothends.admin.keys import receiver_of
from bothends.admin.last_position import remove_group
from bothends.admin.left_behind import left_by, read_all
from bothends.admin.purge import PurgeStatistics, purge_forgotten
from bothends.admin.queues import left_behind
from bothends.base.config.urls import mask
from bothends.cli.options import AppOption, By, ConsumerName, Json, Reason, ServiceOption, Yes
from bothends.cli.output import as_json, ask, fields, note, note_open_calls, progress, say, table
from bothends.cli.resets import reset_
from bothends.core.display import amount, with_capped
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.errors import hint
from bothends.features.limits.dropping import WHY_LEFT, ParkedMessageDropper

app = typer.Typer(no_args_is_help=True)


def drop_(
    consumer: ConsumerName,
    value: Annotated[
        str | None, typer.Option("--value", help="Drop only the messages for which the by= of a Limit or Retry has this value.")
    ] = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show what would be dropped and what would remain, and change nothing.")
    ] = False,
    app_: AppOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Drop a consumer's backlog of waiting messages.

    This drops the messages that wait in the database and whose handler has not started, for example because of a limit or an
    outage. The caller of a dropped request receives a failure reply. Messages whose handler has started and saga compensations
    are kept and listed. Workers can keep running.
    """
    with console(app_) as app_console:
        service, name = of_worker(app_console, consumer)
        drop = ParkedMessageDropper(app_console.database(service), name, receiver := receiver_of(app_console, name), value)
        with progress("searching", drop.parked) as advance:
            report = drop.dry_run(advance)
        matched = Counter(use.limit for use in drop.matches.elements())
        if report.dropped and not dry_run:
            where = "".join(f", {count} by {limit}" for limit, count in matched.items()) if len(matched) > 1 else ""
            ask(f"Permanently drop {amount(report.dropped, 'message')} of {name}{where}?", yes)
            with progress("dropping", drop.parked) as advance:
                report = drop.run(report, actor(by, reason), advance)
        can_reset = not json and app_console.has_positions(service) and bool(receiver and receiver.declared.topics)
    if json:
        as_json({"consumer": name, **vars(report), "matched": matched, "dry_run": dry_run})
        return
    callers = f", with {amount(report.answered, 'failure reply', 'failure replies')}" if report.answered else ""
    say(f"{name}: {amount(report.dropped, 'message')} {'would be dropped' if dry_run else 'dropped'}{callers}")
    if value is not None and not matched:
        say(f"none of the {amount(drop.parked, 'waiting message')} has this value for the by= of a Limit or Retry")
    for why, count in report.left.items():
        say(f"{count} left ({why}): {WHY_LEFT[why]}")
    if report.listed:
        table(("why", "key", "id", "type"), report.listed)
    skip = f". To give up all of them, stop the workers and run `bothends consumers reset {consumer} --to latest`"
    reset = skip if can_reset else ""
    say(f"messages that are still in the broker are not dropped: run this command again once workers have fetched them{reset}")


@app.command("list")
def list_(app_: AppOption = None, service: ServiceOption = None, json: Json = False) -> None:
    """List the consumers that have run.

    The list shows each consumer's owner, topics and first start, whether it is paused, and how many messages it has processed.
    That number is approximate: workers update it once a second, so it omits the last second of a killed worker.
    """
    rows: list[dict[str, Any]] = []
    with console(app_) as app_console:
        names = [declared.name for declared in app_console.app.chosen(service)]
        for database in app_console.databases(service):
            rows += database.ask(operations.consumers(database.store.admin, names, app_console.prefixes(database, service)))
    if json:
        as_json(rows)
    else:
        columns = ("consumer", "owner", "topics", "start", "started_at", "paused", "processed")
        table(columns, rows, empty="no consumer has run yet")


@app.command("pause")
def pause_(
    consumer: ConsumerName, app_: AppOption = None, by: By = None, reason: Reason = "", yes: Yes = False, json: Json = False
) -> None:
    """Pause a consumer on all workers.

    No handler starts more than two seconds later, not even for a retry or for a message that a worker has already fetched.
    Handlers that are already running finish normally.
    """
    _set_paused(consumer, True, app_, by, reason, yes, json)


@app.command("resume")
def resume_(
    consumer: ConsumerName, app_: AppOption = None, by: By = None, reason: Reason = "", yes: Yes = False, json: Json = False
) -> None:
    """Resume a paused consumer.

    If the consumer is waiting for an unavailable external system, it tries that system again immediately.
    """
    _set_paused(consumer, False, app_, by, reason, yes, json)


@app.command("detach")
def detach_(
    app_: AppOption = None, service: ServiceOption = None, by: By = None, reason: Reason = "", yes: Yes = False
) -> None:
    """Mark this database as a copy of another database.

    Use this command after you copy a whole server or disk, for example from a snapshot. Also set a group_prefix for the copy,
    so that its consumers have their own consumer groups and do not take events away from the original.
    """
    with console(app_) as app_console:
        database, _ = app_console.place(None, service, "consumers detach")
        ask(f"Is {mask(database.store.url)} a copy of a database that is still in use?", yes)
        database.transact(lambda: operations.detach(database.store.admin, database.name, actor(by, reason)))
    say("detached; set group_prefix (BOTHENDS_GROUP_PREFIX) before you start workers")


@app.command("forget")
def forget_(
    consumer: ConsumerName,
    app_: AppOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what would be removed, and change nothing.")] = False,
    unhandled: Annotated[
        bool,
        typer.Option(
            "--unhandled",
            help="Remove the consumer even if it has parked messages, dead letters or scheduled work. They will never be "
            "handled.",
        ),
    ] = False,
    adopt: Annotated[
        bool,
        typer.Option(
            "--adopt",
            help="Delete the consumer group even though it belongs to the previous database. Use this after a restore or "
            "pg_upgrade.",
        ),
    ] = False,
) -> None:
    """Remove a consumer that the code no longer declares.

    This deletes the consumer's inbox rows, parked messages, dead letters and records of external calls, and its consumer group
    or queues at the broker. The events that it emitted and the audit log are kept. Stop the consumer's workers first.

    The consumer's last position is kept in the database. If a later release declares the consumer again without start=, as
    after a rollback, it continues there. On a queue broker, it misses the events that were published in between.
    """
    with console(app_) as app_console:
        service, row = operations.forgettable(app_console, consumer)
        name, group = (consumer, consumer) if row is None else (row.name, row.group)
        database = app_console.database(service)
        queued = {} if row is None else left_behind(app_console, service, row, adopt=adopt)
        owed = {} if row is None or unhandled else left_by(app_console, database, row, read_all(app_console.databases()))
        counts = (
            {}
            if row is None
            else {
                **database.ask(operations.count_rows_by_kind(database.store.admin, row.id)),
                **operations.unread_retries(app_console, service, row),
                **(queued or {}),
            }
        )
        report = {"consumer": name, "group": group, **counts}
        stays = f"the group {group} stays at the broker, since it belongs to another database"
        if queued is None:
            report["stays"] = f"{stays}; if this database has replaced the other one, add --adopt"
        note_open_calls([] if row is None else database.ask(open_calls.of_consumer(database.store.admin, row.id)))
        note(operations.describe_return(app_console, service, name, row, has_foreign_group=queued is None))
        refusal = operations.unhandled_work(name, counts, owed) if counts and not unhandled else None
        if dry_run:
            report["refusal"] = refusal and hint(refusal)
            if json:
                as_json(with_capped(report) | {"dry_run": True})
            else:
                fields(report)
            return
        if refusal:
            raise OperatorCommandRefused(refusal)
        warning = f"Note: {report['stays']}. " if queued is None else ""
        ask(f"{warning}Forget {name}" + "".join(f", {count} {kind}" for kind, count in counts.items() if count) + "?", yes)
        # Leave the broker alone in three cases: a job reads no topic, the group of an application's own consumer loop belongs
        # to that application, and the group of a copied database belongs to the original.
        if row is None:
            app_console.broker(service).forget(group)
        elif row.topics and queued is not None:
            remove_group(database, app_console.broker(service), row)
        if row is not None:
            database.transact(lambda: operations.forget(database.store.admin, name, actor(by, reason), unhandled=unhandled))
            purge_forgotten(database.connection, database.store.admin, purged=PurgeStatistics())
    left = f"; {stays}" if queued is None else ""
    if json:
        as_json(with_capped(report))
    else:
        say(f"{name} is forgotten{left}")


def _set_paused(consumer: str, paused: bool, app_: str | None, by: str | None, reason: str, yes: bool, json: bool) -> None:
    verb = "pause" if paused else "resume"
    with console(app_) as app_console:
        service, name = operations.of_worker(app_console, consumer)
        database = app_console.database(service)
        ask(f"{verb} {name}?", yes)
        changed = database.transact(lambda: operations.set_paused(database.store.admin, name, paused, actor(by, reason)))
    if json:
        as_json({"consumer": name, "paused": paused, "changed": changed})
    else:
        say(f"{name} is {'paused' if paused else 'running'}" + ("" if changed else " already"))


app.command("reset")(reset_)
app.command("drop")(drop_)
