"""Defines the event that carries one call of a task, and finds the task that it names.

A message can cause no import other than that of an app's ``tasks`` module or the URLconf.

Workers import all task modules at their start. Other processes import none before they need a task: many ``tasks.py`` files are
written for another library, and may print, exit or patch threads.
"""

from __future__ import annotations  # Django 6's Task and TaskResult are not generic at run time

import re
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import msgspec
from django.apps import apps
from django.conf import settings
from django.utils.module_loading import module_has_submodule

from bothends.base.events import event
from bothends.base.system.lazy_imports import resolve_lazy_imports
from bothends.core.signatures import signature_of
from bothends.django.task_interface import Task
from bothends.errors import Transient, Undecodable
from bothends.message import Message
from bothends.telemetry import logs

_PATCHES = re.compile(rb"\b(patch_all|monkey_patch)\(")
_NOT_LOADED = (
    "no tasks.py and no URLconf has imported its module, and an import inside a function counts only in a worker that has "
    "run that function"
)
_log = logs.get("django")
_cached_signature_of = lru_cache(maxsize=1024)(signature_of)


@event("django.task")
@dataclass(frozen=True)
class TaskCall:
    """One call of a task. It has no key, so a task that fails lets the others pass."""

    task: str
    args: list[Any]
    kwargs: dict[str, Any]


@event("django.task")
@dataclass(frozen=True)
class EnqueuedTaskCall(TaskCall):
    """A task call as it is enqueued, with fields that a message may lack, and that workers of earlier releases do not read.

    These fields are therefore not part of the event's contract, which projects keep as a file. All but ``arg_names`` are
    explained in ``TaskCallExtras``.
    """

    arg_names: list[str]
    """The parameter names of ``args``, so that any process can redact them by name. The last name also covers all further
    arguments."""
    priority: int
    is_async: bool
    has_result: bool


@event("django.task")
@dataclass(frozen=True)
class SensitiveTaskCall(EnqueuedTaskCall):
    """The enqueued call of a task that has ``@sensitive_variables``."""

    bothends_hidden: list[str]
    """The names to redact in this call."""


class TaskCallExtras(msgspec.Struct, frozen=True):
    """The optional fields of an ``EnqueuedTaskCall``, which a worker decodes separately from the ``TaskCall``."""

    priority: int = 0
    is_async: bool = False
    """Whether the task is an ``async def``. A worker must know that before it may import anything."""
    has_result: bool = False
    """Whether the call has a row in ``tasks``."""


_EXTRAS = msgspec.json.Decoder(TaskCallExtras)


def extras_of(message: Message) -> TaskCallExtras:
    """Decodes the optional fields of a task call from a message. Raises Undecodable if a field has the wrong type."""
    try:
        return _EXTRAS.decode(message.body or b"{}")
    except msgspec.ValidationError as error:
        raise Undecodable(f"the task call has an invalid field: {error}", reason="schema") from None
    except msgspec.DecodeError:  # another program's body, which only the event's codec reads
        return TaskCallExtras()


def arg_names(task: Task[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> list[str]:
    """Returns the names of the task's parameters that receive ``args``. Empty if the call does not fit the signature, as when a
    decorator adds an argument."""
    if not args:
        return []
    signature = _cached_signature_of(task.func)
    context = [None] if task.takes_context else []
    try:
        signature.bind(*context, *args, **kwargs)
    except TypeError:
        return []
    return list(signature.bind_partial(*context, *args).arguments)[len(context) :]


def plain(value: Any) -> Any:
    """Replaces subclasses of text and numbers, such as a rendered template or a member of ``TextChoices``, by their value."""
    match value:
        case list():
            return [plain(item) for item in value]
        case dict():
            return {plain(key): plain(item) for key, item in value.items()}
        case str():
            return str.__str__(value)
        case int() if not isinstance(value, bool):
            return int.__int__(value)
        case float():
            return float.__float__(value)
    return value


def loaded[T](path: str, kind: type[T]) -> T | None:
    """Returns the task with this dotted path if its module is already imported, otherwise None. Imports nothing, and runs no
    ``__getattr__``."""
    module, _, name = path.rpartition(".")
    candidate: Any = getattr(sys.modules.get(module), "__dict__", {}).get(name)
    return candidate if issubclass(type(candidate), kind) else None


def declared[T](path: str, kind: type[T]) -> T:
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
            f"this worker cannot find the task {path[:200]!r}: {cause}; deploy workers that declare or import it at the top "
            "of its app's tasks.py, then redrive"
        )
    return task


def import_all(*, until: str | None = None) -> None:
    """Imports the ``tasks`` of each app and then the URLconf, or stops once one of them has imported the module ``until``.
    If none has, the lazy imports of the ``tasks`` modules are carried out too."""
    modules = [f"{app.name}.tasks" for app in apps.get_app_configs() if module_has_submodule(app.module, "tasks")]
    urls = getattr(settings, "ROOT_URLCONF", None)
    for module in [*modules, urls] if isinstance(urls, str) else modules:
        try:
            if until is not None or not _patches_threads(module):
                import_module(module)
        except (Exception, SystemExit) as error:
            _log.warning(
                "tasks_not_imported", imported=module, error=error, effect="tasks that only this module imports are not found"
            )
        if until in sys.modules:
            return
    for module in modules if until is not None else ():
        if module in sys.modules and until not in sys.modules:
            resolve_lazy_imports(sys.modules[module])


def _patches_threads(module: str) -> bool:
    """Returns whether a module is written for gevent or eventlet. A worker refuses to start with their patches."""
    origin = getattr(find_spec(module), "origin", None) or ""
    return origin.endswith(".py") and _PATCHES.search(Path(origin).read_bytes()) is not None
