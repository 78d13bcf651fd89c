"""Formats reports as one HTML page with drawn timelines. The page loads nothing from elsewhere."""

import re
from collections.abc import Iterator, Sequence
from html import escape

from bothends.explorer.findings.reports import (
    Finding,
    Report,
    advice_of,
    baseline_lines,
    guard_line,
    harms_to_show,
    reference_of,
    story_to_show,
    summary,
)
from bothends.explorer.findings.stories import FindingStoryLine, relative

_CODE = re.compile("`([^`]+)`")

_STYLE = """
:root { color-scheme: light dark; --ink: #1c2430; --paper: #fff; --quiet: #6b7686; --line: #c9d1dc;
  --bad: #c0392b; --again: #b7791f; --good: #2e7d4f; }
@media (prefers-color-scheme: dark) { :root { --ink: #e6eaf0; --paper: #14181f; --quiet: #98a3b3; --line: #3a4454; --bad:
  #ff7b6b; --again: #f0b85a; --good: #6fcf97; } }
body { font: 15px/1.5 system-ui, sans-serif; color: var(--ink); background: var(--paper); max-width: 68rem; margin: 2rem auto;
  padding: 0 1rem; overflow-wrap: anywhere; }
p code, dd code, li code { background: color-mix(in srgb, var(--line) 35%, transparent); border-radius: 3px; padding: 0 0.2em; }
h1 { font-size: 1.5rem; } h2 { font-size: 1.2rem; margin-top: 2.5rem; } h3 { font-size: 1.05rem; margin-top: 2rem; }
.quiet { color: var(--quiet); } .bad { color: var(--bad); } .good { color: var(--good); }
.unchecked { color: var(--again); }
code { font-family: ui-monospace, monospace; font-size: 0.92em; } dt { font-weight: 600; } dd { margin: 0 0 0.6rem; }
.story { --gap: 1.2rem; font: 12px/20px ui-monospace, monospace; list-style: none; padding: 0; }
.story li { position: relative; padding: 1px 0 1px calc(var(--lanes) * var(--gap) + 0.3rem); }
.story li.actor { padding-left: calc(var(--lanes) * var(--gap) - 0.6rem); }
.story li::before { content: ""; position: absolute; inset: 0 auto 0 0; width: calc(var(--lanes) * var(--gap));
  background: linear-gradient(to right, transparent 4px, var(--line) 4px 6px, transparent 6px) 0 0 / var(--gap); }
.story i { position: absolute; top: 6px; left: calc(var(--lane) * var(--gap)); width: 10px; height: 10px;
  box-sizing: border-box; border-radius: 50%; background: currentColor; }
.story .again { color: var(--again); } .story .outcome i { background: var(--paper); border: 1px solid; }
.story .fault { color: var(--bad); font-weight: 600; }
.story .fault i { border-radius: 0; scale: 1.3; clip-path: polygon(15% 0, 50% 35%, 85% 0, 100% 15%, 65% 50%, 100% 85%,
  85% 100%, 50% 65%, 15% 100%, 0 85%, 35% 50%, 0 15%); }
"""


def as_page(name: str, reports: Sequence[Report], *, full: bool = False) -> str:
    """Returns a complete HTML page that shows the ``reports`` of the application ``name``."""
    return "\n".join(_page(name, reports, full)) + "\n"


def _page(name: str, reports: Sequence[Report], full: bool) -> Iterator[str]:
    yield "<!doctype html>"
    yield f'<html lang="en"><head><meta charset="utf-8"><title>bothends check {escape(name)}</title>'
    yield '<meta name="viewport" content="width=device-width, initial-scale=1">'
    yield f"<style>{_STYLE}</style></head><body>"
    yield f"<h1>What can go wrong in <code>{escape(name)}</code></h1>"
    for report in reports:
        yield f'<h2 class="{"good" if report.ok else "bad" if report.findings else "unchecked"}">{escape(summary(report))}</h2>'
        for note in (*report.notes, *baseline_lines(report), guard_line(report)):
            yield f'<p class="quiet">{_prose(note)}</p>'
        if report.ok:
            yield f'<p class="quiet">not tried: {_prose("; ".join(report.not_tried))}</p>'
        for number, finding in enumerate(report.findings, 1):
            yield f"<section><h3>{number}. {_prose(finding.title)}</h3>"
            yield from _evidence(finding, "harm", "<br>".join(map(escape, harms_to_show(finding, full))), full)
        for heading, text in advice_of(report):
            yield f"<h3>{heading.capitalize()}</h3><p>{_prose(text)}</p>"
        for reason in report.unchecked:
            yield f'<section><h3 class="unchecked">Could not check: {_prose(reason.title)}</h3>'
            yield from _evidence(reason, "to check it", _prose(reason.remedy), full)
    yield "</body></html>"


def _prose(text: str) -> str:
    """Escapes ``text`` for HTML, and wraps its parts between backticks in ``<code>``."""
    return _CODE.sub(r"<code>\1</code>", escape(text))


def _unquoted(text: str) -> str:
    """Removes the backticks from a text that is set as code anyway."""
    return _CODE.sub(r"\1", text)


def _evidence(finding: Finding, term: str, html: str, full: bool) -> Iterator[str]:
    """Yields the rest of a finding's section, with one more ``term`` and its ``html``."""
    if finding.where is not None:
        yield f"<p>at <code>{escape(relative(finding.where))}</code>, in <code>{escape(finding.where.function)}</code></p>"
    if finding.story:
        yield from _timeline(story_to_show(finding, full))
    yield "<dl><dt>in the end</dt>" if finding.ending else "<dl>"
    for ended in finding.ending:
        yield f"<dd><code>{escape(_unquoted(ended))}</code></dd>"
    yield f"<dt>{term}</dt><dd>{html}</dd>" if html else ""
    yield f'<dt>more</dt><dd class="quiet">{escape(reference_of(finding.cause))}</dd></dl></section>'


def _timeline(story: Sequence[FindingStoryLine]) -> Iterator[str]:
    """Yields the HTML of a finding's timeline, with one column for each process and time from top to bottom. The text beside
    the columns wraps at any width."""
    lanes = {actor: n for n, actor in enumerate(dict.fromkeys(line.actor for line in story if line.actor))}
    yield f'<ol class="story" style="--lanes: {len(lanes)}">'
    for actor, lane in lanes.items():
        yield f'<li class="actor quiet" style="--lanes: {lane + 1}">{escape(actor)}</li>'
    for line in story:
        mark = f'<i style="--lane: {lanes[line.actor]}" role="img" aria-label="{escape(line.actor)}"></i>' if line.actor else ""
        place = f' <span class="quiet">{escape(relative(line.where))}</span>' if line.where and line.kind != "fault" else ""
        yield f'<li class="{line.kind}">{mark}{escape(_unquoted(line.text))}{place}</li>'
    yield "</ol>"
