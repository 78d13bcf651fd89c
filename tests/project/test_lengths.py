"""The body of each function of the package has fewer than 70 lines. Its signature and docstring do not count."""

import ast
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

PACKAGE = Path(__file__).parents[2] / "src" / "bothends"
TOO_LONG = 70


def long_functions(source: str) -> list[str]:
    """Returns the name and length of each function whose body is too long. Inner functions count for the outer one too."""
    found = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            body = node.body if ast.get_docstring(node) is None else node.body[1:]
            if body and (lines := node.end_lineno - body[0].lineno + 1) >= TOO_LONG:
                found.append(f"{node.name} has {lines} lines")
    return found


def test_no_function_is_too_long():
    paths = sorted(PACKAGE.rglob("*.py"))
    found = [f"{path.relative_to(PACKAGE)}: {one}" for path in paths for one in long_functions(path.read_text("utf-8"))]
    assert paths
    assert not found, f"split these into named parts: {'; '.join(found)}"


def test_only_the_body_counts():
    head = 'async def long(\n    one,\n):\n    """Its docstring."""\n'
    assert long_functions(head + "    pass\n" * 69) == []
    assert long_functions(head + "    pass\n" * 70) == ["long has 70 lines"]
