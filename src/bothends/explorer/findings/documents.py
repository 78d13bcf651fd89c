"""Formats reports for programs, as JSON and JUnit."""

from collections.abc import Sequence
from typing import Any
from xml.etree import ElementTree

from bothends.explorer.findings.baseline_file import BaselineFileEntry
from bothends.explorer.findings.reports import Finding, Report, as_text
from bothends.explorer.findings.stories import FindingStoryLine, relative


def as_dict(name: str, reports: Sequence[Report]) -> dict[str, Any]:
    """Returns the content of ``check --json``."""
    return {
        "app": name,
        "ok": all(reports),
        "findings": sum(len(report.findings) for report in reports),
        "could_not_check": sum(len(report.unchecked) for report in reports),
        "accepted": sum(len(report.accepted) for report in reports),
        "stale": sum(len(report.stale) for report in reports),
        "boundaries": sum(report.boundaries for report in reports),
        "runs": sum(report.runs for report in reports),
        "cases": [_report(report) for report in reports],
    }


def _report(report: Report) -> dict[str, Any]:
    return {
        "case": report.name,
        "ok": report.ok,
        "boundaries": report.boundaries,
        "runs": report.runs,
        "failed_runs": report.failed,
        "depth": report.depth,
        "seed": report.seed,
        "complete": report.complete,
        "guard": report.guard,
        "guard_reason": report.guard_reason,
        "notes": list(report.notes),
        "not_tried": list(report.not_tried),
        "findings": [_finding(finding) for finding in report.findings],
        "recommendations": [recommendation._asdict() for recommendation in report.recommendations],
        "could_not_check": [_finding(reason) for reason in report.unchecked],
        "accepted": [_entry(entry) for entry in report.accepted],
        "stale": [_entry(entry) for entry in report.stale],
        **({} if report.states is None else {"states": report.states}),
    }


def _entry(entry: BaselineFileEntry) -> dict[str, Any]:
    return {"code": entry.code, "harms": list(entry.harms), "reason": entry.reason}


def _finding(finding: Finding) -> dict[str, Any]:
    return {
        "cause": finding.cause.name.lower(),
        "meaning": finding.cause.meaning,
        "remedy": finding.remedy,
        "consumer": finding.consumer,
        "where": None
        if finding.where is None
        else {
            "file": relative(finding.where).rpartition(":")[0],
            "line": finding.where.line,
            "function": finding.where.function,
        },
        "faults": [
            {
                "boundary": boundary.number,
                "fault": fault.value,
                "kind": boundary.kind.value,
                "process": boundary.process,
                "consumer": boundary.consumer,
                "message": boundary.message,
            }
            for fault, boundary in finding.faults
        ],
        "story": [_line(line) for line in finding.story],
        "in_the_end": list(finding.ending),
        "harms": list(finding.harms),
        "runs": finding.runs,
    }


def _line(line: FindingStoryLine) -> dict[str, Any]:
    document: dict[str, Any] = {"actor": line.actor, "text": line.text, "kind": line.kind}
    if line.where is not None:
        document["where"] = relative(line.where)
    return document


def as_junit(name: str, reports: Sequence[Report], *, full: bool = False) -> str:
    """Formats each case as a JUnit test case, whose findings are its failure. What could not be checked is its error."""
    attributes = {
        "name": f"bothends check {name}",
        "tests": str(len(reports)),
        "failures": str(sum(bool(report.findings) for report in reports)),
        "errors": str(sum(bool(report.unchecked) for report in reports)),
        "skipped": "0",
    }
    suite = ElementTree.Element("testsuite", attributes)
    for report in reports:
        case = ElementTree.SubElement(suite, "testcase", {"classname": name, "name": report.name})
        text = _without_controls(as_text(report, full=full))
        for tag, prefix, entries in (("failure", "", report.findings), ("error", "could not check: ", report.unchecked)):
            for first in entries[:1]:
                about = {"type": first.cause.name.lower(), "message": _without_controls(prefix + first.title)}
                ElementTree.SubElement(case, tag, about).text = text
        if report.ok:
            ElementTree.SubElement(case, "system-out").text = text
    ElementTree.indent(suite)
    return ElementTree.tostring(suite, encoding="unicode", xml_declaration=True) + "\n"


def _without_controls(text: str) -> str:
    """Removes control characters that XML does not allow: all but tab and line feed."""
    return "".join(c if c in "\t\n" or (c.isprintable() and c < "\ufffe") else "\ufffd" for c in text)
