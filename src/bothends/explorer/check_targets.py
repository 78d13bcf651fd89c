"""Finds what ``bothends check`` names: the cases of an application, or a function."""

from __future__ import annotations

import importlib
import importlib.util
import os
import re
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import ModuleType
from typing import Any, Literal

from bothends.app import imported
from bothends.errors import ConfigError
from bothends.explorer.cases import Case, cases_in
from bothends.explorer.exploration import BUDGET, explore
from bothends.explorer.findings.reports import Report
from bothends.explorer.functions.callers import is_code
from bothends.explorer.world.frameworks import framework_of
from bothends.service import Service

__all__ = ["cases_of", "check", "code_named"]


def code_named(name: str) -> Any:
    """Imports ``module:function``, after setting up a Django project in the working directory. Returns None if the name is
    that of an application, and raises ConfigError if there is nothing of that name."""
    module_name, _, attribute = name.partition(":")
    if not attribute:
        return None
    if (directory := str(Path.cwd())) not in sys.path:
        sys.path.insert(0, directory)
    _set_up_django()
    module = imported(module_name, f"APP {name!r}")
    found: Any = module
    for part in attribute.split("."):
        found = getattr(found, part, None)
    if found is None:
        there = [key for key, value in vars(module).items() if isinstance(value, Service) or _is_defined_in(value, module)]
        raise ConfigError(f"{module_name} has no Service or function named {attribute!r}; it has {', '.join(there) or 'none'}")
    return found if is_code(found) and not isinstance(found, Service) else None


def _is_defined_in(value: object, module: ModuleType) -> bool:
    return (
        not isinstance(value, type)
        and is_code(value)
        and module.__name__
        in (getattr(value, "__module__", None), getattr(getattr(value, "__wrapped__", None), "__module__", None))
    )


def _set_up_django() -> None:
    manage = Path("manage.py")
    named = manage.is_file() and re.search(
        r"""DJANGO_SETTINGS_MODULE["']\s*,\s*["']([\w.]+)""", manage.read_text(errors="replace")
    )
    if named:
        os.environ.setdefault("DJANGO_SETTINGS_MODULE", named[1])
    if (settings := os.environ.get("DJANGO_SETTINGS_MODULE")) and importlib.util.find_spec("django") is not None:
        import django

        imported(settings, "DJANGO_SETTINGS_MODULE")
        django.setup()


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
            database=database,
            name=one.name,
            modules=[app.partition(":")[0], one.module],
            calls=one.calls,
            loop=one.loop,
        )
