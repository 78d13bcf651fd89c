"""Explores the cases of an application, one after another."""

from __future__ import annotations

import importlib
import importlib.util
import sys
from collections.abc import Iterator, Sequence
from types import ModuleType
from typing import Literal

from bothends.errors import ConfigError
from bothends.explorer.cases import Case, cases_in
from bothends.explorer.exploration import BUDGET, explore
from bothends.explorer.findings.reports import Report
from bothends.explorer.world.frameworks import framework_of
from bothends.service import Service

__all__ = ["check", "cases_of"]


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
    app: str, services: Sequence[Service], cases: Sequence[Case], *, depth: Literal[1, 2] = 1, budget: int = BUDGET,
    seed: int = 0, database: str | None = None,
) -> Iterator[Report]:
    """Explores each case, and yields a report for each, with the case's name."""
    for one in cases:
        yield explore(
            services, start=one.function, invariant=one.invariant, depth=depth, budget=budget, seed=seed,
            database=database, name=one.name, modules=[app.partition(":")[0], one.module], calls=one.calls, loop=one.loop,
        )
