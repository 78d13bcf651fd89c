"""Puts a story into words, for the command line and the dashboard, and picks out its unfinished work."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Sequence
from typing import Literal, NamedTuple

from bothends.admin.story_celery import CALL
from bothends.admin.trace import Entry
from bothends.admin.unreceived import is_scheduled
from bothends.core.display import amount, parse

Tone = Literal["good", "info", "soft", "warn", "bad"]
NOT_STORED = (
    "Failed attempts of a message that later succeeded are not stored, and neither is purged history. The workers' logs have "
    "each failure."
)
INCOMPLETE = "The search was incomplete, so it cannot tell whether all work is finished."
_URGENCY = ("bad", "warn", "info")
_NOT_RECEIVED = {
    "in_transit": "it is at the broker, or its handler has just begun",
    "paused": "the consumer is paused",
    "no_worker": "the consumer has no running worker",
    "never_started": "the consumer has never started",
}
_KEY_STATES = {
    "waiting": "for a limit, or for an outage to end",
    "schema": "for a worker of a newer release",
    "gap": "for an earlier version of its entity",
}
_CLOSED_LETTERS = {"redriven": "redriven", "done": "redriven and handled", "discarded": "discarded"}


class StoryLine(NamedTuple):
    """One line of a story. It reads as ``title`` followed by ``text``."""

    entry: Entry
    tone: Tone
    title: str
    text: str = ""
    error: str = ""
    is_unfinished: bool = False
    command: str = ""
    """The command that shows more about unfinished work."""
    below: Sequence[StoryLine] = ()


def name_of(event: Entry) -> str:
    return str(event.get("name") or event["type"] or "event of unknown type")


def event_line(event: Entry) -> StoryLine:
    """Returns the line of an event from ``StorySearch.tree``. Below it is what happened to the event, and below each consumer's
    last line are the events that this consumer has sent."""
    entries = [entry for entry in event["trace"] if "trace" not in entry]
    lines = [line for entry in entries if (line := _describe(entry, entries)) is not None]
    if "where" in event:  # the line of a caused event already says when it was sent
        lines = [line for line in lines if line.is_unfinished or line.entry["where"] not in ("outbox", "log")]
    last = {line.entry["consumer"]: n for n, line in enumerate(lines) if "consumer" in line.entry}
    for child in (entry for entry in event["trace"] if "trace" in entry):
        if (n := last.get(child["consumer"])) is None:
            lines.append(event_line(child))
        else:
            lines[n] = lines[n]._replace(below=(*lines[n].below, event_line(child)))
    title = {"caused": "Caused", "received": "Received"}.get(event.get("where", ""), "")
    return StoryLine(event, "info", title, name_of(event), below=lines)


def unfinished(events: Iterable[Entry]) -> list[tuple[Entry, StoryLine]]:
    """Returns the work in these trees that has not ended, as pairs of an event and one of its lines. Failures come first."""
    found = [pair for event in events for pair in _find_unfinished(event_line(event), event)]
    return sorted(found, key=lambda pair: (_URGENCY.index(pair[1].tone), not pair[1].error))


def _find_unfinished(line: StoryLine, event: Entry) -> Iterator[tuple[Entry, StoryLine]]:
    if line.is_unfinished:
        yield event, line
    for below in line.below:
        yield from _find_unfinished(below, line.entry if "trace" in line.entry else event)


def with_unfinished(entries: Sequence[Entry]) -> list[Entry]:
    """Returns an event's ``trace`` for programs: at any depth, each entry that is not an event has the field ``unfinished``."""
    own = [entry for entry in entries if "trace" not in entry]
    return [
        entry | {"trace": with_unfinished(entry["trace"])}
        if "trace" in entry
        else entry | {"unfinished": (line := _describe(entry, own)) is not None and line.is_unfinished}
        for entry in entries
    ]


def _describe(entry: Entry, entries: Sequence[Entry]) -> StoryLine | None:
    """Returns the line for one of an event's ``entries``, or None if another entry tells the same."""
    consumer = entry.get("consumer")
    match entry["where"]:
        case "inbox" if entry["state"] == "processed":
            return StoryLine(entry, "good", "Handled", f"by {consumer}")
        case "inbox":
            if any(other.get("consumer") == consumer and other["where"] in ("parked", "dead letter") for other in entries):
                return None
            return StoryLine(entry, "soft", entry["state"].capitalize(), f"in {consumer}")
        case "parked":
            return _describe_parked(entry)
        case "dead letter":
            return _describe_dead_letter(entry)
        case "effect":
            text = f"{entry['effect']!r} by {consumer}: {entry['state'].replace('_', ' ')}"
            return StoryLine(entry, "good" if entry["state"] == "completed" else "warn", "External call", text)
        case "running":
            text = f"in {consumer}" + (f", attempt {entry['attempt']}" if entry["attempt"] else "")
            return StoryLine(entry, "info", "Running now", f"{text}, on {entry['worker']}", "", True, "bothends running")
        case "not received":
            tone: Tone = "info" if entry["reason"] == "in_transit" else "warn"
            text = f"by {consumer}: {_NOT_RECEIVED[entry['reason']]}"
            return StoryLine(entry, tone, "Not received yet", text, "", True, "bothends status")
        case "saga":
            return _describe_saga(entry)
        case where if where == CALL:
            return _describe_celery_call(entry, entries)
        case _:
            return _describe_at_producer(entry, entries)


def _describe_celery_call(entry: Entry, entries: Sequence[Entry]) -> StoryLine | None:
    call = f"(call {entry['id']})"
    queue = f"the queue {entry['queue']}" if entry["queue"] else "Celery's broker"
    worker = entry.get("worker", "a worker")
    tone: Tone = "info"
    match entry["state"]:
        case "waiting" if "due_at" in entry:
            title, text = "Scheduled", f"for {queue}"
        case "waiting":
            title, text = "Not sent yet", f"to {queue}: it waits for a relay"
        case "held":
            tone, title, text = "warn", "Held back", f"from {queue}"
        case "sent":
            title, text = "Sent", f"to {queue}, and not received yet"
        case "arrived":
            title, text = "Received", f"by {worker}, and not started yet"
        case "started":
            title, text = "Running now", f"on {worker}"
        case "dead" if any(other["where"] == "dead letter" for other in entries):
            return None
        case "dead":
            return StoryLine(entry, "soft", "Failed", f"and its dead letter is no longer stored {call}")
        case _:
            place = f"on {worker}" if "worker" in entry else f"in {queue}"
            return StoryLine(entry, "soft", "Ended", f"{place}: {entry.get('outcome', 'finished')} {call}")
    return StoryLine(entry, tone, title, f"{text} {call}", entry.get("error", ""), True, "bothends status")


def _describe_at_producer(entry: Entry, entries: Sequence[Entry]) -> StoryLine:
    if entry["where"] == "scheduled":
        if entry["state"] == "too_late":
            return StoryLine(entry, "info", "Not cancelled", "because the event was already due")
        text = f"by {entry['by']}" + (f": {entry['reason']}" if entry["reason"] else "")
        return StoryLine(entry, "soft", "Cancelled" if entry["state"] == "cancelled" else "Run early", text)
    source, topic, error = entry["source"], entry["topic"], entry.get("error", "")
    if entry["where"] == "log":
        return StoryLine(entry, "info", "Published", f"by {source} to {topic} {entry['partition']}:{entry['offset']}")
    if entry["where"] == "outbox (held)":
        is_dead = entry["state"] == "dead"
        command = f"bothends {'dead' if is_dead else 'keys'} list --outbox"
        title = "Rejected by the broker" if is_dead else "Held back"
        return StoryLine(entry, "bad" if is_dead else "warn", title, f"in the outbox of {source}", error, True, command)
    if is_scheduled(entry, entries):
        text = f"by {source}{' as a timer' if entry['where'] == 'timer' else ''}, for {topic}"
        return StoryLine(entry, "warn" if error else "info", "Scheduled", text, error, True, "bothends scheduled list")
    if entry.get("state") == "unpublished":
        text = f"by {source}: it waits in the outbox for a relay"
        return StoryLine(entry, "info", "Not published yet", text, "", True, "bothends status")
    return StoryLine(entry, "info", "Added", f"to the outbox by {source}, for {topic}")


def _describe_parked(entry: Entry) -> StoryLine:
    consumer, behind = entry["consumer"], entry["behind"]
    command = f"bothends keys show {shlex.quote(entry['key'])} --consumer {shlex.quote(consumer)}"
    if behind is not None:
        blocker = f"dead letter {behind['dead_letter']}" if behind["dead_letter"] else f"message {behind['id']}"
        text = f"in {consumer} behind {blocker}, which has the same key"
        return StoryLine(entry, "bad" if behind["dead_letter"] else "warn", "Waiting", text, behind["error"], True, command)
    if entry.get("state") in _KEY_STATES or not entry["attempts"]:
        text = f"in {consumer} {_KEY_STATES.get(entry.get('state', ''), 'for its next attempt')}"
        return StoryLine(entry, "warn", "Waiting", text, entry["error"], True, command)
    text = f"in {consumer} after {amount(entry['attempts'], 'failed attempt')}"
    return StoryLine(entry, "warn", "Retrying", text, entry["error"], True, command)


def _describe_dead_letter(entry: Entry) -> StoryLine:
    text = f"in {entry['consumer']}: dead letter {entry['dead_letter']}"
    if entry["state"] != "open":
        ending = _CLOSED_LETTERS.get(entry["state"], entry["state"])
        return StoryLine(entry, "soft", "Failed", f"{text}, later {ending}", entry["error"])
    command = f"bothends dead show {entry['dead_letter']} --consumer {shlex.quote(entry['consumer'])}"
    return StoryLine(entry, "bad", "Failed", f"{text}, which waits for an operator", entry["error"], True, command)


def _describe_saga(entry: Entry) -> StoryLine:
    text = f"{entry['consumer']} {entry['key']}: {entry['state']}"
    if entry["closed"]:
        return StoryLine(entry, "good" if entry["state"] == "finished" else "soft", "Saga", text)
    if entry["waits_for"]:
        text += f", waiting for {', '.join(entry['waits_for'])}"
    elif entry["state"] in ("finished", "aborted") and not entry["trouble"]:
        text += ", but the outcome of a step is still open"
    text += f", needs an operator ({entry['trouble'].replace('_', ' ')})" if entry["trouble"] else ""
    command = f"bothends sagas show {shlex.quote(entry['consumer'])} {shlex.quote(parse(entry['key']).decode())}"
    return StoryLine(entry, "bad" if entry["trouble"] else "info", "Saga", text, "", True, command)


def next_time(line: StoryLine) -> tuple[str, str] | None:
    """Returns what happens next to unfinished work, and when. Returns None if nothing is planned."""
    if line.is_unfinished and (at := line.entry.get("next_at")):
        return "next attempt", at
    if line.is_unfinished and (at := line.entry.get("due_at")):
        return "next deadline" if line.entry["where"] == "saga" else "due", at
    return None
