"""Reads the signature of a user's function, and checks that the function can be called in the way that bothends will call it.

An annotation may name something that only a type checker imports, or that is defined later. So annotations are evaluated only
where bothends needs their value.
"""

import inspect
from annotationlib import Format, ForwardRef, call_evaluate_function, get_annotations
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, TypeAliasType, get_origin, get_type_hints

from bothends.errors import ConfigError


def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True, evaluate: bool = False) -> inspect.Signature:
    """Returns the signature of a function or class. Raises ValueError for a built-in without a signature.

    With ``evaluate``, annotations have their values, and a name that is not defined is a ``ForwardRef``. Otherwise they are
    left as text, so that no lazy import is carried out for them.
    """
    read = partial(inspect.signature, function, follow_wrapped=follow_wrapped)  # noqa: TID251
    if not evaluate:
        with suppress(Exception):  # Python cannot turn every expression into text, such as ``Field(**bounds)``
            return read(annotation_format=Format.STRING)
    return read(annotation_format=Format.FORWARDREF)


def class_named_by(annotation: object, function: Callable[..., Any]) -> str:
    """Returns the name of the outermost class in an annotation of ``function``, even if that class is not imported. Follows
    ``type`` aliases."""
    names = _globals_of(function)
    aliases: list[object] = []
    while True:
        annotation = get_origin(annotation) or annotation
        if isinstance(annotation, str | ForwardRef):
            path = (annotation if isinstance(annotation, str) else annotation.__forward_arg__).partition("[")[0].split(".")
            name, annotation = path[-1], names.get(path[0])
            for step in path[1:]:
                annotation = inspect.getattr_static(annotation, step, None)
        else:
            name = getattr(annotation, "__name__", "")
        if not isinstance(annotation, TypeAliasType) or annotation in aliases:
            return name
        aliases.append(annotation)
        names = _globals_of(annotation.evaluate_value) or names
        annotation = call_evaluate_function(annotation.evaluate_value, Format.FORWARDREF)


def return_type_of(function: Callable[..., Any]) -> Any:
    """Returns a function's annotated return type, or ``Any``. Raises ConfigError if the annotation names something that is not
    defined. The other annotations may do so."""
    returned = get_annotations(function, format=Format.FORWARDREF).get("return", Any)
    only = type("Returned", (), {"__annotations__": {"value": returned}})
    try:
        returned = get_type_hints(only, dict(_globals_of(function)))["value"]
        return returned.__value__ if isinstance(returned, TypeAliasType) else returned
    except NameError as error:
        raise undefined_name(f"the return type of {getattr(function, '__qualname__', function)}", error) from error


def undefined_name(what: str, error: NameError) -> ConfigError:
    """Returns the error for an annotation whose value bothends needs, but cannot compute."""
    return ConfigError(
        f"{what} names {error.name or error}, which is not defined at run time; import it outside `if TYPE_CHECKING:`, or "
        "define it at the top level of the module before bothends uses it"
    )


def _globals_of(function: Callable[..., Any]) -> Mapping[str, Any]:
    return getattr(inspect.unwrap(function), "__globals__", {})


def check_function(what: str, function: object, *parameters: str, may_be_async: bool = False) -> None:
    """Raises ConfigError unless calling the user's ``function`` with ``parameters`` would run its code. ``what`` describes the
    function in the error message.

    Only the outermost signature counts, since a decorator may supply arguments, or run a coroutine itself.
    """
    if not callable(function):
        raise ConfigError(f"{what} {function!r:.80} is not a function; pass the function itself")
    called = f"{what} {getattr(function, '__qualname__', type(function).__qualname__)}"
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise ConfigError(f"{called} contains a yield, so a call would run none of its code; remove the yield")
    if inspect.iscoroutinefunction(function) and not may_be_async:
        raise ConfigError(f"{called} is `async def`, but is never awaited; write it with `def`")
    try:
        signature = signature_of(function, follow_wrapped=False)
    except ValueError:  # a built-in without a signature
        return
    try:
        signature.bind(*parameters)
    except TypeError as error:
        raise ConfigError(f"{called} cannot be called ({error}); it must take ({', '.join(parameters)})") from None
