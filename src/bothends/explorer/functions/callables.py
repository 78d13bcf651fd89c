"""Turns a check's target into a plain function, if it is a method, a command, or a task of a queue."""

from __future__ import annotations

import functools
import inspect
import io
from collections.abc import Callable, Sequence
from contextlib import redirect_stderr
from types import FunctionType
from typing import Any

from bothends.core.signatures import signature_of
from bothends.errors import ConfigError
from bothends.testing.guard import is_user_file

_QUEUEING = ("call_local", "defer", "delay", "enqueue", "kiq", "send")
"""Attributes by which a task differs from other decorated functions."""
_CLASS = "__bothends_class__"


def is_from(value: object, *packages: str) -> bool:
    """Returns whether the class of ``value``, or one of its base classes, is defined in one of ``packages``."""
    return any(cls.__module__.startswith(packages) for cls in value.__class__.__mro__)


def is_users_function(value: object) -> bool:
    return type(value) is FunctionType and is_user_file(value.__code__.co_filename)


def plain_function(code: Any) -> Any:
    """Returns a function that does the work of ``code`` directly: it runs a command, or the body of a task without queueing it.
    Other code is returned unchanged."""
    if is_command(code):
        return command_of(code, ())
    return body_of(code) if is_task(code) else code


# Methods


def method_of(owner: type[Any], name: str) -> Any:
    """Returns a callable for the method ``owner.name``. For an instance method, each call creates a new instance, unless its
    first argument is one."""
    method = getattr(owner, name)
    if name == "handle" and is_command(owner):
        return owner
    if not inspect.isfunction(method) or isinstance(inspect.getattr_static(owner, name, None), staticmethod):
        return method

    @functools.wraps(method)
    def call(*positional: Any, **named: Any) -> Any:
        if positional and isinstance(positional[0], owner):
            return getattr(positional[0], name)(*positional[1:], **named)
        if is_model(owner):
            raise TypeError(f"{owner.__name__}.{name} needs a row of {owner.__name__} as its first argument")
        try:
            signature_of(owner).bind()
        except TypeError:
            raise TypeError(f"{owner.__name__}() needs arguments; give {owner.__name__}(...) as the first argument") from None
        return getattr(owner(), name)(*positional, **named)

    setattr(call, _CLASS, owner)
    return call


def is_model(kind: type[Any]) -> bool:
    """Returns whether the class ``kind`` is an ORM model of Django or SQLAlchemy."""
    return hasattr(kind, "_default_manager") or hasattr(kind, "_sa_class_manager")


def class_of(code: object) -> type[Any] | None:
    """Returns the class whose method ``code`` calls, if ``method_of`` made that function, else None."""
    return vars(code).get(_CLASS) if inspect.isfunction(code) else None


# Commands


def is_command(code: object) -> bool:
    """Returns whether ``code`` takes a command line: a management command of Django, or a command of click."""
    if isinstance(code, type):
        return any(cls.__module__ == "django.core.management.base" for cls in code.__mro__)
    return hasattr(type(code), "make_context") and hasattr(type(code), "invoke")


def command_of(command: Any, words: Sequence[object]) -> Callable[..., None]:
    """Returns a function that runs a Django or click ``command`` with its arguments as the command line. The function's
    metadata is that of the subcommand that ``words`` select."""

    def run(*arguments: Any, **options: Any) -> None:
        try:
            with redirect_stderr(io.StringIO()):
                _run_command(command, arguments, options)
        except BaseException as error:
            status = error.code if isinstance(error, SystemExit) else getattr(error, "exit_code", 1)
            if status:
                raise

    if isinstance(command, type):
        functools.update_wrapper(run, vars(next(cls for cls in command.__mro__ if "handle" in vars(cls)))["handle"])
        run.__name__ = command.__module__.rpartition(".")[2]
        run.__module__ = command.__module__
        return run
    chosen = command
    for word in words:
        chosen = getattr(chosen, "commands", {}).get(word, chosen)
    functools.update_wrapper(run, chosen.callback or chosen, updated=())
    run.__name__ = chosen.name or "command"
    return run


def _run_command(command: Any, words: Sequence[object], options: dict[str, Any]) -> None:
    if isinstance(command, type):
        from django.core.management import call_command

        call_command(command(), *words, **options)
    else:
        with command.make_context(command.name, [*map(str, words)], **options) as context:
            command.invoke(context)


# Tasks


def is_task(code: object) -> bool:
    """Returns whether a library has made ``code`` a task that can be queued. Celery's tasks have a caller of their own."""
    if inspect.isfunction(code):
        return not vars(code).keys().isdisjoint(_QUEUEING)
    if isinstance(code, type) or is_from(code, "celery.") or _is_users_object(code):
        return False
    return any(hasattr(type(code), name) for name in _QUEUEING) and bool(functions_in(code) or _objects_in(code))


def body_of(task: Any) -> Any:
    """Returns the function that a worker runs for ``task``. Raises ConfigError if the task holds several that could be it."""
    if inspect.isfunction(task):
        return getattr(task, "call_local", task)
    held = functions_in(task)
    if not held:
        return _objects_in(task)[0]
    declared = [function for function in held if inspect.unwrap(function).__globals__.get(function.__name__) is task] or held
    if len({inspect.unwrap(function) for function in declared}) > 1:
        names = ", ".join(function.__name__ for function in declared)
        raise ConfigError(f"this task holds several functions ({names}); name a function that calls its body")
    written = inspect.unwrap(declared[0])
    needs_a_worker = inspect.iscoroutinefunction(written) and not inspect.iscoroutinefunction(declared[0])
    return written if needs_a_worker else declared[0]


def _is_users_object(value: object) -> bool:
    return not isinstance(value, type) and is_users_function(inspect.getattr_static(value, "__call__", None))


def _objects_in(task: object) -> list[object]:
    """Returns the user's callable objects among the attributes of a task."""
    return [value for value in getattr(task, "__dict__", {}).values() if _is_users_object(value)]


def functions_in(wrapper: object) -> list[FunctionType]:
    """Returns the functions that a library's ``wrapper`` object holds as attributes, except for that library's own."""
    cls = type(wrapper)
    library = cls.__module__.partition(".")[0]
    slots = [name for base in cls.__mro__ for name, part in vars(base).items() if inspect.ismemberdescriptor(part)]
    values = [*getattr(wrapper, "__dict__", {}).values(), *(getattr(wrapper, name, None) for name in slots)]
    return [
        value
        for value in values
        if inspect.isfunction(value)
        and inspect.isfunction(written := inspect.unwrap(value))
        and (is_users_function(written) or str(written.__module__).partition(".")[0] != library)
    ]
