"""``erase``: removes the content of keys from all tables and brokers."""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import Annotated

import typer

from bothends.admin import open_calls
from bothends.admin.console import AdminSession, actor, console
from bothends.base.text import decode_file
from bothends.cli.options import AppOption, By, Json, Reason, Yes
from bothends.cli.output import CliUsageError, as_json, ask, complain, echo, note_open_calls, progress, say, table
from bothends.core.display import amount, parse, shown
from bothends.engine.repairs.audit import consumer_row
from bothends.features.erasure.procedure import KeyErasure
from bothends.features.erasure.result import (
    CausedEventWithOwnKey,
    ErasedRowCount,
    ErasureResult,
    TaskCallMentioningKey,
    UnerasedDataLocation,
    UnhandledMessageToErase,
)
from bothends.features.erasure.search import ErasureKeySearch
from bothends.features.erasure.survey import ErasureSearchResult, KeysToErase

_FILE_MAX = 32 * 1024 * 1024
_NAMED_MAX = 100
_DATA_LEFT = 3
"""The exit status if data remains about which the operator must decide. Unlike with status 1, running the same command again
does not help."""


def erase(
    key: Annotated[
        list[str] | None,
        typer.Option(
            "--key",
            help="The key to erase, as text or as base64:... for a binary key. For a task or another message without a key, "
            "use its ID. Can be repeated.",
        ),
    ] = None,
    keys_from: Annotated[
        Path | None, typer.Option("--keys-from", metavar="FILE", help="A UTF-8 file with one key on each line, or - for stdin.")
    ] = None,
    topic: Annotated[str | None, typer.Option("--topic", help="Erase the keys only in this topic.")] = None,
    unhandled: Annotated[
        bool,
        typer.Option(
            "--unhandled",
            help="Also erase messages that are unpublished, scheduled, unread, parked or dead. They will never be handled.",
        ),
    ] = False,
    keep_topic: Annotated[
        list[str] | None,
        typer.Option("--keep-topic", help="Leave the events of this topic as they are, such as invoices. Can be repeated."),
    ] = None,
    shared: Annotated[
        bool,
        typer.Option(
            "--shared",
            help="Blank the records in a PostgreSQL or embedded broker even if other applications read from it. "
            "They lose the events that they have not read.",
        ),
    ] = False,
    newest: Annotated[
        int | None,
        typer.Option(
            "--newest", min=1, help="Read only this many of the newest records of each partition. By default, all are read."
        ),
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what would be erased, and change nothing.")] = False,
    app: AppOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Erase the data stored for a key, such as a customer's ID.

    This removes the bodies, headers, errors and results of the keys' messages, and of the events without a key that they have
    caused, from all bothends tables and from a PostgreSQL or embedded broker. It lists the other places where data may remain.

    Exits with status 1 if a key has unhandled messages or the erasure must be repeated, and with status 3 if data remains that
    needs your decision, such as a task call that contains a key.
    """
    keys = [*(key or ()), *(() if keys_from is None else _read_keys(keys_from))]
    if not keys:
        raise CliUsageError("no key was given; use --key KEY, or --keys-from FILE")
    if "" in keys:
        raise CliUsageError("--key cannot be empty; write the empty key as base64:")
    target = KeysToErase(map(parse, keys), topic, keep_topic or ())
    with console(app) as app_console:
        with progress("searching", None) as advance:
            search = ErasureKeySearch(app_console, target, newest, advance, shared=shared)
            erasure = KeyErasure(search, unhandled=unhandled, dry_run=dry_run)
        if not json:
            _show_rows(erasure)
        note_open_calls(_find_open_calls(app_console, erasure.found))
        if erasure.has_work:
            ask(_question(target, erasure), yes)
            with progress("erasing", None) as advance:
                erasure.carry_out(actor(by, reason), advance)
        result = erasure.result()
    if json:
        as_json(_as_document(target, result, dry_run=dry_run))
    else:
        _show_result(target, erasure, result, dry_run=dry_run)
    for problem in result.problems:
        complain(problem.what, problem.fix)
    if result.problems:
        raise typer.Exit(_DATA_LEFT if _has_run(result) else 1)


def _has_run(result: ErasureResult) -> bool:
    """Returns whether the erasure has done all that it can do with these options."""
    return all(problem.is_lasting for problem in result.problems)


def _as_document(target: KeysToErase, result: ErasureResult, *, dry_run: bool) -> dict[str, object]:
    return {
        "key": shown(next(iter(target.keys))) if len(target.keys) == 1 else None,
        "not_found": result.not_found,
        "topic": target.topic,
        "dry_run": dry_run,
        "erased": result.erased,
        "problems": [problem._asdict() for problem in result.problems],
        "rows": _list_rows(result.rows),
        "given_up": [message._asdict() for message in result.given_up],
        "unhandled": [message._asdict() for message in result.unhandled],
        "task_calls": [call._asdict() for call in result.task_calls],
        "caused": [event._asdict() for event in result.caused],
        "out_of_reach": [place._asdict() for place in result.out_of_reach],
    }


def _show_result(target: KeysToErase, erasure: KeyErasure, result: ErasureResult, *, dry_run: bool) -> None:
    found = erasure.found
    _show_unhandled("still unhandled:", result.unhandled if erasure.has_work else [])
    if _has_run(result):
        if not found.is_empty or not result.problems:
            echo(_describe_outcome(target, found, len(found.unhandled if dry_run else result.given_up), dry_run=dry_run))
        _show_unseen(result.not_found if len(result.not_found) < len(target.keys) else [])
        _show_places(result.out_of_reach)
    _show_left("task calls that were not erased:", result.task_calls)
    _show_left(
        "caused events that may be somebody else's, and were not erased:",
        sorted(result.caused, key=lambda one: not one.contains),
    )


def _read_keys(path: Path) -> list[str]:
    """Reads one key from each line of a file, or of stdin for ``-``, skipping empty lines and surrounding white space."""
    try:
        with nullcontext(sys.stdin.buffer) if str(path) == "-" else path.open("rb") as file:
            content = file.read(_FILE_MAX + 1)
        if len(content) > _FILE_MAX:
            raise CliUsageError(f"--keys-from: {path} is larger than {_FILE_MAX:,} bytes; split it")
    except OSError as error:
        raise CliUsageError(f"--keys-from: {error}") from error
    text = decode_file(content, f"--keys-from: {path}")
    # concatenated files have several byte order marks
    lines = [line.strip().lstrip("\ufeff") for line in re.split("\r\n|[\r\n]", text)]
    for number, line in enumerate(lines, 1):
        if "\t" in line or (len(line) > 1 and line[0] == line[-1] == '"'):
            raise CliUsageError(
                f"--keys-from: line {number} has quotes or a tab; put one bare key on each line, "
                "and write a key that has such characters as base64:..."
            )
    if not any(lines):
        raise CliUsageError(f"--keys-from: {path} has no key, so nothing was erased; put one key on each line")
    return [line for line in lines if line]


def _list_rows(rows: Sequence[ErasedRowCount]) -> list[dict[str, object]]:
    return [{"service": service, "table": name, "topic": topic, "count": count} for service, name, topic, count in rows]


def _name(target: KeysToErase) -> str:
    return f"key {shown(next(iter(target.keys)))}" if len(target.keys) == 1 else amount(len(target.keys), "key")


def _find_open_calls(app_console: AdminSession, survey: ErasureSearchResult) -> list[str]:
    """Describes the open calls of the unhandled messages. Erasing also removes the idempotency keys of these calls."""
    calls = []
    for database in app_console.databases():
        messages = [one for one in survey.unhandled if one.service == database.name]
        for consumer in sorted({one.consumer for one in messages if one.consumer is not None}):
            number = database.ask(consumer_row(database.store.admin, consumer)).id
            ids = {one.id for one in messages if one.consumer == consumer}
            calls += database.ask(open_calls.of_messages(database.store.admin, number, ids))
    return calls


def _question(target: KeysToErase, erasure: KeyErasure) -> str:
    survey = erasure.found
    topics = ", ".join(sorted({row.topic for row in erasure.rows if row.topic}))
    giving_up = f", and abandon {amount(len(survey.unhandled), 'unhandled message')}" if survey.unhandled else ""
    return f"Permanently erase {_name(target)}{f' in {topics}' if topics else ''}{giving_up}?"


def _describe_outcome(target: KeysToErase, survey: ErasureSearchResult, given_up: int, *, dry_run: bool) -> str:
    named = _name(target) + (f" of {target.topic}" if target.topic else "")
    rows = amount(survey.counts().total(), "row")
    if survey.is_empty:
        return f"found no data for {named}: check the spelling, or the data was already erased or purged"
    giving_up = f", and {amount(given_up, 'unhandled message')} given up" if given_up else ""
    if late := len(survey.unhandled) - given_up:
        giving_up += f"; too late for {amount(late, 'message')}, published or handled meanwhile"
    return f"{named}: {rows} {'would be erased' if dry_run else 'erased'}{giving_up}"


def _show_rows(erasure: KeyErasure) -> None:
    if rows := _list_rows(erasure.rows):
        table(("service", "table", "topic", "count"), rows)
    _show_unhandled("unhandled:", erasure.found.unhandled)


def _show_unhandled(title: str, unhandled: Sequence[UnhandledMessageToErase]) -> None:
    if not unhandled:
        return
    say(title)
    first = sorted(unhandled, key=lambda message: message.stuck is None)[:_NAMED_MAX]
    table(("service", "state", "topic", "key", "id", "consumer", "stuck"), first)
    _show_rest(len(unhandled))


def _show_unseen(keys: Sequence[str]) -> None:
    if keys:
        echo(f"found no data for {amount(len(keys), 'key')}: {', '.join(keys[:_NAMED_MAX])}")
        _show_rest(len(keys))


def _show_left(title: str, messages: Sequence[TaskCallMentioningKey] | Sequence[CausedEventWithOwnKey]) -> None:
    if messages:
        say(title)
        table(messages[0]._fields, [message._asdict() for message in messages[:_NAMED_MAX]])
        _show_rest(len(messages))


def _show_rest(count: int) -> None:
    if count > _NAMED_MAX:
        say(f"and {count - _NAMED_MAX} more; --json lists all")


def _show_places(places: Sequence[UnerasedDataLocation]) -> None:
    say("data that this command cannot erase:")
    for place in places:
        echo(f"  {place.what}: {place.lasts}" + (f" (until {place.until[:16]}Z)" if place.until else ""))
