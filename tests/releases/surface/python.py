"""Describes the Python surface of bothends.

``a.b->c`` is the member ``c`` of what ``a.b`` holds, returns or passes to a callback, whatever that type is called.
"""

import ast
import dataclasses
import enum
import functools
import importlib
import inspect
import pkgutil
import re
import sys
from collections.abc import Iterable
from pathlib import Path

from tests.releases.surface.lines import Surface
from tests.releases.surface.public import MADE

_PROTOCOL = re.compile(r"__(call|a?enter|a?exit|a?iter|await|len|getitem|contains|bool)__")
_OBJECTS = ("bothends.django.outbox", "bothends.django.inbox", "bothends.django.timers")
"""Objects whose classes have no public name."""
_MISSING = object()


def texts_of(tree: Path) -> dict[Path, str]:
    """Returns the README, pages and examples of ``tree``, without what a reader does not see."""
    files = [tree / "README.md", *tree.glob("docs/**/*.md"), *tree.glob("examples/**/*.md"), *tree.glob("examples/**/*.py")]
    return {file: re.sub(r"<!--.*?-->", "", file.read_text(), flags=re.S) for file in files if "adr" not in file.parts}


def names_in(text: str) -> set[str]:
    """Returns what ``text`` imports from bothends, and all that looks like a dotted name of it."""
    names = set(re.findall(r"(?<!from )(?<!table )\bbothends(?:\.[A-Za-z]\w*)+", text))
    for module, imported in re.findall(r"from (bothends[\w.]*) import (\([^)]*\)|[\w, ]+)", text):
        names |= {f"{module}.{name}" for name in re.findall(r"(?<!as )\b\w+", imported)}
    return names


def of_list(listed: dict[str, list[str]]) -> Surface:
    """Describes the names and members of ``public.txt`` that exist, and nothing else."""
    surface: Surface = {}
    for way, members in listed.items():
        own, wanted = f"python {way}", {f"python {joined(way, member)}" for member in members}
        described = _described(way)
        if _classes(way) and MADE not in members and own in described:
            described = {own: described[own] - {"call"}} | {
                line: facts for line, facts in described.items() if line.partition("(")[0] != own
            }
        surface |= {line: facts for line, facts in described.items() if line.partition("(")[0] in {own, *wanted}}
    return surface


def is_in_module(name: str) -> bool:
    return _find(name) is not _MISSING and (name == "bothends" or inspect.ismodule(_find(name.rpartition(".")[0])))


@functools.cache
def _find(name: str):
    try:
        return pkgutil.resolve_name(name)
    except AttributeError:
        return _MISSING


def _classes(way: str) -> list[type]:
    """Returns the classes whose members follow ``way``."""
    if way in _OBJECTS:
        return [type(_find(way))]
    if not way.endswith("->"):
        return [found] if inspect.isclass(found := _find(way)) else []
    name = way.removesuffix("->")
    before, member = re.fullmatch(r"(.*->|.*(?=\.))\.?(\w+)", name).groups()
    if owners := _classes(before):
        return sorted({one for owner in owners for one in _types_of_member(owner, member)}, key=repr)
    return [] if "->" in name else sorted(_types_of_call(_find(name)), key=repr)


def joined(way: str, member: str) -> str:
    return way + member if way.endswith("->") else f"{way}.{member}"


def _described(way: str) -> Surface:
    surface: Surface = {}
    if not way.endswith("->"):
        found = _find(way)
        if found is _MISSING:
            return {}
        surface |= _of_value(f"python {way}", found)
    for owner in _classes(way):
        for member in members_of(owner):
            name, found = f"python {joined(way, member)}", getattr(owner, member, None)
            static = inspect.getattr_static(owner, member, None)
            surface |= _of_value(name, found, method=inspect.isfunction(static)) if callable(found) else {name: set()}
    return surface


def _of_value(name: str, value, *, method: bool = False) -> Surface:
    if inspect.ismodule(value):
        return {name: {"module"}} | _of_plugin(name, value)
    if inspect.isclass(value):
        facts = {f"is={base.__name__}" for base in value.__mro__[1:] if _is_public_base(base)}
        facts |= {"dataclass"} if dataclasses.is_dataclass(value) else set()
        if issubclass(value, enum.Enum):  # its constructor is Python's
            return {name: facts}
        inputs = {f"{name}({key})": {"keyword", "optional"} for key in getattr(value, "__optional_keys__", ())}
        inputs |= {f"{name}({key})": {"keyword"} for key in getattr(value, "__required_keys__", ())}
        return {name: facts | {"call"}} | (inputs or _parameters(name, value))
    if not _is_function(value):
        return {name: set()}
    return {name: {"call", "async" if inspect.iscoroutinefunction(value) else "sync"}} | _parameters(name, value, method)


def _is_public_base(base: type) -> bool:
    if _is_ours(base):
        return _find(f"bothends.{base.__name__}") is base or base.__module__ == "bothends.errors"
    return base is not object and base.__module__ in ("builtins", "enum")


def _parameters(name: str, call, method: bool = False) -> Surface:
    try:
        parameters = list(inspect.signature(call).parameters.values())[method:]
    except ValueError:  # a class with the constructor of a built-in type
        return {f"{name}(*)": {"optional"}}
    surface: Surface = {}
    for position, one in enumerate(parameters):
        stars = {one.VAR_POSITIONAL: "*", one.VAR_KEYWORD: "**"}.get(one.kind)
        facts = {
            "optional": stars or one.default is not one.empty,
            "keyword": one.kind in (one.POSITIONAL_OR_KEYWORD, one.KEYWORD_ONLY),
            f"position={position}": one.kind in (one.POSITIONAL_ONLY, one.POSITIONAL_OR_KEYWORD),
        }
        called = stars or (position if one.kind is one.POSITIONAL_ONLY else one.name)
        if not str(called).startswith("_"):
            surface[f"{name}({called})"] = {fact for fact, holds in facts.items() if holds} | _choices(one, call)
    return surface


def _choices(parameter: inspect.Parameter, call) -> set[str]:
    """Returns the texts of a ``Literal``, also if the annotation is a name for one."""
    text = str(parameter.annotation)
    text += "".join(repr(value) for value in _mentioned(text, getattr(call, "__module__", "")) if not inspect.isclass(value))
    literals = " ".join(re.findall(r"Literal\[(.*?)\]", text))
    return {f"takes={one}" for one in re.findall(r"['\"](\S+?)['\"]", literals)}


def _of_plugin(name: str, module) -> Surface:
    """Describes what pytest gets from a plug-in: fixtures, and markers with their options."""
    if not name.endswith("pytest_plugin"):
        return {}
    from _pytest.config import get_config
    from _pytest.fixtures import getfixturemarker

    config = get_config()
    config.pluginmanager.import_plugin(module.__name__)
    plugins = [one for one in config.pluginmanager.get_plugins() if getattr(one, "__name__", "").startswith("bothends")]
    markers: list[str] = []
    config.addinivalue_line = lambda _, line: markers.append(line.partition(":")[0])
    facts = {f"fixture={one}" for plugin in plugins for one in dir(plugin) if getfixturemarker(getattr(plugin, one))}
    for plugin in plugins:
        getattr(plugin, "pytest_configure", id)(config)
    facts |= {f"marker={line.partition('(')[0]}.{option}" for line in markers for option in re.findall(r"(\w+)=", line)}
    return {name: {"module", *facts}}


def _is_function(value) -> bool:
    return callable(value) and inspect.isroutine(value) and _is_ours(value)


def _is_ours(value) -> bool:
    return (getattr(value, "__module__", None) or "").startswith("bothends")


@functools.cache
def members_of(owner: type) -> list[str]:
    """Returns methods, attributes, fields and enum members. The tests of a suite are for pytest, not for programs."""
    names = {*getattr(owner, "__members__", ())}
    for base in filter(_is_ours, owner.__mro__):
        names |= {*vars(base), *inspect.get_annotations(base), *_assigned(base)}
    return sorted(name for name in names if _PROTOCOL.fullmatch(name) or not name.startswith(("_", "test_")))


@functools.cache
def _syntax(module: str) -> ast.Module:
    return ast.parse(Path(sys.modules[module].__file__).read_text())


@functools.cache
def _assigned(owner: type) -> dict[str, str]:
    """Returns the attributes that the methods of ``owner`` set, each with the text that tells its type."""
    found: dict[str, str] = {}
    bodies = [node for node in _syntax(owner.__module__).body if getattr(node, "name", "") == owner.__name__]
    for node in (node for body in bodies for node in ast.walk(body)):
        if isinstance(node, ast.AnnAssign | ast.Assign):
            told = getattr(node, "annotation", None) or getattr(node.value, "func", None)
            for target in getattr(node, "targets", None) or [node.target]:
                for one in getattr(target, "elts", [target]):
                    if isinstance(one, ast.Attribute) and getattr(one.value, "id", "") == "self":
                        found[one.attr] = found.get(one.attr) or (ast.unparse(told) if told else "")
    return found


def _types_of_member(owner: type, member: str) -> set[type]:
    for base in filter(_is_ours, owner.__mro__):
        told = inspect.get_annotations(base).get(member) or _assigned(base).get(member)
        if told:
            return _types(getattr(told, "__forward_arg__", str(told)), base.__module__)
    found = getattr(owner, member, None)
    return _types_of_call(getattr(found, "fget", None) or getattr(found, "func", found))


def _types_of_call(call) -> set[type]:
    if not _is_function(call):
        return set()
    told = {name: str(text) for name, text in inspect.get_annotations(call).items()}
    passed = re.findall(r"Callable\[\[(.*?)\]", " ".join(told.values()))
    return _types(" ".join([told.get("return", ""), *passed]), inspect.unwrap(call).__module__)


def _types(text: str, module: str) -> set[type]:
    return {value for value in _mentioned(text, module) if inspect.isclass(value) and _is_ours(value)}


def _mentioned(text: str, module: str) -> Iterable[object]:
    """Yields what the names in an annotation mean in ``module``, with those that it imports only for type checkers."""
    if not module.startswith("bothends"):
        return
    for name in re.findall(r"\w+", text):
        if name in vars(sys.modules[module]):
            yield vars(sys.modules[module])[name]
        elif name in _imports(module):
            yield getattr(importlib.import_module(_imports(module)[name][0]), _imports(module)[name][1])


@functools.cache
def _imports(module: str) -> dict[str, tuple[str, str]]:
    nodes = [node for top in _syntax(module).body if isinstance(top, ast.If) for node in top.body]
    return {
        one.asname or one.name: (node.module, one.name)
        for node in nodes
        if isinstance(node, ast.ImportFrom) and node.module.startswith("bothends")
        for one in node.names
    }
