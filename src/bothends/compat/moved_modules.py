"""Keeps the old paths of modules that have moved, where users' data can contain them.

A pickle names the module of each class, and a failed run is stored with the class path of its error. So the old path of such a
module can still be imported, and errors are still stored under it, which also keeps their fingerprints.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

MOVED_MODULES = {
    # The modules that define public classes
    "bothends.codecs.timer_calls": "bothends.base.timers",
    "bothends.context_timers": "bothends.base.timers",
    "bothends.contexts": "bothends.base.contexts",
    "bothends.core.timers": "bothends.base.timers",
    "bothends.events": "bothends.base.events",
    "bothends.foreign": "bothends.base.codecs.foreign",
    "bothends.jobs": "bothends.service.jobs",
    "bothends.sagas.endings": "bothends.features.sagas.endings",
    "bothends.testing.dead_letters": "bothends.testing.environment",
    "bothends.timers": "bothends.service.timers",
    "bothends.versions": "bothends.base.versions",
    # The modules that define errors with which a run can fail
    "bothends.config.passwords": "bothends.base.config.passwords",
    "bothends.handling.running.once": "bothends.engine.handling.running.once",
    "bothends.handling.transactions.commands": "bothends.engine.handling.transactions.commands",
    "bothends.handling.transactions.verdict": "bothends.engine.handling.transactions.verdict",
    "bothends.system.interrupts": "bothends.base.system.interrupts",
}
_OLD_PATHS = {new: old for old, new in MOVED_MODULES.items()}


def recorded_path(cls: type) -> str:
    """Returns the dotted name under which errors of this class are stored, in this release and in earlier ones."""
    return f"{_OLD_PATHS.get(cls.__module__, cls.__module__)}.{cls.__qualname__}"


class _MovedModuleImporter:
    """Imports an old path as a module with the names of its successor. Python asks it last, so only for missing modules."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        is_package = any(old.startswith(f"{name}.") for old in MOVED_MODULES)
        if name in MOVED_MODULES or is_package:
            return ModuleSpec(name, self, is_package=is_package)  # type: ignore[arg-type]
        return None

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        if (new := MOVED_MODULES.get(module.__name__)) is not None:
            vars(module).update({name: value for name, value in vars(import_module(new)).items() if not name.startswith("__")})


def install() -> None:
    sys.meta_path.append(_MovedModuleImporter())
