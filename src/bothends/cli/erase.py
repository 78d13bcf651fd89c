"""``erase``: removes the content of one key from all tables."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

import typer

from bothends.admin.console import actor, console
from bothends.admin.erasure import removal
from bothends.admin.erasure.out_of_reach import Place, out_of_reach
from bothends.admin.erasure.search import NEWEST, KeySearch
from bothends.admin.erasure.survey import Survey, Target, Unhandled
from bothends.cli.options import AppOption, By, Json, Reason, Yes
from bothends.cli.output import WrongUse, as_json, ask, complain, echo, progress, say, table
from bothends.core.display import amount, parse, shown

__all__ = ["erase"]

_NAMED_MAX = 100


def erase(
    key: Annotated[
        str, typer.Option("--key", help="Text, or base64:... for bytes. For a task or another message without a key, its id.")
    ],
    topic: Annotated[str | None, typer.Option("--topic", help="Only the key of this topic.")] = None,
    unhandled: Annotated[
        bool, typer.Option("--unhandled", help="Give up what is unpublished, scheduled, unread, parked or dead.")
    ] = False,
    newest: Annotated[int, typer.Option("--newest", min=1, help="Records to read of each partition, for their ids.")] = NEWEST,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what would be erased.")] = False,
    app: AppOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Remove the bodies, headers, errors and results of one key from all tables of bothends, and say what stays elsewhere.
    Exit 1 if something of the key is unhandled, or is left."""
    if not key or topic == "":
        raise WrongUse("--key and --topic cannot be empty; write the empty key as base64:")
    target = Target(parse(key), topic)
    who = actor(by, reason)
    with console(app) as found:
        with progress("searching", None) as advance:
            search = KeySearch(found, target, newest, advance)
            survey = search.survey()
        removal.check_possible(survey)
        left = survey
        given_up: list[Unhandled] = []
        problem = _find_obstacle(survey, may_give_up=unhandled)
        goes_on = problem is None and not dry_run
        if not json:
            _show_rows(survey)
        if goes_on and (survey.counts() or survey.unhandled):
            ask(_question(target, survey), yes)
            with progress("erasing", None) as search.advance:
                given_up, left = removal.erase(search, survey, who)
            problem = _find_remains(left)
        problem = problem or _find_unread_topic(search)
        places = out_of_reach(search, has_erased=goes_on)
    if json:
        as_json(
            {
                "key": shown(target.key),
                "topic": topic,
                "dry_run": dry_run,
                "erased": goes_on and problem is None,
                "rows": _list_rows(survey),
                "given_up": [one._asdict() for one in given_up],
                "unhandled": [one._asdict() for one in left.unhandled],
                "out_of_reach": [one._asdict() for one in places],
            }
        )
    else:
        _show_unhandled("still unhandled:", left.unhandled if left is not survey else [])
        if problem is None:
            echo(_describe_outcome(target, survey, len(survey.unhandled if dry_run else given_up), dry_run=dry_run))
            _show_places(places)
    if problem is not None:
        complain(*problem)
        raise typer.Exit(1)


def _find_obstacle(survey: Survey, *, may_give_up: bool) -> tuple[str, str] | None:
    """Returns why nothing may be erased, and what to do."""
    stuck = [one for one in survey.unhandled if one.stuck]
    if may_give_up and stuck:
        return f"nothing was erased: {amount(len(stuck), 'message')} of the key cannot be given up now", str(stuck[0].stuck)
    if not may_give_up and survey.unhandled:
        return (
            f"nothing was erased: the key has {amount(len(survey.unhandled), 'unhandled message')}",
            "let them be handled, or give them up with --unhandled",
        )
    return None


def _find_remains(left: Survey) -> tuple[str, str] | None:
    if not left.counts() and not left.unhandled:
        return None
    return "the key is not erased completely: a relay, a worker or the application has come between", "run this command again"


def _find_unread_topic(search: KeySearch) -> tuple[str, str] | None:
    for one in search.topics.values():
        if one.error is not None:
            return (
                f"the key may not be erased completely: the topic {one.topic} cannot be read for its ids ({one.error})",
                "run this command again when the broker answers",
            )
    return None


def _list_rows(survey: Survey) -> list[dict[str, object]]:
    return [
        {"service": service, "table": name, "topic": topic, "count": count}
        for (service, name, topic), count in survey.counts().items()
    ]


def _question(target: Target, survey: Survey) -> str:
    topics = ", ".join(sorted({row.topic for row in survey.rows}))
    giving_up = f", and give up {amount(len(survey.unhandled), 'unhandled message')}" if survey.unhandled else ""
    return f"Erase key {shown(target.key)}{f' in {topics}' if topics else ''} for good{giving_up}?"


def _describe_outcome(target: Target, survey: Survey, given_up: int, *, dry_run: bool) -> str:
    named = f"key {shown(target.key)}" + (f" of {target.topic}" if target.topic else "")
    rows = amount(survey.counts().total(), "row")
    if not survey.counts() and not survey.unhandled:
        return f"found nothing of {named}: it is spelled otherwise, erased already, or purged"
    giving_up = f", and {amount(given_up, 'unhandled message')} given up" if given_up else ""
    if late := len(survey.unhandled) - given_up:
        giving_up += f"; too late for {amount(late, 'message')}, published or handled meanwhile"
    return f"{named}: {rows} {'would be erased' if dry_run else 'erased'}{giving_up}"


def _show_rows(survey: Survey) -> None:
    if rows := _list_rows(survey):
        table(("service", "table", "topic", "count"), rows)
    _show_unhandled("unhandled:", survey.unhandled)


def _show_unhandled(title: str, unhandled: Sequence[Unhandled]) -> None:
    if not unhandled:
        return
    say(title)
    first = sorted(unhandled, key=lambda one: one.stuck is None)[:_NAMED_MAX]
    table(("service", "state", "topic", "id", "consumer", "stuck"), first)
    if len(unhandled) > len(first):
        say(f"and {len(unhandled) - len(first)} more; --json lists all")


def _show_places(places: Sequence[Place]) -> None:
    say("out of reach:")
    for place in places:
        echo(f"  {place.what}: {place.lasts}" + (f" (until {place.until[:16]}Z)" if place.until else ""))
