"""Writes a table of names and summaries above each list of docs/reference/python.md: ``python -m tests.docs.python_reference``.

Only the site expands the lists, so the tables are what a reader of the repository sees.
"""

from __future__ import annotations

import ast
import inspect
import pkgutil
import re
from collections.abc import Iterator
from itertools import pairwise

from tests.docs.pages import ROOT

__all__ = ["PATH", "with_tables"]

PATH = ROOT / "docs/reference/python.md"
_LIST = re.compile(r"^(?:(?:\|.*\n)+\n)?(```\{eval-rst\}\n[^`]*```)", re.MULTILINE)
_PLAIN = (type(None), bool, int, float, str)
_DIRECTIVE = re.compile(r"^\.\. auto(\w+):: ([\w.]+)(?:::|\.)([\w.]+)(.*)\n((?: +:.*\n)*)", re.MULTILINE)
"""``module::object.method`` names the method of an object whose class is not public."""


def with_tables(page: str) -> str:
    """Returns the page with its tables made anew."""
    return _LIST.sub(lambda found: f"{_table(found[1])}\n{found[1]}", page)


def _table(directives: str) -> str:
    rows = [row for directive in _DIRECTIVE.findall(directives) for row in _docstrings(*directive)]
    lines = (f"| `{name}` | {_summary(text)} | {signature and f'`{signature}`'} |\n" for name, text, signature in rows)
    return "| Name | Summary | Parameters |\n| --- | --- | --- |\n" + "".join(lines)


def _signature(found: object) -> str:
    """Returns the parameters without their types. Defaults that are no plain values are shown as dots."""
    if isinstance(found, type) and inspect.isfunction(found.__init__) and not issubclass(found, Exception):
        found = found.__init__
    if not (inspect.isfunction(found) or inspect.ismethod(found)):
        return ""
    shown = [
        one.replace(
            annotation=one.empty, default=one.default if type(one.default) in _PLAIN or one.default is one.empty else ...
        )
        for one in inspect.signature(found).parameters.values()
        if one.name not in ("self", "cls")
    ]
    return str(inspect.Signature(shown)).replace("Ellipsis", "...")


def _docstrings(kind: str, module: str, name: str, given: str, options: str) -> Iterator[tuple[str, str, str]]:
    """Yields a name with its docstring and signature, and then the methods and properties that the site shows for it. ``given``
    is ``()`` for a class that users do not call."""
    if kind == "data":
        yield name, _below_assignment(name), ""
        return
    found = pkgutil.resolve_name(f"{module}:{name}")
    yield name, found.__doc__ or "", "" if given else _signature(found)
    if kind == "class" and ":no-members:" not in options:
        for owner in found.__mro__ if ":inherited-members:" in options else [found]:
            for member, value in vars(owner).items():
                function = value.fget if isinstance(value, property) else getattr(value, "__func__", value)
                if not member.startswith("_") and inspect.isfunction(function):
                    signature = "" if isinstance(value, property) else _signature(function)
                    yield f"{name}.{member}", function.__doc__ or "", signature


def _below_assignment(name: str) -> str:
    """Returns the docstring of a constant or a type alias, which only the source has."""
    for path in sorted((ROOT / "src/bothends").glob("*.py")):
        for pair in pairwise(ast.parse(path.read_text("utf-8")).body):
            match pair:
                case ast.AnnAssign(target=ast.Name(id=target)), ast.Expr(value=ast.Constant(value=str(text))) if target == name:
                    return text
    return ""


def _summary(docstring: str) -> str:
    """Returns the first sentence, as Markdown for a cell."""
    paragraph = " ".join(docstring.split("\n\n")[0].split())
    return re.split(r"(?<=[^.]\.) (?=[A-Z`])", paragraph)[0].replace("``", "`").replace("|", "\\|")


if __name__ == "__main__":
    PATH.write_text(with_tables(PATH.read_text("utf-8")), "utf-8")
