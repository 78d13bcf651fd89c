"""Finds the task that a message names. A message can cause no import other than that of an app's ``tasks`` module or the
URLconf.

Workers import all task modules at their start. Other processes import none before they need a task: many ``tasks.py`` files are
written for another library, and may print, exit or patch threads.
"""

from __future__ import annotations

import re
import sys
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any, TypeVar

from django.apps import apps
from django.conf import settings
from django.utils.module_loading import module_has_submodule

from bothends.errors import Transient
from bothends.telemetry import logs

T = TypeVar("T")
_PATCHES = re.compile(rb"\b(patch_all|monkey_patch)\(")
_NOT_LOADED = (
    "no tasks.py and no URLconf has imported its module, and an import inside a function counts only in a worker that has "
    "run that function"
)
_log = logs.get("django")


def loaded(path: str, kind: type[T]) -> T | None:
    """Returns the task with this dotted path if its module is already imported, otherwise None. Imports nothing, and runs no
    ``__getattr__``."""
    module, _, name = path.rpartition(".")
    candidate: Any = getattr(sys.modules.get(module), "__dict__", {}).get(name)
    return candidate if issubclass(type(candidate), kind) else None


def declared(path: str, kind: type[T]) -> T:
    """Returns the task with this dotted path, importing task modules as needed. Raises Transient if there is none, and passes
    on errors from the import of its app's ``tasks``."""
    app = apps.get_containing_app_config(path)
    if app is not None and module_has_submodule(app.module, "tasks"):
        import_module(f"{app.name}.tasks")
    if (module := path.rpartition(".")[0]) and module not in sys.modules:
        import_all(until=module)
    if sys.modules.get(module) is not None:
        import_module(module)  # waits if another thread is still importing it
    task = loaded(path, kind)
    if task is None:  # not Permanent: a worker of the next release may know it
        cause = "its module has no @task of that name" if sys.modules.get(module) else _NOT_LOADED
        raise Transient(
            f"this worker knows no task {path[:200]!r}: {cause}; deploy workers that declare or import it at the top of its "
            "app's tasks.py, then redrive"
        )
    return task


def import_all(*, until: str | None = None) -> None:
    """Imports the ``tasks`` of each app and then the URLconf, or stops once one of them has imported the module ``until``."""
    modules = [f"{app.name}.tasks" for app in apps.get_app_configs() if module_has_submodule(app.module, "tasks")]
    urls = getattr(settings, "ROOT_URLCONF", None)
    for module in [*modules, urls] if isinstance(urls, str) else modules:
        try:
            if until is not None or not _patches_threads(module):
                import_module(module)
        except (Exception, SystemExit) as error:
            _log.warning("tasks_not_imported", imported=module, error=error, effect="tasks that only it imports are not found")
        if until in sys.modules:
            return


def _patches_threads(module: str) -> bool:
    """Returns whether a module is written for gevent or eventlet. A worker refuses to start with their patches."""
    origin = getattr(find_spec(module), "origin", None) or ""
    return origin.endswith(".py") and _PATCHES.search(Path(origin).read_bytes()) is not None
