"""Formats values for the dashboard: pages, numbers, times, sparklines, sagas' diagrams, tracebacks and CSV.

Bodies, keys and errors are untrusted. The functions here return plain text or parts of it, never markup, so the templates
escape all of it.
"""

from __future__ import annotations

import csv
import io
import re
import zlib
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from functools import cache, partial
from importlib.resources import files
from itertools import groupby
from textwrap import wrap
from typing import Any, NamedTuple
from urllib.parse import urlencode

import jinja2

from bothends.admin import story_lines
from bothends.base.config.settings import DECLARED
from bothends.core import consequences
from bothends.core.command_texts import argument, code_apart
from bothends.core.display import amount, duration, escape_for_terminal, plural, size
from bothends.core.sources import is_normal_reason, shown_reason
from bothends.errors import hint
from bothends.web.consumer_states import is_alerting, split_by_trouble, state_of

_TYPES = {"css": "text/css", "js": "text/javascript", "svg": "image/svg+xml", "txt": "text/plain"}
_FRAME = re.compile(r'^[ |]* File "(.*)", line (\d+), in (.*)(?:\n[ |]* {4}(?!File ")(\S.*))?', re.MULTILINE)
_NEXT_EXCEPTION = re.compile(r"^(?=[ |]*(?:Traceback \(most recent call last\):|-{16} \d+ -{16})$)", re.MULTILINE)
_CHAINED = re.compile(
    r"^[ |]*(?:The above exception was the direct cause|During handling of the above exception)", re.MULTILINE
)
_EXCEPTION_NAME = re.compile(r"^(?:  \| )*([\w.<>]+)(?::|$)", re.MULTILINE)
_LIBRARY = re.compile(r"/(site-packages|dist-packages|lib/python3\.\d+)/|^<")
_JSON = re.compile(r'(?P<name>"(?:[^"\\]|\\.)*"(?=:))|(?P<string>"(?:[^"\\]|\\.)*")|(?P<value>[-\w.+]+)|[^-"\w]+')
_CSV = (
    "id",
    "at",
    "consumer",
    "owner",
    "type",
    "topic",
    "key",
    "message_id",
    "reason",
    "fingerprint",
    "attempts",
    "error",
    "name",
)
_LEFT, _RIGHT, _GAP, _LINE = 60, 280, 28, 17


class StaticFile(NamedTuple):
    content: bytes
    type: str
    version: int


@cache
def static_files() -> dict[str, StaticFile]:
    return {
        path.name: StaticFile(content := path.read_bytes(), media_type, zlib.crc32(content))
        for path in (files("bothends.web") / "static").iterdir()
        if (media_type := _TYPES.get(path.name.rpartition(".")[2]))
    }


def render(template: str, root: str, values: Mapping[str, Any]) -> str:
    def url(path: str, **query: object) -> str:
        given = {name: value for name, value in query.items() if value is not None}
        query_string = urlencode(given, doseq=True, errors="replace")
        return f"{root}{path}{'?' if query_string else ''}{query_string}"

    return (
        _templates()
        .get_template(f"{template}.html")
        .render(
            values, url=url, now=datetime.now(UTC), static=lambda name: url(f"/static/{name}", v=static_files()[name].version)
        )
    )


def _source(name: str) -> str:
    return hint((files("bothends.web") / "templates" / name).read_text("utf-8"))


def _visible(value: object) -> object:
    """Escapes the characters of a string that a browser would hide, or that reorder a line. A form's value must stay unchanged:
    the ``|e`` filter makes it Markup, which is returned as it is."""
    return escape_for_terminal(value.replace("\r\n", "\n")) if type(value) is str else value


@cache
def _templates() -> jinja2.Environment:
    environment = jinja2.Environment(
        loader=jinja2.FunctionLoader(_source),
        autoescape=True,
        finalize=_visible,
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        auto_reload=False,
    )
    environment.filters.update(
        number=number,
        plural=plural,
        amount=partial(amount, grouped=True),
        duration=_duration,
        age_s=age_s,
        moment=moment,
        sentence=sentence,
        argument=argument,
        size=size,
        frames=frames,
        listed=listed,
        shown_reason=shown_reason,
        is_normal_reason=is_normal_reason,
        json_parts=json_parts,
        curve=curve,
        diagram=diagram,
        by_hour=by_hour,
        runs=runs,
        event_line=story_lines.event_line,
        event_name=story_lines.name_of,
        unfinished=story_lines.unfinished,
        next_time=story_lines.next_time,
    )
    environment.filters.update(state_of=state_of, split_by_trouble=split_by_trouble)
    environment.tests["alerting"] = is_alerting
    environment.globals.update(
        timedelta=timedelta,
        declared=DECLARED,
        consequences=consequences,
        NOT_STORED=story_lines.NOT_STORED,
        INCOMPLETE=story_lines.INCOMPLETE,
    )
    return environment


def number(value: float | None) -> str:
    if value is None:
        return "?"
    return f"{value:,.0f}" if abs(value) >= 10 else f"{value:.2g}"


def _duration(seconds: float | None) -> str:
    """Formats a duration so that it stays on one line."""
    return "–" if seconds is None else duration(max(0, seconds), tenths=False, days="days").replace(" ", "\u00a0")


def _time(text: str | None) -> datetime | None:
    """Parses an ISO 8601 time into UTC. Returns None for invalid text, since a sender can put any text into an event's time."""
    try:
        return datetime.fromisoformat(text or "").astimezone(UTC)
    except ValueError, OverflowError:
        return None


def age_s(text: str | None) -> float | None:
    return None if (at := _time(text)) is None else (datetime.now(UTC) - at).total_seconds()


def moment(text: str | None, *, up: bool = False) -> str:
    """Formats a time, rounded down or ``up`` to the second."""
    rounding = timedelta(microseconds=999_999 if up else 0)
    return "" if (at := _time(text)) is None else f"{at + rounding:%Y-%m-%d %H:%M:%S} UTC"


def sentence(text: str) -> list[str]:
    """Prepares a command-line message for a page: capitalises it, and splits it at its backticks, so that every second part is
    code. Large numbers of seconds are converted to minutes, hours or days."""
    parts = code_apart(re.sub(r"^[a-z]+ ", lambda match: match[0].capitalize(), hint(text)))
    parts[::2] = [re.sub(r"\b(\d{3,12}) s\b", lambda match: _duration(int(match[1])), part) for part in parts[::2]]
    return parts


def frames(traceback: str) -> list[dict[str, str]]:
    """Returns the frames of the user's own code, the innermost first. In a chain of exceptions, the first frame of each
    exception that led to another has that exception's name as ``original``."""
    found = []
    for part in reversed(_NEXT_EXCEPTION.split(traceback)):
        own = [
            {"file": "/".join(file.split("/")[-2:]), "line": line, "function": function, "code": code, "original": ""}
            for file, line, function, code in reversed(_FRAME.findall(part))
            if not _LIBRARY.search(file)
        ]
        if own and _CHAINED.search(part) and (name := _EXCEPTION_NAME.search(part)):
            own[0]["original"] = name[1]
        found += own
    return found[:10]


def listed(value: object) -> str:
    """Formats a JSON value without Python's brackets and quotes."""
    if isinstance(value, Mapping):
        return ", ".join(f"{name}={listed(member)}" for name, member in value.items())
    return ", ".join(map(listed, value)) if isinstance(value, list) else str(value)


def json_parts(text: str) -> list[tuple[str | None, str]]:
    """Splits valid JSON into (token kind, text) pairs for syntax highlighting. A long text stays one part, since browsers are
    slow with many elements."""
    return [(match.lastgroup, match[0]) for match in _JSON.finditer(text)] if len(text) < 20_000 else [(None, text)]


def curve(points: Sequence[tuple[float, int]]) -> str:
    """Returns the SVG points of a sparkline in a box of 100 by 30, for (age in seconds, value) pairs with the oldest first."""
    length_s = points[0][0] or 1
    top = max(10, *(value for _, value in points))
    return " ".join(f"{100 - 100 * age / length_s:.1f},{29 - 26 * value / top:.1f}" for age, value in points)


def by_hour(hours: Sequence[Mapping[str, int]]) -> list[int]:
    """Returns how many messages were handled, parked or dead in each of the last 24 hours, the oldest first."""
    handled = {hour["hour"]: hour["handled"] for hour in hours}
    now = int(datetime.now(UTC).timestamp() // 3600)
    return [handled.get(hour, 0) for hour in range(now - 23, now + 1)]


def runs(audit: Sequence[Mapping[str, Any]]) -> list[list[Mapping[str, Any]]]:
    """Groups consecutive audit rows that record the same action on different dead letters, so that a redrive job does not bury
    all other rows."""
    return [
        list(rows)
        for _, rows in groupby(
            audit,
            lambda row: (
                row["service"],
                row["by"],
                row["verb"],
                row["reason"],
                row["at"][:13],
                row["target"].startswith("dead letter ") or row,
            ),
        )
    ]


def as_csv(letters: Sequence[Mapping[str, Any]]) -> bytes:
    """Returns dead letters as CSV for a spreadsheet, with terminal control characters escaped.

    Text that a spreadsheet could run as a formula gets an apostrophe in front. That also applies after a semicolon, a tab or a
    line break, since some spreadsheets begin a cell there.
    """
    out = io.StringIO()
    cells = (["" if row[name] is None else escape_for_terminal(str(row[name])) for name in _CSV] for row in letters)
    csv.writer(out, quoting=csv.QUOTE_ALL).writerows(
        [_CSV, *([re.sub(r"(^|[;\t\n])(?=[ \"]*[-=+@])", r"\1'", cell) for cell in row] for row in cells)]
    )
    return out.getvalue().encode()


class SagaDiagramBox(NamedTuple):
    top: int
    height: int
    lines: list[str]


class SagaDiagram(NamedTuple):
    height: int
    boxes: list[SagaDiagramBox]
    arrows: list[str]


def diagram(phases: Sequence[Mapping[str, Any]], edges: Sequence[Mapping[str, Any]]) -> SagaDiagram:
    """Returns a box for each phase and an SVG path for each edge, 360 wide. The start is a dot above the first box.

    Lays out a saga's phases in one column, which fits a phone. Arrows that skip ahead pass on the right, and arrows that go
    back on the left.
    """
    boxes = [SagaDiagramBox(2, 12, [])]
    for phase in phases:
        lines = wrap(phase["phase"], 26, max_lines=4, placeholder="…")
        boxes.append(SagaDiagramBox(boxes[-1].top + boxes[-1].height + _GAP, 29 + _LINE * len(lines), lines))
    places = {None: 0} | {phase["phase"]: place for place, phase in enumerate(phases, 1)}
    arrows = [_arrow(boxes, places[edge["source"]], places[edge["target"]]) for edge in edges]
    return SagaDiagram(boxes[-1].top + boxes[-1].height + 2, boxes[1:], arrows)


def _arrow(boxes: Sequence[SagaDiagramBox], start: int, end: int) -> str:
    source, target, middle = boxes[start], boxes[end], (_LEFT + _RIGHT) // 2
    if end == start + 1:
        return f"M{middle},{source.top + source.height} V{target.top}"
    reach = 1 - 0.7 ** abs(end - start)
    side, bend = (_RIGHT, _RIGHT + 100 * reach) if end > start else (_LEFT, _LEFT - 20 - 55 * reach)
    leaves, enters = source.top + source.height * 2 // 3, target.top + target.height // 3
    return f"M{side if start else middle},{leaves} H{side} C{bend:.0f},{leaves} {bend:.0f},{enters} {side},{enters}"
