"""``keys``: list, show, retry, skip, replace, advance."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Annotated, Any, Literal

import typer

from bothends.admin import keys as operations
from bothends.admin import outbox
from bothends.admin.console import actor, console
from bothends.base.events import SEQUENCE_MAX
from bothends.cli.bodies import check_readable, read_body
from bothends.cli.dead import ConsumerOption, Limit, OutboxOption
from bothends.cli.options import AppOption, By, Json, Reason, ServiceOption, Yes
from bothends.cli.output import CliUsageError, as_json, ask, columns_for_rows, duration, fields, note_cut, say, table
from bothends.core.display import parse
from bothends.stores.steps import Steps

app = typer.Typer(no_args_is_help=True)

Key = Annotated[str, typer.Argument(metavar="KEY", help="Text, or base64:... for bytes that are none.")]
Topic = Annotated[str | None, typer.Option("--topic", help="Where the key waits in several topics.")]

# States as ``admin.keys`` returns them, with their text for people.
_SHOWN = {
    "parked": "retrying",
    "held": "held behind a dead letter",
    "schema": "waits for a newer worker",
    "gap": "waits for an earlier version",
    "waiting": "waits for its turn",
}


@app.command("list")
def list_(
    consumer: ConsumerOption = None,
    outbox_: OutboxOption = False,
    limit: Limit = 100,
    app_: AppOption = None,
    service: ServiceOption = None,
    json: Json = False,
) -> None:
    """List the keys that wait, the longest waiting first."""
    lists: list[list[dict[str, Any]]] = []
    with console(app_) as app_console:
        if outbox_:
            for database in app_console.databases(service):
                held = database.ask(outbox.keys(database.store.admin, limit=limit))
                lists.append([{"service": database.name, **row} for row in held])
        else:
            for database, name in app_console.places(consumer, service):
                consumer_names = [
                    row.name for row, owner, _ in app_console.owned(database) if owner in app_console.app.chosen(service)
                ]
                for consumer_name in [name] if name else consumer_names:
                    lists.append(database.ask_list(operations.keys(database.store.admin, consumer_name, limit=limit)))
    rows = [row for consumer_rows in lists for row in consumer_rows]
    note_cut(lists, limit)
    if json:
        as_json(rows)
    elif outbox_:
        columns = columns_for_rows(rows, "key", "topic", "state", "attempts", "reason", "next_at", "request", "name")
        table(columns, rows, empty="no keys wait in the outbox")
    else:
        columns = columns_for_rows(rows, "key", "consumer", "topic", "state", "waiting", "age", "next", "name")
        table(columns, [_line(row)[: len(columns)] for row in rows], empty="no keys wait")


def _line(row: dict[str, Any]) -> list[Any]:
    key = row["key"] or f"(no key) {row['message_id']}"
    state = _SHOWN.get(row["state"], row["state"])
    if row["state"] == "gap" and (early := re.fullmatch(r"(.*)#(\d+)#\w+", row["message_id"] or "")):  # see Entity.gap_key
        key = early[0]
        state = f"version {int(early[2])} of {early[1]} {state}"
    return [key, row["consumer"], row["topic"], state, row["waiting"], duration(row["age_s"]), row["next_at"], row["name"]]


@app.command("show")
def show_(key: Key, consumer: ConsumerOption = None, topic: Topic = None, app_: AppOption = None, json: Json = False) -> None:
    """Show one key of a consumer: its first message, and those that wait behind it."""
    if consumer is None:
        raise CliUsageError("the key alone is not enough; give --consumer service.consumer")
    with console(app_) as app_console:
        owner, name = app_console.consumer(consumer)
        database = app_console.database(owner)
        shown = database.ask(operations.show(database.store.admin, name, parse(key), topic=topic))
    if json:
        as_json(shown)
        return
    state = _SHOWN.get(shown["state"], shown["state"])
    fields({**shown, "state": state, "waiting": shown["parked"], "parked": None, "capped": None})
    columns = columns_for_rows(shown["waiting"], "position", "id", "name", "attempts", "reason", "parked at", "error")
    table(columns, [{**row, "error": row["error"][:80]} for row in shown["waiting"]], empty="nothing is parked")


def _change(
    verb: Literal["retry", "skip", "replace"],
    key: str,
    consumer: str | None,
    outbox_: bool,
    topic: str | None,
    app_: str | None,
    service: str | None,
    by: str | None,
    reason: str,
    yes: bool,
    json: bool,
    body: bytes | None = None,
) -> None:
    if (consumer is None) == (not outbox_):
        raise CliUsageError("the key alone is not enough; give --consumer service.consumer, or --outbox")
    raw = parse(key)
    who = actor(by, reason)
    with console(app_) as app_console:
        database, name = app_console.place(consumer, service, "--outbox")
        admin = database.store.admin
        if body is not None:
            database.redactor.restored(b"", body)  # refuses a body that was copied with its placeholders

        def steps() -> Steps[str]:
            if name is None:
                if verb == "replace":
                    return outbox.replace(admin, raw, body, who, topic=topic)
                return outbox.request_key(admin, raw, verb, who, topic=topic)
            if verb == "skip":
                return operations.skip(admin, name, raw, who, topic=topic, receiver=operations.receiver_of(app_console, name))
            if verb == "replace":
                return operations.replace(admin, name, raw, body, who, topic=topic)
            return operations.retry(admin, name, raw, who, topic=topic)

        if verb == "replace" and name is not None:
            record = database.ask(operations.record_of_head(admin, name, raw, topic=topic))
            if record is not None:
                check_readable(app_console.declared(name), record, body)
        owner = name or "the outbox"
        ask(f"{verb.capitalize()} key {key} of {owner}?", yes)
        outcome = database.transact(steps)
    if json:
        as_json({"key": key, "verb": verb, "done": outcome})
    else:
        say(f"key {key} of {owner}: {outcome}")


@app.command("retry")
def retry_(
    key: Key,
    consumer: ConsumerOption = None,
    outbox_: OutboxOption = False,
    topic: Topic = None,
    app_: AppOption = None,
    service: ServiceOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Try the key's first message now. Where a dead letter holds the key, that is redriven."""
    _change("retry", key, consumer, outbox_, topic, app_, service, by, reason, yes, json)


@app.command("skip")
def skip_(
    key: Key,
    consumer: ConsumerOption = None,
    outbox_: OutboxOption = False,
    topic: Topic = None,
    app_: AppOption = None,
    service: ServiceOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Move the key's first message, which has failed, to the dead letters, and go on with the next."""
    _change("skip", key, consumer, outbox_, topic, app_, service, by, reason, yes, json)


@app.command("replace")
def replace_(
    key: Key,
    body: Annotated[Path, typer.Option("--body", help="File with the new body, or - for stdin.")],
    consumer: ConsumerOption = None,
    outbox_: OutboxOption = False,
    topic: Topic = None,
    app_: AppOption = None,
    service: ServiceOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Give the key's first message another body, under the same id, and try it now."""
    _change("replace", key, consumer, outbox_, topic, app_, service, by, reason, yes, json, read_body(body))


@app.command("advance")
def advance_(
    key: Key,
    to: Annotated[int, typer.Option("--to", min=1, max=SEQUENCE_MAX, help="The last version to give up.")],
    consumer: ConsumerOption = None,
    topic: Topic = None,
    app_: AppOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Give up missing versions of an entity, so that later ones can run. They are ignored if they still arrive."""
    if consumer is None:
        raise CliUsageError("the key alone is not enough; give --consumer service.consumer")
    raw = parse(key)
    who = actor(by, reason)
    with console(app_) as app_console:
        owner, name = app_console.consumer(consumer)
        database = app_console.database(owner)
        ask(f"Count the versions up to {to} of key {key} as handled by {name}?", yes)
        before = database.transact(lambda: operations.advance(database.store.admin, name, raw, to, who, topic=topic))
    if json:
        as_json({"key": key, "from": before, "to": to})
    else:
        say(f"key {key} of {name}: from version {before} to {to}")
