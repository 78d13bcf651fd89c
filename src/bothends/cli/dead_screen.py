"""Prints dead letters on a terminal: grouped by cause, one line each, with the commands for the next step below."""

import shlex
from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Any

from bothends.cli.output import paint, width
from bothends.core.display import FRAME, LIBRARY, amount, duration, indented, users_line
from bothends.core.on_dead import last_report
from bothends.errors import hint

_BODY_MAX = 4_000
"""Largest number of a body's characters that are shown; `--json` has more."""
_KEY_MIN = 40
"""Columns reserved for the key, so that a UUID is never cut. The message's name gets the rest."""
_NO_KEY = "(no key)"
_RESENT = {
    "late": (
        (
            "This event was lost and then resent. It has not been handled.",
            "Newer events with the same key may have been handled before it arrived.",
        ),
        "it can run out of order:",
        "it is obsolete:",
    ),
    "maybe_handled": (
        (
            "This may be a duplicate of an old event. The inbox does not show whether it was handled before.",
            "Check whether the event has already taken effect, because a redrive would repeat the effect.",
        ),
        "the effect is missing:",
        "the effect exists:",
    ),
}
"""For each reason why a resent event becomes a dead letter: the explanation, when to redrive, and when to discard."""
_cause = itemgetter("consumer", "fingerprint")


def _short(text: str, most: int) -> str:
    line = " ".join(text.split())
    return line if len(line) <= most else line[: max(0, most - 1)] + "…"


def _error(row: Mapping[str, Any]) -> str:
    """Returns the error, with the dead letter's reason if that is more specific than a failed handler."""
    return row["error"] if row["reason"] == "handler_error" else f"{row['reason']}: {row['error']}".rstrip(": ")


def _groups(letters: Sequence[Mapping[str, Any]]) -> Iterator[list[Mapping[str, Any]]]:
    """Groups dead letters by consumer and cause, the most frequent cause first. The order within a cause stays."""
    causes = [list(group) for _, group in groupby(sorted(letters, key=_cause), key=_cause)]
    yield from sorted(causes, key=lambda group: (group[0]["consumer"], -len(group), group[0]["id"]))


def print_letters(letters: Sequence[Mapping[str, Any]], options: str = "") -> None:
    """Prints the dead letters of ``dead list``, grouped by cause. ``options`` is appended to each suggested command."""
    columns = width()
    consumer = None
    for group in _groups(letters):
        first = group[0]
        if first["consumer"] != consumer:
            consumer = first["consumer"]
            paint(f"[bold]{{}}[/]{' (owner: {})' if first['owner'] else ''}", consumer, first["owner"])
        paint("  [bold red]{} ×[/] {}", len(group), _short(_error(first), columns - 10))
        number, keys = (max(len(str(row[name] or _NO_KEY)) for row in group) for name in ("id", "key"))
        named = min(max(len(row["name"]) for row in group), max(8, columns - number - min(keys, _KEY_MIN) - 22))
        for row in group:
            age = f"{duration(row['age_s'])} ago"
            key = _short(row["key"] or _NO_KEY, columns - number - named - 22)
            line = f"  [cyan]{{:>{number + 4}}}[/]  {{:>9}}  {{:<{named}}}  {{}}"
            paint(line, row["id"], age, _short(row["name"], named), key)
    last = letters[-1]
    paint("\n`bothends dead show {}{}` shows details; `--group fingerprint` lists the causes", last["id"], options)


def print_groups(groups: Sequence[Mapping[str, Any]], options: str = "") -> None:
    """Prints the failure causes of ``dead list --group fingerprint``, the most frequent first. ``options`` is appended to each
    suggested command."""
    for row in groups:
        paint("[bold red]{} ×[/] {}", row["count"], _short(_error(row), width() - 8))
        task = "" if row["name"] == row["type"] else f"{row['name']} in "
        paint("    {}{}{}", task, row["consumer"], f" (owner: {row['owner']})" if row["owner"] else "")
        paint("    first {}, last {}", _format_time(row["oldest"]), _format_time(row["newest"]))
        if hold := row["hold"]:
            paint("    on hold until {}, by {}: {}", _format_time(hold["until"]), hold["by"], hold["note"])
        show = "    [cyan]bothends dead show {}{}[/]"
        if row["old_copy"]:  # a redrive by filter would leave out every one of them
            paint(show, row["example"], options)
        else:
            redrive = "  [cyan]bothends dead redrive --fingerprint {}{}[/]"
            paint(show + redrive, row["example"], options, row["fingerprint"], options)


def _format_time(at: str) -> str:
    """Formats a time to the second, in UTC."""
    return f"{at[:19].replace('T', ' ')} UTC"


def print_letter(
    letter: Mapping[str, Any], runbook: str | None, *, undeclared_in: str | None = None, options: str = ""
) -> None:
    """Prints the dead letter of ``dead show``: the error, its line of code, the message, and the possible next steps.

    ``undeclared_in`` is the application's name if the application does not declare the dead letter's consumer. ``options`` is
    appended to each suggested command.
    """
    if undeclared_in is not None:
        paint(
            "[bold]This dead letter belongs to {}, which {} does not declare[/]: that consumer is part of another "
            "application, or was removed from the code",
            letter["consumer"],
            undeclared_in,
        )
        options = f" --consumer {letter['consumer']}{options}"
    state_texts = {"open": "is open", "done": "was handled", "redriven": "is being redriven", "discarded": "was discarded"}
    state_texts |= {"done": "was closed"} if letter.get("closed_late") or letter.get("erased") else {}
    paint(
        f"Dead letter {{}} [bold]{state_texts.get(letter['state'], letter['state'])}[/]: {{}}{{}}",
        letter["id"],
        letter["name"] or "(no type)",
        f" of key {letter['key'] or '(none)'}" if letter["name"] == letter["type"] else "",  # a task has no key
    )
    if letter["ended"]:
        paint("{}", letter["ended"])
    paint("[bold red]{}[/]" if letter["state"] == "open" else "It had failed with {}", _error(letter))
    _print_facts(letter, runbook)
    _print_runs(letter["history"])
    _print_section("on_dead", _describe_on_dead(letter["history"]))
    if not letter.get("erased"):
        _print_section("Body", _indented(letter["body"], is_cut=letter.get("body_cut", False)))
    envelope = "ce_" if letter["message_id"] else None  # fields that could be decoded are printed above
    headers = [(name, value) for name, value in letter["headers"] if envelope is None or not name.lower().startswith(envelope)]
    _print_section("Headers", [f"{name}: {value}" for name, value in headers])
    _print_section(
        "External calls",
        [
            f"{e['name']}: {e['state']}, key {e['key']}, {amount(e['runs'], 'call')}"
            + (f": {e['error']}" if e["error"] else "")
            for e in letter["effects"]
        ],
    )
    _print_section(
        "Audit trail",
        [
            f"{_format_time(a['at'])}  {a['verb']} by {a['by']}" + (f": {a['reason']}" if a["reason"] else "")
            for a in letter["audit"]
        ],
    )
    _print_next_steps(letter, options)


def _print_next_steps(letter: Mapping[str, Any], options: str) -> None:
    """Prints the commands that can close an open dead letter, which depend on its reason."""
    unknown = [e["name"] for e in letter["effects"] if e["open"]]
    if letter["state"] == "open" and letter["reason"] != "conflict" and unknown:
        plain = f"bothends dead redrive {letter['id']}{options}"
        redrive = f"{plain} --effect {shlex.quote(unknown[0])}"
        _print_steps(
            [
                f"Find out whether {unknown[0]} took effect, then run the matching command.",
                f"it did not:          {redrive}=not-done",
                f"it did:              {redrive}=done:JSON",
                "                     (JSON: what it returned; null for nothing)",
                f"safe to repeat:      {redrive}=repeat",
                *([] if letter["needs_decision"] else [f"follow if_unknown:   {plain}"]),
            ]
        )
    elif letter["state"] == "open" and letter.get("old_copy"):
        why, run, leave = _RESENT[letter["reason"]]
        target = f"{letter['id']}{options}"
        _print_steps([*why, f"{run:<27}bothends dead redrive {target}", f"{leave:<27}bothends dead discard {target}"])
    elif letter["state"] == "open":
        killed = letter["reason"] == "worker_lost"  # the cause is its own handler, or a process that was killed from outside
        _print_steps(
            [
                f"{'the worker was killed (deployment, memory limit), or ' if killed else ''}the code is fixed:   bothends "
                f"dead redrive {letter['id']}{options}",
                f"the data is wrong:   bothends dead edit {letter['id']} --redrive{options}",
                f"not needed:          bothends dead discard {letter['id']}{options}",
            ]
        )


def _print_facts(letter: Mapping[str, Any], runbook: str | None) -> None:
    history = letter["history"]
    died = history[-1]["at"] if history else letter["at"]  # a redriven dead letter has failed more than once
    redrives = letter["redrives"]
    before = redrives - 1 if redrives and letter["state"] in ("redriven", "done") else redrives  # redrives before it died
    runs = [amount(letter["attempts"], "attempt") + (f" since redrive {before}" if before else "")]
    runs += [amount(letter["crashes"], "crash", "crashes")] if letter["crashes"] else []
    runs += [f"before redrive {redrives}"] if before < redrives else []
    facts = {
        "consumer": letter["consumer"],
        "owner": letter["owner"],
        "runbook": runbook,
        "where": users_line(history[-1].get("traceback", "")) if history else None,
        "died": f"{_format_time(died)}, after {', '.join(runs)}",
        "id": f"{letter['message_id']} from {letter['source']}" if letter["message_id"] else None,
        "record": f"{letter['topic']}, partition {letter['partition']}, offset {letter['offset']}",
        "fingerprint": letter["fingerprint"],
        "edited": "its body was changed" if letter["edited_hash"] else None,
    }
    for name, value in facts.items():
        if value:
            paint(f"  {name:<12} {{}}", value)


def _print_runs(history: Sequence[Mapping[str, Any]]) -> None:
    """Prints the last failed run with its traceback, and the others in one line each. Frames of libraries are dim."""
    if not history:
        return
    last = history[-1]
    library = False
    if last.get("traceback"):
        paint("\n[bold]Where it failed[/]")
        for line in last["traceback"].splitlines():
            if FRAME.match(line):
                library = LIBRARY.match(line) is not None
            elif not line.startswith("    "):
                library = False
            paint("  [dim]{}[/]" if library else "  {}", line)
    if len(history) > 1:
        runs = [f"{_format_time(run['at'])}  attempt {run['attempt']}: {run['error']}" for run in history]
        _print_section("Failed attempts", runs)


def _describe_on_dead(history: Sequence[Mapping[str, Any]]) -> list[str]:
    """Returns lines that describe the outcome of the consumer's ``on_dead`` callback, or none if no call is recorded."""
    if (report := last_report(history)) is None:
        return []
    if report["state"] == "skipped":
        return [f"The on_dead handler was not called: {report['error']}."]
    if report["state"] == "failed":
        error = report.get("traceback") or report["error"]
        return [
            "The on_dead handler failed, and none of its changes were committed. It is called again if a redrive fails.",
            *error.splitlines(),
        ]
    return [
        "The on_dead handler's writes and events are committed. A redrive does not undo them, and does not call on_dead again."
    ]


def _indented(body: str | None, *, is_cut: bool) -> list[str]:
    if body is None:
        return ["(none: a tombstone)"]
    text = indented(body.encode(errors="backslashreplace")) or body
    more = "more of the body, and `dead edit` shows all of it" if is_cut else "the whole body"
    return (text if len(text) <= _BODY_MAX else f"{text[:_BODY_MAX]}\n[... `--json` shows {more}]").splitlines()


def _print_steps(lines: Sequence[str]) -> None:
    _print_section("What to do", [hint(line) for line in lines])


def _print_section(title: str, lines: Sequence[str]) -> None:
    if lines:
        paint(f"\n[bold]{title}[/]")
        for line in lines:
            paint("  {}", line)
