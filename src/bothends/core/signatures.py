"""Checks that a user's function can be called in the way that bothends will call it."""

import inspect

from bothends.errors import ConfigError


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
        signature = inspect.signature(function, follow_wrapped=False)
    except ValueError, NameError:  # a built-in without a signature, or annotations that only a type checker can resolve
        return
    try:
        signature.bind(*parameters)
    except TypeError as error:
        raise ConfigError(f"{called} cannot be called ({error}); it must take ({', '.join(parameters)})") from None
