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
from bothends.cli import retries
from bothends.cli.bodies import check_readable, read_body
from bothends.cli.dead import ConsumerOption, Limit, OutboxOption
from bothends.cli.options import AppOption, By, Json, Reason, ServiceOption, Yes
from bothends.cli.output import CliUsageError, as_json, ask, columns_for_rows, fields, note, note_cut, say, table
from bothends.core.display import duration, parse
from bothends.stores.operations.retry_rows import ALL, RetryingKeySelection
from bothends.stores.steps import Steps

app = typer.Typer(no_args_is_help=True)

Key = Annotated[str, typer.Argument(metavar="KEY", help="The ordering key, as text or as base64:... for a binary key.")]
Topic = Annotated[
    str | None,
    typer.Option(
        "--topic",
        help="The key's topic. Required if the key waits in several topics, and by `advance` if the consumer reads several.",
    ),
]

Fingerprint = Annotated[
    str | None,
    typer.Option("--fingerprint", help="Select the keys whose first message failed with this fingerprint. A prefix is enough."),
]
Value = Annotated[
    str | None,
    typer.Option("--value", help="Select the keys whose failed first message has this value of by=, as `keys list` shows it."),
]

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
    group: Annotated[
        str | None,
        typer.Option(
            "--group",
            help="Group the retrying messages by error (`--group fingerprint`), or by the value of by= (`--group value`).",
        ),
    ] = None,
    consumer: ConsumerOption = None,
    outbox_: OutboxOption = False,
    fingerprint: Fingerprint = None,
    value: Value = None,
    limit: Limit = 100,
    app_: AppOption = None,
    service: ServiceOption = None,
    json: Json = False,
) -> None:
    """List the keys with waiting messages, longest wait first.

    A key's messages wait during retries, behind a dead letter, for a limit or an outage, for an earlier version of their
    entity, or for a worker that supports a newer event version.
    """
    selection = _selection(fingerprint, value)
    if group not in (None, "fingerprint", "value"):
        raise CliUsageError("--group accepts only the values fingerprint and value")
    if outbox_ and (group or selection != ALL):
        raise CliUsageError("events in the outbox have no fingerprint or value; omit --group, --fingerprint and --value")
    lists: list[list[dict[str, Any]]] = []
    with console(app_) as app_console:
        if group:
            retries.list_groups(retries.chosen_consumers(app_console, consumer, service), selection, group, limit, json)
            return
        if outbox_:
            for database in app_console.databases(service):
                held = database.ask(outbox.keys(database.store.admin, limit=limit))
                lists.append([{"service": database.name, **row} for row in held])
        else:
            for database, name in retries.chosen_consumers(app_console, consumer, service):
                lists.append(database.ask_list(operations.keys(database.store.admin, name, selection=selection, limit=limit)))
    rows = [row for consumer_rows in lists for row in consumer_rows]
    note_cut(lists, limit)
    if json:
        as_json(rows)
    elif outbox_:
        columns = columns_for_rows(rows, "key", "topic", "state", "attempts", "reason", "next_at", "request", "name")
        table(columns, rows, empty="no keys wait in the outbox")
    else:
        columns = columns_for_rows(rows, "key", "consumer", "topic", "state", "waiting", "age", "next", "name")
        table((*columns, *_used(rows, "value", "error")), map(_line, rows), empty="no keys wait")


def _selection(fingerprint: str | None, value: str | None, topic: str | None = None) -> RetryingKeySelection:
    if "" in (fingerprint, value):
        raise CliUsageError("--fingerprint or --value is empty; copy it from `bothends keys list --group fingerprint`")
    return RetryingKeySelection(fingerprint, value, topic)


def _used(rows: list[dict[str, Any]], *columns: str) -> list[str]:
    """Returns the columns that are not empty in all rows."""
    return [column for column in columns if any(row[column] for row in rows)]


def _line(row: dict[str, Any]) -> dict[str, Any]:
    key = row["key"] or f"(no key) {row['message_id']}"
    state = _SHOWN.get(row["state"], row["state"])
    if row["state"] == "gap" and (early := re.fullmatch(r"(.*)#(\d+)#\w+", row["message_id"] or "")):  # see Entity.gap_key
        key = early[0]
        state = f"version {int(early[2])} of {early[1]} {state}"
    error = row["error"] and row["error"][:80]
    return row | {"key": key, "state": state, "age": duration(row["age_s"]), "next": row["next_at"], "error": error}


@app.command("show")
def show_(key: Key, consumer: ConsumerOption = None, topic: Topic = None, app_: AppOption = None, json: Json = False) -> None:
    """Show the waiting messages of one key, in order."""
    if consumer is None:
        raise CliUsageError("this command needs a consumer as well as the key; add --consumer service.consumer")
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
    lines = [{**row, "error": row["error"][:80]} for row in shown["waiting"]]
    table((*columns, *_used(lines, "value")), lines, empty="nothing is parked")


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
        raise CliUsageError(
            "this command needs either a consumer or the outbox; use exactly one of --consumer service.consumer and --outbox"
        )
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
        if verb == "skip" and name is not None:
            for call in database.ask(operations.show(admin, name, raw, topic=topic, limit=1))["open_calls"]:
                note(f"{call}; later messages of the key will run although that is not resolved")
        owner = name or "the outbox"
        ask(f"{verb.capitalize()} key {key} of {owner}?", yes)
        outcome = database.transact(steps)
    if json:
        as_json({"key": key, "verb": verb, "done": outcome})
    else:
        say(f"key {key} of {owner}: {outcome}")


@app.command("retry")
def retry_(
    key: Annotated[
        str | None, typer.Argument(metavar="[KEY]", help="The ordering key, as text or as base64:... for a binary key.")
    ] = None,
    all_: Annotated[bool, typer.Option("--all", help="Retry all messages that have failed and wait for a retry.")] = False,
    fingerprint: Fingerprint = None,
    value: Value = None,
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
    """Retry the key's first message now, or all retrying messages.

    If a dead letter blocks KEY, that dead letter is redriven. With --all, no dead letter is redriven, and keys that wait for a
    limit or an outage keep their place.
    """
    selection = _selection(fingerprint, value, topic)
    if all_ == (key is not None):
        raise CliUsageError("this command needs either a key or --all; use exactly one of them")
    if key is not None:
        if fingerprint or value:
            raise CliUsageError("--fingerprint and --value select several keys; replace the key with --all")
        _change("retry", key, consumer, outbox_, topic, app_, service, by, reason, yes, json)
    elif outbox_:
        raise CliUsageError("--all retries only a consumer's messages; give a key, or use `bothends dead redrive --outbox`")
    else:
        with console(app_) as app_console:
            consumers = retries.chosen_consumers(app_console, consumer, service)
            retries.retry_all(app_console, consumers, selection, actor(by, reason), yes=yes, json=json)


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
    """Skip the key's failed first message.

    The message becomes a dead letter, and the key continues with its next message.
    """
    _change("skip", key, consumer, outbox_, topic, app_, service, by, reason, yes, json)


@app.command("replace")
def replace_(
    key: Key,
    body: Annotated[Path, typer.Option("--body", help="A file with the new body, or - for stdin.")],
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
    """Replace the body of the key's first message and retry it.

    The message keeps its ID.
    """
    _change("replace", key, consumer, outbox_, topic, app_, service, by, reason, yes, json, read_body(body))


@app.command("advance")
def advance_(
    key: Key,
    to: Annotated[int, typer.Option("--to", min=1, max=SEQUENCE_MAX, help="The last version to skip.")],
    consumer: ConsumerOption = None,
    topic: Topic = None,
    app_: AppOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Skip the missing versions of an entity.

    Later versions can then be handled. If a skipped version still arrives, it is ignored.
    """
    if consumer is None:
        raise CliUsageError("this command needs a consumer as well as the key; add --consumer service.consumer")
    raw = parse(key)
    who = actor(by, reason)
    with console(app_) as app_console:
        owner, name = app_console.consumer(consumer)
        database = app_console.database(owner)
        ask(f"Mark the versions up to {to} of key {key} as handled by {name}?", yes)
        before = database.transact(lambda: operations.advance(database.store.admin, name, raw, to, who, topic=topic))
    if json:
        as_json({"key": key, "from": before, "to": to})
    else:
        say(f"key {key} of {name}: advanced from version {before} to {to}")
