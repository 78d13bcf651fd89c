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
from bothends.testing.guard import is_user_file
from bothends.testing.patches import replacing

_USUAL = {"Decimal": "decimal", "UUID": "uuid", **dict.fromkeys(("date", "datetime", "timedelta", "UTC"), "datetime")}
"""Names that a ``--call`` may use without an import, with the module of each."""
_NO_ROW = frozenset({"ObjectDoesNotExist", "NoResultFound", "NotFound", "LookupError"})
_KEEP, _FOUND, _ARGUMENTS = "__keep__", "__found__", "__arguments__"


class CompiledCliCallArguments:
    """The arguments of a ``--call`` that contain names or calls, compiled for evaluation with the globals of ``module``.

    Raises NameError for a name that is known nowhere, and ValueError for unquoted text that happens to be arithmetic, such as a
    date.
    """

    def __init__(self, text: str, call: ast.Call, module: ModuleType) -> None:
        self.text = text
        for argument in (*call.args, *(keyword.value for keyword in call.keywords)):
            if not any(isinstance(node, ast.Name) for node in ast.walk(argument)):
                ast.literal_eval(argument)
        call.func = ast.Name(_ARGUMENTS, ast.Load())
        self._homes = {name: _namespace_of(name, path, module) for name, path in _free_names(call)}
        """For each name, the namespace that defines it. Values are looked up in each attempt, since the check replaces
        connections."""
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
        """The error text about a database row that the expression did not find, or an empty string once an attempt has found
        all rows."""
        return "" if self._was_read else self._lack

    def evaluate(self, made: list[Any]) -> Any:
        """Evaluates the expression, and returns the positional and the named arguments (with ``awaits``, a coroutine of them).
        The result of each call in it is added to ``made``, since a row must not outlive its session."""

        def keep(value: object) -> object:
            made.append(value)
            return value

        names = {name: home[name] for name, home in self._homes.items()}
        helpers = {_KEEP: keep, _FOUND: _require_value, _ARGUMENTS: lambda *positional, **named: (positional, named)}
        return eval(self._code, {**names, **helpers})

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Surrounds the evaluation of the expression, and turns a missing database row into Permanent: a real caller would then
        not make the call."""
        try:
            with replacing() as put:
                put(os.environ, "DJANGO_ALLOW_ASYNC_UNSAFE", "1")
                yield
        except Exception as error:
            if _NO_ROW.isdisjoint(cls.__name__ for cls in type(error).__mro__):
                raise
            self._lack = f"{self.text!r} finds no row: {error}"
            raise Permanent(self._lack) from error
        self._was_read = True


def _require_value(value: object, text: str) -> object:
    if value is None:
        raise LookupError(f"{text} is None")
    return value


def _watched(argument: ast.expr) -> ast.expr:
    """Rewrites the syntax tree of an argument so that the results of its calls are kept, and so that it raises LookupError if
    it is itself a call that returns None."""
    text = ast.Constant(ast.unparse(argument))
    is_call = isinstance(argument, ast.Call | ast.Await)
    keeping: ast.expr = _KeepResultsTransformer().visit(argument)
    return ast.Call(ast.Name(_FOUND, ast.Load()), [keeping, text], []) if is_call else keeping


class _KeepResultsTransformer(ast.NodeTransformer):
    """Wraps each call and ``await`` in a syntax tree, so that its result is kept alive."""

    def visit_Call(self, node: ast.Call | ast.Await) -> ast.AST:
        self.generic_visit(node)
        return ast.Call(ast.Name(_KEEP, ast.Load()), [node], [])

    visit_Await = visit_Call


def _free_names(call: ast.Call) -> Iterator[tuple[str, list[str] | None]]:
    """Yields each name that ``call`` reads and does not assign, with the attribute names that follow it. Those are None for a
    bare word."""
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


def _namespace_of(name: str, path: list[str] | None, module: ModuleType) -> Mapping[str, Any]:
    """Returns the namespace that defines ``name``, or raises NameError. A bare word (``path`` is None) is probably text without
    its quotes, so it only counts as a global of ``module``."""
    if name in vars(module) and (path is not None or not inspect.ismodule(vars(module)[name])):
        return vars(module)
    if path is None:
        raise NameError(name)
    if name in vars(builtins):
        return vars(builtins)
    if name not in sys.stdlib_module_names and (home := _namespace_in_project(name)) is not None:
        return home
    if path and _import_along(name, path):
        return sys.modules
    if name in _USUAL:
        return vars(importlib.import_module(_USUAL[name]))
    raise NameError(name)


def _namespace_in_project(name: str) -> Mapping[str, Any] | None:
    """Returns a namespace that defines ``name``: the globals of another module of the user's, or one with the Django model of
    that name. Returns None if the name is unknown or ambiguous."""
    modules = [vars(module) for module in list(sys.modules.values()) if type(module) is ModuleType]
    homes: list[Mapping[str, Any]] = [
        namespace for namespace in modules if name in namespace and is_user_file(namespace.get("__file__") or "<")
    ]
    if not homes and has_django():
        homes = [{name: model} for model in sys.modules["django.apps"].apps.get_models() if model.__name__ == name]
    return homes[0] if len({id(home[name]) for home in homes}) == 1 else None


def _import_along(name: str, path: list[str]) -> bool:
    """Imports the modules with which the dotted name ``name`` plus ``path`` begins. Returns whether the last of them has the
    attribute that follows."""
    if importlib.util.find_spec(name) is None:
        return False
    module = importlib.import_module(name)
    for part in path:
        inner = f"{module.__name__}.{part}"
        if not hasattr(module, "__path__") or importlib.util.find_spec(inner) is None:
            return hasattr(module, part)
        module = importlib.import_module(inner)
    return True
