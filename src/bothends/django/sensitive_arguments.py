"""Finds the arguments of a task that Django's ``@sensitive_variables`` hides."""

import inspect
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from typing import Any

from django.views.decorators import debug

from bothends.core.signatures import signature_of


def sensitive_names(function: Callable[..., Any], arg_names: Sequence[str], kwargs: Mapping[str, Any]) -> list[str]:
    """Returns the names to redact in a call of ``function``. ``arg_names`` are the parameters that take its positional
    arguments."""
    variables = _variables_of(function)
    if variables is None:
        return ["args", "kwargs", *arg_names, *kwargs]  # a limit's ``by`` is redacted by the parameter's own name
    parameters = signature_of(function).parameters if variables else {}
    if any(name in parameters and parameters[name].kind is inspect.Parameter.VAR_KEYWORD for name in variables):
        return sorted(variables | (kwargs.keys() - parameters.keys()))
    return sorted(variables)


@lru_cache(maxsize=1024)
def _variables_of(function: Callable[..., Any]) -> frozenset[str] | None:
    """Returns the variables that the decorators of ``function`` name, or None if all variables are sensitive.

    Django has no public way to ask. It keeps the names in its wrapper's closure, and those of a coroutine in a table.
    """
    layers: list[Any] = []
    layers.append(inspect.unwrap(function, stop=lambda layer: layers.append(layer)))
    names: set[str] = set()
    for layer in filter(inspect.isfunction, layers):
        code = layer.__code__
        if layer.__globals__ is vars(debug):
            variables = inspect.getclosurevars(layer).nonlocals.get("variables")
        else:
            table = vars(debug)["coroutine_functions_to_sensitive_variables"]
            variables = table.get(hash(f"{code.co_filename}:{code.co_firstlineno}"))
        if variables in ((), "__ALL__"):
            return None
        names.update(variables or ())
    return frozenset(names)
