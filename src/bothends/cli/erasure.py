"""``erase``: removes the content of keys from all tables."""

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
from bothends.features.erasure import removal
from bothends.features.erasure.out_of_reach import UnerasedDataLocation, out_of_reach
from bothends.features.erasure.search import NEWEST, ErasureKeySearch
from bothends.features.erasure.survey import ErasureSearchResult, KeysToErase, TaskCallMentioningKey, UnhandledMessageToErase

KEYS_MAX = 100_000
_FILE_MAX = 32 * 1024 * 1024
_NAMED_MAX = 100
_CALLS_LEFT = 3
"""The exit status if Django task calls contain one of the keys. Unlike with status 1, running the command again does not
help."""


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
    newest: Annotated[
        int,
        typer.Option(
            "--newest", min=1, help="How many of the newest records to read from each partition, to find the keys' event IDs."
        ),
    ] = NEWEST,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what would be erased, and change nothing.")] = False,
    app: AppOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Erase the data stored for a key, such as a customer's ID.

    This removes the bodies, headers, errors and results of the keys' messages from all bothends tables, and lists the other
    places where data may remain.

    Exits with status 1 if a key has unhandled messages or the erasure is incomplete, and with status 3 if the arguments or the
    result of a Django task contain a key.
    """
    target = _build_target([*(key or ()), *(() if keys_from is None else _read_keys(keys_from))], topic)
    who = actor(by, reason)
    with console(app) as app_console:
        with progress("searching", None) as advance:
            search = ErasureKeySearch(app_console, target, newest, advance)
            survey = search.survey()
        left = survey
        given_up: list[UnhandledMessageToErase] = []
        problem = _find_obstacle(survey, may_give_up=unhandled)
        proceeds = problem is None and not dry_run
        if not json:
            _show_rows(survey)
        note_open_calls(_find_open_calls(app_console, survey))
        if proceeds and (survey.counts() or survey.unhandled):
            ask(_question(target, survey), yes)
            with progress("erasing", None) as search.advance:
                given_up, left = removal.erase(search, survey, who)
            problem = _find_remains(left)
        problem = problem or _find_unread_topic(search)
        places = out_of_reach(search, has_erased=proceeds)
    calls = list(left.calls.values())
    unseen = [str(shown(target_key)) for target_key in target.keys if target_key not in search.seen]
    if json:
        as_json(
            {
                "key": shown(next(iter(target.keys))) if len(target.keys) == 1 else None,
                "not_found": unseen,
                "topic": topic,
                "dry_run": dry_run,
                "erased": proceeds and problem is None and not calls,
                "rows": _list_rows(survey),
                "given_up": [message._asdict() for message in given_up],
                "unhandled": [message._asdict() for message in left.unhandled],
                "task_calls": [call._asdict() for call in calls],
                "out_of_reach": [place._asdict() for place in places],
            }
        )
    else:
        _show_unhandled("still unhandled:", left.unhandled if left is not survey else [])
        if problem is None:
            if survey.counts() or survey.unhandled or not calls:
                echo(_describe_outcome(target, survey, len(survey.unhandled if dry_run else given_up), dry_run=dry_run))
            _show_unseen(unseen if len(unseen) < len(target.keys) else [])
            _show_places(places)
        _show_calls(calls)
    _exit_unless_erased(problem, calls)


def _build_target(keys: Sequence[str], topic: str | None) -> KeysToErase:
    if not keys:
        raise CliUsageError("no key was given; use --key KEY, or --keys-from FILE")
    if "" in keys or topic == "":
        raise CliUsageError("--key and --topic cannot be empty; write the empty key as base64:")
    if len(keys) > KEYS_MAX:
        raise CliUsageError(f"{len(keys):,} keys are too many, so nothing was erased; pass at most {KEYS_MAX:,} at a time")
    return KeysToErase(map(parse, keys), topic)


def _exit_unless_erased(problem: tuple[str, str] | None, calls: Sequence[TaskCallMentioningKey]) -> None:
    if problem is not None:
        complain(*problem)
        raise typer.Exit(1)
    if calls:
        complain(
            f"not erased: {amount(len(calls), 'Django task call')} with a key in the arguments or the result",
            "the text may match by coincidence; review the listed calls, and erase the relevant ones with --key ID",
        )
        raise typer.Exit(_CALLS_LEFT)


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


def _find_obstacle(survey: ErasureSearchResult, *, may_give_up: bool) -> tuple[str, str] | None:
    """Returns the error and its fix if unhandled messages prevent the erasure, otherwise None."""
    stuck = [message for message in survey.unhandled if message.stuck]
    if may_give_up and stuck:
        return f"nothing was erased: {amount(len(stuck), 'message')} cannot be abandoned right now", str(stuck[0].stuck)
    if not may_give_up and survey.unhandled:
        return (
            f"nothing was erased: found {amount(len(survey.unhandled), 'unhandled message')}",
            "wait until they are handled, or add --unhandled to erase them without handling them",
        )
    return None


def _find_remains(left: ErasureSearchResult) -> tuple[str, str] | None:
    if not left.counts() and not left.unhandled:
        return None
    return (
        "the erasure is not complete: a relay, a worker or the application changed the data in the meantime",
        "run this command again",
    )


def _find_unread_topic(search: ErasureKeySearch) -> tuple[str, str] | None:
    for scanned in search.topics.values():
        if scanned.error is not None:
            return (
                f"the erasure may not be complete: the event IDs in topic {scanned.topic} cannot be read ({scanned.error})",
                "run this command again when the broker is available",
            )
    return None


def _list_rows(survey: ErasureSearchResult) -> list[dict[str, object]]:
    return [
        {"service": service, "table": name, "topic": topic, "count": count}
        for (service, name, topic), count in survey.counts().items()
    ]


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


def _question(target: KeysToErase, survey: ErasureSearchResult) -> str:
    topics = ", ".join(sorted({row.topic for row in survey.rows}))
    giving_up = f", and abandon {amount(len(survey.unhandled), 'unhandled message')}" if survey.unhandled else ""
    return f"Permanently erase {_name(target)}{f' in {topics}' if topics else ''}{giving_up}?"


def _describe_outcome(target: KeysToErase, survey: ErasureSearchResult, given_up: int, *, dry_run: bool) -> str:
    named = _name(target) + (f" of {target.topic}" if target.topic else "")
    rows = amount(survey.counts().total(), "row")
    if not survey.counts() and not survey.unhandled:
        return f"found no data for {named}: check the spelling, or the data was already erased or purged"
    giving_up = f", and {amount(given_up, 'unhandled message')} given up" if given_up else ""
    if late := len(survey.unhandled) - given_up:
        giving_up += f"; too late for {amount(late, 'message')}, published or handled meanwhile"
    return f"{named}: {rows} {'would be erased' if dry_run else 'erased'}{giving_up}"


def _show_rows(survey: ErasureSearchResult) -> None:
    if rows := _list_rows(survey):
        table(("service", "table", "topic", "count"), rows)
    _show_unhandled("unhandled:", survey.unhandled)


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


def _show_calls(calls: Sequence[TaskCallMentioningKey]) -> None:
    if calls:
        say("Django task calls that were not erased:")
        table(TaskCallMentioningKey._fields, [call._asdict() for call in calls[:_NAMED_MAX]])
        _show_rest(len(calls))


def _show_rest(count: int) -> None:
    if count > _NAMED_MAX:
        say(f"and {count - _NAMED_MAX} more; --json lists all")


def _show_places(places: Sequence[UnerasedDataLocation]) -> None:
    say("data that this command cannot erase:")
    for place in places:
        echo(f"  {place.what}: {place.lasts}" + (f" (until {place.until[:16]}Z)" if place.until else ""))
