"""Finds what ``bothends check`` names: the cases of an application, or code with its calls."""

from __future__ import annotations

import ast
import functools
import importlib
import importlib.util
import inspect
import os
import shlex
import sys
from collections.abc import Callable, Iterator, Sequence
from types import ModuleType
from typing import Any, Literal, NamedTuple

from bothends.errors import ConfigError
from bothends.explorer.cases import Case, cases_in
from bothends.explorer.exploration import BUDGET, explore
from bothends.explorer.findings.reports import Report
from bothends.explorer.functions.callables import is_command, is_task, method_of, plain_function
from bothends.explorer.functions.callers import caller_of, is_code
from bothends.explorer.functions.django_requests import has_django
from bothends.explorer.functions.layouts import explaining, module_named
from bothends.explorer.functions.plain_caller import Caller
from bothends.explorer.functions.samples import Arguments, parsed
from bothends.explorer.world.frameworks import framework_of
from bothends.service import Service

__all__ = ["Named", "Names", "cases_of", "check"]


class Named(NamedTuple):
    code: Any
    module: ModuleType


class Names:
    """Finds code by names such as ``module:Class.method`` and ``module:create_app().cli``. A factory is called once, however
    many names have it. All methods raise ConfigError."""

    def __init__(self) -> None:
        self._made: dict[tuple[ModuleType, str], object] = {}

    def code(self, name: str) -> Named | None:
        """Returns None if the name is that of an application with services."""
        place, _, attribute = name.partition(":")
        if not attribute:
            return None
        module = module_named(place, f"APP {name!r}")
        if module.__name__.rpartition(".")[2] == "manage" and has_django() and not hasattr(module, attribute.partition(".")[0]):
            return _management_command(attribute)
        found = self._value(_tree(name), module)
        return Named(found, module) if is_code(found) and not isinstance(found, Service) else None

    def caller(self, named: Named, calls: Sequence[str], user: str | None, within: str | None) -> Caller:
        """``calls`` are the texts of ``--call``."""
        module = named.module
        homes = [module.__name__]
        context = None
        if within is not None:
            context, home = self._context(within)
            homes.append(home.__name__)
        with explaining("importing what --call names"):
            samples = [_words(one) if is_command(named.code) else parsed(one, user, module) for one in calls]
        with explaining("importing the views"):
            caller = caller_of(named.code, samples)
        caller.named_modules = homes
        caller.within = caller.within if context is None else context
        return caller

    def afterwards(self, name: str, caller: Caller) -> Callable[[], object]:
        """Returns the function of ``--then``, which runs in the context of the calls."""
        if (named := self.code(name)) is None:
            raise ConfigError(f"--then {name} is no function; write module:function")
        other = Caller(plain_function(named.code), [Arguments()])
        other.within = caller.within
        return functools.update_wrapper(lambda: other(), other.function, updated=())

    def _context(self, name: str) -> tuple[Caller, ModuleType]:
        """The last call in the name is made anew for each attempt, and its arguments are like those of ``--call``."""
        place, _, attribute = name.partition(":")
        wrong = f"--within {name} is no function; write module:function, as in 'main:app.app_context()'"
        if not attribute:
            raise ConfigError(wrong)
        module = module_named(place, f"--within {name!r}")
        tree = _tree(name)
        make = self._value(tree.func if isinstance(tree, ast.Call) else tree, module)
        if not callable(make):
            raise ConfigError(wrong)
        arguments = [*tree.args, *tree.keywords] if isinstance(tree, ast.Call) else []
        maker = Caller(make, [parsed(", ".join(map(ast.unparse, arguments)), None, module, "--within")])
        return maker, module

    def _value(self, node: ast.expr, module: ModuleType) -> Any:
        text = ast.unparse(node)
        if isinstance(node, ast.Call):
            if (module, text) not in self._made:
                factory = self._value(node.func, module)
                given = _literals(node)
                with explaining(text):
                    self._made[module, text] = factory(*given.positional, **given.named)
            return self._made[module, text]
        if not isinstance(node, ast.Attribute | ast.Name):
            raise ConfigError(f"{text} is no name; write module:function, module:Class.method or 'module:create_app()'")
        owner = self._value(node.value, module) if isinstance(node, ast.Attribute) else module
        name = node.attr if isinstance(node, ast.Attribute) else node.id
        if getattr(owner, name, None) is None:
            there = ", ".join(_names_in(owner if isinstance(owner, type) else module)) or "none"
            place = owner.__name__ if isinstance(owner, type) else "it"
            raise ConfigError(f"{module.__name__} has no Service or function named {text!r}; {place} has {there}")
        return method_of(owner, name) if isinstance(owner, type) else getattr(owner, name)


def _tree(name: str) -> ast.expr:
    try:
        return ast.parse(name.partition(":")[2].strip(), mode="eval").body
    except (SyntaxError, ValueError, RecursionError, MemoryError) as error:
        raise ConfigError(f"{name} is no name; write module:function, module:Class.method or 'module:create_app()'") from error


def _literals(call: ast.Call) -> Arguments:
    try:
        named = {str(one.arg): ast.literal_eval(one.value) for one in call.keywords}
        return Arguments(tuple(map(ast.literal_eval, call.args)), named)
    except (TypeError, ValueError) as error:
        raise ConfigError(
            f"the arguments of {ast.unparse(call)} are no literals; put text in quotes, or name Class.method and give the "
            f"instance as the first argument of --call"
        ) from error


def _words(text: str) -> Arguments:
    try:
        return Arguments(tuple(shlex.split(text)))
    except ValueError as error:
        raise ConfigError(f"--call {text!r} is no command line ({error}); write it as after the command's name") from error


def _management_command(name: str) -> Named:
    from django.core.management import get_commands

    commands = get_commands()
    if name not in commands:
        own = ", ".join(one for one, app in sorted(commands.items()) if not app.startswith("django."))
        raise ConfigError(f"manage.py has no command {name!r}; the installed apps have {own or 'none'}")
    module = module_named(f"{commands[name]}.management.commands.{name}", f"the command {name}")
    return Named(module.Command, module)


def _names_in(owner: ModuleType | type) -> Iterator[str]:
    if isinstance(owner, type):
        yield from (name for name, value in vars(owner).items() if inspect.isroutine(value) and not name.startswith("__"))
    else:
        yield from (name for name, value in vars(owner).items() if isinstance(value, Service) or _is_defined_in(value, owner))


def _is_defined_in(value: object, module: ModuleType) -> bool:
    if isinstance(value, type) or not is_code(value):
        return False
    homes = getattr(value, "__module__", None), getattr(getattr(value, "__wrapped__", None), "__module__", None)
    return module.__name__ in homes or is_task(value)


def cases_of(app: str, services: Sequence[Service]) -> list[Case]:
    """Finds the cases in the module of ``app``, in the modules that its services include, and in ``<app>.cases`` if the app
    is a package.

    Raises ConfigError if there is none.
    """
    name = app.partition(":")[0]
    modules: list[ModuleType] = [sys.modules[name]]
    modules += [importlib.import_module(included) for service in services for included in service.include]
    if hasattr(sys.modules[name], "__path__") and importlib.util.find_spec(f"{name}.cases") is not None:
        modules.append(importlib.import_module(f"{name}.cases"))
    framework = framework_of(services)
    found = cases_in(modules + (framework.modules() if framework else []))
    if not found:
        where = "cases.py of an installed app" if framework else f"{name} or in a module of its include"
        raise ConfigError(
            f"{app} has no case to check; write a function that is given a session for the start state and returns the "
            f"events, under @bothends.explorer.case, in {where}"
        )
    return found


def check(
    app: str,
    services: Sequence[Service],
    cases: Sequence[Case],
    *,
    depth: Literal[1, 2] = 1,
    budget: int = BUDGET,
    seed: int = 0,
    database: str | None = None,
    ignore: Sequence[str] = (),
    rehearse: bool = False,
    baseline: os.PathLike[str] | None = None,
    accept: Sequence[str] = (),
    prune: bool = False,
) -> Iterator[Report]:
    """Explores each case, and yields a report for each, with the case's name."""
    for one in cases:
        yield explore(
            services,
            start=one.function,
            invariant=one.invariant,
            depth=depth,
            budget=budget,
            seed=seed,
            ignore=ignore,
            rehearse=rehearse,
            database=database,
            name=one.name,
            modules=[app.partition(":")[0], one.module],
            calls=one.calls,
            loop=one.loop,
            baseline=baseline,
            accept=accept,
            prune=prune,
        )
