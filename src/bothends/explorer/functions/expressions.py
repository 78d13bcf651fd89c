"""Evaluates a ``--call`` that is more than literals. That happens anew in each attempt, so rows come from the scratch copy."""

from __future__ import annotations

import ast
import builtins
import importlib
import importlib.util
import inspect
import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from types import ModuleType
from typing import Any

from bothends.errors import Permanent
from bothends.explorer.functions.django_requests import has_django
from bothends.testing.guard import is_users
from bothends.testing.patches import replacing

__all__ = ["Expression"]

_USUAL = {"Decimal": "decimal", "UUID": "uuid", **dict.fromkeys(("date", "datetime", "timedelta", "UTC"), "datetime")}
"""Names that need no module."""
_NO_ROW = frozenset({"ObjectDoesNotExist", "NoResultFound", "NotFound", "LookupError"})
_KEEP, _FOUND, _ARGUMENTS = "__keep__", "__found__", "__arguments__"


class Expression:
    """The arguments of ``call``, with the names of ``module``. Raises NameError for a name that is known nowhere, and
    ValueError for text without quotes that happens to be arithmetic, such as a date."""

    def __init__(self, text: str, call: ast.Call, module: ModuleType) -> None:
        self.text = text
        for argument in (*call.args, *(one.value for one in call.keywords)):
            if not any(isinstance(node, ast.Name) for node in ast.walk(argument)):
                ast.literal_eval(argument)
        call.func = ast.Name(_ARGUMENTS, ast.Load())
        self._homes = {name: _home_of(name, path, module) for name, path in _free_names(call)}
        """For each name, the variables that have it. They are read in each attempt, since the check replaces connections."""
        call.args = [*map(_watched, call.args)]
        for keyword in call.keywords:
            keyword.value = _watched(keyword.value)
        tree = ast.fix_missing_locations(ast.Expression(call))
        self._code = compile(tree, "<--call>", "eval", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT, dont_inherit=True)
        self.awaits = bool(self._code.co_flags & inspect.CO_COROUTINE)
        self._was_read = False
        self._lack = ""

    @property
    def missing_row(self) -> str:
        """Says which row is missing, if no attempt has ever found all."""
        return "" if self._was_read else self._lack

    def evaluate(self, made: list[Any]) -> Any:
        """Returns the positional and the named arguments, or with ``awaits`` a coroutine of them. Adds the result of each
        call to ``made``, since a row must not outlive its session."""

        def keep(value: object) -> object:
            made.append(value)
            return value

        names = {name: home[name] for name, home in self._homes.items()}
        return eval(self._code, {**names, _KEEP: keep, _FOUND: _found, _ARGUMENTS: lambda *given, **named: (given, named)})

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Raises Permanent if a row is missing: whoever makes the call would then not make it."""
        try:
            with replacing() as put:
                put(os.environ, "DJANGO_ALLOW_ASYNC_UNSAFE", "1")
                yield
        except Exception as error:
            if _NO_ROW.isdisjoint(kind.__name__ for kind in type(error).__mro__):
                raise
            self._lack = f"{self.text!r} finds no row: {error}"
            raise Permanent(self._lack) from error
        self._was_read = True


def _found(value: object, text: str) -> object:
    if value is None:
        raise LookupError(f"{text} is None")
    return value


def _watched(argument: ast.expr) -> ast.expr:
    """Returns an argument that keeps the results of its calls, and that raises if it is a call which returns None."""
    text = ast.Constant(ast.unparse(argument))
    is_call = isinstance(argument, ast.Call | ast.Await)
    keeping: ast.expr = _Keeping().visit(argument)
    return ast.Call(ast.Name(_FOUND, ast.Load()), [keeping, text], []) if is_call else keeping


class _Keeping(ast.NodeTransformer):
    def visit_Call(self, node: ast.Call | ast.Await) -> ast.AST:
        self.generic_visit(node)
        return ast.Call(ast.Name(_KEEP, ast.Load()), [node], [])

    visit_Await = visit_Call


def _free_names(call: ast.Call) -> Iterator[tuple[str, list[str] | None]]:
    """Yields each name that the text does not assign, with the attributes that follow it. Those are None for a bare word."""
    nodes = list(ast.walk(call))
    parents = {child: node for node in nodes for child in ast.iter_child_nodes(node)}
    bound = {node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)}
    bound |= {_ARGUMENTS, *(node.arg for node in nodes if isinstance(node, ast.arg))}
    for node in nodes:
        if isinstance(node, ast.Name) and node.id not in bound:
            path: list[str] = []
            outer = parents[node]
            is_bare = not isinstance(outer, ast.Attribute | ast.Call) or outer is call
            while isinstance(outer, ast.Attribute):
                path.append(outer.attr)
                outer = parents[outer]
            yield node.id, None if is_bare else path


def _home_of(name: str, path: list[str] | None, module: ModuleType) -> Mapping[str, Any]:
    """Returns the variables that have ``name``. A bare word is likely to be text without its quotes, so it only counts as a
    variable of the module."""
    if name in vars(module) and (path is not None or not inspect.ismodule(vars(module)[name])):
        return vars(module)
    if path is None:
        raise NameError(name)
    if name in vars(builtins):
        return vars(builtins)
    if name not in sys.stdlib_module_names and (home := _home_in_project(name)) is not None:
        return home
    if path and _import_along(name, path):
        return sys.modules
    if name in _USUAL:
        return vars(importlib.import_module(_USUAL[name]))
    raise NameError(name)


def _home_in_project(name: str) -> Mapping[str, Any] | None:
    """Returns the variables of another module of the user's, or a model of Django, if ``name`` has one meaning there."""
    modules = [vars(one) for one in list(sys.modules.values()) if type(one) is ModuleType]
    homes: list[Mapping[str, Any]] = [one for one in modules if name in one and is_users(one.get("__file__") or "<")]
    if not homes and has_django():
        homes = [{name: model} for model in sys.modules["django.apps"].apps.get_models() if model.__name__ == name]
    return homes[0] if len({id(home[name]) for home in homes}) == 1 else None


def _import_along(name: str, path: list[str]) -> bool:
    """Imports the modules with which a dotted name begins. Returns whether the last of them has what follows."""
    if importlib.util.find_spec(name) is None:
        return False
    module = importlib.import_module(name)
    for part in path:
        inner = f"{module.__name__}.{part}"
        if not hasattr(module, "__path__") or importlib.util.find_spec(inner) is None:
            return hasattr(module, part)
        module = importlib.import_module(inner)
    return True
