"""A message that suggests a destructive step also says what the step repeats or loses."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

SOURCE = Path(__file__).parents[2] / "src" / "bothends"
NEEDED = {
    r"bothends consumers forget": r"consequences\.FORGET",
    r"bothends consumers reset\b.*(--to earliest|reset_options)": r"consequences\.REWIND|--dry-run",
    r"add the missing events again": r"a second time",
    r"bothends keys advance": r"consequences\.ADVANCE",
    r"bothends sagas abort": r"consequences\.ABORT|would drop",
    r"bothends missing dismiss": r"consequences\.DISMISS|accepts their loss",
}
"""For each step, what the same statement or paragraph must contain."""


def messages() -> Iterator[tuple[str, str]]:
    """Yields the place and text of each simple statement other than a docstring, and of each paragraph of a template."""
    for path in SOURCE.rglob("*.py"):
        text = path.read_text()
        for node in ast.walk(ast.parse(text)) if re.search("forget|reset|missing|advance|abort", text) else ():
            is_docstring = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
            if isinstance(node, ast.Expr | ast.Assign | ast.AnnAssign | ast.AugAssign | ast.Return | ast.Raise):
                yield f"{path.relative_to(SOURCE)}:{node.lineno}", "" if is_docstring else ast.unparse(node)
    for path in SOURCE.glob("web/templates/*.html"):
        yield from ((path.name, paragraph) for paragraph in path.read_text().split("</p>"))


def test_each_destructive_hint_names_its_consequence() -> None:
    hints = [(place, step, text) for place, text in messages() for step in NEEDED if re.search(step, text)]
    assert {step for _, step, _ in hints} == NEEDED.keys()
    silent = [f"{place}: {step}" for place, step, text in hints if not re.search(NEEDED[step], text)]
    assert silent == [], "add the matching sentence from core/consequences.py"
