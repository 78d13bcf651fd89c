"""Generates the lists in docs/reference/health.md, and the rules of examples/monitoring/alerts.yaml that depend on the kinds
of problems. ``python -m tests.docs.health`` rewrites both files."""

import re

from bothends.admin.problem_kinds import KINDS, SECTIONS, ProblemKind
from tests.docs.pages import ROOT

PAGE = ROOT / "docs/reference/health.md"
RULES = ROOT / "examples/monitoring/alerts.yaml"
_LIST = re.compile(r"(<!-- Generated list: (.+) -->\n\n)(?:- .*\n)+")
_KIND_FILTER = re.compile(r'(kind[!=]~")[^"]*')


def _alert(kind: ProblemKind) -> str:
    severity = "critical" if kind.critical else "warning"
    return {"never": "no alert", "lasting": severity, "at_once": f"{severity}, at once"}[kind.alert]


def _list(section: str) -> str:
    return "".join(f"- **`{kind.name}`** ({_alert(kind)}). {kind.text} {kind.fix}\n" for kind in SECTIONS[section])


def page() -> str:
    text = PAGE.read_text("utf-8")
    assert [section for _, section in _LIST.findall(text)] == list(SECTIONS)
    return _LIST.sub(lambda match: match[1] + _list(match[2]), text)


def rules() -> str:
    names = "|".join(sorted(kind.name for kind in KINDS if kind.alert != "never" and not kind.critical))
    return _KIND_FILTER.sub(lambda match: match[1] + names, RULES.read_text("utf-8"))


if __name__ == "__main__":
    PAGE.write_text(page(), "utf-8")
    RULES.write_text(rules(), "utf-8")
