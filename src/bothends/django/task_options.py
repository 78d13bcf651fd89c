"""Reads the ``OPTIONS`` of a Django tasks backend, and finds those that apply to one task. The ``by`` of a limit or a retry
policy may name a parameter of the task."""

from __future__ import annotations

import inspect
import pkgutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, fields
from datetime import timedelta
from typing import Any, cast

import msgspec

from bothends.core.limits import By, Limit, limits_of
from bothends.core.retry import FEW_ATTEMPTS, Retry
from bothends.core.signatures import check_function, signature_of
from bothends.django.task_calls import TaskCall
from bothends.django.task_interface import Task
from bothends.errors import ConfigError
from bothends.message import Message
from bothends.service.handlers import TASK_TIMEOUT_S

_TIMEOUT_MAX_S = 86_400
_KEEP_MIN, _KEEP_MAX = timedelta(minutes=1), timedelta(days=3_650)
_OF_TASKS: dict[str, tuple[type, ...]] = {
    "atomic": (bool,),
    "timeout_s": (int, float),
    "retry": (Retry,),
    "ignore": (tuple, list),
    "unique": (bool,),
    "limit": (tuple, list, Limit),
    "on_dead": (object,),
}
_OF_BACKENDS: dict[str, tuple[type, ...]] = _OF_TASKS | {
    "results": (bool,),
    "results_keep": (timedelta,),
    "tasks": (frozendict, dict),
    "priorities": (bool,),
    "concurrency": (int,),
    "owner": (str,),
    "runbook": (str,),
    "alert_late_s": (int, float),
}
"""The options with their types."""


@dataclass(frozen=True, eq=False)
class TaskOptions:
    """The options that apply to one Django task, such as its timeout, retry policy and limits."""

    atomic: bool = True
    timeout_s: float = TASK_TIMEOUT_S
    retry: Retry = Retry(FEW_ATTEMPTS)
    ignore: tuple[type[Exception] | str, ...] = ()
    """Exceptions that do not count as a failure. Settings cannot import a model, so a class may be given by its path."""
    unique: bool = False
    limit: tuple[Limit, ...] = ()
    on_dead: Callable[[Any], object] | str | None = None
    """The function to call when the task has failed for good, or its path."""

    def on_dead_function(self) -> Callable[[Any], object] | None:
        """Imports the function of ``on_dead``. Raises ConfigError."""
        function: Any = _imported("on_dead", self.on_dead)
        if isinstance(function, Task):
            raise ConfigError(f"'on_dead' names the task {function.module_path}; name a plain function, which may enqueue it")
        if function is not None:
            check_function("the 'on_dead' function", function, "task_result")
        return cast("Callable[[Any], object] | None", function)

    def ignored(self) -> tuple[type[Exception], ...]:
        """Imports the classes of ``ignore``. Raises ConfigError."""
        return tuple(map(_error_class, self.ignore))


class TaskBackendOptions:
    """The validated ``OPTIONS`` of the Django tasks backend ``alias``. Raises ConfigError for invalid options, and imports
    nothing."""

    def __init__(self, alias: str, given: Mapping[str, Any]) -> None:
        self.where = where = f"TASKS[{alias!r}]"
        _check(where, given, _OF_BACKENDS)
        self.results: bool = given.get("results", False)
        self.results_keep: timedelta = given.get("results_keep", timedelta(days=7))
        if not _KEEP_MIN <= self.results_keep <= _KEEP_MAX:
            raise ConfigError(f"{where}: results_keep must be between a minute and ten years, not {self.results_keep}")
        self.priorities: bool | None = given.get("priorities")
        self.of_consumers = {name: given[name] for name in ("concurrency", "owner", "runbook", "alert_late_s") if name in given}
        """Arguments of ``Service.consumer``."""
        self._named: dict[str, Mapping[str, Any]] = given.get("tasks", {})
        for name, options in self._named.items():
            if not isinstance(name, str) or not all(part.isidentifier() for part in name.removesuffix(".*").split(".")):
                raise ConfigError(
                    f"{where}: {name!r} in 'tasks' is not a valid task name; write 'shop.tasks.export', or 'shop.*' for many"
                )
            _check(f"{where}: the task {name!r}", options, _OF_TASKS)
        self.default = _merged(given)
        self._merged = {name: _merged(given, *map(self._named.__getitem__, self._matching(name))) for name in self._named}
        if not self.results and ("results_keep" in given or any(merged.unique for merged in self.every())):
            raise ConfigError(f"{where}: 'unique' and 'results_keep' need stored task results; add 'results': True to OPTIONS")

    def of(self, task: str) -> TaskOptions:
        """Returns the options of a task. An entry with its exact name takes precedence, and then the longest matching
        pattern."""
        matching = self._matching(task) if self._named else ()
        return self._merged[matching[-1]] if matching else self.default

    def every(self) -> list[TaskOptions]:
        return [self.default, *self._merged.values()]

    def _matching(self, name: str) -> list[str]:
        """Returns the entries of ``tasks`` that apply to a task or a pattern, the most general first."""
        patterns = [pattern for pattern in self._named if pattern.endswith(".*") and name.startswith(pattern[:-1])]
        patterns.sort(key=len)
        return [*patterns, name] if name in self._named and name not in patterns else patterns

    def mistakes(self) -> Iterator[str]:
        """Imports everything that the options name, and yields a message for each name that cannot be imported or has no
        effect."""
        for name in self._named:
            try:
                task = pkgutil.resolve_name(name.removesuffix(".*"))
            except Exception as error:
                yield f"{self.where}: 'tasks' names {name!r}, which cannot be imported: {error}"
                continue
            if name.endswith(".*"):
                continue
            if not isinstance(task, Task):
                yield f"{self.where}: 'tasks' names {name!r}, which is not a task; for all tasks of a module write '{name}.*'"
            elif task.module_path not in self._named:  # with both names it is being renamed
                yield f"{self.where}: 'tasks' names {name!r}, whose calls go by the name {task.module_path!r}; write that"
            else:
                merged = self.of(name)
                yield from (f"{self.where}: {mistake}" for mistake in find_unknown_parameters(task, merged.limit, merged.retry))
        for ignored in dict.fromkeys(entry for options in self.every() for entry in options.ignore):
            try:
                _error_class(ignored)
            except ConfigError as error:
                yield f"{self.where}: {error}"
        for options in {id(merged.on_dead): merged for merged in self.every()}.values():
            try:
                options.on_dead_function()
            except ConfigError as error:
                yield f"{self.where}: {error}"


def _merged(*layers: Mapping[str, Any]) -> TaskOptions:
    values = {option.name: layer[option.name] for layer in layers for option in fields(TaskOptions) if option.name in layer}
    values.update(ignore=tuple(values.get("ignore", ())), limit=limits_of("TASKS", values.get("limit")))
    values["retry"] = values.get("retry", Retry()).with_defaults(FEW_ATTEMPTS)
    return TaskOptions(**values)


def _check(where: str, options: object, known: Mapping[str, tuple[type, ...]]) -> None:
    if not isinstance(options, Mapping):
        raise ConfigError(f"{where} has options that are not a dict; write them as in {{'timeout_s': 600}}")
    for name, value in options.items():
        if name not in known:
            raise ConfigError(f"{where} has the unknown option {name!r}; the options are {', '.join(known)}")
        if not isinstance(value, known[name]):
            raise ConfigError(f"{where}: the option {name} must be of type {known[name][-1].__name__}, not {value!r}")
    if not 0 < options.get("timeout_s", 1) <= _TIMEOUT_MAX_S:
        raise ConfigError(f"{where}: give a timeout_s up to {_TIMEOUT_MAX_S} and above 0, not {options['timeout_s']!r}")
    for ignored in options.get("ignore", ()):
        if not isinstance(ignored, str):
            _error_class(ignored, f"{where}: ")


def _imported(option: str, value: object) -> object:
    try:
        return pkgutil.resolve_name(value) if isinstance(value, str) else value
    except Exception as error:
        raise ConfigError(f"{option!r} names {value!r}, which cannot be imported: {error}") from error


def _error_class(value: object, where: str = "") -> type[Exception]:
    error_class = _imported("ignore", value)
    if not (isinstance(error_class, type) and issubclass(error_class, Exception)):
        raise ConfigError(f"{where}'ignore' has {value!r}, which is not an exception class; give a class or its path")
    return error_class


class _TaskArgumentNames(msgspec.Struct):
    arg_names: list[str] = []


_NAMES = msgspec.json.Decoder(_TaskArgumentNames)


def read_argument(call: TaskCall, message: Message, by: By) -> object:
    """Returns a task call's argument for the parameter ``by``, or None if the call has none. If ``by`` is a function, it is
    called with all the arguments. The task is not imported, since no timeout applies yet."""
    if not isinstance(by, str):
        return by(*call.args, **call.kwargs)
    names = _NAMES.decode(message.body or b"{}").arg_names if call.args else []
    return {**dict(zip(names, call.args, strict=False)), **call.kwargs}.get(by)


def find_unknown_parameters(task: Task[..., Any], limits: Sequence[Limit], retry: Retry) -> Iterator[str]:
    parameters = signature_of(task.func).parameters
    if all(parameter.kind is not inspect.Parameter.VAR_KEYWORD for parameter in parameters.values()):
        for owner, by in {**{f"the limit {limit.name}": limit.by for limit in limits}, "its Retry": retry.by}.items():
            if isinstance(by, str) and by not in parameters:
                yield f"{owner} has by={by!r}, which is not a parameter of {task.module_path}; correct it"
