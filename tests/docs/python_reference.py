"""Makes docs/reference/python.md follow ``public.txt``: ``python -m tests.docs.python_reference``.

It gives each class of the page its public members, and writes a table of names and summaries above each list. Only the site
expands the lists, so the tables are what a reader of the repository sees. Public names in no list get the last section.
"""

from __future__ import annotations

import ast
import inspect
import pkgutil
import re
from collections.abc import Iterator
from itertools import pairwise

from tests.docs.pages import ROOT
from tests.releases.surface.public import listed

__all__ = ["PATH", "PUBLIC", "with_tables"]

PATH = ROOT / "docs/reference/python.md"
PUBLIC = listed()
_FURTHER = "\n## Further public names\n"
_LIST = re.compile(r"^(?:(?:\|.*\n)+\n)?(```\{eval-rst\}\n[^`]*```)", re.MULTILINE)
_PLAIN = (type(None), bool, int, float, str)
_DIRECTIVE = re.compile(r"^\.\. auto(\w+):: ([\w.]+)(?:::|\.)([\w.]+)(.*)\n((?: +:.*\n)*)", re.MULTILINE)
"""``module::object.method`` names the method of an object whose class is not public."""


def with_tables(page: str) -> str:
    """Returns the page with its members, its tables and its last section made anew."""
    page = _DIRECTIVE.sub(_with_members, page.partition(_FURTHER)[0])
    return _LIST.sub(lambda found: f"{_table(found[1])}\n{found[1]}", page) + _further(page)


def _with_members(directive: re.Match[str]) -> str:
    """Names the members that the site shows. It shows no others."""
    kind, module, name, _, options = directive.groups()
    if kind not in ("class", "exception") or ":no-members:" in options:
        return directive[0]
    found = pkgutil.resolve_name(f"{module}:{name}")
    owners = found.__mro__ if ":inherited-members:" in options else [found]
    there = dict.fromkeys(member for owner in owners for member in _documentable(owner))
    members = [one for one in there if one in PUBLIC.get(f"{module}.{name}", ()) and not one.startswith("_")]
    kept = re.sub(r" +:members:.*\n", "", options)
    option = f"   :members: {', '.join(members)}\n" if members else ""
    return directive[0].removesuffix(options) + kept + option


def _documentable(owner: type) -> Iterator[str]:
    """Yields what Sphinx finds in a class: its fields, its own names, and the attributes that have a docstring."""
    if owner.__module__.startswith("bothends"):
        yield from (*inspect.get_annotations(owner), *getattr(owner, "__members__", ()), *vars(owner))
        yield from re.findall(r'^ +self\.(\w+)(?::.*)? = .*\n +"""', inspect.getsource(owner), re.MULTILINE)


def _further(page: str) -> str:
    shown = {f"{module}.{name.partition('.')[0]}" for _, module, name, *_ in _DIRECTIVE.findall(page)}
    shown |= {name.replace("bothends.", "bothends.errors.") for name in shown}
    members = {
        name.removeprefix("bothends."): ", ".join(f"`{one}`" for one in PUBLIC[name] if not one.startswith("_"))
        for name in PUBLIC
        if name not in shown
    }
    rows = (
        f"| {f'the result of `{name[:-2]}`' if name.endswith('->') else f'`{name}`'} | {text} |\n"
        for name, text in members.items()
        if text or not name.endswith("->")
    )
    head = "These names are also public. Each is relative to the `bothends` package, and the guides use them where needed."
    return f"{_FURTHER}\n{head}\n\n| Name | Members |\n| --- | --- |\n{''.join(rows)}"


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
                if member in PUBLIC.get(f"{module}.{name}", ()) and member[0] != "_" and inspect.isfunction(function):
                    signature = "" if isinstance(value, property) else _signature(function)
                    yield f"{name}.{member}", function.__doc__ or "", signature


def _below_assignment(name: str) -> str:
    """Returns the docstring of a constant or a type alias, which only the source has."""
    for path in sorted([*(ROOT / "src/bothends").glob("*.py"), *(ROOT / "src/bothends/base").glob("*.py")]):
        for pair in pairwise(ast.parse(path.read_text("utf-8")).body):
            match pair:
                case (
                    ast.AnnAssign(target=target) | ast.Assign(targets=[target]) | ast.TypeAlias(name=target),
                    ast.Expr(value=ast.Constant(value=str(text))),
                ) if ast.unparse(target) == name:
                    return text
    return ""


def _summary(docstring: str) -> str:
    """Returns the first sentence, as Markdown for a cell."""
    paragraph = " ".join(docstring.split("\n\n")[0].split())
    return re.split(r"(?<=[^.]\.) (?=[A-Z`])", paragraph)[0].replace("``", "`").replace("|", "\\|")


if __name__ == "__main__":
    PATH.write_text(with_tables(PATH.read_text("utf-8")), "utf-8")
