"""Resolves the target of ``bothends check``: the cases of an application, or a function with its sample calls."""

from __future__ import annotations

import ast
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
from bothends.explorer.cases import CheckCase, cases_in
from bothends.explorer.exploration import BUDGET, explore
from bothends.explorer.findings.reports import Report
from bothends.explorer.functions.callables import is_command, is_model, is_task, method_of, plain_function
from bothends.explorer.functions.callers import caller_of, is_code
from bothends.explorer.functions.django_requests import has_django
from bothends.explorer.functions.layouts import explaining, module_named
from bothends.explorer.functions.plain_caller import CheckerFunctionCaller
from bothends.explorer.functions.samples import SampleCallArguments, SampleHttpRequest, parsed, sample_of
from bothends.explorer.functions.web import is_view
from bothends.explorer.world.frameworks import framework_of
from bothends.service import Service
from bothends.testing.guard import resolve_user_imports

_AS_ARGUMENT = "name Class.method, and give the instance as the first argument of --call"


class CheckTarget(NamedTuple):
    """The code that a ``module:name`` argument refers to, and the module that was imported to find it."""

    code: Any
    module: ModuleType


class CheckTargetResolver:
    """Resolves command-line names such as ``module:Class.method`` and ``module:create_app().cli`` to the code to check.

    A factory is called once, however many names contain it. That call is not guarded, so a call that looks like the real work
    is refused before it runs. All methods raise ConfigError.
    """

    def __init__(self) -> None:
        self._made: dict[tuple[ModuleType, str], object] = {}

    def code(self, name: str, calls: Sequence[str] = ()) -> CheckTarget | None:
        """Imports and returns the code that ``name`` refers to, or None if it names an application with services. ``calls`` are
        the texts of ``--call``."""
        place, _, attribute = name.partition(":")
        if not attribute:
            return None
        module = module_named(place, f"APP {name!r}")
        if module.__name__.rpartition(".")[2] == "manage" and has_django() and not hasattr(module, attribute.partition(".")[0]):
            return _management_command(attribute)
        tree = _tree(name)
        target = self._application(tree, module, calls) if isinstance(tree, ast.Call) else self._value(tree, module)
        return CheckTarget(target, module) if is_code(target) and not isinstance(target, Service) else None

    def caller(self, named: CheckTarget, calls: Sequence[str], user: str | None, within: str | None) -> CheckerFunctionCaller:
        """Builds the object that calls the target with the sample ``calls`` (the texts of ``--call``). ``user`` and ``within``
        are the values of ``--user`` and ``--within``."""
        module = named.module
        homes = [module.__name__]
        context = None
        if within is not None:
            context, home = self._context(within)
            homes.append(home.__name__)
        with explaining("importing the modules named in --call"):
            samples = [_words(text) if is_command(named.code) else parsed(text, user, module) for text in calls]
        with explaining("importing the views"):
            caller = caller_of(named.code, samples)
        caller.named_modules = homes
        caller.within = caller.within if context is None else context
        return caller

    def afterwards(self, name: str, caller: CheckerFunctionCaller) -> Callable[[], object]:
        """Resolves the name given to ``--then``, and returns that function wrapped to run in the same context as the checked
        calls."""
        if (named := self.code(name)) is None:
            raise ConfigError(f"--then {name} is not a function; write module:function")
        return caller.in_context(plain_function(named.code))

    def _context(self, name: str) -> tuple[CheckerFunctionCaller, ModuleType]:
        """Resolves the name given to ``--within``. Returns a caller that creates the context manager, and the module of the
        name.

        The last call in the name is repeated for each attempt, and its arguments are parsed like those of ``--call``.
        """
        place, _, attribute = name.partition(":")
        wrong = f"--within {name} is not a function; write module:function, as in 'main:app.app_context()'"
        if not attribute:
            raise ConfigError(wrong)
        module = module_named(place, f"--within {name!r}")
        tree = _tree(name)
        path = tree.func if isinstance(tree, ast.Call) else tree
        if not callable(self._value(path, module)):
            raise ConfigError(wrong)

        # The name is resolved again for each call, because the check replaces connections, as in session.begin().
        def make(*positional: object, **named: object) -> object:
            return self._value(path, module)(*positional, **named)

        arguments = [*tree.args, *tree.keywords] if isinstance(tree, ast.Call) else []
        maker = CheckerFunctionCaller(make, [parsed(", ".join(map(ast.unparse, arguments)), None, module, "--within")])
        return maker, module

    def _application(self, call: ast.Call, module: ModuleType, calls: Sequence[str]) -> object:
        """Calls the application factory that a target name ends with, as in ``create_app()``. Raises ConfigError if no sample
        call is an HTTP request or the callable is a view, since the call would then do real work."""
        has_requests = any(isinstance(sample_of(text), SampleHttpRequest) for text in calls)
        if not has_requests or is_view(factory := self._value(call.func, module)):
            raise ConfigError(
                f"{ast.unparse(call)} would really run, outside the check; name {ast.unparse(call.func)} without parentheses, "
                "and give any arguments with --call. If it creates an application, give a request: --call 'POST /pay'"
            )
        return self._call_factory(factory, call, module)

    def _call_factory(self, factory: Any, call: ast.Call, module: ModuleType) -> object:
        text = ast.unparse(call)
        if (module, text) not in self._made:
            arguments = _literals(call)
            with explaining(text):
                self._made[module, text] = factory(*arguments.positional, **arguments.named)
        if is_model(type(self._made[module, text])):
            raise ConfigError(
                f"{text} is a database row, which each attempt must load again from the check's copy of the database; "
                f"{_AS_ARGUMENT}"
            )
        return self._made[module, text]

    def _value(self, node: ast.expr, module: ModuleType) -> Any:
        text = ast.unparse(node)
        if isinstance(node, ast.Call):
            if inspect.ismethod(factory := self._value(node.func, module)):  # such as Order.objects.create
                raise ConfigError(f"{text} would really run, outside the check; {_AS_ARGUMENT}")
            return self._call_factory(factory, node, module)
        if not isinstance(node, ast.Attribute | ast.Name):
            raise ConfigError(
                f"{text} is not a valid name; write module:function, module:Class.method or 'module:create_app()'"
            )
        owner = self._value(node.value, module) if isinstance(node, ast.Attribute) else module
        name = node.attr if isinstance(node, ast.Attribute) else node.id
        if (value := getattr(owner, name, None)) is None:
            available = ", ".join(_names_in(owner if isinstance(owner, type) else module)) or "none"
            place = owner.__name__ if isinstance(owner, type) else "it"
            raise ConfigError(f"{module.__name__} has no Service or function named {text!r}; {place} has {available}")
        return method_of(owner, name) if isinstance(owner, type) else value


def _tree(name: str) -> ast.expr:
    try:
        return ast.parse(name.partition(":")[2].strip(), mode="eval").body
    except (SyntaxError, ValueError, RecursionError, MemoryError) as error:
        raise ConfigError(
            f"{name} is not a valid name; write module:function, module:Class.method or 'module:create_app()'"
        ) from error


def _literals(call: ast.Call) -> SampleCallArguments:
    try:
        named = {str(keyword.arg): ast.literal_eval(keyword.value) for keyword in call.keywords}
        return SampleCallArguments(tuple(map(ast.literal_eval, call.args)), named)
    except (TypeError, ValueError) as error:
        wrong = f"the arguments of {ast.unparse(call)} are not literals"
        raise ConfigError(f"{wrong}; put text in quotes, or {_AS_ARGUMENT}") from error


def _words(text: str) -> SampleCallArguments:
    try:
        return SampleCallArguments(tuple(shlex.split(text)))
    except ValueError as error:
        raise ConfigError(
            f"--call {text!r} is not a valid command line ({error}); write the arguments as you would after the command's name"
        ) from error


def _management_command(name: str) -> CheckTarget:
    from django.core.management import get_commands

    commands = get_commands()
    if name not in commands:
        app_commands = ", ".join(command for command, app in sorted(commands.items()) if not app.startswith("django."))
        raise ConfigError(f"manage.py has no command {name!r}; the installed apps have {app_commands or 'none'}")
    module = module_named(f"{commands[name]}.management.commands.{name}", f"the command {name}")
    return CheckTarget(module.Command, module)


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


def cases_of(app: str, services: Sequence[Service]) -> list[CheckCase]:
    """Finds the cases in the module of ``app``, in the modules that its services include, and in ``<app>.cases`` if the app
    is a package.

    Raises ConfigError if there is none, and no saga either.
    """
    name = app.partition(":")[0]
    modules: list[ModuleType] = [sys.modules[name]]
    modules += [importlib.import_module(included) for service in services for included in service.include]
    if hasattr(sys.modules[name], "__path__") and importlib.util.find_spec(f"{name}.cases") is not None:
        modules.append(importlib.import_module(f"{name}.cases"))
    framework = framework_of(services)
    modules += framework.modules() if framework else []
    resolve_user_imports()
    cases = cases_in(modules)
    if not cases and not any(consumer.saga for service in services for consumer in service.consumers.values()):
        where = "cases.py of an installed app" if framework else f"{name} or in a module listed in its include="
        raise ConfigError(
            f"{app} has no case to check; write a function that takes a session, creates the start state and returns the "
            f"events, decorate it with @bothends.explorer.case, and put it in {where}"
        )
    return cases


def check(
    app: str,
    services: Sequence[Service],
    cases: Sequence[CheckCase],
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
    for case in cases:
        yield explore(
            services,
            start=case.function,
            invariant=case.invariant,
            depth=depth,
            budget=budget,
            seed=seed,
            ignore=ignore,
            rehearse=rehearse,
            database=database,
            name=case.name,
            modules=[app.partition(":")[0], case.module],
            calls=case.calls,
            loop=case.loop,
            baseline=baseline,
            accept=accept,
            prune=prune,
        )
